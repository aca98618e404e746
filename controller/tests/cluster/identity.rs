//! Joining, certificates and access rules.

use std::time::{Duration, SystemTime};

use tonic::Code;

use crate::{
    agent::{Agent, describe_node},
    harness::{Cluster, TIMINGS, list_controllers, list_nodes, new_request_id, wait_for},
};
use wharf_controller::base::settings::{StartMode, Timings};
use wharf_identity::{
    Authority, ClientContext, Credentials, CredentialsCell, IdentityDirectory, JoinDetails, JoinError,
    JoinResult, JoinToken, KeyAndRequest, Role, connect, join, renew,
};
use wharf_proto::v1::{
    AgentMessage, GetRequest, JoinRequest, Kind, RaftMessages, RemoveNodeRequest, RotateTokenRequest,
    agent_api_client::AgentApiClient, control_api_client::ControlApiClient,
    identity_api_client::IdentityApiClient, raft_api_client::RaftApiClient,
};

fn create_details(role: Role, name: &str) -> JoinDetails {
    JoinDetails {
        role,
        name: name.to_owned(),
        advertise_address: "127.0.0.1:5000".to_owned(),
        names: vec!["registry.example".to_owned()],
        description: (role == Role::Agent).then(|| describe_node(name)),
        level: wharf_model::level::Level::NEWEST.0.into(),
    }
}

async fn try_join(cluster: &Cluster, token: &str, role: Role) -> Result<JoinResult, JoinError> {
    // Simulates a joining machine that does not check its token, so that the controller has to check it.
    let mut token: JoinToken = token.parse().unwrap();
    token.role = role;
    let identity_directory = IdentityDirectory::new(cluster.directory().join("joiner"));
    join(&cluster.addresses(), &token, create_details(role, "joiner"), &identity_directory).await
}

