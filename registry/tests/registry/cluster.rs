//! Tests of the registry as a member of a cluster: the registry joins, presents the cluster's certificate,
//! and identifies clients by their certificates. The controller in these tests is a small server that signs
//! with a real certificate authority.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use reqwest::{Client, StatusCode};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tonic::{Request, Response, Status};
use wharf_identity::{
    Authority, Credentials, CredentialsCell, Identity, IdentityDirectory, IssuedToken, JoinToken,
    KeyAndRequest, Protocols, Role, TokenSecret, check_token, grpc_server, server_config, tls_incoming,
};
use wharf_proto::v1::identity_api_server::{IdentityApi, IdentityApiServer};
use wharf_proto::v1::registry_api_server::RegistryApiServer;
use wharf_proto::v1::{
    JoinRequest, JoinResponse, MemberNode, Members, PushRequest, RenewRequest, RenewResponse, VaultKey,
};
use wharf_registry::{AnonymousAccess, CacheSettings, Settings};

use crate::controller;
use crate::support::{
    DEADLINE, Process, Registry, assert_error, command, install_provider, settings, sha256, wait_until,
};

const HOUR: Duration = Duration::from_secs(3600);

pub fn issue_credentials(authority: &Authority, role: Role, id: &str, names: &[&str]) -> Credentials {
    issue_credentials_at(authority, role, id, names, SystemTime::now())
}

/// Returns credentials that are valid for an hour from `at`.
fn issue_credentials_at(
    authority: &Authority,
    role: Role,
    id: &str,
    names: &[&str],
    at: SystemTime,
) -> Credentials {
    let key = KeyAndRequest::generate().unwrap();
    let identity = Identity::new(authority.cluster(), role, id).unwrap();
    let names: Vec<_> = names.iter().map(|name| name.parse().unwrap()).collect();
    let cert = authority.issue(&key.csr_pem, &identity, &names, at, HOUR).unwrap();
    Credentials::from_pem(authority.certificate_pem(), &cert, &key.key_pem).unwrap()
}

/// Creates a client that only trusts the cluster, optionally with a client certificate.
pub fn cluster_client(authority: &Authority, credentials: Option<&Credentials>) -> Client {
    client_that_trusts(authority.certificate_pem(), credentials)
}

fn client_that_trusts(certificate: &str, credentials: Option<&Credentials>) -> Client {
    install_provider();
    let ca = reqwest::Certificate::from_pem(certificate.as_bytes()).unwrap();
    let mut builder = Client::builder().no_proxy().timeout(DEADLINE).tls_certs_only([ca]);
    if let Some(credentials) = credentials {
        let pem = format!("{}{}", credentials.cert_pem(), credentials.key_pem());
        builder = builder.identity(reqwest::Identity::from_pem(pem.as_bytes()).unwrap());
    }
    builder.build().unwrap()
}

async fn push(client: &Client, registry: &str) -> reqwest::Response {
    let digest = sha256(b"content");
    let url = format!("{registry}/v2/app/blobs/uploads/?digest={digest}");
    client.post(url).body("content").send().await.unwrap()
}

/// Starts a controller, and a registry of its cluster that needs an identity for every request.
pub async fn start_with_controller(authority: &Authority, controller: controller::Controller) -> Registry {
    let cell = CredentialsCell::new(issue_credentials(authority, Role::Registry, "r1", &["127.0.0.1"]));
    let cluster = Some(controller.start(authority).await);
    let dir = TempDir::new().unwrap();
    let settings = Settings {
        tls: Some(server_config(&cell, Protocols::Http2AndHttp1).unwrap()),
        anonymous: AnonymousAccess::None,
        // Other registries are asked again for each request.
        cache: CacheSettings { cluster, tag_lifetime: Duration::ZERO, ..CacheSettings::default() },
        ..settings(dir.path())
    };
    Registry::start_with(dir, settings).await
}

/// Starts a registry with a certificate of the cluster.
async fn start_member(authority: &Authority, anonymous: AnonymousAccess) -> Registry {
    let cell = CredentialsCell::new(issue_credentials(authority, Role::Registry, "r1", &["127.0.0.1"]));
    let tls = server_config(&cell, Protocols::Http2AndHttp1).unwrap();
    Registry::start_tls(tls, anonymous).await
}

