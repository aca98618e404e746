//! Tests with `skopeo`, an independent client.

use std::path::Path;
use std::process::{Command, Output};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{OCI_IMAGE, OCI_INDEX, Process, descriptor, random_bytes, sha256};

/// Runs skopeo without the user's credentials and proxies.
pub fn run_skopeo(args: &[&str]) -> Output {
    Command::new("skopeo")
        .arg("--insecure-policy")
        .args(args)
        .env_remove("http_proxy")
        .env_remove("https_proxy")
        .env("REGISTRY_AUTH_FILE", "/nonexistent/auth.json")
        .output()
        .unwrap_or_else(|error| panic!("this test needs skopeo (apt-get install skopeo): {error}"))
}

/// Runs skopeo and returns its standard output.
pub fn skopeo(args: &[&str]) -> String {
    let output = run_skopeo(args);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "skopeo {args:?}: {error}");
    String::from_utf8(output.stdout).unwrap()
}

/// Writes an OCI layout with an image of two layers, tagged `v1`, and returns the manifest.
pub fn write_layout(directory: &Path) -> Value {
    let blobs = directory.join("blobs/sha256");
    std::fs::create_dir_all(&blobs).unwrap();
    let write = |content: &[u8]| {
        let digest = sha256(content);
        std::fs::write(blobs.join(digest.strip_prefix("sha256:").unwrap()), content).unwrap();
        digest
    };
    // Length in bytes, and seed.
    let layers = [random_bytes(2_000_000, 1), random_bytes(3000, 2)];
    let diff_ids: Vec<_> = layers.iter().map(|layer| write(layer)).collect();
    let config = json!({
        "architecture": "amd64",
        "os": "linux",
        "config": {"Cmd": ["/bin/hello"]},
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
    })
    .to_string();
    write(config.as_bytes());
    let layer_type = "application/vnd.oci.image.layer.v1.tar";
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": OCI_IMAGE,
        "config": descriptor("application/vnd.oci.image.config.v1+json", config.as_bytes()),
        "layers": layers.iter().map(|layer| descriptor(layer_type, layer)).collect::<Vec<_>>(),
    });
    let text = manifest.to_string();
    write(text.as_bytes());
    let mut entry = descriptor(OCI_IMAGE, text.as_bytes());
    entry["annotations"] = json!({"org.opencontainers.image.ref.name": "v1"});
    entry["platform"] = json!({"architecture": "amd64", "os": "linux"});
    let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [entry]});
    std::fs::write(directory.join("index.json"), index.to_string()).unwrap();
    std::fs::write(directory.join("oci-layout"), r#"{"imageLayoutVersion": "1.0.0"}"#).unwrap();
    manifest
}

/// Pushes and pulls an image, uncompressed so that its digests are preserved, and compares all files.
fn push_and_pull(image: &str, push: &[&str], pull: &[&str], inspect: &[&str]) {
    let from = TempDir::new().unwrap();
    let to = TempDir::new().unwrap();
    let manifest = write_layout(from.path());
    let source = format!("oci:{}:v1", from.path().display());
    let target = format!("oci:{}:v1", to.path().display());
    let copy = ["copy", "--preserve-digests"];
    skopeo(&[&copy, push, &[&source, image]].concat());
    skopeo(&[&copy, pull, &[image, &target]].concat());
    let expected = [&manifest["config"], &manifest["layers"][0], &manifest["layers"][1]];
    let digests = expected.map(|descriptor| descriptor["digest"].as_str().unwrap().to_owned());
    for digest in digests.into_iter().chain([sha256(manifest.to_string().as_bytes())]) {
        let file = to.path().join("blobs/sha256").join(digest.strip_prefix("sha256:").unwrap());
        assert_eq!(sha256(&std::fs::read(file).unwrap()), digest);
    }
    let inspected: Value =
        serde_json::from_str(&skopeo(&[&["inspect"], inspect, &[image]].concat())).unwrap();
    assert_eq!(inspected["Digest"], sha256(manifest.to_string().as_bytes()));
    assert_eq!(inspected["RepoTags"], json!(["v1"]));
    assert_eq!(inspected["Layers"].as_array().unwrap().len(), 2);
}

#[test]
fn pushes_and_pulls_over_http() {
    let dir = TempDir::new().unwrap();
    let registry = Process::start(dir.path(), &[]);
    let image = format!("docker://{}/team/hello:v1", registry.addr);
    push_and_pull(&image, &["--dest-tls-verify=false"], &["--src-tls-verify=false"], &["--tls-verify=false"]);
    // Copy to another repository, which mounts the blobs, and convert to a compressed Docker image.
    let between = ["--src-tls-verify=false", "--dest-tls-verify=false"];
    let other = format!("docker://{}/team/other:v2", registry.addr);
    skopeo(&[&["copy"], &between[..], &[&image, &other]].concat());
    let docker = format!("docker://{}/team/docker:v2", registry.addr);
    skopeo(&[&["copy", "--format", "v2s2", "--dest-compress"], &between[..], &[&image, &docker]].concat());
    let raw = skopeo(&["inspect", "--tls-verify=false", "--raw", &docker]);
    assert!(raw.contains("application/vnd.docker.distribution.manifest.v2+json"), "{raw}");

    skopeo(&["delete", "--tls-verify=false", &other]);
    let listed = skopeo(&["list-tags", "--tls-verify=false", image.rsplit_once(':').unwrap().0]);
    assert!(listed.contains("v1"), "{listed}");
}

#[test]
fn pushes_and_pulls_over_tls() {
    let dir = TempDir::new().unwrap();
    let pki = TempDir::new().unwrap();
    let names = vec!["127.0.0.1".to_owned(), "localhost".to_owned()];
    let generated = rcgen::generate_simple_self_signed(names).unwrap();
    let cert = pki.path().join("ca.crt");
    let key = pki.path().join("server.key.pem");
    std::fs::write(&cert, generated.cert.pem()).unwrap();
    std::fs::write(&key, generated.signing_key.serialize_pem()).unwrap();
    let args = ["--tls-cert", cert.to_str().unwrap(), "--tls-key", key.to_str().unwrap()];
    let registry = Process::start(dir.path(), &args);
    // Skopeo trusts each *.crt file in the directory.
    let trusted = pki.path().to_str().unwrap();
    push_and_pull(
        &format!("docker://{}/team/hello:v1", registry.addr),
        &["--dest-cert-dir", trusted],
        &["--src-cert-dir", trusted],
        &["--cert-dir", trusted],
    );
}