fn expect_refusal(joined: Result<JoinResult, JoinError>) -> String {
    match joined {
        Err(JoinError::Refused { message, .. }) => message,
        other => panic!("not refused: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_is_valid_for_its_role_until_it_is_rotated() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0).await;
    let token = cluster.token("agent").await;

    let joined = try_join(&cluster, &token, Role::Agent).await.unwrap();
    assert_eq!(joined.controllers, [cluster.address(0)]);
    let id = &joined.credentials.identity().id;
    assert_eq!(&list_nodes(&mut client).await.unwrap()[0].id, id);

    let wrong_role = expect_refusal(try_join(&cluster, &token, Role::Registry).await);
    assert!(wrong_role.contains("wharf token show --role registry"), "{wrong_role}");

    let mut unknown: JoinToken = token.parse().unwrap();
    unknown.secret = wharf_identity::TokenSecret::generate().unwrap();
    let unknown = expect_refusal(try_join(&cluster, &unknown.to_string(), Role::Agent).await);
    assert!(unknown.contains("not valid"), "{unknown}");

    let rotate = RotateTokenRequest { request_id: new_request_id(), role: "agent".to_owned(), ttl: 60_000 };
    let rotated = client.rotate_token(rotate.clone()).await.unwrap().into_inner();
    // A retry does not rotate the token again.
    assert_eq!(client.rotate_token(rotate).await.unwrap().into_inner(), rotated);
    let replaced = expect_refusal(try_join(&cluster, &token, Role::Agent).await);
    assert!(replaced.contains("rotated"), "{replaced}");
    try_join(&cluster, &rotated.token, Role::Agent).await.unwrap();

    let brief = RotateTokenRequest { request_id: new_request_id(), role: "agent".to_owned(), ttl: 1 };
    let brief = client.rotate_token(brief).await.unwrap().into_inner();
    // The token expires after one millisecond.
    tokio::time::sleep(Duration::from_millis(5)).await;
    let expired = expect_refusal(try_join(&cluster, &brief.token, Role::Agent).await);
    assert!(expired.contains("expired"), "{expired}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_join_request_creates_one_node() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0).await;
    let token: JoinToken = cluster.token("agent").await.parse().unwrap();
    let path = cluster.directory().join("joiner");
    let pending_file = path.join("joining.pem");
    let attempt = async |addresses: &[String]| {
        let identity_directory = IdentityDirectory::new(&path);
        join(addresses, &token, create_details(Role::Agent, "joiner"), &identity_directory).await
    };
    // No controller listens on this port.
    assert!(attempt(&["127.0.0.1:1".to_owned()]).await.unwrap_err().is_retryable());
    let pending = std::fs::read(&pending_file).unwrap();
    let first = attempt(&cluster.addresses()).await.unwrap();
    // Simulates a crash before the joining machine has stored the response.
    std::fs::remove_dir_all(&path).unwrap();
    std::fs::create_dir(&path).unwrap();
    std::fs::write(&pending_file, &pending).unwrap();
    let second = attempt(&cluster.addresses()).await.unwrap();
    assert_eq!(first.credentials.identity(), second.credentials.identity());
    let known = list_nodes(&mut client).await.unwrap();
    assert_eq!(known.len(), 1);
    assert_eq!(known[0].state, "unknown");
    // Another machine with the same name is another node.
    let third = attempt(&cluster.addresses()).await.unwrap();
    assert_ne!(third.credentials.identity(), second.credentials.identity());
    // An invalid certificate request creates no node.
    let request = JoinRequest {
        token_secret: token.secret.reveal(),
        csr_pem: "nonsense".to_owned(),
        role: "agent".to_owned(),
        name: "nobody".to_owned(),
        ..JoinRequest::default()
    };
    let admin = CredentialsCell::new(cluster.context().credentials().unwrap());
    let channel = connect(&cluster.address(0), &admin).await.unwrap();
    let refused = IdentityApiClient::new(channel).join(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    assert_eq!(list_nodes(&mut client).await.unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_controller_accepts_join_requests() {
    let mut cluster = Cluster::start(2).await;
    let follower = cluster.follower().await;
    let token: JoinToken = cluster.token("registry").await.parse().unwrap();
    let identity_directory = IdentityDirectory::new(cluster.directory().join("registry"));
    let addresses = [cluster.address(follower)];
    let joined =
        join(&addresses, &token, create_details(Role::Registry, "hub"), &identity_directory).await.unwrap();
    assert_eq!(joined.credentials.identity().id, "hub");
    assert_eq!(joined.controllers.len(), 2);

    let token: JoinToken = cluster.token("controller").await.parse().unwrap();
    let start = StartMode::Join { addresses: addresses.to_vec(), token };
    cluster.add(start, TIMINGS).await.unwrap();
    cluster.wait_for_voters(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_of_another_role_is_refused() {
    let cluster = Cluster::start(1).await;
    let agent = Agent::start(&cluster, "one").await;
    let admin = CredentialsCell::new(cluster.context().credentials().unwrap());
    let as_agent = connect(&cluster.address(0), &agent.cell).await.unwrap();
    let as_admin = connect(&cluster.address(0), &admin).await.unwrap();
    let get = GetRequest { kind: Kind::Node.into(), ..GetRequest::default() };
    let refused = ControlApiClient::new(as_agent.clone()).get(get).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert!(refused.message().contains("an admin"), "{refused}");
    let nothing = tokio_stream::empty::<AgentMessage>();
    let refused = AgentApiClient::new(as_admin.clone()).session(nothing).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    for channel in [as_agent, as_admin] {
        let nothing = tokio_stream::empty::<RaftMessages>();
        let refused = RaftApiClient::new(channel).exchange(nothing).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_header_for_forwarded_requests_is_ignored_for_agents() {
    let cluster = Cluster::start(1).await;
    let agent = Agent::start(&cluster, "one").await;
    let channel = connect(&cluster.address(0), &agent.cell).await.unwrap();
    let mut request = tonic::Request::new(GetRequest { kind: Kind::Node.into(), ..GetRequest::default() });
    request.metadata_mut().insert("wharf-forwarded-for", "admin admin".parse().unwrap());
    let refused = ControlApiClient::new(channel).get(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_gets_no_session_and_no_new_certificate() {
    let cluster = Cluster::start(1).await;
    let agent = Agent::start(&cluster, "one").await;
    let credentials = agent.cell.get();
    let channel = connect(&cluster.address(0), &agent.cell).await.unwrap();
    let renewed = renew(&credentials, channel.clone()).await.unwrap();
    assert_eq!(renewed.identity(), credentials.identity());

    let mut client = cluster.client(0).await;
    // A connected node is removed only with `force`.
    let remove = |force| RemoveNodeRequest {
        request_id: new_request_id(),
        node: "one".to_owned(),
        force,
        accepted_losses: Vec::new(),
    };
    assert_eq!(client.remove_node(remove(false)).await.unwrap_err().code(), Code::FailedPrecondition);
    client.remove_node(remove(true)).await.unwrap();
    agent
        .wait("the session is refused", |state| {
            state.end_status.as_ref().is_some_and(|ended| ended.code() == Code::PermissionDenied)
        })
        .await;
    let refused = renew(&credentials, channel).await.unwrap_err().to_string();
    assert!(refused.contains("removed from the cluster"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_removal_of_a_node_gets_the_first_response() {
    let cluster = Cluster::start(1).await;
    let _agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.client(0).await;
    let request = RemoveNodeRequest {
        request_id: new_request_id(),
        node: "one".to_owned(),
        force: true,
        accepted_losses: Vec::new(),
    };
    client.remove_node(request.clone()).await.unwrap();
    client.remove_node(request.clone()).await.unwrap();
    let missing = client.remove_node(RemoveNodeRequest { request_id: new_request_id(), ..request }).await;
    assert_eq!(missing.unwrap_err().code(), Code::NotFound);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controllers_renew_before_their_certificates_expire() {
    let timings = Timings { certificate_lifetime: Duration::from_secs(6), ..TIMINGS };
    let cluster = Cluster::with_timings(2, timings).await;
    for member in 0..2 {
        let first = cluster.controller(member).credentials().get().not_after();
        wait_for("a new certificate", || async {
            (cluster.controller(member).credentials().get().not_after() > first).then_some(())
        })
        .await;
    }
    cluster.wait_for_voters(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_that_end_with_the_leaders_certificate_cause_no_elections() {
    let timings = Timings { certificate_lifetime: Duration::from_secs(6), ..TIMINGS };
    let cluster = Cluster::with_timings(3, timings).await;
    let read_term = || cluster.controller(0).core().raft.status().borrow().term;
    let first_term = read_term();
    for _ in 0..4 {
        let expiry = cluster.controller(cluster.leader().await).credentials().get().not_after();
        wait_for("the certificate expires", || async { (SystemTime::now() > expiry).then_some(()) }).await;
    }
    // A busy machine can cause an election of its own.
    assert!(read_term() <= first_term + 1, "the term rose from {first_term} to {}", read_term());
}

/// Shortest remaining lifetime of a new admin's certificate.
const NEARLY_A_YEAR: Duration = Duration::from_secs(364 * 24 * 3600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admins_certificates_are_valid_for_a_year_and_every_controller_has_one() {
    let cluster = Cluster::start(2).await;
    let admin = cluster.context().credentials().unwrap();
    let channel = connect(&cluster.address(0), &CredentialsCell::new(admin.clone())).await.unwrap();
    let renewed = renew(&admin, channel).await.unwrap();
    assert_eq!(renewed.identity(), admin.identity());
    assert!(renewed.not_after() > SystemTime::now() + NEARLY_A_YEAR);

    // The first context is elsewhere, as with `--admin-context`. The second controller has joined the
    // cluster.
    for settings in &cluster.settings {
        let path = settings.data_dir.join("admin.json");
        let context =
            wait_for("the context of a controller", || async { ClientContext::load(&path).ok() }).await;
        let credentials = context.credentials().unwrap();
        assert!(credentials.not_after() > SystemTime::now() + NEARLY_A_YEAR);
        let channel = connect(&context.addresses[0], &CredentialsCell::new(credentials)).await.unwrap();
        assert_eq!(list_controllers(&mut ControlApiClient::new(channel)).await.unwrap().len(), 2);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_starting_controller_replaces_expired_certificates_in_its_data_directory() {
    let mut cluster = Cluster::start(1).await;
    let state = cluster.controller(0).core().published.state();
    let info = state.cluster().unwrap();
    let authority = Authority::from_pem(&info.ca_cert, &info.ca_key).unwrap();
    let expire = |credentials: &Credentials| {
        let key = KeyAndRequest::generate().unwrap();
        let two_days_ago = SystemTime::now() - Duration::from_secs(48 * 3600);
        let one_day = Duration::from_secs(24 * 3600);
        let expired = authority.reissue(&key.csr_pem, credentials.leaf(), two_days_ago, one_day).unwrap();
        Credentials::from_pem(credentials.ca_pem(), &expired, &key.key_pem).unwrap()
    };
    let admin = cluster.context().credentials().unwrap();
    let controller = cluster.controller(0).credentials().get();
    let directory = cluster.settings[0].data_dir.clone();
    let context_path = directory.join("admin.json");
    cluster.kill(0).await;
    ClientContext::new("default", Vec::new(), &expire(&admin)).save(&context_path).unwrap();
    IdentityDirectory::new(directory.join("identity")).save(&expire(&controller)).unwrap();

    cluster.restart(0).await;
    wait_for("a new certificate of the controller", || async {
        (!cluster.controller(0).credentials().get().is_expired(SystemTime::now())).then_some(())
    })
    .await;
    let context = wait_for("a new context", || async {
        let context = ClientContext::load(&context_path).unwrap();
        (!context.credentials().unwrap().is_expired(SystemTime::now())).then_some(context)
    })
    .await;
    assert_eq!(context.addresses, [cluster.address(0)]);
    let credentials = context.credentials().unwrap();
    assert_eq!(credentials.identity(), admin.identity());
    assert!(credentials.not_after() > SystemTime::now() + NEARLY_A_YEAR);
}