#[tokio::test]
async fn members_of_the_cluster_have_access() {
    let authority = Authority::create("c1", SystemTime::now()).unwrap();
    let registry = start_member(&authority, AnonymousAccess::None).await;

    let anonymous = cluster_client(&authority, None);
    assert_error(push(&anonymous, &registry.url).await, StatusCode::UNAUTHORIZED, "UNAUTHORIZED").await;
    let agent = cluster_client(&authority, Some(&issue_credentials(&authority, Role::Agent, "n1", &[])));
    let admin = cluster_client(&authority, Some(&issue_credentials(&authority, Role::Admin, "a1", &[])));
    assert_error(push(&agent, &registry.url).await, StatusCode::UNAUTHORIZED, "UNAUTHORIZED").await;
    let pushed = push(&admin, &registry.url).await;
    assert_eq!(pushed.status(), StatusCode::CREATED);
    assert_eq!(pushed.version(), reqwest::Version::HTTP_2);

    let blob = format!("{}/v2/app/blobs/{}", registry.url, sha256(b"content"));
    let pulled = agent.get(&blob).send().await.unwrap();
    assert_eq!(pulled.text().await.unwrap(), "content");
    let head = agent.head(&blob).send().await.unwrap();
    assert_eq!(head.headers()["content-length"], "7");
    let rejected = anonymous.get(&blob).send().await.unwrap();
    assert_error(rejected, StatusCode::UNAUTHORIZED, "UNAUTHORIZED").await;
    assert_error(agent.delete(&blob).send().await.unwrap(), StatusCode::FORBIDDEN, "DENIED").await;
    assert_eq!(admin.delete(&blob).send().await.unwrap().status(), StatusCode::ACCEPTED);

    // A client with a certificate of another authority cannot connect.
    let other = Authority::create("c1", SystemTime::now()).unwrap();
    let impostor = cluster_client(&authority, Some(&issue_credentials(&other, Role::Admin, "a1", &[])));
    assert!(impostor.get(&blob).send().await.is_err());
}

