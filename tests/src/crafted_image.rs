//! Pushes images whose only layer consists of bytes that a test has chosen, such as a malicious archive. The
//! image is written to a directory in the OCI layout, and skopeo pushes it.

use crate::cluster::Cluster;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::{fs, path::Path};

/// Account with which skopeo pushes.
const ACCOUNT: &str = "skopeo";

/// Creates an image with the single layer `layer`, an uncompressed tar archive, and pushes it as `name` to
/// the cluster's registry.
///
/// # Panics
/// If skopeo is missing or fails.
pub fn push_image_with_layer(cluster: &Cluster, name: &str, layer: &[u8]) {
    let directory = tempfile::tempdir().expect("a directory can be created");
    let blob_directory = directory.path().join("blobs/sha256");
    fs::create_dir_all(&blob_directory).expect("a directory can be created");
    let layer = write_blob(&blob_directory, layer, "application/vnd.oci.image.layer.v1.tar");
    let config = json!({
        "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
        "os": "linux",
        "config": { "Cmd": ["/bin/sh"] },
        "rootfs": { "type": "layers", "diff_ids": [layer["digest"]] },
    });
    let config = write_blob(
        &blob_directory,
        config.to_string().as_bytes(),
        "application/vnd.oci.image.config.v1+json",
    );
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config,
        "layers": [layer],
    });
    let manifest = write_blob(
        &blob_directory,
        manifest.to_string().as_bytes(),
        "application/vnd.oci.image.manifest.v1+json",
    );
    let index = json!({ "schemaVersion": 2, "manifests": [manifest] });
    fs::write(directory.path().join("index.json"), index.to_string()).expect("a file can be written");
    fs::write(directory.path().join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)
        .expect("a file can be written");
    let source = format!("oci:{}", directory.path().display());
    let password = cluster.run_ok(&["registry", "user", "add", ACCOUNT, "--push", "*"]);
    let credentials = format!("{ACCOUNT}:{}", password.trim_end());
    // skopeo runs without a policy file for signatures, and does not know the cluster's certificate
    // authority.
    let output = cluster
        .client_host()
        .command("skopeo")
        .args(["copy", "--insecure-policy", "--dest-tls-verify=false", "--dest-creds", &credentials])
        .args([&source, &format!("docker://{name}")])
        .output()
        .expect("skopeo can be run");
    assert!(output.status.success(), "skopeo copy to {name}: {}", String::from_utf8_lossy(&output.stderr));
    cluster.run_ok(&["registry", "user", "rm", ACCOUNT]);
}

/// Writes a blob and returns its descriptor.
fn write_blob(directory: &Path, bytes: &[u8], media_type: &str) -> Value {
    let digest = hex::encode(Sha256::digest(bytes));
    fs::write(directory.join(&digest), bytes).expect("a file can be written");
    json!({ "mediaType": media_type, "digest": format!("sha256:{digest}"), "size": bytes.len() })
}
