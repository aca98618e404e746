//! Image registry in memory, for tests of builds that pull and push images and caches.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use parking_lot::Mutex;
use wharf_image::{Digest, ImageName};

/// Largest size of a request in bytes.
const MAX_BODY: usize = 1 << 24;
/// Header `Authorization` of the user `user` with the password `password`.
const AUTHORIZATION: &str = "Basic dXNlcjpwYXNzd29yZA==";

pub struct Registry {
    address: SocketAddr,
    content: Arc<Content>,
}

#[derive(Default)]
struct Content {
    blobs: Mutex<HashMap<Digest, Bytes>>,
    /// Manifests with their media types, by `REPOSITORY/manifests/REFERENCE`.
    manifests: Mutex<HashMap<String, (String, Bytes)>>,
    /// Set if requests need the header [`AUTHORIZATION`].
    requires_login: AtomicBool,
}

impl Registry {
    pub async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let content: Arc<Content> = Arc::default();
        let served = content.clone();
        let app = axum::Router::new().fallback(move |request: Request| {
            let content = served.clone();
            async move { content.answer(request).await }
        });
        tokio::spawn(async move { axum::serve(listener, app).await.unwrap() });
        Registry { address, content }
    }

    /// Returns the name of an image in this registry.
    pub fn name(&self, image: &str) -> ImageName {
        format!("{}/{image}", self.address).parse().unwrap()
    }

    /// From now on, only the user `user` with the password `password` has access.
    pub fn require_login(&self) {
        self.content.requires_login.store(true, Ordering::Relaxed);
    }

    pub fn has_blob(&self, digest: &Digest) -> bool {
        self.content.blobs.lock().contains_key(digest)
    }

    /// Stores a manifest or index without checking what it refers to.
    pub fn insert_manifest(&self, name: &ImageName, media_type: &str, manifest: &serde_json::Value) {
        let key = format!("{}/manifests/{}", name.repository(), name.manifest_reference());
        let manifest = (media_type.to_owned(), manifest.to_string().into());
        self.content.manifests.lock().insert(key, manifest);
    }
}

impl Content {
    async fn answer(&self, request: Request) -> Response {
        let is_authorized =
            request.headers().get(header::AUTHORIZATION).is_some_and(|value| value == AUTHORIZATION);
        if self.requires_login.load(Ordering::Relaxed) && !is_authorized {
            let refused = Response::builder().status(StatusCode::UNAUTHORIZED);
            let refused = refused.header(header::WWW_AUTHENTICATE, "Basic realm=\"test\"");
            return refused.body(Body::empty()).unwrap();
        }
        let method = request.method().clone();
        let uri = request.uri().clone();
        let key = uri.path().strip_prefix("/v2/").unwrap_or_default();
        if method == Method::POST {
            let location = format!("{}upload", uri.path());
            let started = Response::builder().status(StatusCode::ACCEPTED).header(header::LOCATION, location);
            return started.body(Body::empty()).unwrap();
        }
        let media_type = request.headers().get(header::CONTENT_TYPE).cloned();
        if method == Method::PUT {
            let bytes = to_bytes(request.into_body(), MAX_BODY).await.unwrap();
            let digest = Digest::of(&bytes);
            match (key.split_once("/manifests/"), media_type) {
                (Some((repository, _)), Some(media_type)) => {
                    let manifest = (media_type.to_str().unwrap().to_owned(), bytes);
                    let mut manifests = self.manifests.lock();
                    manifests.insert(format!("{repository}/manifests/{digest}"), manifest.clone());
                    manifests.insert(key.to_owned(), manifest);
                }
                _ => drop(self.blobs.lock().insert(digest, bytes)),
            }
            return respond(StatusCode::CREATED, "", Bytes::new());
        }
        let blob: Option<Digest> = key.split_once("/blobs/").and_then(|(_, digest)| digest.parse().ok());
        let found = match blob {
            Some(digest) => {
                let blob = self.blobs.lock().get(&digest).cloned();
                blob.map(|bytes| ("application/octet-stream".to_owned(), bytes))
            }
            None => self.manifests.lock().get(key).cloned(),
        };
        match found {
            Some((media_type, bytes)) => respond(StatusCode::OK, &media_type, bytes),
            None => respond(StatusCode::NOT_FOUND, "", Bytes::new()),
        }
    }
}

fn respond(status: StatusCode, media_type: &str, bytes: Bytes) -> Response {
    Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, media_type)
        .header("docker-content-digest", Digest::of(&bytes).to_string())
        .body(bytes.into())
        .unwrap()
}