#[tokio::test]
async fn the_controllers_decide_who_is_a_member_and_what_nodes_push() {
    let authority = Authority::create("c1", SystemTime::now()).unwrap();
    let node = |id: &str, images: &[&str]| {
        let images = images.iter().map(ToString::to_string).collect();
        let pushes = vec![PushRequest { images, ..PushRequest::default() }];
        MemberNode { id: id.to_owned(), pushes }
    };
    let controllers = vec!["1".to_owned()];
    let members = |nodes: &[MemberNode]| {
        Some(Members { controllers: controllers.clone(), nodes: nodes.to_vec(), ..Members::default() })
    };
    let controller = controller::Controller {
        members: Arc::new(parking_lot::Mutex::new(members(&[node("n1", &[])]))),
        ..controller::Controller::default()
    };
    let current = controller.members.clone();
    let cell = CredentialsCell::new(issue_credentials(&authority, Role::Registry, "r1", &["127.0.0.1"]));
    let cluster = Some(controller.start(&authority).await);
    let dir = TempDir::new().unwrap();
    let settings = Settings {
        tls: Some(server_config(&cell, Protocols::Http2AndHttp1).unwrap()),
        anonymous: AnonymousAccess::None,
        cache: CacheSettings { cluster, ..CacheSettings::default() },
        ..settings(dir.path())
    };
    let registry = Registry::start_with(dir, settings.clone()).await;
    let client =
        |role, id: &str| cluster_client(&authority, Some(&issue_credentials(&authority, role, id, &[])));
    let first = client(Role::Agent, "n1");
    let second = client(Role::Agent, "n2");
    let current_controller = client(Role::Controller, "1");
    let removed_controller = client(Role::Controller, "2");
    let pull = async |client: &Client, registry: &Registry| {
        let blob = format!("{}/v2/app/blobs/{}", registry.url, sha256(b"content"));
        client.get(blob).send().await.unwrap().status()
    };

    // A node pushes to the repository of the image that it builds, from the moment at which the leader
    // requests this.
    assert_error(push(&first, &registry.url).await, StatusCode::UNAUTHORIZED, "UNAUTHORIZED").await;
    *current.lock() = members(&[node("n1", &["reg.lan:5000/other:1"])]);
    assert_eq!(push(&first, &registry.url).await.status(), StatusCode::UNAUTHORIZED);
    *current.lock() = members(&[node("n1", &["reg.lan:5000/app:1"])]);
    assert_eq!(push(&first, &registry.url).await.status(), StatusCode::CREATED);

    // A node has access as soon as it has joined, and loses it when it is removed.
    assert_eq!(pull(&second, &registry).await, StatusCode::UNAUTHORIZED);
    *current.lock() = members(&[node("n1", &["reg.lan:5000/app:1"]), node("n2", &[])]);
    assert_eq!(pull(&second, &registry).await, StatusCode::OK);
    assert_eq!(pull(&current_controller, &registry).await, StatusCode::OK);
    assert_eq!(pull(&removed_controller, &registry).await, StatusCode::UNAUTHORIZED);
    *current.lock() = members(&[node("n2", &[])]);
    let deadline = Instant::now() + DEADLINE;
    while pull(&first, &registry).await != StatusCode::UNAUTHORIZED {
        assert!(Instant::now() < deadline, "the removed node still has access");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let token = first.get(format!("{}/v2/token", registry.url)).send().await.unwrap().text().await.unwrap();
    assert!(token.contains("removed from the cluster"), "{token}");

    // Without controllers, the last known members can pull.
    *current.lock() = None;
    assert_eq!(pull(&second, &registry).await, StatusCode::OK);
    assert_eq!(push(&second, &registry.url).await.status(), StatusCode::UNAUTHORIZED);
    assert_eq!(pull(&first, &registry).await, StatusCode::SERVICE_UNAVAILABLE);
    // An unknown node may have just joined. It is not called removed, and it outlasts an election.
    let third = client(Role::Agent, "n3");
    assert_eq!(pull(&third, &registry).await, StatusCode::SERVICE_UNAVAILABLE);
    *current.lock() = members(&[node("n2", &[]), node("n3", &[])]);
    assert_eq!(pull(&third, &registry).await, StatusCode::OK);

    *current.lock() = None;
    let dir = registry.stop().await;
    let registry = Registry::start_with(dir, settings).await;
    assert_eq!(pull(&second, &registry).await, StatusCode::OK);
}

#[tokio::test]
async fn members_never_get_another_image_than_that_of_the_requested_registry() {
    let authority = Authority::create("c1", SystemTime::now()).unwrap();
    let registry = start_member(&authority, AnonymousAccess::None).await;
    let agent = cluster_client(&authority, Some(&issue_credentials(&authority, Role::Agent, "n1", &[])));
    let admin = cluster_client(&authority, Some(&issue_credentials(&authority, Role::Admin, "a1", &[])));
    assert_eq!(push(&admin, &registry.url).await.status(), StatusCode::CREATED);
    // `ns` names the registry of the requested image. This registry is no cache, so it does not ask that one.
    let blob = format!("{}/v2/app/blobs/{}", registry.url, sha256(b"content"));
    let other = agent.get(format!("{blob}?ns=other.example")).send().await.unwrap();
    assert_error(other, StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN").await;
    assert_eq!(agent.get(&blob).send().await.unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn garbage_is_only_collected_by_members_of_the_cluster_that_uses_the_images() {
    let controller = Controller::start().await;
    let dir = TempDir::new().unwrap();
    let elsewhere = TempDir::new().unwrap();
    let token = controller.token.to_string();
    let address = controller.address.to_string();
    let registry =
        start_process(dir.path(), &["--join", &address, "--token", &token, "--advertise", "127.0.0.1"]).await;
    // This machine has access to the store, but it cannot ask the controllers which images are in use.
    let collect = || {
        let mut command = command();
        command.args(["gc", "--data-dir"]).arg(elsewhere.path()).arg("--storage").arg(dir.path());
        tokio::task::spawn_blocking(move || command.output().unwrap())
    };
    let output = collect().await.unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && message.contains("cluster c1"), "{message}");
    registry.kill();

    // The registry has left the cluster.
    std::fs::remove_dir_all(dir.path().join("identity")).unwrap();
    let registry = start_process(dir.path(), &[]).await;
    let output = collect().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    registry.kill();
}

/// Starts a controller that has revoked the certificate of an admin. Returns its answers and its address.
async fn start_revoking_controller(authority: &Authority, admin: &str) -> (controller::Controller, String) {
    let answers = controller::Controller::default();
    *answers.members.lock() = Some(Members { revoked_admins: vec![admin.to_owned()], ..Members::default() });
    let address = answers.clone().start(authority).await.dialer.addresses().remove(0);
    (answers, address)
}

/// Waits until the registry refuses an admin, which shows that it has reached the controller that has revoked
/// the certificate.
async fn wait_for_refusal(registry: &Process, authority: &Authority, admin: &str) {
    let client = cluster_client(authority, Some(&issue_credentials(authority, Role::Admin, admin, &[])));
    let url = format!("https://{}/v2/", registry.addr);
    let start = Instant::now();
    while client.get(&url).send().await.unwrap().status() != StatusCode::UNAUTHORIZED {
        assert!(start.elapsed() < DEADLINE, "{admin} still has access");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_finds_controllers_that_have_joined_or_moved() {
    let first = Controller::start().await;
    let (second, second_address) = start_revoking_controller(&first.authority, "a2").await;
    let token = first.token.to_string();
    let address = first.address.to_string();
    let controller_addresses = vec![address.clone(), second_address.clone()];
    *first.answers.members.lock() = Some(Members { controller_addresses, ..Members::default() });
    let dir = TempDir::new().unwrap();
    let registry =
        start_process(dir.path(), &["--join", &address, "--token", &token, "--advertise", "127.0.0.1"]).await;
    wait_until("the second controller is stored", || {
        std::fs::read_to_string(dir.path().join("identity/controllers")).unwrap().contains(&second_address)
    });
    let authority = first.stop();
    wait_for_refusal(&registry, &authority, "a2").await;
    registry.kill();
    let registry = start_process(dir.path(), &[]).await;
    wait_for_refusal(&registry, &authority, "a2").await;
    registry.kill();

    // All controllers have new addresses.
    *second.members.lock() = None;
    let (_, third_address) = start_revoking_controller(&authority, "a3").await;
    let registry = start_process(dir.path(), &["--join", &third_address]).await;
    wait_for_refusal(&registry, &authority, "a3").await;
    registry.kill();
}

#[test]
fn a_registry_with_an_expired_certificate_does_not_leave_its_cluster() {
    let authority = Authority::create("c1", SystemTime::now()).unwrap();
    let two_hours_ago = SystemTime::now() - 2 * HOUR;
    let expired = issue_credentials_at(&authority, Role::Registry, "r1", &["127.0.0.1"], two_hours_ago);
    let dir = TempDir::new().unwrap();
    IdentityDirectory::new(dir.path().join("identity")).save(&expired).unwrap();

    let mut command = command();
    command.args(["--plain-http", "--listen", "127.0.0.1:0", "--data-dir"]).arg(dir.path());
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    wait_until("the registry exits", || child.try_wait().unwrap().is_some());
    let output = child.wait_with_output().unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && message.contains("certificate has expired"), "{message}");
}

#[tokio::test]
async fn admins_manage_accounts() {
    let authority = Authority::create("c1", SystemTime::now()).unwrap();
    // With `Everything`, clients without an identity can push and delete images. They still cannot create
    // accounts, which would remain after a trial.
    let registry = start_member(&authority, AnonymousAccess::Everything).await;
    let accounts = format!("{}/wharf/v1/accounts", registry.url);
    let new = json!({"name": "ci", "grants": {"push": ["shop/*"]}});
    let anonymous = cluster_client(&authority, None);
    let rejected = anonymous.post(&accounts).json(&new).send().await.unwrap();
    assert_error(rejected, StatusCode::UNAUTHORIZED, "UNAUTHORIZED").await;
    let agent = cluster_client(&authority, Some(&issue_credentials(&authority, Role::Agent, "n1", &[])));
    assert_error(agent.get(&accounts).send().await.unwrap(), StatusCode::FORBIDDEN, "DENIED").await;

    let admin = cluster_client(&authority, Some(&issue_credentials(&authority, Role::Admin, "a1", &[])));
    let created = admin.post(&accounts).json(&new).send().await.unwrap();
    assert_eq!(created.status(), StatusCode::CREATED);
    let password = created.json::<Value>().await.unwrap()["password"].as_str().unwrap().to_owned();
    let log_in = async |password: &str| {
        let url = format!("{}/v2/token", registry.url);
        anonymous.get(url).basic_auth("ci", Some(password)).send().await.unwrap().status()
    };
    assert_eq!(log_in(&password).await, StatusCode::OK);
    let again = admin.post(&accounts).json(&new).send().await.unwrap();
    assert_error(again, StatusCode::CONFLICT, "ACCOUNT_EXISTS").await;

    let account = format!("{accounts}/ci");
    let change = json!({"grants": {"pull": ["*"]}, "password": {"chosen": "correct horse"}});
    let changed: Value = admin.patch(&account).json(&change).send().await.unwrap().json().await.unwrap();
    assert_eq!(changed, json!({"password": null}));
    assert_eq!(log_in(&password).await, StatusCode::UNAUTHORIZED);
    assert_eq!(log_in("correct horse").await, StatusCode::OK);
    let listed: Value = admin.get(&accounts).send().await.unwrap().json().await.unwrap();
    let grants = json!({"pull": ["*"], "push": [], "delete": []});
    assert_eq!(listed, json!({"accounts": [{"name": "ci", "grants": grants}]}));

    for bad in [
        json!({"name": "../ci"}),
        json!({"name": "x", "grants": {"pull": ["a b"]}}),
        json!({"name": "x", "password": {"chosen": "short"}}),
        json!({"name": "x", "admin": true}),
    ] {
        let rejected = admin.post(&accounts).json(&bad).send().await.unwrap();
        assert_error(rejected, StatusCode::BAD_REQUEST, "ACCOUNT_INVALID").await;
    }
    assert_eq!(admin.delete(&account).send().await.unwrap().status(), StatusCode::NO_CONTENT);
    let missing = admin.delete(&account).send().await.unwrap();
    assert_error(missing, StatusCode::NOT_FOUND, "ACCOUNT_UNKNOWN").await;
}

#[tokio::test]
async fn joins_once_and_keeps_its_identity() {
    let controller = Controller::start().await;
    let dir = TempDir::new().unwrap();
    let token = controller.token.to_string();
    let address = controller.address.to_string();
    let names = "127.0.0.1,reg.example.org:5000";
    let args = ["--join", &address, "--token", &token, "--advertise", names];
    let registry = start_process(dir.path(), &args).await;
    let anonymous = cluster_client(&controller.authority, None);
    let url = format!("https://{}", registry.addr);
    assert_eq!(anonymous.get(format!("{url}/healthz")).send().await.unwrap().status(), StatusCode::OK);
    assert_error(push(&anonymous, &url).await, StatusCode::UNAUTHORIZED, "UNAUTHORIZED").await;
    let ca = reqwest::Certificate::from_pem(controller.authority.certificate_pem().as_bytes()).unwrap();
    let by_name = Client::builder()
        .no_proxy()
        .tls_certs_only([ca])
        .resolve("registry.wharf.internal", registry.addr)
        .resolve("reg.example.org", registry.addr)
        .build()
        .unwrap();
    // Certificates of registries contain the first name in every cluster.
    for name in ["registry.wharf.internal", "reg.example.org"] {
        let url = format!("https://{name}:{}/healthz", registry.addr.port());
        assert_eq!(by_name.get(url).send().await.unwrap().status(), StatusCode::OK, "{name}");
    }
    registry.kill();

    // The registry now needs neither a token nor a controller.
    let authority = controller.stop();
    let registry = start_process(dir.path(), &[]).await;
    let url = format!("https://{}/healthz", registry.addr);
    assert_eq!(cluster_client(&authority, None).get(url).send().await.unwrap().status(), StatusCode::OK);
    registry.kill();

    // With another certificate, the registry still identifies members of the cluster.
    let own = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    let cert = dir.path().join("own.crt");
    let key = dir.path().join("own.key");
    std::fs::write(&cert, own.cert.pem()).unwrap();
    std::fs::write(&key, own.signing_key.serialize_pem()).unwrap();
    let args = ["--tls-cert", cert.to_str().unwrap(), "--tls-key", key.to_str().unwrap()];
    let registry = start_process(dir.path(), &args).await;
    let url = format!("https://{}", registry.addr);
    let admin = issue_credentials(&authority, Role::Admin, "a1", &[]);
    let pushed = push(&client_that_trusts(&own.cert.pem(), Some(&admin)), &url).await;
    assert_eq!(pushed.status(), StatusCode::CREATED);
    let anonymous = push(&client_that_trusts(&own.cert.pem(), None), &url).await;
    assert_error(anonymous, StatusCode::UNAUTHORIZED, "UNAUTHORIZED").await;
    registry.kill();

    let other = Controller::start().await;
    let address = other.address.to_string();
    let token = other.token.to_string();
    // Without an answer, the token may be the token of a rotation which has begun meanwhile.
    start_process(dir.path(), &["--join", "127.0.0.1:1", "--token", &token]).await.kill();
    let message = start_and_fail(dir.path(), &["--join", &address, "--token", &token]).await;
    assert!(message.contains("another cluster") && message.contains("identity"), "{message}");
}

#[tokio::test]
async fn reports_why_a_token_is_rejected() {
    let controller = Controller::start().await;
    let dir = TempDir::new().unwrap();
    let address = controller.address.to_string();
    let unknown = JoinToken { secret: TokenSecret::generate().unwrap(), ..controller.token.clone() };
    let message = start_and_fail(dir.path(), &["--join", &address, "--token", &unknown.to_string()]).await;
    assert!(message.contains("cannot join the cluster") && message.contains("refused"), "{message}");
    let agents = JoinToken { role: Role::Agent, ..controller.token.clone() };
    let message = start_and_fail(dir.path(), &["--join", &address, "--token", &agents.to_string()]).await;
    assert!(message.contains("wharf token show --role registry"), "{message}");
}

async fn start_process(dir: &Path, args: &[&str]) -> Process {
    let dir = dir.to_owned();
    let args = args.iter().map(ToString::to_string).collect::<Vec<_>>();
    let run = move || {
        Process::start_with_access_control(&dir, &args.iter().map(String::as_str).collect::<Vec<_>>())
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}

async fn start_and_fail(dir: &Path, args: &[&str]) -> String {
    let mut command = command();
    command.args(["--listen", "127.0.0.1:0", "--data-dir"]).arg(dir).args(args);
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

/// Controller at which a registry can join.
struct Controller {
    authority: Arc<Authority>,
    answers: controller::Controller,
    address: SocketAddr,
    token: JoinToken,
    task: tokio::task::JoinHandle<()>,
}

impl Controller {
    async fn start() -> Self {
        let authority = Arc::new(Authority::create("c1", SystemTime::now()).unwrap());
        let secret = TokenSecret::generate().unwrap();
        let token = JoinToken { role: Role::Registry, ca_hash: authority.hash(), secret: secret.clone() };
        let issued_token = IssuedToken { role: Role::Registry, secret, expires: None };
        let cell = CredentialsCell::new(issue_credentials(&authority, Role::Controller, "k1", &[]));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let incoming = tls_incoming(listener, server_config(&cell, Protocols::Http2).unwrap());
        let service = IdentityService { authority: authority.clone(), issued_token, address };
        let answers = controller::Controller::default();
        let server = grpc_server()
            .add_service(IdentityApiServer::new(service))
            .add_service(RegistryApiServer::new(answers.clone()));
        let task = tokio::spawn(async move { server.serve_with_incoming(incoming).await.unwrap() });
        Controller { authority, answers, address, token, task }
    }

    /// Stops the server. Returns its certificate authority.
    fn stop(self) -> Arc<Authority> {
        self.task.abort();
        self.authority
    }
}

struct IdentityService {
    authority: Arc<Authority>,
    issued_token: IssuedToken,
    address: SocketAddr,
}

#[tonic::async_trait]
impl IdentityApi for IdentityService {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let request = request.into_inner();
        check_token(
            &request.token_secret,
            Role::Registry,
            std::slice::from_ref(&self.issued_token),
            SystemTime::now(),
        )?;
        assert_eq!(request.advertise_address.split(':').next(), Some("127.0.0.1"));
        let identity = Identity::new("c1", Role::Registry, "r1").unwrap();
        let names: Vec<_> = request.names.iter().map(|name| name.parse().unwrap()).collect();
        let cert_pem =
            self.authority.issue(&request.csr_pem, &identity, &names, SystemTime::now(), HOUR).unwrap();
        Ok(Response::new(JoinResponse {
            id: identity.id,
            cert_pem,
            ca_pem: self.authority.certificate_pem().to_owned(),
            cluster_id: identity.cluster,
            // Only controllers have a Raft ID.
            raft_id: 0,
            controllers: vec![self.address.to_string()],
        }))
    }

    async fn renew(&self, _: Request<RenewRequest>) -> Result<Response<RenewResponse>, Status> {
        Err(Status::unimplemented("certificates do not expire in this test"))
    }

    async fn share_vault(&self, _: Request<VaultKey>) -> Result<Response<VaultKey>, Status> {
        Err(Status::permission_denied("a registry cannot access secrets"))
    }

    async fn authenticate(
        &self,
        _: Request<wharf_proto::v1::AuthenticateRequest>,
    ) -> Result<Response<wharf_proto::v1::AuthenticateResponse>, Status> {
        Err(Status::unimplemented("this controller has no accounts"))
    }

    async fn list_providers(
        &self,
        _: Request<wharf_proto::v1::ListProvidersRequest>,
    ) -> Result<Response<wharf_proto::v1::ListProvidersResponse>, Status> {
        Err(Status::unimplemented("this controller has no accounts"))
    }
}
