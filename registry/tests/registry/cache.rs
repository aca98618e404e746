//! Tests of the cache for images of other registries.

mod commands;
mod members;
mod moved_tags;
mod public_registries;
mod upstream;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures::future::join_all;
use reqwest::{Response, StatusCode};
use serde_json::json;
use tempfile::TempDir;
use tokio::sync::Semaphore;
use wharf_registry::{
    CacheSettings, GarbageOptions, Limits, Location, Storage, find_recently_used, forget_unused,
};

use crate::mock::faults::Fault;
use crate::support::{DEADLINE, Registry, assert_error, header, settings, sha256};
use upstream::{Image, LAYER_BYTES, Upstream};

const REPOSITORY: &str = "team/app";

/// Starts a registry that caches images of `upstream`, and asks it for each tag again.
async fn start_cache(upstream: &Upstream) -> Registry {
    start_cache_in(TempDir::new().unwrap(), upstream_settings(upstream)).await
}

async fn start_cache_in(dir: TempDir, cache: CacheSettings) -> Registry {
    let settings = wharf_registry::Settings { cache, ..settings(dir.path()) };
    Registry::start_with(dir, settings).await
}

fn upstream_settings(upstream: &Upstream) -> CacheSettings {
    CacheSettings {
        upstreams: vec![upstream.address.to_string()],
        tag_lifetime: Duration::ZERO,
        ..CacheSettings::default()
    }
}

/// Requests a manifest or blob of an upstream registry, as containerd does.
async fn request(registry: &Registry, upstream: &Upstream, item: &str) -> Response {
    registry.get(&format!("/v2/{REPOSITORY}/{item}?ns={}", upstream.address)).send().await.unwrap()
}

async fn read(registry: &Registry, upstream: &Upstream, item: &str) -> Vec<u8> {
    let response = request(registry, upstream, item).await;
    assert_eq!(response.status(), StatusCode::OK, "{item}");
    response.bytes().await.unwrap().into()
}

/// Pulls an image as a node does: the index by its tag, and everything else by digest.
async fn pull(registry: &Registry, upstream: &Upstream, tag: &str, image: &Image) {
    assert_eq!(sha256(&read(registry, upstream, &format!("manifests/{tag}")).await), image.index);
    assert_eq!(
        sha256(&read(registry, upstream, &format!("manifests/{}", image.manifest)).await),
        image.manifest
    );
    for blob in [&image.config, &image.layer] {
        assert_eq!(sha256(&read(registry, upstream, &format!("blobs/{blob}")).await), *blob);
        wait_until_stored(registry, upstream, blob).await;
    }
}

