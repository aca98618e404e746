//! Tests of access control: accounts, tokens, and clients without an identity.

use std::path::Path;
use std::process::Output;
use std::time::{Duration, Instant};

use reqwest::{Client, Method, RequestBuilder, Response, StatusCode};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::skopeo::{run_skopeo, skopeo, write_layout};
use crate::support::{
    DEADLINE, OCI_IMAGE, OCI_INDEX, Process, assert_error, client, command, header, sha256,
};

/// Runs `wharf-registry user` on the store of a running registry.
fn run_user_command(dir: &Path, args: &[&str]) -> Output {
    command().arg("user").args(args).arg("--data-dir").arg(dir).output().unwrap()
}

/// Creates an account and returns its password.
fn add_account(dir: &Path, name: &str, grants: &[&str]) -> String {
    let output = run_user_command(dir, &[&["add", name], grants].concat());
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}

/// Registry that needs an identity, and a client of it.
struct ProtectedRegistry {
    dir: TempDir,
    process: Process,
    client: Client,
}

impl ProtectedRegistry {
    async fn start(extra_args: &[&str]) -> Self {
        Self::start_in(TempDir::new().unwrap(), extra_args).await
    }

    async fn start_in(dir: TempDir, extra_args: &[&str]) -> Self {
        let path = dir.path().to_owned();
        let extra_args = extra_args.iter().map(ToString::to_string).collect::<Vec<_>>();
        let start = move || {
            Process::start_with_access_control(
                &path,
                &extra_args.iter().map(String::as_str).collect::<Vec<_>>(),
            )
        };
        let process = tokio::task::spawn_blocking(start).await.unwrap();
        ProtectedRegistry { dir, process, client: client() }
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("http://{}{path}", self.process.addr))
    }

    fn get(&self, path: &str) -> RequestBuilder {
        self.request(Method::GET, path)
    }

    /// Starts an upload, which is the first step of a push.
    fn start_upload(&self, repository: &str) -> RequestBuilder {
        self.request(Method::POST, &format!("/v2/{repository}/blobs/uploads/"))
    }

    async fn request_token(&self, scope: &str, user: &str, password: &str) -> Response {
        let path = format!("/v2/token?service=wharf-registry&scope={scope}");
        self.get(&path).basic_auth(user, Some(password)).send().await.unwrap()
    }

    async fn token(&self, scope: &str, user: &str, password: &str) -> String {
        let response = self.request_token(scope, user, password).await;
        assert_eq!(response.status(), StatusCode::OK);
        let body: Value = response.json().await.unwrap();
        assert!(body["expires_in"].as_u64().unwrap() >= 60 && body["token"] == body["access_token"]);
        body["token"].as_str().unwrap().to_owned()
    }
}

async fn status(request: RequestBuilder) -> StatusCode {
    request.send().await.unwrap().status()
}

