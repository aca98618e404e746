//! Tests that end the registry with `kill -9` during a push.

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use reqwest::StatusCode;
use tempfile::TempDir;

use crate::support::{Process, assert_error, client, header, list_files, random_bytes, sha256, wait_until};

/// Lists the incomplete files. The object store writes to `NAME#NUMBER` until a file is complete.
fn list_incomplete_files(dir: &Path) -> Vec<String> {
    list_files(&dir.join("store")).into_iter().filter(|name| name.contains('#')).collect()
}

#[tokio::test]
async fn a_killed_registry_leaves_no_incomplete_blob() {
    let dir = TempDir::new().unwrap();
    let registry = Process::start(dir.path(), &[]);
    let client = client();
    let content = random_bytes(6_000_000, 1);
    let digest = sha256(&content);
    let url = |registry: &Process, path: &str| format!("http://{}{path}", registry.addr);

    let response = client.post(url(&registry, "/v2/app/blobs/uploads/")).send().await.unwrap();
    let upload = header(&response, "location");
    let first = client.patch(url(&registry, &upload)).body(content[..2_000_000].to_vec());
    assert_eq!(first.send().await.unwrap().status(), StatusCode::ACCEPTED);

    // Send half of the second chunk, which is appended to the first one, and half of the first chunk of
    // another upload.
    let response = client.post(url(&registry, "/v2/app/blobs/uploads/")).send().await.unwrap();
    let connections = [&upload, &header(&response, "location")].map(|upload| {
        let mut connection = TcpStream::connect(registry.addr).unwrap();
        let length = content.len() - 2_000_000;
        write!(connection, "PATCH {upload} HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n").unwrap();
        connection.write_all(&content[2_000_000..4_500_000]).unwrap();
        connection
    });
    let is_written = |dir: &Path| {
        let size = |name: &String| std::fs::metadata(dir.join("store").join(name)).map_or(0, |m| m.len());
        let contents = list_files(&dir.join("store")).into_iter().filter(|name| name.starts_with("content/"));
        let (incomplete, complete): (Vec<_>, Vec<_>) = contents.partition(|name| name.contains('#'));
        incomplete.iter().map(size).sum::<u64>() >= 1_000_000
            && complete.iter().map(size).sum::<u64>() >= 3_000_000
    };
    let data_dir = dir.path().to_owned();
    tokio::task::spawn_blocking(move || {
        wait_until("the registry has written a part of both chunks", || is_written(&data_dir));
    })
    .await
    .unwrap();
    registry.kill();
    drop(connections);
    assert_eq!(list_incomplete_files(dir.path()).len(), 1);

    let registry = Process::start(dir.path(), &[]);
    assert_eq!(list_incomplete_files(dir.path()), [""; 0], "incomplete files are removed");
    let blob = url(&registry, &format!("/v2/app/blobs/{digest}"));
    assert_eq!(client.head(&blob).send().await.unwrap().status(), StatusCode::NOT_FOUND);
    let status = client.get(url(&registry, &upload)).send().await.unwrap();
    assert_eq!(header(&status, "range"), "0-1999999", "only complete chunks are kept");
    // The client's offset differs from the upload's size.
    let wrong = client
        .patch(url(&registry, &upload))
        .header("content-range", "4500000-5999999")
        .body(content[4_500_000..].to_vec());
    assert_error(wrong.send().await.unwrap(), StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID").await;

    let rest = client
        .put(url(&registry, &format!("{upload}?digest={digest}")))
        .header("content-range", "2000000-5999999")
        .body(content[2_000_000..].to_vec());
    assert_eq!(rest.send().await.unwrap().status(), StatusCode::CREATED);
    assert!(client.get(&blob).send().await.unwrap().bytes().await.unwrap() == content);
    assert!(registry.terminate());
}

#[tokio::test]
async fn an_incomplete_upload_cannot_be_finished() {
    let dir = TempDir::new().unwrap();
    let registry = Process::start(dir.path(), &[]);
    let client = client();
    let content = random_bytes(100_000, 2);
    let response =
        client.post(format!("http://{}/v2/app/blobs/uploads/", registry.addr)).send().await.unwrap();
    let upload = header(&response, "location");
    let first = client.patch(format!("http://{}{upload}", registry.addr)).body(content[..50_000].to_vec());
    assert_eq!(first.send().await.unwrap().status(), StatusCode::ACCEPTED);
    registry.kill();
    let registry = Process::start(dir.path(), &[]);
    let digest = sha256(&content);
    let put = client.put(format!("http://{}{upload}?digest={digest}", registry.addr)).send().await.unwrap();
    assert_error(put, StatusCode::BAD_REQUEST, "DIGEST_INVALID").await;
    let blob = format!("http://{}/v2/app/blobs/{digest}", registry.addr);
    assert_eq!(client.get(blob).send().await.unwrap().status(), StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn a_blob_is_complete_or_missing_after_a_kill() {
    let dir = TempDir::new().unwrap();
    let client = client();
    let content = random_bytes(4_000_000, 3);
    let digest = sha256(&content);
    for round in 0..12 {
        let registry = Process::start(dir.path(), &[]);
        let base = format!("http://{}/v2/app{round}/blobs", registry.addr);
        let push = client.post(format!("{base}/uploads/?digest={digest}")).body(content.clone()).send();
        let push = tokio::spawn(push);
        // The result must be correct at whatever time the process is killed.
        tokio::time::sleep(Duration::from_millis(round * 15)).await;
        tokio::task::spawn_blocking(move || registry.kill()).await.unwrap();
        let acknowledged = push.await.unwrap().is_ok_and(|answer| answer.status() == StatusCode::CREATED);

        let registry = Process::start(dir.path(), &[]);
        let base = format!("http://{}/v2/app{round}/blobs", registry.addr);
        let got = client.get(format!("{base}/{digest}")).send().await.unwrap();
        match got.status() {
            StatusCode::OK => assert!(got.bytes().await.unwrap() == content, "round {round}"),
            StatusCode::NOT_FOUND => assert!(!acknowledged, "round {round}: an acknowledged blob is lost"),
            other => panic!("round {round}: {other}"),
        }
        let again = client.post(format!("{base}/uploads/?digest={digest}")).body(content.clone()).send();
        assert_eq!(again.await.unwrap().status(), StatusCode::CREATED, "round {round}");
    }
}