/// Waits until the copy of a blob is complete. Only then ranges of it can be requested.
async fn wait_until_stored(registry: &Registry, upstream: &Upstream, blob: &str) {
    let deadline = Instant::now() + DEADLINE;
    while !request(registry, upstream, &format!("blobs/{blob}")).await.headers().contains_key("accept-ranges")
    {
        assert!(Instant::now() < deadline, "the blob is not stored in time");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn images_are_available_after_their_registry_has_stopped() {
    let upstream = Upstream::start().await;
    upstream.state.habits.lock().closes_connections = true;
    let image = upstream.publish(REPOSITORY, "latest", 1);
    let registry = start_cache(&upstream).await;
    pull(&registry, &upstream, "latest", &image).await;
    let expected = [
        format!("GET /v2/{REPOSITORY}/manifests/latest"),
        format!("GET /v2/{REPOSITORY}/manifests/{}", image.manifest),
        format!("GET /v2/{REPOSITORY}/blobs/{}", image.config),
        format!("GET /v2/{REPOSITORY}/blobs/{}", image.layer),
    ];
    assert_eq!(upstream.take_requests(), expected);
    // The next pull only asks for the tag.
    pull(&registry, &upstream, "latest", &image).await;
    assert_eq!(upstream.take_requests(), [format!("HEAD /v2/{REPOSITORY}/manifests/latest")]);

    let addr = upstream.address;
    upstream.stop().await;
    // Clients that cannot name the other registry in a parameter use a longer repository name.
    let local = format!("/v2/127.0.0.1_{}/{REPOSITORY}", addr.port());
    let index = registry.get(&format!("{local}/manifests/latest")).send().await.unwrap();
    assert_eq!(header(&index, "docker-content-digest"), image.index);
    for item in [format!("manifests/{}", image.index), format!("blobs/{}", image.layer)] {
        assert_eq!(registry.status(&format!("{local}/{item}")).await, StatusCode::OK, "{item}");
    }
    let missing = registry.get(&format!("{local}/manifests/other")).send().await.unwrap();
    assert_error(missing, StatusCode::BAD_GATEWAY, "UNKNOWN").await;
}

#[tokio::test]
async fn clients_share_a_download_while_it_is_running() {
    let upstream = Upstream::start().await;
    let image = upstream.publish(REPOSITORY, "latest", 2);
    let registry = start_cache(&upstream).await;
    let permits = Arc::new(Semaphore::new(0));
    upstream.disturb_layer(&image, Fault::HoldSecondHalf(Arc::clone(&permits)));
    let layer = format!("blobs/{}", image.layer);
    let mut responses = join_all((0..5).map(|_| request(&registry, &upstream, &layer))).await;
    // Every client receives the first half, although the other registry has not sent the second one.
    let mut received = Vec::new();
    for response in &mut responses {
        assert_eq!(response.content_length(), Some(LAYER_BYTES as u64));
        let mut first = Vec::new();
        while first.len() < LAYER_BYTES / 2 {
            first.extend(response.chunk().await.unwrap().unwrap());
        }
        received.push(first);
    }
    permits.add_permits(1);
    for (response, mut content) in responses.into_iter().zip(received) {
        content.extend(response.bytes().await.unwrap());
        assert!(content == image.layer_content);
    }
    assert_eq!(upstream.take_requests(), [format!("GET /v2/{REPOSITORY}/{layer}")]);

    // A burst of requests for a tag causes one request too, because rate limits count them.
    let tag = || request(&registry, &upstream, "manifests/latest");
    for response in join_all((0..5).map(|_| tag())).await {
        assert_eq!(response.status(), StatusCode::OK);
    }
    let requests = upstream.take_requests();
    assert_eq!(requests.iter().filter(|request| request.starts_with("GET")).count(), 1, "{requests:?}");
}

#[tokio::test]
async fn downloads_are_resumed_and_wrong_content_is_not_stored() {
    let upstream = Upstream::start().await;
    let image = upstream.publish(REPOSITORY, "latest", 3);
    let registry = start_cache(&upstream).await;
    let layer = format!("blobs/{}", image.layer);
    upstream.disturb_layer(&image, Fault::Corrupt);
    assert!(read(&registry, &upstream, &layer).await != image.layer_content);
    upstream.state.faults.lock().clear();
    // A client that repeats its request soon may still get the wrong content.
    let deadline = Instant::now() + DEADLINE;
    while read(&registry, &upstream, &layer).await != image.layer_content {
        assert!(Instant::now() < deadline, "the blob is not downloaded again");
    }

    let image = upstream.publish(REPOSITORY, "latest", 4);
    let layer = format!("blobs/{}", image.layer);
    upstream.take_requests();
    upstream.disturb_layer(&image, Fault::BreakOnce(LAYER_BYTES / 2));
    assert!(read(&registry, &upstream, &layer).await == image.layer_content);
    assert_eq!(upstream.take_requests().len(), 2);
}

#[tokio::test]
async fn copies_are_used_if_a_registry_limits_the_rate_but_not_if_an_image_was_deleted() {
    let upstream = Upstream::start().await;
    let first = upstream.publish(REPOSITORY, "latest", 5);
    let registry = start_cache(&upstream).await;
    let latest = async || {
        let response = request(&registry, &upstream, "manifests/latest").await;
        (response.status(), sha256(&response.bytes().await.unwrap()))
    };
    assert_eq!(latest().await, (StatusCode::OK, first.index.clone()));
    upstream.fail_with(Some(StatusCode::TOO_MANY_REQUESTS));
    assert_eq!(latest().await, (StatusCode::OK, first.index));
    let unknown = request(&registry, &upstream, "manifests/other").await;
    assert_error(unknown, StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS").await;

    upstream.fail_with(None);
    let second = upstream.publish(REPOSITORY, "latest", 6);
    assert_eq!(latest().await, (StatusCode::OK, second.index.clone()));
    upstream.fail_with(Some(StatusCode::NOT_FOUND));
    assert_eq!(latest().await.0, StatusCode::NOT_FOUND);
    // A digest always refers to the same content.
    let by_digest = request(&registry, &upstream, &format!("manifests/{}", second.index)).await;
    assert_eq!(by_digest.status(), StatusCode::OK);
}

#[tokio::test]
async fn only_configured_registries_are_asked_with_their_own_credentials() {
    let upstream = Upstream::start().await;
    let other = Upstream::start().await;
    let image = upstream.publish(REPOSITORY, "latest", 7);
    other.publish(REPOSITORY, "latest", 8);
    upstream.require_password("ann", "secret");

    let registry = start_cache(&upstream).await;
    // This registry has no image with this name of its own.
    let ignored = request(&registry, &other, "manifests/latest").await;
    assert_error(ignored, StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN").await;
    assert_eq!(other.take_requests(), [""; 0]);
    let rejected = request(&registry, &upstream, "manifests/latest").await;
    assert_error(rejected, StatusCode::FORBIDDEN, "DENIED").await;

    let dir = TempDir::new().unwrap();
    let docker_config = dir.path().join("config.json");
    let login = json!({"auths": {upstream.address.to_string(): {"username": "ann", "password": "secret"}}});
    std::fs::write(&docker_config, login.to_string()).unwrap();
    let cache = CacheSettings { docker_config: Some(docker_config), ..upstream_settings(&upstream) };
    let registry = start_cache_in(dir, cache).await;
    pull(&registry, &upstream, "latest", &image).await;

    // The copies cannot be replaced.
    let repository = format!("127.0.0.1_{}/{REPOSITORY}", upstream.address.port());
    let pushed = registry.put_manifest(&repository, "latest", "application/json", &json!({})).await;
    assert_error(pushed, StatusCode::FORBIDDEN, "DENIED").await;
    // Clients learn this before they upload layers.
    let upload = registry.post(&format!("/v2/{repository}/blobs/uploads/")).send().await.unwrap();
    assert_error(upload, StatusCode::FORBIDDEN, "DENIED").await;
}

#[tokio::test]
async fn images_are_deleted_when_they_are_not_used_any_more() {
    let upstream = Upstream::start().await;
    let image = upstream.publish(REPOSITORY, "latest", 9);
    let registry = start_cache(&upstream).await;
    pull(&registry, &upstream, "latest", &image).await;
    let unused_for = Duration::from_secs(30 * 24 * 3600);
    let now = SystemTime::now();
    // From now on, only copies in the cache can be read.
    upstream.fail_with(Some(StatusCode::SERVICE_UNAVAILABLE));

    let location = Location::Directory(registry.dir.path().to_owned());
    let storage = Storage::open_shared(&location, Limits::default()).await.unwrap();
    let hour = Duration::from_secs(3600);
    for (now, is_kept) in [(now + unused_for - hour, true), (now + unused_for + hour, false)] {
        let in_use = find_recently_used(&storage, unused_for, now).await.unwrap().into_iter().collect();
        let options = GarbageOptions { grace: hour, in_use, ..GarbageOptions::default() };
        storage.collect_garbage(&options, now).await.unwrap();
        forget_unused(&storage, unused_for, now).await.unwrap();
        let items = ["manifests/latest".to_owned(), format!("blobs/{}", image.layer)];
        for item in items {
            let status = request(&registry, &upstream, &item).await.status();
            let expected = if is_kept { StatusCode::OK } else { StatusCode::BAD_GATEWAY };
            assert_eq!(status, expected, "{item}");
        }
    }
    assert!(find_recently_used(&storage, unused_for, now).await.unwrap().is_empty());
}
