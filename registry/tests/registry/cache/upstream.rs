//! Another registry, as the cache sees it: it serves images from memory, and can fail in several ways.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::StreamExt;
use http::{StatusCode, header};
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::support::{OCI_IMAGE, OCI_INDEX, descriptor, random_bytes, sha256};

/// Size of the layer of each image.
pub(super) const LAYER_BYTES: usize = 300_000;

/// Failure of an upstream registry.
#[derive(Clone)]
pub(super) enum Fault {
    /// Every request gets this status.
    Status(StatusCode),
    /// The second half of each blob is sent after a permit was added.
    Hold(Arc<Semaphore>),
    /// The connection is closed in the middle of the next blob.
    BreakOnce,
    /// Blobs have the right size, but another content.
    Corrupt,
}

/// State of an upstream registry.
#[derive(Default)]
struct Content {
    /// Manifests by `REPOSITORY REFERENCE`, with their media types.
    manifests: Mutex<HashMap<String, (&'static str, Bytes)>>,
    blobs: Mutex<HashMap<String, Bytes>>,
    fault: Mutex<Option<Fault>>,
    /// Value of the `Authorization` header that every request needs.
    authorization: Mutex<Option<String>>,
    /// Received requests, as `METHOD PATH`.
    requests: Mutex<Vec<String>>,
}

/// Registry whose images the tested registry caches.
pub(super) struct Upstream {
    pub(super) addr: SocketAddr,
    content: Arc<Content>,
    server: JoinHandle<()>,
}

/// Digests of a published image, which is an index with one manifest, and the content of its layer.
pub(super) struct Image {
    pub(super) index: String,
    pub(super) manifest: String,
    pub(super) config: String,
    pub(super) layer: String,
    pub(super) layer_content: Vec<u8>,
}

impl Drop for Upstream {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl Upstream {
    pub(super) async fn start() -> Self {
        let content = Arc::new(Content::default());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let routes = Router::new().fallback(answer).with_state(Arc::clone(&content));
        let server = tokio::spawn(async move { axum::serve(listener, routes).await.unwrap() });
        Upstream { addr, content, server }
    }

    /// Stops the server. When this returns, nothing listens on its port.
    pub(super) async fn stop(mut self) {
        self.server.abort();
        assert!((&mut self.server).await.unwrap_err().is_cancelled());
    }

    /// Publishes an image. Images with the same `seed` have the same content.
    pub(super) fn publish(&self, repository: &str, tag: &str, seed: u8) -> Image {
        let config = json!({"architecture": "amd64", "os": "linux", "seed": seed}).to_string();
        let layer_content = random_bytes(LAYER_BYTES, seed);
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": OCI_IMAGE,
            "config": descriptor("application/vnd.oci.image.config.v1+json", config.as_bytes()),
            "layers": [descriptor("application/vnd.oci.image.layer.v1.tar", &layer_content)],
        })
        .to_string();
        let mut other = descriptor(OCI_IMAGE, b"a manifest for another platform, which nobody pulls");
        other["platform"] = json!({"architecture": "s390x", "os": "linux"});
        let index = json!({
            "schemaVersion": 2,
            "mediaType": OCI_INDEX,
            "manifests": [descriptor(OCI_IMAGE, manifest.as_bytes()), other],
        })
        .to_string();
        let image = Image {
            index: sha256(index.as_bytes()),
            manifest: sha256(manifest.as_bytes()),
            config: sha256(config.as_bytes()),
            layer: sha256(&layer_content),
            layer_content,
        };
        let mut manifests = self.content.manifests.lock().unwrap();
        for (reference, media_type, document) in [
            (tag, OCI_INDEX, &index),
            (&image.index, OCI_INDEX, &index),
            (&image.manifest, OCI_IMAGE, &manifest),
        ] {
            manifests.insert(format!("{repository} {reference}"), (media_type, document.clone().into()));
        }
        let mut blobs = self.content.blobs.lock().unwrap();
        blobs.insert(image.config.clone(), config.into());
        blobs.insert(image.layer.clone(), image.layer_content.clone().into());
        image
    }

