//! Users of the cluster in its registry, with certificates, tokens of the cluster and passwords for
//! certificates.

use std::time::{Duration, Instant, SystemTime};

use reqwest::{Client, RequestBuilder, StatusCode};
use serde_json::Value;
use wharf_identity::{AccessToken, Authority, Role};
use wharf_proto::v1::Members;

use crate::cluster::{cluster_client, issue_credentials, start_with_controller};
use crate::controller::Controller;
use crate::support::{DEADLINE, Registry, sha256};

/// Registry of a cluster with the user `shop`.
struct Setup {
    authority: Authority,
    controller: Controller,
    registry: Registry,
    /// Client without a certificate.
    plain: Client,
}

/// Way in which a client identifies itself.
#[derive(Debug)]
enum Login {
    Certificate(Client),
    Password(String),
    Bearer(String),
}

impl Setup {
    async fn start() -> Self {
        let authority = Authority::create("c1", SystemTime::now()).unwrap();
        let controller = Controller::default();
        *controller.members.lock() = Some(Members::default());
        controller.users.lock().insert("shop".to_owned(), "shop".to_owned());
        let registry = start_with_controller(&authority, controller.clone()).await;
        Setup { plain: cluster_client(&authority, None), authority, controller, registry }
    }

    fn post(&self, login: &Login, path: &str) -> RequestBuilder {
        self.request(login, reqwest::Method::POST, path)
    }

    fn get(&self, login: &Login, path: &str) -> RequestBuilder {
        self.request(login, reqwest::Method::GET, path)
    }

    fn request(&self, login: &Login, method: reqwest::Method, path: &str) -> RequestBuilder {
        let url = format!("{}{path}", self.registry.url);
        match login {
            Login::Certificate(client) => client.request(method, url),
            Login::Password(password) => {
                self.plain.request(method, url).basic_auth("anybody", Some(password))
            }
            Login::Bearer(token) => self.plain.request(method, url).bearer_auth(token),
        }
    }

    async fn push(&self, login: &Login, repository: &str) -> reqwest::Response {
        let path = format!("/v2/{repository}/blobs/uploads/?digest={}", sha256(b"content"));
        self.post(login, &path).body("content").send().await.unwrap()
    }

    /// Returns the holder of a certificate with the password that it gets, and the token that `docker` gets
    /// for this.
    async fn log_in(&self, role: Role, id: &str) -> [Login; 3] {
        let mark = self.controller.token_mark.lock().clone();
        let names = Vec::from_iter(Some(mark.as_str()).filter(|mark| !mark.is_empty()));
        let credentials = issue_credentials(&self.authority, role, id, &names);
        let certificate = Login::Certificate(cluster_client(&self.authority, Some(&credentials)));
        let issued: Value =
            self.post(&certificate, "/wharf/v1/password").send().await.unwrap().json().await.unwrap();
        assert!(issued["expires_in"].as_u64().unwrap() <= 3600, "the password outlives the certificate");
        let password = Login::Password(issued["password"].as_str().unwrap().to_owned());
        let bearer = self.request_token(&password).await;
        [certificate, password, bearer]
    }

    async fn request_token(&self, password: &Login) -> Login {
        let path = "/v2/token?scope=repository:shop:pull,push&scope=repository:blog:pull,push";
        let issued: Value = self.get(password, path).send().await.unwrap().json().await.unwrap();
        Login::Bearer(issued["token"].as_str().unwrap().to_owned())
    }

