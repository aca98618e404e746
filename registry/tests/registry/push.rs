//! Tests of pushes of blobs in all ways that the specification defines.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant, SystemTime};

use reqwest::{Body, StatusCode};
use tempfile::TempDir;
use wharf_registry::{Limits, Location, Settings, Storage};

use crate::support::{
    DEADLINE, Registry, assert_error, header, list_files, random_bytes, settings, sha256, sha512, wait_until,
};

#[tokio::test]
async fn pushes_in_one_request() {
    let registry = Registry::start().await;
    for digest in [sha256, sha512] {
        let content = random_bytes(3_000_000, 1);
        let digest = digest(&content);
        let path = format!("/v2/team/app/blobs/uploads/?digest={digest}");
        let response = registry.post(&path).body(content.clone()).send().await.unwrap();
        assert_eq!(response.status(), StatusCode::CREATED);
        assert_eq!(header(&response, "docker-content-digest"), digest);
        let location = header(&response, "location");
        assert_eq!(location, format!("/v2/team/app/blobs/{digest}"));
        let got = registry.get(&location).send().await.unwrap().bytes().await.unwrap();
        assert!(got == content);
    }
    assert_eq!(list_files(&registry.dir.path().join("store/uploads")), [""; 0]);
}

#[tokio::test]
async fn pushes_in_two_requests() {
    let registry = Registry::start().await;
    let content = random_bytes(100_000, 2);
    let upload = registry.start_upload("app").await;
    let put = registry.put(&format!("{upload}?digest={}", sha256(&content)));
    let response = put.body(content.clone()).send().await.unwrap();
    assert_eq!(response.status(), StatusCode::CREATED);
    let got = registry.get(&header(&response, "location")).send().await.unwrap();
    assert!(got.bytes().await.unwrap() == content);
}