    pub(super) fn set_fault(&self, fault: Option<Fault>) {
        *self.content.fault.lock().unwrap() = fault;
    }

    pub(super) fn require_password(&self, user: &str, password: &str) {
        let credentials = STANDARD.encode(format!("{user}:{password}"));
        *self.content.authorization.lock().unwrap() = Some(format!("Basic {credentials}"));
    }

    /// Returns the requests since the last call, as `METHOD PATH`.
    pub(super) fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.content.requests.lock().unwrap())
    }
}

async fn answer(State(content): State<Arc<Content>>, request: Request) -> Response {
    let path = request.uri().path().strip_prefix("/v2/").unwrap_or_default();
    content.requests.lock().unwrap().push(format!("{} {path}", request.method()));
    if let Some(Fault::Status(status)) = *content.fault.lock().unwrap() {
        return respond(status, Body::empty());
    }
    let sent = request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let needed = content.authorization.lock().unwrap().clone();
    if needed.is_some() && sent != needed.as_deref() {
        let mut response = respond(StatusCode::UNAUTHORIZED, Body::empty());
        response.headers_mut().insert(header::WWW_AUTHENTICATE, "Basic realm=\"test\"".parse().unwrap());
        return response;
    }
    if let Some((repository, reference)) = path.split_once("/manifests/") {
        let found = content.manifests.lock().unwrap().get(&format!("{repository} {reference}")).cloned();
        let Some((media_type, document)) = found else {
            return respond(StatusCode::NOT_FOUND, Body::empty());
        };
        let mut response = respond(StatusCode::OK, document.clone().into());
        response.headers_mut().insert(header::CONTENT_TYPE, media_type.parse().unwrap());
        response.headers_mut().insert("docker-content-digest", sha256(&document).parse().unwrap());
        return response;
    }
    let digest = path.rsplit('/').next().unwrap_or_default();
    let Some(blob) = content.blobs.lock().unwrap().get(digest).cloned() else {
        return respond(StatusCode::NOT_FOUND, Body::empty());
    };
    let range = request.headers().get(header::RANGE).map(|range| range.to_str().unwrap().to_owned());
    send_blob(&content, &blob, range.as_deref())
}

fn send_blob(content: &Content, blob: &Bytes, range: Option<&str>) -> Response {
    let start = range.map_or(0, |range| {
        range.strip_prefix("bytes=").and_then(|range| range.strip_suffix('-')).unwrap().parse().unwrap()
    });
    let size = blob.len();
    let middle = start.max(blob.len() / 2);
    let first = blob.slice(start..middle);
    let second = blob.slice(middle..);
    let fault = content.fault.lock().unwrap().clone();
    let rest = async move {
        match fault {
            Some(Fault::Hold(permits)) => {
                permits.acquire().await.unwrap().forget();
                Ok(second)
            }
            Some(Fault::BreakOnce) => {
                // The first half is sent before the connection is closed.
                tokio::task::yield_now().await;
                Err(std::io::Error::other("broken on purpose"))
            }
            Some(Fault::Corrupt) => Ok(vec![0u8; second.len()].into()),
            Some(Fault::Status(_)) | None => Ok(second),
        }
    };
    content.fault.lock().unwrap().take_if(|fault| matches!(fault, Fault::BreakOnce));
    let body = futures::stream::iter([Ok(first)]).chain(futures::stream::once(rest));
    let status = if start > 0 { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
    let mut response = respond(status, Body::from_stream(body));
    response.headers_mut().insert(header::CONTENT_LENGTH, (size - start).into());
    if start > 0 {
        let range = format!("bytes {start}-{}/{size}", size - 1);
        response.headers_mut().insert(header::CONTENT_RANGE, range.parse().unwrap());
    }
    response
}

fn respond(status: StatusCode, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    // Otherwise, a connection would survive the end of the server.
    response.headers_mut().insert(header::CONNECTION, "close".parse().unwrap());
    response
}
