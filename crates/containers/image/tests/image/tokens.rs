//! Tests that the client requests tokens with the scopes that its requests need. `None` as the last argument
//! of a request means that the client has no credentials.

use serde_json::json;
use wharf_image::registry::RegistryError;
use wharf_image::{Digest, distribution::docker_config};

use crate::support::faults::Authentication;
use crate::support::{Archive, Registry, TestImage, new_client};

#[tokio::test(flavor = "multi_thread")]
async fn a_mount_requests_access_to_both_repositories() {
    let registry = Registry::start().await;
    *registry.state.authentication.lock() =
        Some(Authentication::ScopedToken { forbidden_repository: "secret" });
    let digest = Digest::of(b"blob");
    registry.state.blobs.lock().insert(digest, b"blob".as_slice().into());
    let client = new_client();
    let source_repository = "a";
    let target = registry.name("b:1");
    // This requests a token with push access to the target, because an upload usually follows. The mount
    // needs another token, which also has pull access to the source.
    assert!(client.blob_exists(&target, &digest, None).await.unwrap());
    assert!(client.mount_blob(&target, &digest, source_repository, None).await.unwrap());
    // Without access to the source, the blob cannot be mounted.
    assert!(!client.mount_blob(&target, &digest, "secret", None).await.unwrap());
    // A registry that cannot mount a blob starts an upload instead, which the client cancels.
    let missing = Digest::of(b"missing");
    assert!(!client.mount_blob(&target, &missing, source_repository, None).await.unwrap());
    assert!(registry.state.uploads.lock().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_requests_the_scope_in_the_www_authenticate_header() {
    let registry = Registry::start().await;
    TestImage::new().layer(Archive::new().file("a", b"1")).publish(&registry, "app", "v1");
    *registry.state.authentication.lock() =
        Some(Authentication::ScopedToken { forbidden_repository: "secret" });
    let client = new_client();
    // The registry calls the necessary action `*`, and rejects requests for the action `delete`.
    client.delete(&registry.name("app:v1"), None).await.unwrap();
    let error = client.resolve(&registry.name("app:v1"), None).await.unwrap_err();
    assert!(matches!(error, RegistryError::NotFound { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn identity_tokens_of_docker_are_exchanged_for_access_tokens() {
    let registry = Registry::start().await;
    let directory = tempfile::tempdir().unwrap();
    TestImage::new().layer(Archive::new().file("a", b"1")).publish(&registry, "app", "v1");
    *registry.state.authentication.lock() = Some(Authentication::IdentityToken("refresh & more"));
    let host = registry.address.to_string();
    let client = new_client();
    for (token, is_valid) in [("refresh & more", true), ("other", false)] {
        // `MDA6` is `00:`, a placeholder for the user name and the password.
        let auths = json!({format!("https://{host}/v1/"): {"auth": "MDA6", "identitytoken": token}});
        let path = directory.path().join("config.json");
        // An empty `credsStore` means that the credentials are in this file.
        std::fs::write(&path, json!({"auths": auths, "credsStore": ""}).to_string()).unwrap();
        let credentials = docker_config::read_credentials(&path, &host).unwrap();
        let resolved = client.resolve(&registry.name("app:v1"), credentials.as_ref()).await;
        assert_eq!(resolved.is_ok(), is_valid, "{resolved:?}");
    }
}
