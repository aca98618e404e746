//! Test that acknowledged blobs survive a power failure. The registry's data is on a file system in a file. A
//! copy of this file contains what a disk would have after a power failure: everything that was synced, and
//! nothing else.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use reqwest::{Client, StatusCode};
use tempfile::TempDir;

use crate::support::{Process, client, header, random_bytes, sha256, wait_until};

const DISK_SIZE: u64 = 64 << 20;

/// Starts a registry with its data on a disk. The file system writes nothing by itself for ten minutes.
fn start(dir: &Path, disk: &Path, args: &[&str]) -> Process {
    Process::start_on_mount(dir, &format!("-o loop,commit=600 {}", disk.display()), args)
}

/// Pushes a blob in requests with these numbers of bytes. The last request finishes the upload.
async fn push(client: &Client, registry: &Process, data_dir: &Path, content: &[u8], requests: &[usize]) {
    let url = |path: &str| format!("http://{}{path}", registry.addr);
    let response = client.post(url("/v2/app/blobs/uploads/")).send().await.unwrap();
    let upload = header(&response, "location");
    let mut rest = content;
    let digest = sha256(content);
    for (index, &length) in requests.iter().enumerate() {
        let (chunk, remaining) = rest.split_at(length);
        rest = remaining;
        let (request, expected) = if index + 1 < requests.len() {
            (client.patch(url(&upload)), StatusCode::ACCEPTED)
        } else {
            // A disk may write the records of an upload before its end. The copy then contains them, and the
            // registry must remove them without deleting the blob.
            nix::unistd::syncfs(registry.open_directory(data_dir)).unwrap();
            (client.put(url(&format!("{upload}?digest={digest}"))), StatusCode::CREATED)
        };
        assert_eq!(request.body(chunk.to_vec()).send().await.unwrap().status(), expected);
    }
}

#[tokio::test]
async fn acknowledged_blobs_survive_a_power_failure() {
    let dir = TempDir::new().unwrap();
    let disk = dir.path().join("disk");
    File::create(&disk).unwrap().set_len(DISK_SIZE).unwrap();
    let formatted = Command::new("mkfs.ext4").arg("-q").arg(&disk).status().unwrap();
    assert!(formatted.success());
    let data_dir = dir.path().join("data");
    std::fs::create_dir(&data_dir).unwrap();
    let registry = start(&data_dir, &disk, &[]);
    let client = client();
    let mut copies: Vec<(PathBuf, Vec<u8>)> = Vec::new();
    // The last request contains all data, no data, or the last chunk.
    for (number, requests) in
        [&[1000][..], &[1000, 0], &[3_000_000, 0], &[1000, 2000, 0], &[1_000_000, 1000]].iter().enumerate()
    {
        let content = random_bytes(requests.iter().sum(), number as u8);
        push(&client, &registry, &data_dir, &content, requests).await;
        let copy = dir.path().join(format!("copy{number}"));
        std::fs::copy(&disk, &copy).unwrap();
        copies.push((copy, content));
    }
    registry.kill();
    for (copy, content) in copies {
        // The records of the finished upload may still exist. Their removal must not delete the blob.
        let registry = start(&data_dir, &copy, &["--upload-ttl", "1ms"]);
        let url = format!("http://{}/v2/app/blobs/{}", registry.addr, sha256(&content));
        wait_until("the upload is removed", || registry.log().contains("removed abandoned uploads"));
        let response = client.get(url).send().await.unwrap();
        assert_eq!(response.status(), StatusCode::OK, "{}", copy.display());
        assert!(response.bytes().await.unwrap() == content, "{}", copy.display());
    }
}