#[tokio::test]
async fn pushes_chunks_in_order() {
    let registry = Registry::start().await;
    let content = random_bytes(2_500_000, 3);
    let upload = registry.start_upload("app").await;
    let chunk = |from: usize, to: usize| {
        registry
            .patch(&upload)
            .header("content-range", format!("{from}-{}", to - 1))
            .body(content[from..to].to_vec())
    };

    let response = chunk(0, 1_000_000).send().await.unwrap();
    assert_eq!(response.status(), StatusCode::ACCEPTED);
    assert_eq!(header(&response, "range"), "0-999999");
    assert_eq!(header(&response, "location"), upload);

    // Rejected are a chunk after the end of the upload, and a chunk that already exists.
    for (from, to) in [(1_500_000, 2_000_000), (0, 1_000_000)] {
        let response = chunk(from, to).send().await.unwrap();
        assert_eq!(header(&response, "range"), "0-999999");
        assert_error(response, StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID").await;
    }
    let status = registry.get(&upload).send().await.unwrap();
    assert_eq!(status.status(), StatusCode::NO_CONTENT);
    assert_eq!(header(&status, "range"), "0-999999");

    assert_eq!(chunk(1_000_000, 2_000_000).send().await.unwrap().status(), StatusCode::ACCEPTED);
    let last = registry
        .put(&format!("{upload}?digest={}", sha256(&content)))
        .header("content-range", "2000000-2499999")
        .body(content[2_000_000..].to_vec());
    let response = last.send().await.unwrap();
    assert_eq!(response.status(), StatusCode::CREATED);
    let got = registry.get(&header(&response, "location")).send().await.unwrap();
    assert!(got.bytes().await.unwrap() == content);
    assert_eq!(registry.status(&upload).await, StatusCode::NOT_FOUND);
    assert_eq!(list_files(&registry.dir.path().join("store/uploads")), [""; 0]);
}

#[tokio::test]
async fn pushes_a_stream_of_unknown_length() {
    let registry = Registry::start().await;
    let content = random_bytes(1_000_000, 4);
    let upload = registry.start_upload("app").await;
    let pieces: Vec<_> =
        content.chunks(70_000).map(|piece| Ok::<_, std::io::Error>(piece.to_vec())).collect();
    let body = Body::wrap_stream(futures::stream::iter(pieces));
    let response = registry.patch(&upload).body(body).send().await.unwrap();
    assert_eq!(response.status(), StatusCode::ACCEPTED);
    assert_eq!(header(&response, "range"), "0-999999");
    let done = registry.put(&format!("{upload}?digest={}", sha256(&content))).send().await.unwrap();
    assert_eq!(done.status(), StatusCode::CREATED);
}

#[tokio::test]
async fn pushes_an_empty_blob() {
    let registry = Registry::start().await;
    let upload = registry.start_upload("app").await;
    // An upload without data has this range, too.
    assert_eq!(header(&registry.get(&upload).send().await.unwrap(), "range"), "0-0");
    let empty = sha256(b"");
    let done = registry.put(&format!("{upload}?digest={empty}")).send().await.unwrap();
    assert_eq!(done.status(), StatusCode::CREATED);
    let got = registry.get(&format!("/v2/app/blobs/{empty}")).send().await.unwrap();
    assert_eq!(got.content_length(), Some(0));
}

#[tokio::test]
async fn a_wrong_digest_leaves_no_data() {
    let registry = Registry::start().await;
    let content = random_bytes(10_000, 5);
    let wrong = sha256(b"something else");
    let upload = registry.start_upload("app").await;
    let put = registry.put(&format!("{upload}?digest={wrong}")).body(content.clone());
    assert_error(put.send().await.unwrap(), StatusCode::BAD_REQUEST, "DIGEST_INVALID").await;
    assert_eq!(registry.status(&upload).await, StatusCode::NOT_FOUND);

    let post = registry.post(&format!("/v2/app/blobs/uploads/?digest={wrong}")).body(content.clone());
    assert_error(post.send().await.unwrap(), StatusCode::BAD_REQUEST, "DIGEST_INVALID").await;

    let upload = registry.start_upload("app").await;
    registry.patch(&upload).body(content[..5000].to_vec()).send().await.unwrap();
    registry.patch(&upload).body(content[5000..].to_vec()).send().await.unwrap();
    let put = registry.put(&format!("{upload}?digest={wrong}"));
    assert_error(put.send().await.unwrap(), StatusCode::BAD_REQUEST, "DIGEST_INVALID").await;

    for digest in [wrong, sha256(&content)] {
        assert_eq!(registry.status(&format!("/v2/app/blobs/{digest}")).await, StatusCode::NOT_FOUND);
    }
    assert_eq!(list_files(&registry.dir.path().join("store")), ["_layout"]);
}

#[tokio::test]
async fn rejects_malformed_digests_ranges_and_ids() {
    let registry = Registry::start().await;
    let upload = registry.start_upload("app").await;
    let put = registry.put(&upload).body("x");
    assert_error(put.send().await.unwrap(), StatusCode::BAD_REQUEST, "DIGEST_INVALID").await;
    for digest in ["md5:00", "sha256:xyz", "", "../../x"] {
        let put = registry.put(&upload).query(&[("digest", digest)]).body("x");
        assert_error(put.send().await.unwrap(), StatusCode::BAD_REQUEST, "DIGEST_INVALID").await;
        let post = registry.post("/v2/app/blobs/uploads/").query(&[("digest", digest)]).body("x");
        assert_error(post.send().await.unwrap(), StatusCode::BAD_REQUEST, "DIGEST_INVALID").await;
    }
    let patch = registry.patch(&upload).header("content-range", "x-y").body("abc");
    assert_error(patch.send().await.unwrap(), StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID").await;
    let patch = registry.patch(&upload).header("content-range", "0-9").body("abc");
    assert_error(patch.send().await.unwrap(), StatusCode::BAD_REQUEST, "SIZE_INVALID").await;
    for id in ["x", "00000000-0000-0000-0000-000000000000", "..%2f..%2frepos"] {
        let patch = registry.patch(&format!("/v2/app/blobs/uploads/{id}")).body("abc");
        let status = patch.send().await.unwrap().status();
        assert!(status == StatusCode::NOT_FOUND || status == StatusCode::BAD_REQUEST, "{id}: {status}");
    }
    // An upload belongs to the repository in which it was started.
    let elsewhere = upload.replace("/v2/app/", "/v2/other/");
    let patch = registry.patch(&elsewhere).body("abc");
    assert_error(patch.send().await.unwrap(), StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN").await;
    assert_eq!(header(&registry.get(&upload).send().await.unwrap(), "range"), "0-0");
}

#[tokio::test]
async fn cancels_an_upload() {
    let registry = Registry::start().await;
    let upload = registry.start_upload("app").await;
    registry.patch(&upload).body(random_bytes(5000, 6)).send().await.unwrap();
    assert_eq!(registry.delete(&upload).send().await.unwrap().status(), StatusCode::NO_CONTENT);
    let again = registry.delete(&upload).send().await.unwrap();
    assert_error(again, StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN").await;
    assert_eq!(list_files(&registry.dir.path().join("store/uploads")), [""; 0]);
}

#[tokio::test]
async fn mounts_a_blob_from_another_repository() {
    let registry = Registry::start().await;
    let digest = registry.push_blob("one", b"shared").await;
    let mount =
        |to: &str, from: &str| registry.post(&format!("/v2/{to}/blobs/uploads/?mount={digest}&from={from}"));
    let response = mount("two", "one").send().await.unwrap();
    assert_eq!(response.status(), StatusCode::CREATED);
    assert_eq!(header(&response, "location"), format!("/v2/two/blobs/{digest}"));
    assert_eq!(registry.status(&format!("/v2/two/blobs/{digest}")).await, StatusCode::OK);

    // If the blob does not exist in the other repository, an upload is started instead.
    let response = mount("three", "nowhere").send().await.unwrap();
    assert_eq!(response.status(), StatusCode::ACCEPTED);
    assert!(header(&response, "location").starts_with("/v2/three/blobs/uploads/"));
    assert_eq!(registry.status(&format!("/v2/three/blobs/{digest}")).await, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn one_of_two_parallel_chunks_is_stored() {
    let registry = Registry::start().await;
    let upload = registry.start_upload("app").await;
    let a = random_bytes(400_000, 7);
    let b = random_bytes(400_000, 8);
    let (first, second) = tokio::join!(
        registry.patch(&upload).body(a.clone()).send(),
        registry.patch(&upload).body(b.clone()).send()
    );
    let statuses = [first.unwrap().status(), second.unwrap().status()];
    let size = header(&registry.get(&upload).send().await.unwrap(), "range");
    match statuses {
        // The requests were handled one after the other.
        [StatusCode::ACCEPTED, StatusCode::ACCEPTED] => assert_eq!(size, "0-799999"),
        [StatusCode::ACCEPTED, StatusCode::RANGE_NOT_SATISFIABLE]
        | [StatusCode::RANGE_NOT_SATISFIABLE, StatusCode::ACCEPTED] => assert_eq!(size, "0-399999"),
        other => panic!("{other:?}"),
    }
    let whole = match statuses {
        [StatusCode::ACCEPTED, StatusCode::RANGE_NOT_SATISFIABLE] => a,
        [StatusCode::RANGE_NOT_SATISFIABLE, StatusCode::ACCEPTED] => b,
        _ => return,
    };
    let done = registry.put(&format!("{upload}?digest={}", sha256(&whole))).send().await.unwrap();
    assert_eq!(done.status(), StatusCode::CREATED);
}

#[tokio::test]
async fn resumes_after_a_restart() {
    let registry = Registry::start().await;
    let content = random_bytes(50_000, 9);
    let upload = registry.start_upload("app").await;
    registry.patch(&upload).body(content[..20_000].to_vec()).send().await.unwrap();
    let registry = registry.restart().await;
    assert_eq!(header(&registry.get(&upload).send().await.unwrap(), "range"), "0-19999");
    let put = registry.put(&format!("{upload}?digest={}", sha256(&content))).body(content[20_000..].to_vec());
    assert_eq!(put.send().await.unwrap().status(), StatusCode::CREATED);
}

#[tokio::test]
async fn resumes_after_an_interrupted_request() {
    let registry = Registry::start().await;
    let content = random_bytes(3_000_000, 10);
    let digest = sha256(&content);
    let upload = registry.start_upload("app").await;
    registry.patch(&upload).body(content[..1000].to_vec()).send().await.unwrap();
    // The interrupted request is first a chunk, then the final request.
    for (request, sent) in [
        (format!("PATCH {upload}"), 1000..2_000_000),
        (format!("PUT {upload}?digest={digest}"), 2_000_000..2_500_000),
    ] {
        let addr = registry.addr;
        let end = sent.end;
        let part = content[sent].to_vec();
        // The request ends before the announced length.
        let head = format!("{request} HTTP/1.1\r\nhost: {addr}\r\ncontent-length: 9000000\r\n\r\n");
        tokio::task::spawn_blocking(move || {
            let mut connection = TcpStream::connect(addr).unwrap();
            connection.write_all(head.as_bytes()).unwrap();
            connection.write_all(&part).unwrap();
            connection.shutdown(Shutdown::Write).unwrap();
            // The registry responds after it has stored the data.
            let mut response = String::new();
            let _ = connection.read_to_string(&mut response);
        })
        .await
        .unwrap();
        let deadline = Instant::now() + DEADLINE;
        while header(&registry.get(&upload).send().await.unwrap(), "range") != format!("0-{}", end - 1) {
            assert!(Instant::now() < deadline, "the received data is not stored");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    let last = registry
        .put(&format!("{upload}?digest={digest}"))
        .header("content-range", "2500000-2999999")
        .body(content[2_500_000..].to_vec());
    assert_eq!(last.send().await.unwrap().status(), StatusCode::CREATED);
    let got = registry.get(&format!("/v2/app/blobs/{digest}")).send().await.unwrap();
    assert!(got.bytes().await.unwrap() == content);
    assert_eq!(list_files(&registry.dir.path().join("store/uploads")), [""; 0]);
}

#[tokio::test]
async fn rejects_blobs_over_the_maximum_size() {
    let dir = TempDir::new().unwrap();
    let limits = Limits { max_blob: 10_000, ..Limits::default() };
    let settings = Settings { limits, ..settings(dir.path()) };
    let registry = Registry::start_with(dir, settings).await;
    let upload = registry.start_upload("app").await;
    // The length in the header is already too large.
    let patch = registry.patch(&upload).body(random_bytes(10_001, 11));
    assert_error(patch.send().await.unwrap(), StatusCode::PAYLOAD_TOO_LARGE, "SIZE_INVALID").await;
    // A stream has no length in its header, so its data is counted.
    let pieces = [12, 13].map(|seed| Ok::<_, std::io::Error>(random_bytes(6000, seed)));
    let patch = registry.patch(&upload).body(Body::wrap_stream(futures::stream::iter(pieces)));
    assert_error(patch.send().await.unwrap(), StatusCode::PAYLOAD_TOO_LARGE, "SIZE_INVALID").await;
    assert_eq!(
        registry.patch(&upload).body(random_bytes(6000, 13)).send().await.unwrap().status(),
        StatusCode::ACCEPTED
    );
    // The limit applies to all chunks together.
    let patch = registry.patch(&upload).body(random_bytes(6000, 14));
    assert_error(patch.send().await.unwrap(), StatusCode::PAYLOAD_TOO_LARGE, "SIZE_INVALID").await;
    assert_eq!(
        registry.patch(&upload).body(random_bytes(4000, 13)).send().await.unwrap().status(),
        StatusCode::ACCEPTED
    );
}

#[tokio::test]
async fn removes_abandoned_uploads() {
    let registry = Registry::start().await;
    let upload = registry.start_upload("app").await;
    registry.patch(&upload).body(random_bytes(5000, 15)).send().await.unwrap();
    let dir = registry.stop().await;
    let location = Location::Directory(dir.path().to_owned());
    let storage = Storage::open(&location, Limits::default()).await.unwrap();
    // By default, an upload is abandoned after one hour.
    let in_minutes = |minutes: u64| SystemTime::now() + Duration::from_secs(minutes * 60);
    assert_eq!(storage.purge_uploads(in_minutes(55)).await.unwrap(), 0);
    assert_eq!(storage.purge_uploads(in_minutes(65)).await.unwrap(), 1);
    drop(storage);
    assert_eq!(list_files(&dir.path().join("store")), ["_layout"]);
    let settings = settings(dir.path());
    let registry = Registry::start_with(dir, settings).await;
    assert_eq!(registry.status(&upload).await, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn a_running_registry_removes_abandoned_uploads_soon() {
    let dir = TempDir::new().unwrap();
    let limits = Limits { upload_ttl: Duration::from_millis(500), ..Limits::default() };
    let settings = Settings { limits, ..settings(dir.path()) };
    let registry = Registry::start_with(dir, settings).await;
    let upload = registry.start_upload("app").await;
    registry.patch(&upload).body(random_bytes(5000, 16)).send().await.unwrap();
    let directory = registry.dir.path().join("store/uploads");
    let wait = move || wait_until("the upload is removed", || list_files(&directory).is_empty());
    tokio::task::spawn_blocking(wait).await.unwrap();
    assert_eq!(registry.status(&upload).await, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn an_upload_that_receives_data_is_not_abandoned() {
    let dir = TempDir::new().unwrap();
    // A long request marks its upload after a quarter of this time.
    let limits = Limits { upload_ttl: Duration::from_secs(4), ..Limits::default() };
    let settings = Settings { limits, ..settings(dir.path()) };
    let registry = Registry::start_with(dir, settings).await;
    let upload = registry.start_upload("app").await;
    let id = upload.rsplit('/').next().unwrap();
    let marker = registry.dir.path().join("store/uploads").join(id).join("used");
    let deadline = Instant::now() + DEADLINE;
    // One request sends data until the upload is marked as used.
    let body = futures::stream::unfold(marker, move |marker| async move {
        if marker.exists() {
            return None;
        }
        assert!(Instant::now() < deadline, "the upload is never marked as used");
        tokio::time::sleep(Duration::from_millis(20)).await;
        Some((Ok::<_, std::io::Error>(vec![1_u8; 10]), marker))
    });
    let response = registry.patch(&upload).body(Body::wrap_stream(body)).send().await.unwrap();
    assert_eq!(response.status(), StatusCode::ACCEPTED);
}

#[tokio::test]
async fn repositories_share_the_same_content() {
    let registry = Registry::start().await;
    let content = random_bytes(1_000_000, 17);
    for repo in ["one", "two"] {
        registry.push_blob(repo, &content).await;
    }
    // The content is also shared if the client sends the digest only at the end of the upload.
    let upload = registry.start_upload("three").await;
    registry.patch(&upload).body(content.clone()).send().await.unwrap();
    let done = registry.put(&format!("{upload}?digest={}", sha256(&content))).send().await.unwrap();
    assert_eq!(done.status(), StatusCode::CREATED);
    for repo in ["one", "two", "three"] {
        let got = registry.get(&format!("/v2/{repo}/blobs/{}", sha256(&content))).send().await.unwrap();
        assert!(got.bytes().await.unwrap() == content);
    }
    // Each repository has a file for the blob, which contains the name of the stored content.
    let links = |repo: &str| {
        let directory = registry.dir.path().join("store/repos").join(repo).join("_blobs/sha256");
        std::fs::read_to_string(directory.join(&sha256(&content)[7..])).unwrap()
    };
    assert_eq!([links("two"), links("three")], [links("one"), links("one")]);
}

#[tokio::test]
async fn the_last_request_does_not_copy_earlier_chunks() {
    let registry = Registry::start().await;
    let content = random_bytes(3_500_000, 18);
    let list_contents = || list_files(&registry.dir.path().join("store/content"));
    // A blob with a digest of another algorithm has this parameter in the location of its upload.
    for (parameter, digest) in [("", sha256(&content)), ("?digest-algorithm=sha512", sha512(&content))] {
        let started = registry.post(&format!("/v2/app/blobs/uploads/{parameter}")).send().await.unwrap();
        let mut upload = header(&started, "location");
        let before = list_contents();
        let mut stored = Vec::new();
        for part in content.chunks(1_200_000) {
            let sent = registry.patch(&upload).body(part.to_vec()).send().await.unwrap();
            assert_eq!(sent.status(), StatusCode::ACCEPTED);
            upload = header(&sent, "location");
            stored = list_contents();
            assert_eq!(stored.len(), before.len() + 1, "all chunks have the same content");
        }
        let done = registry.put(&upload).query(&[("digest", &digest)]).send().await.unwrap();
        assert_eq!(done.status(), StatusCode::CREATED);
        assert_eq!(list_contents(), stored);
        let got = registry.get(&format!("/v2/app/blobs/{digest}")).send().await.unwrap();
        assert!(got.bytes().await.unwrap() == content);
    }
    let unknown = registry.post("/v2/app/blobs/uploads/?digest-algorithm=md5").send().await.unwrap();
    assert_error(unknown, StatusCode::BAD_REQUEST, "DIGEST_INVALID").await;
}

#[tokio::test]
async fn an_upload_continues_after_a_restart_between_its_chunks() {
    let mut registry = Registry::start().await;
    let content = random_bytes(400_000, 19);
    let upload = registry.start_upload("app").await;
    for (number, part) in content.chunks(100_000).enumerate() {
        // The first restart was while a request appended data that it has not acknowledged.
        if number == 2 {
            let directory = registry.stop().await;
            let contents = directory.path().join("store/content");
            let file = contents.join(&list_files(&contents)[0]);
            std::fs::File::options().append(true).open(file).unwrap().write_all(b"lost").unwrap();
            let settings = settings(directory.path());
            registry = Registry::start_with(directory, settings).await;
        }
        let sent = registry.patch(&upload).body(part.to_vec()).send().await.unwrap();
        assert_eq!(sent.status(), StatusCode::ACCEPTED);
    }
    let digest = sha256(&content);
    let done = registry.put(&format!("{upload}?digest={digest}")).send().await.unwrap();
    assert_eq!(done.status(), StatusCode::CREATED, "{}", done.text().await.unwrap());
    let got = registry.get(&format!("/v2/app/blobs/{digest}")).send().await.unwrap();
    assert!(got.bytes().await.unwrap() == content);
}
