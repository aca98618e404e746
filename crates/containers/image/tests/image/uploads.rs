//! Uploads over slow, interrupted and stalled connections.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use wharf_image::formats::manifest::{Descriptor, media_type};
use wharf_image::registry::{BlobSource, RegistryClient};
use wharf_image::{Digest, RegistryOptions};

use crate::support::Registry;

/// Size that does not fit into the buffers of a connection.
const LARGE: usize = 24 << 20;

/// Creates a file in which each KiB differs from the next one. If an upload continues at a wrong position,
/// the digest is wrong.
fn blob(directory: &Path, size: usize) -> BlobSource {
    let bytes: Vec<u8> = (0..size).map(|n| (n >> 10) as u8).collect();
    let path = directory.join("blob");
    fs::write(&path, &bytes).unwrap();
    BlobSource { path, size: size as u64, digest: Digest::of(&bytes) }
}

async fn upload(registry: &Registry, options: RegistryOptions, source: &BlobSource) {
    let client = RegistryClient::new(options);
    let name = registry.name("app");
    let credentials = None;
    let chunk_size = None;
    client.upload_blob(&name, source, credentials, chunk_size, Arc::new(|_: u64| ())).await.unwrap();
    assert!(registry.state.blobs.lock().contains_key(&source.digest));
    assert!(registry.state.uploads.lock().is_empty(), "no data of failed attempts is left");
}

fn count(requests: &[String], method: &str) -> usize {
    requests.iter().filter(|request| request.starts_with(method)).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_may_take_longer_than_the_read_timeout() {
    let registry = Registry::start().await;
    let directory = tempfile::tempdir().unwrap();
    let source = blob(directory.path(), LARGE);
    let read_timeout = Duration::from_secs(1);
    *registry.state.slow_uploads.lock() = Some(2 * read_timeout);
    upload(&registry, RegistryOptions { read_timeout, ..RegistryOptions::default() }, &source).await;
    assert_eq!(count(&registry.take_requests(), "PUT"), 1, "the upload is not repeated");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_upload_is_resumed() {
    let registry = Registry::start().await;
    let directory = tempfile::tempdir().unwrap();
    let source = blob(directory.path(), LARGE);
    *registry.state.stall_upload.lock() = Some(1 << 20);
    let options = RegistryOptions { write_timeout: Duration::from_secs(1), ..RegistryOptions::default() };
    upload(&registry, options, &source).await;
    let requests = registry.take_requests();
    assert_eq!(count(&requests, "POST"), 1, "the upload does not start again: {requests:?}");
    assert!(count(&requests, "PATCH") >= 1, "{requests:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manifest_may_take_longer_than_the_read_timeout() {
    let registry = Registry::start().await;
    // Registries accept manifests of up to 4 MiB.
    let bytes = vec![b' '; 3 << 20];
    let manifest = Descriptor::new(media_type::OCI_MANIFEST, Digest::of(&bytes), bytes.len() as u64);
    let read_timeout = Duration::from_secs(1);
    *registry.state.slow_uploads.lock() = Some(2 * read_timeout);
    let client = RegistryClient::new(RegistryOptions { read_timeout, ..RegistryOptions::default() });
    client.push_manifest(&registry.name("app:v1"), &manifest, bytes.into(), None).await.unwrap();
    assert_eq!(registry.take_requests().len(), 1, "the request is not repeated");
}
