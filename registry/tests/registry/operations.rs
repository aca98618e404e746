//! Tests of what operators rely on: metrics, health, certificates, connections and garbage collection at
//! intervals.

use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use reqwest::{Client, StatusCode};
use tempfile::TempDir;

use crate::support::{
    DEADLINE, Process, Registry, assert_error, client, header, install_provider, list_files, sha256,
};

/// Maximum number of connections of a registry.
const MAX_CONNECTIONS: usize = 512;

/// Returns the value of a metric.
fn read_metric(metrics: &str, name: &str) -> f64 {
    let line = metrics.lines().find(|line| line.split(' ').next() == Some(name));
    line.unwrap_or_else(|| panic!("{name} is missing:\n{metrics}"))
        .rsplit(' ')
        .next()
        .unwrap()
        .parse()
        .unwrap()
}

async fn fetch_metrics(registry: &Registry) -> String {
    let response = registry.get("/metrics").send().await.unwrap();
    assert!(header(&response, "content-type").starts_with("text/plain"));
    response.text().await.unwrap()
}

#[tokio::test]
async fn metrics_count_requests_and_bytes() {
    let registry = Registry::start().await;
    let digest = registry.push_blob("app", &[7; 10_000]).await;
    for _ in 0..3 {
        registry.get(&format!("/v2/app/blobs/{digest}")).send().await.unwrap().bytes().await.unwrap();
    }
    assert_eq!(registry.status("/v2/app/manifests/none").await, StatusCode::NOT_FOUND);
    let text = fetch_metrics(&registry).await;
    let requests = |labels: &str| read_metric(&text, &format!("wharf_registry_requests_total{{{labels}}}"));
    assert_eq!(requests(r#"method="GET",resource="blob",status="200""#), 3.0);
    assert_eq!(requests(r#"method="POST",resource="upload",status="201""#), 1.0);
    assert_eq!(requests(r#"method="GET",resource="manifest",status="404""#), 1.0);
    assert_eq!(read_metric(&text, "wharf_registry_received_bytes_total"), 10_000.0);
    assert!(read_metric(&text, "wharf_registry_sent_bytes_total") >= 30_000.0);
    assert_eq!(read_metric(&text, "wharf_registry_storage_errors_total"), 0.0);
    assert!(read_metric(&text, "wharf_registry_connections") >= 1.0);
    // The measurement of a request ends when its response was sent, which can be after the client has
    // received it.
    let count = r#"wharf_registry_request_duration_seconds_count{method="GET",resource="blob"}"#;
    let deadline = Instant::now() + DEADLINE;
    while read_metric(&fetch_metrics(&registry).await, count) != 3.0 {
        assert!(Instant::now() < deadline, "{}", fetch_metrics(&registry).await);
    }
}

#[tokio::test]
async fn reports_whether_the_store_responds() {
    let registry = Registry::start().await;
    assert_eq!(registry.status("/healthz").await, StatusCode::OK);
    assert_eq!(registry.status("/readyz").await, StatusCode::OK);
    // A file where the store expects a directory makes each access fail.
    let records = registry.dir.path().join("store/_records");
    let _ = std::fs::remove_dir_all(&records);
    std::fs::write(&records, "").unwrap();
    let response = registry.get("/readyz").send().await.unwrap();
    assert_error(response, StatusCode::SERVICE_UNAVAILABLE, "UNKNOWN").await;
    assert_eq!(registry.status("/healthz").await, StatusCode::OK);
}

/// Writes a new certificate for 127.0.0.1 and returns a client that trusts only this one.
fn write_certificate(certificate: &Path, key: &Path) -> Client {
    let generated = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(certificate, generated.cert.pem()).unwrap();
    std::fs::write(key, generated.signing_key.serialize_pem()).unwrap();
    install_provider();
    let trusted = reqwest::Certificate::from_pem(generated.cert.pem().as_bytes()).unwrap();
    // Each request opens a new connection.
    let builder = Client::builder().no_proxy().timeout(DEADLINE).pool_max_idle_per_host(0);
    builder.tls_certs_only([trusted]).build().unwrap()
}

#[tokio::test]
async fn reads_a_changed_certificate() {
    let dir = TempDir::new().unwrap();
    let pki = TempDir::new().unwrap();
    let certificate = pki.path().join("reg.crt");
    let key = pki.path().join("reg.key");
    let first = write_certificate(&certificate, &key);
    let args = ["--tls-cert", certificate.to_str().unwrap(), "--tls-key", key.to_str().unwrap()];
    let registry = Process::start(dir.path(), &args);
    let url = format!("https://{}/healthz", registry.addr);
    assert_eq!(first.get(&url).send().await.unwrap().status(), StatusCode::OK);

    // A broken file does not affect the registry.
    std::fs::write(&certificate, "no certificate").unwrap();
    let deadline = Instant::now() + DEADLINE;
    while !registry.log().contains("the previous one stays in use") {
        assert!(Instant::now() < deadline, "{}", registry.log());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(first.get(&url).send().await.unwrap().status(), StatusCode::OK);

    let second = write_certificate(&certificate, &key);
    while second.get(&url).send().await.is_err() {
        assert!(Instant::now() < deadline, "{}", registry.log());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(first.get(&url).send().await.is_err());
}

#[tokio::test]
async fn idle_connections_do_not_block_new_clients() {
    let dir = TempDir::new().unwrap();
    let registry = Process::start(dir.path(), &[]);
    let connect = || TcpStream::connect(registry.addr).unwrap();
    let idle: Vec<TcpStream> = (0..MAX_CONNECTIONS).map(|_| connect()).collect();
    // Idle connections end by themselves after a minute.
    let timeout = Duration::from_secs(30);
    for _ in 0..3 {
        let request = client().get(format!("http://{}/healthz", registry.addr)).timeout(timeout);
        assert_eq!(request.send().await.unwrap().status(), StatusCode::OK);
    }
    drop(idle);
}

#[tokio::test]
async fn collects_garbage_at_intervals() {
    let dir = TempDir::new().unwrap();
    let registry = Process::start(dir.path(), &["--gc-interval", "100ms", "--gc-grace", "1s"]);
    let digest = sha256(b"unused");
    let base = format!("http://{}/v2/app/blobs", registry.addr);
    let push = client().post(format!("{base}/uploads/?digest={digest}")).body("unused").send();
    assert_eq!(push.await.unwrap().status(), StatusCode::CREATED);
    let content = dir.path().join("store/content");
    let deadline = Instant::now() + DEADLINE;
    while !list_files(&content).is_empty() {
        assert!(Instant::now() < deadline, "{}", registry.log());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let blob = client().get(format!("{base}/{digest}")).send().await.unwrap();
    assert_error(blob, StatusCode::NOT_FOUND, "BLOB_UNKNOWN").await;
}
