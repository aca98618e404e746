//! Tests of several registries on a real S3 server, also when it is slow or killed.

mod ceph;
mod conflicts;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use reqwest::{Body, Client, Response, StatusCode};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{OCI_IMAGE, Process, client, command, descriptor, header, random_bytes, sha256};
use ceph::{BUCKET, S3Server};
use conflicts::ConflictProxy;

const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";

/// Registry that stores its content on an S3 server.
struct Replica {
    process: Process,
    client: Client,
    _data_dir: TempDir,
}

impl Replica {
    fn start(server: &S3Server, extra_args: &[&str]) -> Self {
        Self::start_at(server, &server.url(), extra_args)
    }

    /// Starts a registry that reaches the server at another address.
    fn start_at(server: &S3Server, url: &str, extra_args: &[&str]) -> Self {
        let data_dir = TempDir::new().unwrap();
        let mut command = command();
        server.configure(&mut command);
        command.env("AWS_ENDPOINT_URL", url);
        command.args(["--allow-everyone", "--listen", "127.0.0.1:0", "--data-dir"]).arg(data_dir.path());
        command.args(["--storage", &location()]).args(extra_args);
        Replica { process: Process::spawn(command), client: client(), _data_dir: data_dir }
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.process.addr)
    }

    async fn get(&self, path: &str) -> Response {
        self.client.get(self.url(path)).send().await.unwrap()
    }

    async fn status(&self, path: &str) -> StatusCode {
        self.get(path).await.status()
    }

    async fn json(&self, path: &str) -> Value {
        self.get(path).await.json().await.unwrap()
    }

    async fn push_blob(&self, repo: &str, digest: &str, content: impl Into<Body>) -> Response {
        let url = self.url(&format!("/v2/{repo}/blobs/uploads/?digest={digest}"));
        self.client.post(url).body(content).send().await.unwrap()
    }

    /// Pushes a manifest whose blobs exist.
    async fn push_manifest(&self, repo: &str, tag: &str, layer: &[u8]) -> StatusCode {
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": OCI_IMAGE,
            "config": descriptor(CONFIG_TYPE, b"{}"),
            "layers": [descriptor(LAYER_TYPE, layer)],
        });
        let put = self.client.put(self.url(&format!("/v2/{repo}/manifests/{tag}")));
        put.header("content-type", OCI_IMAGE).body(manifest.to_string()).send().await.unwrap().status()
    }
}