    async fn wait_for_status(&self, login: &Login, expected: StatusCode) {
        let deadline = Instant::now() + DEADLINE;
        while self.get(login, "/v2/").send().await.unwrap().status() != expected {
            assert!(Instant::now() < deadline, "{login:?} does not get {expected}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test]
async fn the_controllers_decide_what_users_may_do_until_they_are_removed() {
    let setup = Setup::start().await;
    let cluster = format!("wharf://127.0.0.1:1/{}", "0".repeat(64));
    let generate = || AccessToken::generate(cluster.parse().unwrap()).unwrap().to_string();
    let token = generate();
    setup.controller.users.lock().insert(token.clone(), "shop".to_owned());
    let mut logins = Vec::from(setup.log_in(Role::User, "shop").await);
    logins.push(setup.request_token(&Login::Password(token.clone())).await);
    logins.push(Login::Password(token));
    let [admin, ..] = setup.log_in(Role::Admin, "a1").await;
    assert_eq!(setup.push(&admin, "blog").await.status(), StatusCode::CREATED);
    let blob = format!("/v2/blog/blobs/{}", sha256(b"content"));
    for login in &logins {
        assert_eq!(setup.push(login, "shop").await.status(), StatusCode::CREATED, "{login:?}");
        let refused = setup.push(login, "blog").await;
        assert_eq!(refused.status(), StatusCode::FORBIDDEN, "{login:?}");
        assert!(refused.text().await.unwrap().contains("not your stack"));
        let status = async |request: RequestBuilder| request.send().await.unwrap().status();
        assert_eq!(status(setup.get(login, &blob)).await, StatusCode::OK);
        assert_eq!(status(setup.request(login, reqwest::Method::DELETE, &blob)).await, StatusCode::FORBIDDEN);
        assert_eq!(status(setup.get(login, "/wharf/v1/accounts")).await, StatusCode::FORBIDDEN);
        let renews = status(setup.post(login, "/wharf/v1/password")).await == StatusCode::OK;
        assert_eq!(renews, matches!(login, Login::Certificate(_)));
    }
    // A token of the registry is limited to its scopes, so it must not work as a password.
    let Login::Bearer(bearer) = &logins[2] else { panic!("the third login has a token") };
    for wrong in [generate(), format!("wharf-password-{bearer}")] {
        assert_eq!(setup.push(&Login::Password(wrong), "shop").await.status(), StatusCode::UNAUTHORIZED);
    }

    let members = setup.controller.members.lock().take();
    for login in &logins {
        setup.wait_for_status(login, StatusCode::SERVICE_UNAVAILABLE).await;
    }
    setup.controller.users.lock().clear();
    *setup.controller.members.lock() = members;
    // The registry keeps the answer for each repository for a second.
    let deadline = Instant::now() + DEADLINE;
    for login in &logins {
        while setup.push(login, "shop").await.status() != StatusCode::UNAUTHORIZED {
            assert!(Instant::now() < deadline, "{login:?} can still push");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test]
async fn revoked_certificates_and_their_passwords_are_refused() {
    let setup = Setup::start().await;
    let admin = setup.log_in(Role::Admin, "a1").await;
    let replica = issue_credentials(&setup.authority, Role::Registry, "r2", &[]);
    let replica = Login::Certificate(cluster_client(&setup.authority, Some(&replica)));
    let logins: Vec<&Login> = admin.iter().chain([&replica]).collect();
    for login in &logins {
        assert_eq!(setup.push(login, "shop").await.status(), StatusCode::CREATED, "{login:?}");
    }
    let revoked_admins = vec!["a1".to_owned()];
    let revoked_registries = vec!["r2".to_owned()];
    *setup.controller.members.lock() =
        Some(Members { revoked_admins, revoked_registries, ..Members::default() });
    for login in logins {
        setup.wait_for_status(login, StatusCode::UNAUTHORIZED).await;
    }
    let [other_admin, ..] = setup.log_in(Role::Admin, "a2").await;
    assert_eq!(setup.push(&other_admin, "shop").await.status(), StatusCode::CREATED);
}

#[tokio::test]
async fn wrong_tokens_reach_the_controllers_at_a_limited_rate() {
    let setup = Setup::start().await;
    let cluster = format!("wharf://127.0.0.1:1/{}", "0".repeat(64));
    let started = Instant::now();
    for path in ["/v2/", "/v2/token"].into_iter().cycle().take(33) {
        let wrong = Login::Password(AccessToken::generate(cluster.parse().unwrap()).unwrap().to_string());
        assert_eq!(setup.get(&wrong, path).send().await.unwrap().status(), StatusCode::UNAUTHORIZED);
    }
    // An address may fail 16 times in a second.
    assert!(started.elapsed() >= Duration::from_secs(2));
}

#[tokio::test]
async fn the_reset_of_a_token_ends_its_certificates_passwords_and_bearer_tokens() {
    let setup = Setup::start().await;
    *setup.controller.token_mark.lock() = "first.token.invalid".to_owned();
    let cluster = format!("wharf://127.0.0.1:1/{}", "0".repeat(64));
    let token = AccessToken::generate(cluster.parse().unwrap()).unwrap().to_string();
    setup.controller.users.lock().insert(token.clone(), "shop".to_owned());
    let mut logins = Vec::from(setup.log_in(Role::User, "shop").await);
    logins.push(setup.request_token(&Login::Password(token)).await);
    for login in &logins {
        setup.wait_for_status(login, StatusCode::OK).await;
    }
    *setup.controller.token_mark.lock() = "second.token.invalid".to_owned();
    for login in &logins {
        setup.wait_for_status(login, StatusCode::UNAUTHORIZED).await;
    }
    for login in &setup.log_in(Role::User, "shop").await {
        setup.wait_for_status(login, StatusCode::OK).await;
    }
}

#[tokio::test]
async fn a_user_neither_pulls_nor_mounts_what_the_controllers_refuse() {
    let setup = Setup::start().await;
    let [admin, ..] = setup.log_in(Role::Admin, "a1").await;
    assert_eq!(setup.push(&admin, "bank").await.status(), StatusCode::CREATED);
    let digest = sha256(b"content");
    let [certificate, password, _] = setup.log_in(Role::User, "shop").await;
    for login in [certificate, password] {
        let refused = setup.get(&login, &format!("/v2/bank/blobs/{digest}")).send().await.unwrap();
        assert_eq!(refused.status(), StatusCode::FORBIDDEN);
        assert!(refused.text().await.unwrap().contains("not your image"));
        // The registry asks for an upload instead.
        let mount = setup.post(&login, &format!("/v2/shop/blobs/uploads/?mount={digest}&from=bank"));
        assert_eq!(mount.send().await.unwrap().status(), StatusCode::ACCEPTED);
    }
}
