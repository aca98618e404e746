//! Tests of pushes of manifests. The last argument of `push_image` selects the content of the image.

use reqwest::StatusCode;
use serde_json::json;
use tempfile::TempDir;
use wharf_registry::{Limits, Settings};

use crate::support::{
    DOCKER_IMAGE, OCI_IMAGE, OCI_INDEX, Registry, assert_error, descriptor, header, random_bytes, settings,
    sha256, sha512,
};

#[tokio::test]
async fn pushes_by_tag_and_by_digest() {
    let registry = Registry::start().await;
    let (manifest, digest) = registry.push_image("team/app", "v1", 1).await;
    for reference in ["v1", &digest] {
        let got = registry.get(&format!("/v2/team/app/manifests/{reference}")).send().await.unwrap();
        assert_eq!(header(&got, "content-type"), OCI_IMAGE);
        assert_eq!(header(&got, "docker-content-digest"), digest);
        assert_eq!(got.text().await.unwrap(), manifest.to_string());
    }
    for digest in [digest, sha512(manifest.to_string().as_bytes())] {
        let response = registry.put_manifest("team/app", &digest, OCI_IMAGE, &manifest).await;
        assert_eq!(response.status(), StatusCode::CREATED);
        assert_eq!(header(&response, "location"), format!("/v2/team/app/manifests/{digest}"));
        assert_eq!(header(&response, "docker-content-digest"), digest);
        assert_eq!(registry.status(&format!("/v2/team/app/manifests/{digest}")).await, StatusCode::OK);
    }
    let wrong = registry.put_manifest("team/app", &sha256(b"x"), OCI_IMAGE, &manifest).await;
    assert_error(wrong, StatusCode::BAD_REQUEST, "DIGEST_INVALID").await;
}

#[tokio::test]
async fn a_push_by_digest_sets_tags_with_this_digest() {
    let registry = Registry::start().await;
    let (manifest, _) = registry.push_image("app", "v1", 1).await;
    let digest = sha512(manifest.to_string().as_bytes());
    let reference = format!("{digest}?tag=v2&tag=latest");
    let pushed = registry.put_manifest("app", &reference, OCI_IMAGE, &manifest).await;
    assert_eq!(pushed.status(), StatusCode::CREATED);
    assert_eq!(header(&pushed, "oci-tag"), "v2, latest");
    for tag in ["v2", "latest"] {
        let got = registry.head(&format!("/v2/app/manifests/{tag}")).send().await.unwrap();
        assert_eq!(header(&got, "docker-content-digest"), digest, "{tag}");
    }
    let wrong = registry.put_manifest("app", &format!("{digest}?tag=-x"), OCI_IMAGE, &manifest).await;
    assert_eq!(wrong.status(), StatusCode::BAD_REQUEST);
    let too_many = format!("{digest}?tag=x{}", "&tag=x".repeat(100));
    let too_many = registry.put_manifest("app", &too_many, OCI_IMAGE, &manifest).await;
    assert_eq!(too_many.status(), StatusCode::URI_TOO_LONG);
}

#[tokio::test]
async fn a_tag_moves_to_another_manifest() {
    let registry = Registry::start().await;
    let (_, old) = registry.push_image("app", "latest", 1).await;
    let (_, new) = registry.push_image("app", "latest", 2).await;
    let got = registry.head("/v2/app/manifests/latest").send().await.unwrap();
    assert_eq!(header(&got, "docker-content-digest"), new);
    assert_eq!(registry.status(&format!("/v2/app/manifests/{old}")).await, StatusCode::OK);
}

#[tokio::test]
async fn accepts_indexes_and_docker_media_types() {
    let registry = Registry::start().await;
    let (image, digest) = registry.push_image("app", "amd64", 1).await;
    let size = image.to_string().len();
    let mut index = json!({
        "schemaVersion": 2,
        "mediaType": OCI_INDEX,
        "manifests": [{"mediaType": OCI_IMAGE, "digest": digest, "size": size,
                       "platform": {"architecture": "amd64", "os": "linux"}}],
    });
    let response = registry.put_manifest("app", "all", OCI_INDEX, &index).await;
    assert_eq!(response.status(), StatusCode::CREATED);
    let got = registry.get("/v2/app/manifests/all").send().await.unwrap();
    assert_eq!(header(&got, "content-type"), OCI_INDEX);

    index["manifests"][0]["digest"] = json!(sha256(b"not pushed"));
    let response = registry.put_manifest("app", "all", OCI_INDEX, &index).await;
    assert_error(response, StatusCode::BAD_REQUEST, "MANIFEST_BLOB_UNKNOWN").await;

    let mut docker = image;
    docker["mediaType"] = json!(DOCKER_IMAGE);
    let response = registry.put_manifest("app", "docker", DOCKER_IMAGE, &docker).await;
    assert_eq!(response.status(), StatusCode::CREATED);
    let got = registry.get("/v2/app/manifests/docker").send().await.unwrap();
    assert_eq!(header(&got, "content-type"), DOCKER_IMAGE);
}

