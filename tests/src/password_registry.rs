//! Registry that requires a password and issues a token for it. It serves the content of an image archive
//! over plain HTTP.

use crate::cluster::Cluster;
use axum::{
    Router,
    extract::{Request, State},
    http::{Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use std::{
    fs,
    path::Path,
    sync::{Arc, Mutex},
    thread::JoinHandle,
};
use tempfile::TempDir;
use tokio::{net::TcpListener, sync::oneshot};

const PORT: u16 = 5100;
/// Token that a client gets for the password. All requests for images need it.
const TOKEN: &str = "a-token-for-the-password";

/// Registry on the client's host. It serves one image under every name and tag.
#[derive(Debug)]
pub struct PasswordRegistry {
    /// Address as `host:port`.
    pub address: String,
    store: Arc<Store>,
    stop: Option<oneshot::Sender<()>>,
    server: Option<JoinHandle<()>>,
}

/// Image and settings of the server.
#[derive(Debug)]
struct Store {
    directory: TempDir,
    address: String,
    /// Value of the `Authorization` header that is accepted for a token.
    user: String,
    /// Digest of the image's manifest.
    manifest: Mutex<String>,
}

impl PasswordRegistry {
    /// Serves an image of the cluster's registry to `user`.
    ///
    /// # Panics
    /// If the image cannot be exported, or the port is in use.
    #[must_use]
    pub fn start(cluster: &Cluster, image: &str, user: &str, password: &str) -> Self {
        let directory = tempfile::tempdir().expect("a directory can be created");
        let manifest = Mutex::new(unpack_image(cluster, image, directory.path()));
        let host = cluster.client_host();
        let address = format!("{}:{PORT}", host.address);
        let user = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
        let store = Arc::new(Store { directory, address: address.clone(), user, manifest });
        let (stop, stop_requested) = oneshot::channel::<()>();
        let (ready, ready_signal) = std::sync::mpsc::channel();
        let (listen, served) = (address.clone(), Arc::clone(&store));
        let server = host.spawn(async move {
            let listener = TcpListener::bind(&listen).await.expect("the port is free");
            ready.send(()).expect("the test waits for the registry");
            let routes = Router::new().fallback(handle_request).with_state(served);
            let serving = axum::serve(listener, routes).with_graceful_shutdown(async {
                // A dropped sender stops the server too.
                let _ = stop_requested.await;
            });
            serving.await.expect("the registry serves requests");
        });
        ready_signal.recv().expect("the registry starts");
        PasswordRegistry { address, store, stop: Some(stop), server: Some(server) }
    }

    /// Lets every tag refer to another image of the cluster's registry. Earlier images keep their digests.
    ///
    /// # Panics
    /// If the image cannot be exported.
    pub fn move_tags(&self, cluster: &Cluster, image: &str) {
        let manifest = unpack_image(cluster, image, self.store.directory.path());
        *self.store.manifest.lock().expect("no request has panicked") = manifest;
    }
}

/// Adds the blobs of an image to `directory`, and returns the digest of its manifest.
fn unpack_image(cluster: &Cluster, image: &str, directory: &Path) -> String {
    let archive = directory.join("image.tar");
    cluster.run_ok(&["image", "save", image, "-o", archive.to_str().expect("temporary paths are UTF-8")]);
    let file = fs::File::open(&archive).expect("the archive was written");
    tar::Archive::new(file).unpack(directory).expect("an archive can be unpacked");
    fs::remove_file(archive).expect("a file can be removed");
    let index = fs::read(directory.join("index.json")).expect("the archive has an index");
    let index: serde_json::Value = serde_json::from_slice(&index).expect("the index is JSON");
    index["manifests"][0]["digest"].as_str().expect("the index has a manifest").to_owned()
}

impl Drop for PasswordRegistry {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(Err(_)) = self.server.take().map(JoinHandle::join) {
            eprintln!("the registry with a password panicked");
        }
    }
}

/// Responds like a registry with a token server. Protocol: a request without a token is refused with the
/// address of the token server. The client sends its password there and repeats the request with the token. A
/// request for `/v2/` only checks access.
async fn handle_request(State(store): State<Arc<Store>>, request: Request) -> Response {
    let authorization =
        request.headers().get(header::AUTHORIZATION).and_then(|authorization| authorization.to_str().ok());
    let path = request.uri().path();
    if path == "/token" {
        return if authorization == Some(&store.user) {
            format!("{{\"token\":\"{TOKEN}\"}}").into_response()
        } else {
            StatusCode::UNAUTHORIZED.into_response()
        };
    }
    if authorization != Some(&format!("Bearer {TOKEN}")) {
        let challenge = format!("Bearer realm=\"http://{}/token\",service=\"locked\"", store.address);
        return (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, challenge)]).into_response();
    }
    if path == "/v2/" {
        return StatusCode::OK.into_response();
    }
    let last = path.rsplit('/').next().unwrap_or_default();
    // A manifest is requested by tag or by digest. Every tag refers to the same image.
    let manifest = store.manifest.lock().expect("no request has panicked").clone();
    let digest = if path.contains("/manifests/") && !last.contains(':') { manifest.as_str() } else { last };
    match (request.method(), read_blob(store.directory.path(), digest)) {
        (&Method::GET | &Method::HEAD, Some(bytes)) => {
            let kind = serde_json::from_slice::<serde_json::Value>(&bytes).unwrap_or_default();
            let kind = kind["mediaType"].as_str().unwrap_or("application/octet-stream").to_owned();
            let headers =
                [(header::CONTENT_TYPE.as_str(), kind), ("docker-content-digest", digest.to_owned())];
            (headers, bytes).into_response()
        }
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}

fn read_blob(directory: &Path, digest: &str) -> Option<Vec<u8>> {
    let hex = digest.strip_prefix("sha256:")?;
    fs::read(directory.join("blobs/sha256").join(hex)).ok()
}
