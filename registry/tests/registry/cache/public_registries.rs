//! The cache in front of a registry that behaves like the public ones at their worst.

use std::time::{Duration, Instant, SystemTime};

use reqwest::StatusCode;
use wharf_identity::{Authority, Role};
use wharf_image::registry::{RegistryClient, RegistryError};
use wharf_image::{ImageName, RegistryOptions, RegistrySettings};
use wharf_proto::v1::{Registries, RegistryLogin};

use super::{REPOSITORY, read, request, start_cache};
use crate::cluster::{cluster_client, issue_credentials, start_with_controller};
use crate::controller::Controller;
use crate::mock::public::{PASSWORD, PublicRegistry, USER};
use crate::support::{DEADLINE, sha256};

/// Name of the other registry for clients. An image at a loopback address is never requested from a cache.
const HOST: &str = "outside.invalid";

/// Returns a client that finds [`HOST`] at `address`, and has a cache.
fn create_client(address: &str, cache: &str) -> RegistryClient {
    let client = RegistryClient::new(RegistryOptions::default());
    client.update_settings(RegistrySettings {
        plain_http: [HOST.to_owned(), cache.to_owned()].into(),
        addresses: [(HOST.to_owned(), address.to_owned())].into(),
        cache: Some(cache.to_owned()),
        ..RegistrySettings::default()
    });
    client
}

fn name_image() -> ImageName {
    format!("{HOST}/{REPOSITORY}:latest").parse().unwrap()
}

#[tokio::test]
async fn a_layer_arrives_although_its_download_breaks() {
    let outside = PublicRegistry::start().await;
    let image = outside.storage.publish(REPOSITORY, "latest", 1);
    outside.worsen();
    let registry = start_cache(&outside.front).await;
    assert!(read(&registry, &outside.front, &format!("blobs/{}", image.layer)).await == image.layer_content);
}

#[tokio::test]
async fn a_slow_registry_is_asked_whether_a_tag_has_moved() {
    let outside = PublicRegistry::start().await;
    let first = outside.storage.publish(REPOSITORY, "latest", 1);
    let registry = start_cache(&outside.front).await;
    assert_eq!(sha256(&read(&registry, &outside.front, "manifests/latest").await), first.index);
    outside.slow_down();
    let second = outside.storage.publish(REPOSITORY, "latest", 2);
    assert_eq!(sha256(&read(&registry, &outside.front, "manifests/latest").await), second.index);
    // The failure of the registry reaches only those who need it.
    outside.limit_rate(/* seconds */ 0);
    assert_eq!(sha256(&read(&registry, &outside.front, "manifests/latest").await), second.index);
    let unknown = request(&registry, &outside.front, "manifests/other").await;
    assert_eq!(unknown.status(), StatusCode::TOO_MANY_REQUESTS);
}

#[tokio::test]
async fn a_pin_waits_for_a_slow_registry_and_names_its_rate_limit() {
    let (outside, cache) = (PublicRegistry::start().await, PublicRegistry::start().await);
    let image = outside.storage.publish(REPOSITORY, "latest", 1);
    let remembered = cache.storage.publish(REPOSITORY, "latest", 2);
    cache.storage.state.habits.lock().confirms_nothing = true;
    outside.slow_down();
    let client = create_client(&outside.front.address.to_string(), &cache.storage.address.to_string());
    let tag = client.resolve_tag(&name_image(), /* credentials */ None).await.unwrap();
    assert_eq!((tag.digest.to_string(), tag.is_unconfirmed), (image.index, false));

    outside.limit_rate(/* seconds */ 60);
    let tag = client.resolve_tag(&name_image(), /* credentials */ None).await.unwrap();
    assert_eq!(
        (tag.digest.to_string(), tag.is_unconfirmed, tag.is_rate_limited),
        (remembered.index, true, true)
    );
}

#[tokio::test]
async fn a_machine_that_depends_on_the_cache_learns_of_the_rate_limit() {
    let (outside, cache) = (PublicRegistry::start().await, PublicRegistry::start().await);
    outside.front.go_down();
    cache.limit_rate(/* seconds */ 0);
    let client = create_client(&outside.front.address.to_string(), &cache.front.address.to_string());
    let error = client.find_manifest(&name_image(), /* credentials */ None).await.unwrap_err();
    assert!(matches!(&error, RegistryError::RateLimited { registry, .. } if registry == HOST), "{error}");
}

#[tokio::test]
async fn the_cache_notices_that_an_image_of_a_slow_registry_has_become_private() {
    let outside = PublicRegistry::start().await;
    let image = outside.storage.publish(REPOSITORY, "latest", 1);
    let host = outside.front.address.to_string();
    let password = PASSWORD.as_bytes().to_vec().into();
    let login = RegistryLogin { registry: host.clone(), user: USER.to_owned(), password };
    let settings = Registries { logins: vec![login], cache: "own:5000".to_owned(), ..Registries::default() };
    let authority = Authority::create("c1", SystemTime::now()).unwrap();
    let registry = start_with_controller(&authority, Controller { settings, ..Controller::default() }).await;
    let node = cluster_client(&authority, Some(&issue_credentials(&authority, Role::Agent, "n1", &[])));
    let url = format!("{}/v2/{REPOSITORY}/manifests/{}?ns={host}", registry.url, image.index);
    assert_eq!(node.get(&url).send().await.unwrap().status(), StatusCode::OK);

    outside.front.require_password(USER, PASSWORD);
    outside.front.state.habits.lock().delay = Duration::from_secs(1);
    let deadline = Instant::now() + DEADLINE;
    while node.get(&url).send().await.unwrap().status() != StatusCode::FORBIDDEN {
        assert!(Instant::now() < deadline, "the image is still served without the login");
    }
}
