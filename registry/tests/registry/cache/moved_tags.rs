//! Tests that the cache does not hide a tag that has moved.

use std::time::Duration;

use reqwest::StatusCode;
use tempfile::TempDir;
use wharf_image::{RegistryOptions, RegistrySettings, registry::RegistryClient};
use wharf_registry::CacheSettings;

use super::{REPOSITORY, start_cache_in, upstream::Upstream, upstream_settings};
use crate::support::header;

#[tokio::test]
async fn a_client_can_demand_that_the_other_registry_confirms_a_tag() {
    let upstream = Upstream::start().await;
    let first = upstream.publish(REPOSITORY, "latest", 5);
    let settings = CacheSettings { tag_lifetime: Duration::from_secs(3600), ..upstream_settings(&upstream) };
    let registry = start_cache_in(TempDir::new().unwrap(), settings).await;
    let ask = async |control: &str| {
        let request = registry.head(&format!("/v2/{REPOSITORY}/manifests/latest?ns={}", upstream.address));
        let response = request.header("cache-control", control).send().await.unwrap();
        response.status().is_success().then(|| header(&response, "docker-content-digest"))
    };
    assert_eq!(ask("max-stale").await.as_ref(), Some(&first.index));
    let second = upstream.publish(REPOSITORY, "latest", 6);
    assert_eq!(ask("max-stale").await.as_ref(), Some(&first.index));
    assert_eq!(ask("no-cache").await.as_ref(), Some(&second.index));

    upstream.fail_with(Some(StatusCode::TOO_MANY_REQUESTS));
    assert_eq!(ask("no-cache").await, None);
    assert_eq!(ask("max-stale").await.as_ref(), Some(&second.index));
}

#[tokio::test]
async fn a_tag_is_resolved_by_its_registry_and_not_by_the_cache() {
    // An image at a loopback address is never requested from a cache, so the registry gets a name.
    const HOST: &str = "outside.invalid";
    let (outside, cache) = (Upstream::start().await, Upstream::start().await);
    let old = cache.publish(REPOSITORY, "latest", 5);
    let new = outside.publish(REPOSITORY, "latest", 6);
    let client = RegistryClient::new(RegistryOptions { attempts: 1, ..RegistryOptions::default() });
    client.update_settings(RegistrySettings {
        plain_http: [HOST.to_owned(), outside.address.to_string(), cache.address.to_string()].into(),
        addresses: [(HOST.to_owned(), outside.address.to_string())].into(),
        cache: Some(cache.address.to_string()),
        ..RegistrySettings::default()
    });
    let name = format!("{HOST}/{REPOSITORY}:latest").parse().unwrap();
    let resolved = client.resolve_tag(&name, /* credentials */ None).await.unwrap();
    assert_eq!((resolved.digest.to_string(), resolved.is_unconfirmed), (new.index, false));

    // A machine that cannot use the registry itself still gets an answer.
    outside.fail_with(Some(StatusCode::FORBIDDEN));
    assert_eq!(
        client.resolve_tag(&name, /* credentials */ None).await.unwrap().digest.to_string(),
        old.index
    );
}