fn location() -> String {
    format!("s3://{BUCKET}/registry")
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_share_a_bucket() {
    let server = S3Server::start();
    let [one, two] = [(); 2].map(|()| Replica::start(&server, &["--immutable-tags", "v*"]));
    // The layer is stored in several parts.
    let layer = random_bytes(20_000_000, 1);
    assert_eq!(one.push_blob("app", &sha256(b"{}"), "{}").await.status(), StatusCode::CREATED);
    // The replicas take turns in one upload.
    let start = one.client.post(one.url("/v2/app/blobs/uploads/")).send().await.unwrap();
    let upload = header(&start, "location");
    let patch = one.client.patch(one.url(&upload)).body(layer.clone()).send().await.unwrap();
    assert_eq!(patch.status(), StatusCode::ACCEPTED);
    assert_eq!(header(&two.get(&upload).await, "range"), "0-19999999");
    let digest = sha256(&layer);
    let put = two.client.put(two.url(&format!("{upload}?digest={digest}"))).send().await.unwrap();
    assert_eq!(put.status(), StatusCode::CREATED);
    assert_eq!(one.status(&upload).await, StatusCode::NOT_FOUND);
    for tag in ["v1", "v2", "latest"] {
        assert_eq!(two.push_manifest("app", tag, &layer).await, StatusCode::CREATED);
    }
    let blob = format!("/v2/app/blobs/{digest}");
    assert!(one.get(&blob).await.bytes().await.unwrap() == layer);
    let part = one.client.get(one.url(&blob)).header("range", "bytes=9999999-10000001").send().await.unwrap();
    assert_eq!(header(&part, "content-range"), "bytes 9999999-10000001/20000000");
    assert!(part.bytes().await.unwrap() == layer[9_999_999..10_000_002]);

    assert_eq!(one.json("/v2/app/tags/list?n=1&last=latest").await["tags"], json!(["v1"]));
    assert_eq!(one.json("/v2/_catalog").await["repositories"], json!(["app"]));
    let other = random_bytes(1000, 2);
    assert_eq!(one.push_blob("app", &sha256(&other), other.clone()).await.status(), StatusCode::CREATED);
    // The tag `v3` is immutable, so only one of two different manifests can get it.
    let pushes = tokio::join!(one.push_manifest("app", "v3", &other), two.push_manifest("app", "v3", &layer));
    let statuses = [pushes.0, pushes.1];
    assert!(
        statuses.contains(&StatusCode::CREATED) && statuses.contains(&StatusCode::CONFLICT),
        "{statuses:?}"
    );

    // Status 409 of a conditional write does not mean that the object exists.
    let proxy = ConflictProxy::start(server.url(), "/_tags/v4").await;
    let url = format!("http://{}", proxy.address);
    let three = Replica::start_at(&server, &url, &["--immutable-tags", "v*"]);
    assert_eq!(three.push_manifest("app", "v4", &other).await, StatusCode::CREATED);
    assert!(proxy.writes.load(Ordering::Relaxed) > 2, "the write is repeated");
    assert_eq!(one.push_manifest("app", "v4", &layer).await, StatusCode::CONFLICT);

    // Garbage collection deletes the blobs that no image needs, while the registries run.
    let unused = one.push_blob("app", &sha256(b"unused"), "unused").await;
    assert_eq!(unused.status(), StatusCode::CREATED);
    let data_dir = TempDir::new().unwrap();
    let mut gc = command();
    server.configure(&mut gc);
    gc.args(["gc", "--grace", "0s", "--storage", &location(), "--data-dir"]).arg(data_dir.path());
    let output = tokio::task::spawn_blocking(move || gc.output().unwrap()).await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let unused = format!("/v2/app/blobs/{}", sha256(b"unused"));
    assert_eq!(two.status(&unused).await, StatusCode::NOT_FOUND);
    assert!(two.get(&blob).await.bytes().await.unwrap() == layer);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_or_killed_server_loses_nothing() {
    let server = Arc::new(Mutex::new(S3Server::start()));
    let registry = Replica::start(&server.lock().unwrap(), &[]);
    let pause: fn(&mut S3Server) = |server| {
        server.pause_gateway(true);
        std::thread::sleep(Duration::from_secs(3));
        server.pause_gateway(false);
    };
    let restart: fn(&mut S3Server) = |server| {
        server.kill_gateway();
        std::thread::sleep(Duration::from_secs(1));
        server.start_gateway();
    };
    let mut digests = Vec::new();
    for (seed, disturb) in [(1, pause), (2, restart)] {
        let content = random_bytes(30_000_000, seed);
        let digest = sha256(&content);
        // The server is disturbed after the registry has received 20 of 30 MB.
        let chunks: Vec<_> = content.chunks(1_000_000).map(<[u8]>::to_vec).enumerate().collect();
        let disturbed = Arc::clone(&server);
        let body = futures::stream::iter(chunks).then(move |(number, chunk)| {
            let server = Arc::clone(&disturbed);
            async move {
                if number == 20 {
                    let disturb = move || disturb(&mut server.lock().unwrap());
                    tokio::task::spawn_blocking(disturb).await.unwrap();
                }
                Ok::<_, std::io::Error>(chunk)
            }
        });
        let response = registry.push_blob("app", &digest, Body::wrap_stream(body)).await;
        assert_eq!(response.status(), StatusCode::CREATED, "{}", response.text().await.unwrap());
        digests.push((digest, content));
    }

    // Requests wait for a server that is off for some time. Ten attempts would take less than this time.
    server.lock().unwrap().kill_gateway();
    let path = |digest: &str| format!("/v2/app/blobs/{digest}");
    let first = path(&digests[0].0);
    let later = sha256(b"later");
    let restart = tokio::task::spawn_blocking(move || {
        std::thread::sleep(Duration::from_secs(15));
        server.lock().unwrap().start_gateway();
        server
    });
    let requests =
        async { tokio::join!(registry.status(&first), registry.push_blob("app", &later, "later")) };
    let (restarted, (get, push)) = tokio::join!(restart, requests);
    let _server = restarted.unwrap();
    assert_eq!((get, push.status()), (StatusCode::OK, StatusCode::CREATED));
    for (digest, content) in &digests {
        assert!(registry.get(&path(digest)).await.bytes().await.unwrap() == *content);
    }
}