#[tokio::test]
async fn rejects_references_to_missing_content() {
    let registry = Registry::start().await;
    let (mut manifest, _) = registry.push_image("app", "v1", 1).await;
    // The blob exists in the registry, but not in this repository. Its seed 77 differs from the seeds of the
    // images.
    let other = random_bytes(10, 77);
    registry.push_blob("elsewhere", &other).await;
    manifest["layers"] =
        json!([descriptor("application/x", &other), descriptor("application/x", b"nowhere")]);
    let response = registry.put_manifest("app", "v2", OCI_IMAGE, &manifest).await;
    assert_eq!(response.status(), StatusCode::BAD_REQUEST);
    let body: serde_json::Value = response.json().await.unwrap();
    let mut missing: Vec<_> =
        body["errors"].as_array().unwrap().iter().map(|e| e["detail"]["digest"].as_str().unwrap()).collect();
    missing.sort_unstable();
    let mut expected = [sha256(&other), sha256(b"nowhere")];
    expected.sort_unstable();
    assert_eq!(missing, expected);
    assert_eq!(registry.status("/v2/app/manifests/v2").await, StatusCode::NOT_FOUND);

    manifest["layers"] = json!([]);
    manifest["config"]["size"] = json!(1);
    let response = registry.put_manifest("app", "v2", OCI_IMAGE, &manifest).await;
    assert_error(response, StatusCode::BAD_REQUEST, "SIZE_INVALID").await;
}

#[tokio::test]
async fn rejects_invalid_manifests() {
    let registry = Registry::start().await;
    let (manifest, _) = registry.push_image("app", "v1", 1).await;
    let put = |body: Vec<u8>| {
        registry.put("/v2/app/manifests/v2").header("content-type", OCI_IMAGE).body(body).send()
    };
    let broken: [&[u8]; 6] = [b"", b"{", b"[]", b"null", b"\xff\xfe", b"{\"schemaVersion\": 2}"];
    for body in broken {
        assert_error(put(body.to_vec()).await.unwrap(), StatusCode::BAD_REQUEST, "MANIFEST_INVALID").await;
    }
    // Deep nesting must not overflow the parser's stack.
    let deep = [b"{\"a\":".repeat(50_000), b"1".to_vec()].concat();
    assert_error(put(deep).await.unwrap(), StatusCode::BAD_REQUEST, "MANIFEST_INVALID").await;

    let mut padded = manifest.to_string().into_bytes();
    // A manifest with the maximum size is accepted, and one more byte is not.
    padded.resize(4 * 1024 * 1024, b' ');
    assert_eq!(put(padded.clone()).await.unwrap().status(), StatusCode::CREATED);
    padded.push(b' ');
    assert_error(put(padded).await.unwrap(), StatusCode::PAYLOAD_TOO_LARGE, "MANIFEST_INVALID").await;

    let mismatch = registry.put_manifest("app", "v3", OCI_INDEX, &manifest).await;
    assert_error(mismatch, StatusCode::BAD_REQUEST, "MANIFEST_INVALID").await;
    let unknown = registry.put_manifest("app", "v3", "text/html", &json!({"schemaVersion": 2})).await;
    assert_error(unknown, StatusCode::BAD_REQUEST, "MANIFEST_INVALID").await;
    let tag = registry.put_manifest("app", "-bad", OCI_IMAGE, &manifest).await;
    assert_error(tag, StatusCode::BAD_REQUEST, "TAG_INVALID").await;
}

#[tokio::test]
async fn immutable_tags_cannot_be_moved_or_deleted() {
    let dir = TempDir::new().unwrap();
    let limits = Limits { immutable_tags: vec!["v*".parse().unwrap()], ..Limits::default() };
    let settings = Settings { limits, ..settings(dir.path()) };
    let registry = Registry::start_with(dir, settings).await;
    let (first, digest) = registry.push_image("app", "v1", 1).await;
    let (second, _) = registry.push_image("app", "latest", 2).await;
    // The same image can be pushed again, and other tags can be moved.
    for tag in ["v1", "latest"] {
        let response = registry.put_manifest("app", tag, OCI_IMAGE, &first).await;
        assert_eq!(response.status(), StatusCode::CREATED, "{tag}");
    }
    let moved = registry.put_manifest("app", "v1", OCI_IMAGE, &second).await;
    assert_error(moved, StatusCode::CONFLICT, "DENIED").await;
    for reference in ["v1", &digest] {
        let deleted = registry.delete(&format!("/v2/app/manifests/{reference}")).send().await.unwrap();
        assert_error(deleted, StatusCode::CONFLICT, "DENIED").await;
    }
    let got = registry.head("/v2/app/manifests/v1").send().await.unwrap();
    assert_eq!(header(&got, "docker-content-digest"), digest);
}