/// Repeats a request until it has this status. Registries notice changes of accounts only after some seconds.
async fn wait_for_status(expected: StatusCode, request: impl Fn() -> RequestBuilder) {
    let deadline = Instant::now() + DEADLINE;
    while status(request()).await != expected {
        assert!(Instant::now() < deadline, "the status is not {expected} in time");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn clients_without_an_identity_are_rejected_with_the_address_of_the_token_service() {
    let registry = ProtectedRegistry::start(&[]).await;
    let digest = sha256(b"content");
    let realm =
        format!("Bearer realm=\"http://{}/v2/token\",service=\"wharf-registry\"", registry.process.addr);
    for (method, path, scope) in [
        (Method::GET, "/v2/".to_owned(), ""),
        (Method::GET, "/v2/_catalog".to_owned(), ",scope=\"registry:catalog:*\""),
        (Method::GET, "/v2/a/b/manifests/1".to_owned(), ",scope=\"repository:a/b:pull\""),
        (Method::GET, format!("/v2/a/b/blobs/{digest}"), ",scope=\"repository:a/b:pull\""),
        (Method::PUT, "/v2/a/b/manifests/1".to_owned(), ",scope=\"repository:a/b:pull,push\""),
        (Method::POST, "/v2/a/b/blobs/uploads/".to_owned(), ",scope=\"repository:a/b:pull,push\""),
        (
            Method::POST,
            format!("/v2/a/b/blobs/uploads/?mount={digest}&from=c"),
            ",scope=\"repository:a/b:pull,push repository:c:pull\"",
        ),
        // This is not the name of a repository.
        (
            Method::POST,
            format!("/v2/a/b/blobs/uploads/?mount={digest}&from=%22"),
            ",scope=\"repository:a/b:pull,push\"",
        ),
        (Method::DELETE, "/v2/a/b/manifests/1".to_owned(), ",scope=\"repository:a/b:delete\""),
        (Method::GET, "/wharf/v1/accounts".to_owned(), ""),
    ] {
        let response = registry.request(method, &path).send().await.unwrap();
        assert_eq!(header(&response, "www-authenticate"), format!("{realm}{scope}"), "{path}");
        assert_error(response, StatusCode::UNAUTHORIZED, "UNAUTHORIZED").await;
    }
    let token = registry.get("/v2/token?scope=repository:a/b:pull").send().await.unwrap();
    assert_error(token, StatusCode::UNAUTHORIZED, "UNAUTHORIZED").await;

    let behind_proxy = ProtectedRegistry::start(&["--external-url", "https://reg.example.org/"]).await;
    let response = behind_proxy.get("/v2/").send().await.unwrap();
    assert!(header(&response, "www-authenticate").contains("realm=\"https://reg.example.org/v2/token\""));
}

#[tokio::test]
async fn an_account_uses_the_repositories_that_match_its_patterns() {
    let registry = ProtectedRegistry::start(&[]).await;
    let password = add_account(registry.dir.path(), "ci", &["--push", "shop/*", "--pull", "public/*"]);
    let as_ci = |request: RequestBuilder| request.basic_auth("ci", Some(&password));
    assert_eq!(status(as_ci(registry.get("/v2/"))).await, StatusCode::OK);
    assert_eq!(status(as_ci(registry.start_upload("shop/web"))).await, StatusCode::ACCEPTED);
    // The account may pull, but there is no such image.
    for repository in ["shop/web", "public/base"] {
        let manifest = registry.get(&format!("/v2/{repository}/manifests/1"));
        assert_eq!(status(as_ci(manifest)).await, StatusCode::NOT_FOUND, "{repository}");
    }
    for request in [
        registry.start_upload("public/base"),
        registry.get("/v2/other/manifests/1"),
        registry.request(Method::DELETE, "/v2/shop/web/manifests/1"),
        registry.get("/v2/_catalog"),
        registry.get("/wharf/v1/accounts"),
    ] {
        let response = as_ci(request).send().await.unwrap();
        let error = assert_error(response, StatusCode::FORBIDDEN, "DENIED").await;
        assert!(error["message"].as_str().unwrap().contains("account ci may not"), "{error}");
    }
    for (user, password) in [("ci", "wrong-password"), ("nobody", &*password), ("", ""), ("CI", &*password)] {
        let response = registry.get("/v2/").basic_auth(user, Some(password)).send().await.unwrap();
        assert!(response.headers().contains_key("www-authenticate"));
        assert_error(response, StatusCode::UNAUTHORIZED, "UNAUTHORIZED").await;
    }
}

#[tokio::test]
async fn tokens_are_valid_for_the_requested_scope() {
    let registry = ProtectedRegistry::start(&[]).await;
    let password = add_account(registry.dir.path(), "ci", &["--push", "*"]);
    let pull = registry.token("repository:a/b:pull", "ci", &password).await;
    assert_eq!(status(registry.get("/v2/").bearer_auth(&pull)).await, StatusCode::OK);
    // "Not found" means that the token is accepted, here and below: there are no images.
    assert_eq!(status(registry.get("/v2/a/b/manifests/1").bearer_auth(&pull)).await, StatusCode::NOT_FOUND);
    // The response says which token the client needs.
    let rejected = registry.start_upload("a/b").bearer_auth(&pull).send().await.unwrap();
    assert_eq!(rejected.status(), StatusCode::UNAUTHORIZED);
    assert!(header(&rejected, "www-authenticate").ends_with("scope=\"repository:a/b:pull,push\""));
    let push = registry.token("repository:a/b:pull,push&scope=repository:c:pull", "ci", &password).await;
    assert_eq!(status(registry.start_upload("a/b").bearer_auth(&push)).await, StatusCode::ACCEPTED);
    assert_eq!(status(registry.get("/v2/c/manifests/1").bearer_auth(&push)).await, StatusCode::NOT_FOUND);

    // containerd sends a form.
    let form = format!(
        "grant_type=password&service=x&client_id=c&username=ci&password={password}&scope=repository%3Ac%3Apull"
    );
    let response = registry.request(Method::POST, "/v2/token").body(form).send().await.unwrap();
    let body: Value = response.json().await.unwrap();
    let token = body["access_token"].as_str().unwrap();
    assert_eq!(status(registry.get("/v2/c/manifests/1").bearer_auth(token)).await, StatusCode::NOT_FOUND);

    for form in
        ["", "grant_type=refresh_token&refresh_token=x", "grant_type=password&username=ci&password=wrong"]
    {
        let response = registry.request(Method::POST, "/v2/token").body(form).send().await.unwrap();
        assert_error(response, StatusCode::UNAUTHORIZED, "UNAUTHORIZED").await;
    }
    // Another character in the claims makes the signature wrong.
    let changed = format!("{}x{}", &push[..10], &push[11..]);
    for bad in ["x", ".", changed.as_str()] {
        assert_eq!(status(registry.get("/v2/").bearer_auth(bad)).await, StatusCode::UNAUTHORIZED);
    }
    let wrong = registry.request_token("repository:a/b:pull", "ci", "wrong-password").await;
    assert_error(wrong, StatusCode::UNAUTHORIZED, "UNAUTHORIZED").await;

    // The key is stored, so another process on the same store accepts the token.
    let ProtectedRegistry { dir, process, .. } = registry;
    assert!(tokio::task::spawn_blocking(move || process.terminate()).await.unwrap());
    let registry = ProtectedRegistry::start_in(dir, &[]).await;
    assert_eq!(status(registry.start_upload("a/b").bearer_auth(&push)).await, StatusCode::ACCEPTED);
}

#[tokio::test]
async fn changed_and_removed_accounts_lose_access_with_their_tokens() {
    let registry = ProtectedRegistry::start(&[]).await;
    let dir = registry.dir.path();
    let password = add_account(dir, "ci", &["--push", "*"]);
    let scope = "repository:a:pull,push";
    let token = registry.token(scope, "ci", &password).await;
    let push = || registry.start_upload("a").bearer_auth(&token);
    assert_eq!(status(push()).await, StatusCode::ACCEPTED);

    assert!(run_user_command(dir, &["set", "ci", "--pull", "*"]).status.success());
    // The token is for pushes, but the account must still allow them.
    wait_for_status(StatusCode::FORBIDDEN, push).await;
    assert!(run_user_command(dir, &["set", "ci", "--push", "a"]).status.success());
    wait_for_status(StatusCode::ACCEPTED, push).await;

    let changed = run_user_command(dir, &["password", "ci"]);
    let new_password = String::from_utf8(changed.stdout).unwrap().trim_end().to_owned();
    assert_ne!(new_password, password);
    wait_for_status(StatusCode::UNAUTHORIZED, push).await;
    assert_eq!(registry.request_token(scope, "ci", &password).await.status(), StatusCode::UNAUTHORIZED);
    let token = registry.token(scope, "ci", &new_password).await;
    let push = || registry.start_upload("a").bearer_auth(&token);
    assert_eq!(status(push()).await, StatusCode::ACCEPTED);

    assert!(run_user_command(dir, &["rm", "ci"]).status.success());
    wait_for_status(StatusCode::UNAUTHORIZED, push).await;
    let with_password = || registry.start_upload("a").basic_auth("ci", Some(&new_password));
    wait_for_status(StatusCode::UNAUTHORIZED, with_password).await;
}

#[tokio::test]
async fn everyone_can_pull_if_the_registry_allows_it() {
    let registry = ProtectedRegistry::start(&["--anonymous-pull"]).await;
    assert_eq!(status(registry.get("/v2/a/manifests/1")).await, StatusCode::NOT_FOUND);
    assert_eq!(status(registry.get("/v2/_catalog")).await, StatusCode::OK);
    assert_eq!(status(registry.start_upload("a")).await, StatusCode::UNAUTHORIZED);
    // Clients look for the token service here, which they need for pushes.
    assert_eq!(status(registry.get("/v2/")).await, StatusCode::UNAUTHORIZED);
    let response = registry.get("/v2/token?scope=repository:a:pull,push").send().await.unwrap();
    let body: Value = response.json().await.unwrap();
    let token = body["token"].as_str().unwrap();
    assert_eq!(status(registry.get("/v2/").bearer_auth(token)).await, StatusCode::OK);
    assert_eq!(status(registry.get("/v2/a/manifests/1").bearer_auth(token)).await, StatusCode::NOT_FOUND);
    assert_eq!(status(registry.start_upload("a").bearer_auth(token)).await, StatusCode::UNAUTHORIZED);
    assert_eq!(status(registry.get("/wharf/v1/accounts")).await, StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn images_of_docker_need_an_identity_although_everyone_can_pull() {
    let registry = ProtectedRegistry::start(&["--anonymous-pull"]).await;
    let password = add_account(registry.dir.path(), "ci", &["--push", "*"]);
    let as_ci = |request: RequestBuilder| request.basic_auth("ci", Some(&password));
    let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": []}).to_string();
    // Repositories with the images of the cluster's Docker endpoint, such as copies from private registries.
    let private = ["docker/images", "docker/reg.lan/private/app"];
    for repository in ["app", private[0], private[1]] {
        let put = registry.request(Method::PUT, &format!("/v2/{repository}/manifests/1"));
        let put = put.header("content-type", OCI_INDEX).body(index.clone());
        assert_eq!(status(as_ci(put)).await, StatusCode::CREATED);
    }
    assert_eq!(status(registry.get("/v2/app/manifests/1")).await, StatusCode::OK);
    for repository in private {
        for path in [format!("/v2/{repository}/manifests/1"), format!("/v2/{repository}/tags/list")] {
            assert_eq!(status(registry.get(&path)).await, StatusCode::UNAUTHORIZED, "{path}");
            assert_eq!(status(as_ci(registry.get(&path))).await, StatusCode::OK, "{path}");
        }
    }
    let listed: Value = registry.get("/v2/_catalog").send().await.unwrap().json().await.unwrap();
    assert_eq!(listed, json!({"repositories": ["app"]}));
}

#[tokio::test]
async fn blobs_are_only_mounted_from_repositories_that_the_account_can_read() {
    let registry = ProtectedRegistry::start(&[]).await;
    let owner = add_account(registry.dir.path(), "owner", &["--push", "*"]);
    let other = add_account(registry.dir.path(), "other", &["--push", "mine"]);
    let digest = sha256(b"secret");
    let upload = registry.request(Method::POST, &format!("/v2/private/blobs/uploads/?digest={digest}"));
    let upload = upload.body("secret").basic_auth("owner", Some(&owner));
    assert_eq!(status(upload).await, StatusCode::CREATED);
    let mount =
        || registry.request(Method::POST, &format!("/v2/mine/blobs/uploads/?mount={digest}&from=private"));
    // The client has to upload the blob, as if the other repository did not contain it.
    assert_eq!(status(mount().basic_auth("other", Some(&other))).await, StatusCode::ACCEPTED);
    assert_eq!(status(mount().basic_auth("owner", Some(&owner))).await, StatusCode::CREATED);
}

#[tokio::test]
async fn logs_who_pushes_and_deletes() {
    let registry = ProtectedRegistry::start(&[]).await;
    let password = add_account(registry.dir.path(), "ci", &["--push", "*", "--delete", "*"]);
    let as_ci = |request: RequestBuilder| request.basic_auth("ci", Some(&password));
    let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": []}).to_string();
    let digest = sha256(index.as_bytes());
    let put = registry.request(Method::PUT, "/v2/shop/web/manifests/v1");
    let put = put.header("content-type", OCI_INDEX).body(index);
    assert_eq!(status(as_ci(put)).await, StatusCode::CREATED);
    let delete = registry.request(Method::DELETE, &format!("/v2/shop/web/manifests/{digest}"));
    assert_eq!(status(as_ci(delete)).await, StatusCode::ACCEPTED);
    let has_line = |action: &str, reference: &str| {
        let words = [action, "account ci", "shop/web", reference, &digest];
        registry.process.log().lines().any(|line| words.iter().all(|word| line.contains(word)))
    };
    let deadline = Instant::now() + DEADLINE;
    while !has_line("pushed a manifest", "v1") || !has_line("deleted a manifest", &digest) {
        assert!(Instant::now() < deadline, "{}", registry.process.log());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(!registry.process.log().contains(&password));
}

#[test]
fn skopeo_logs_in_with_an_account() {
    let dir = TempDir::new().unwrap();
    let image = TempDir::new().unwrap();
    let registry = Process::start_with_access_control(dir.path(), &[]);
    let credentials =
        |name: &str, grants: &[&str]| format!("{name}:{}", add_account(dir.path(), name, grants));
    let ci = credentials("ci", &["--push", "shop/*", "--delete", "shop/*"]);
    let reader = credentials("reader", &["--pull", "*"]);
    write_layout(image.path());
    let source = format!("oci:{}:v1", image.path().display());
    let target = format!("docker://{}/shop/web:v1", registry.addr);
    let push = |credentials: &str, target: &str| {
        run_skopeo(&["copy", "--dest-tls-verify=false", "--dest-creds", credentials, &source, target])
    };
    for rejected in [push(&reader, &target), push("ci:wrong-password", &target)] {
        assert!(!rejected.status.success(), "{rejected:?}");
    }
    let pushed = push(&ci, &target);
    assert!(pushed.status.success(), "{pushed:?}");
    assert!(!push(&ci, &format!("docker://{}/other/web:v1", registry.addr)).status.success());

    let inspected = skopeo(&["inspect", "--raw", "--tls-verify=false", "--creds", &reader, &target]);
    assert!(inspected.contains(OCI_IMAGE), "{inspected}");
    assert!(!run_skopeo(&["inspect", "--tls-verify=false", "--no-creds", &target]).status.success());
    // Copying within the registry mounts the layers.
    let copy = format!("docker://{}/shop/copy:v1", registry.addr);
    let both = ["--src-tls-verify=false", "--dest-tls-verify=false", "--src-creds", &ci, "--dest-creds", &ci];
    skopeo(&[&["copy"], &both[..], &[&target, &copy]].concat());
    let delete = |credentials: &str| {
        run_skopeo(&["delete", "--tls-verify=false", "--creds", credentials, &copy]).status.success()
    };
    assert!(!delete(&reader));
    assert!(delete(&ci));
}

#[test]
fn the_command_manages_accounts_beside_a_running_registry() {
    let dir = TempDir::new().unwrap();
    let _registry = Process::start_with_access_control(dir.path(), &[]);
    let password = add_account(dir.path(), "ci", &["--push", "shop/*,web/*", "--pull", "*"]);
    assert!(password.len() >= 32, "{password}");
    let again = run_user_command(dir.path(), &["add", "ci", "--pull", "*"]);
    assert!(!again.status.success());
    assert!(String::from_utf8_lossy(&again.stderr).contains("exists already"), "{again:?}");
    let listed = String::from_utf8(run_user_command(dir.path(), &["ls"]).stdout).unwrap();
    assert_eq!(listed, "ci: pull *; push shop/*,web/*\n");
    assert!(run_user_command(dir.path(), &["rm", "ci"]).status.success());
    let missing = run_user_command(dir.path(), &["rm", "ci"]);
    assert!(String::from_utf8_lossy(&missing.stderr).contains("there is no account ci"), "{missing:?}");
    // The password is stored only as a hash.
    add_account(dir.path(), "ann", &["--pull", "*"]);
    let record = std::fs::read_to_string(dir.path().join("store/_records/accounts/ann")).unwrap();
    assert!(record.contains("$argon2id$"), "{record}");
}
