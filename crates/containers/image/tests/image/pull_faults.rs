//! Pulls from faulty, slow or unreachable registries. `registry.fault` sets a `Fault` (`support/faults.rs`)
//! for requests of one blob. The arguments of `random_bytes` are a seed and the length.

use std::time::Duration;

use serde_json::json;
use wharf_image::formats::manifest::media_type;
use wharf_image::registry::RegistryError;
use wharf_image::{Digest, ImageName, Images, PullError, PullOptions};

use crate::support::faults::Fault;
use crate::support::publish::put_manifest;
use crate::support::{
    Archive, Registry, TestDirectory, TestImage, amd64, new_options, open_images, random_bytes,
};

async fn pull_error(images: &Images, name: &ImageName) -> PullError {
    images.pull(name, &amd64(), &PullOptions::default()).await.unwrap_err()
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_wrong_data_and_removes_it() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let published = TestImage::new()
        .layer(Archive::new().file("a", &random_bytes(7, 9000)))
        .publish(&registry, "app", "latest");
    let layer = published.layers[0];
    let name = registry.name("app");
    registry.fault(layer, Fault::Corrupt);
    let error = pull_error(&images, &name).await;
    assert!(matches!(error, PullError::Layer { .. }), "{error}");
    assert!(error.to_string().contains(&format!("digest mismatch: expected {layer}")), "{error}");
    registry.fault(layer, Fault::Short(5000));
    let text = pull_error(&images, &name).await.to_string();
    assert!(text.contains("5000 of"), "{text}");
    assert!(!images.content().contains(&layer));
    // An interrupted download is kept to be resumed; wrong data is not.
    assert_eq!(directory.files("content/ingest").len(), 1);
    assert!(directory.files("snapshots/layers").is_empty());
    assert!(images.list().is_empty());
    registry.state.faults.lock().clear();
    images.pull(&name, &amd64(), &PullOptions::default()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_size_removes_only_a_corrupt_blob() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let publish = |repository: &str| {
        // On another base, the shared layer is not unpacked yet, so the pull needs its blob.
        let image = TestImage::new().layer(Archive::new().file(repository, b"base"));
        image.layer(Archive::new().file("a", &random_bytes(7, 9000))).publish(&registry, repository, "latest")
    };
    let layer = publish("app").layers[1];
    images.pull(&registry.name("app"), &amd64(), &PullOptions::default()).await.unwrap();
    let size = images.content().size(&layer).unwrap();

    publish("wrong");
    let (_, bytes) = registry.state.manifests.lock()["wrong:latest"].clone();
    let mut manifest: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
    manifest["layers"][1]["size"] = json!(100);
    put_manifest(&registry, "wrong", "latest", media_type::OCI_MANIFEST, &manifest);
    let error = pull_error(&images, &registry.name("wrong")).await;
    assert_eq!(images.content().size(&layer).unwrap(), size, "{error}");
    assert!(error.to_string().contains("expected 100 bytes"), "{error}");

    std::fs::remove_file(images.content().path(&layer)).unwrap();
    std::fs::write(images.content().path(&layer), "cut").unwrap();
    publish("other");
    images.pull(&registry.name("other"), &amd64(), &PullOptions::default()).await.unwrap();
    assert_eq!(images.content().size(&layer).unwrap(), size);
}

#[tokio::test(flavor = "multi_thread")]
async fn resumes_an_interrupted_download() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let archive = |n: usize| Archive::new().file("a", &random_bytes(7, 400_000 + n));
    let published = TestImage::new().layer(archive(0)).layer(archive(1)).layer(archive(2));
    let published = published.publish(&registry, "app", "latest");
    registry.fault(published.layers[0], Fault::BreakOnce(150_000));
    registry.fault(published.layers[1], Fault::BreakOnceWithoutRanges(150_000));
    registry.fault(published.layers[2], Fault::Unavailable(2));
    images.pull(&registry.name("app"), &amd64(), &PullOptions::default()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_survives_a_hundred_interruptions() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let files: Vec<Vec<u8>> = (0..4).map(|n| random_bytes(7, 300_000 + n)).collect();
    let mut publish = TestImage::new();
    for (n, data) in files.iter().enumerate() {
        publish = publish.layer(Archive::new().file(&format!("file-{n}"), data));
    }
    let published = publish.publish(&registry, "app", "latest");
    for layer in &published.layers {
        registry.fault(*layer, Fault::Cut(25));
    }
    let image = images.pull(&registry.name("app"), &amd64(), &PullOptions::default()).await.unwrap();
    // Each of the four layers is interrupted 25 times.
    assert!(registry.state.ranges.lock().len() >= 100, "each retry resumes the download");
    let key = "cut".parse().unwrap();
    let root = images.prepare(&key, &image).await.unwrap().rootfs;
    for (n, data) in files.iter().enumerate() {
        assert_eq!(&std::fs::read(root.join(format!("file-{n}"))).unwrap(), data);
    }
    assert!(directory.files("content/ingest").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn resumes_the_download_of_a_previous_process() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let data = random_bytes(7, 400_000);
    let published =
        TestImage::new().layer(Archive::new().file("a", &data)).publish(&registry, "app", "latest");
    let layer = published.layers[0];
    let name = registry.name("app");
    for damaged in [false, true] {
        {
            let mut without_retries = new_options(&directory);
            without_retries.registry.attempts = 1;
            let images = Images::open(without_retries).unwrap();
            registry.fault(layer, Fault::BreakOnce(150_000));
            let error = pull_error(&images, &name).await;
            assert!(error.is_retryable(), "{error}");
        }
        let [partial] = &directory.files("content/ingest")[..] else { panic!("no partial download is kept") };
        let partial = directory.join("content/ingest").join(partial);
        let kept = std::fs::metadata(&partial).unwrap().len();
        assert!(kept > 0 && kept <= 150_000, "{kept}");
        if damaged {
            // After a power failure, the file can contain zeros instead of the data.
            std::fs::write(&partial, vec![0; kept as usize]).unwrap();
        }
        registry.state.ranges.lock().clear();
        let images = open_images(&directory);
        images.pull(&name, &amd64(), &PullOptions::default()).await.unwrap();
        // Damaged data has the wrong digest, so the blob is then downloaded completely, without a range.
        assert_eq!(*registry.state.ranges.lock(), [format!("bytes={kept}-")]);
        images.remove(&name).await.unwrap();
        images.gc(Vec::new()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn honours_retry_after() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let published =
        TestImage::new().layer(Archive::new().file("a", b"1")).publish(&registry, "app", "latest");
    for date in [false, true] {
        // A date has no fractions of a second.
        let time = jiff::Timestamp::now() + Duration::from_secs(3);
        let retry_after =
            if date { time.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string() } else { "2".into() };
        registry.fault(published.layers[0], Fault::Busy(retry_after));
        let started = std::time::Instant::now();
        images.pull(&registry.name("app"), &amd64(), &PullOptions::default()).await.unwrap();
        assert!(started.elapsed() >= Duration::from_millis(1900));
        images.remove(&registry.name("app")).await.unwrap();
        images.gc(Vec::new()).await.unwrap();
    }
    // The client does not wait for an hour, but reports the error.
    registry.fault(published.layers[0], Fault::Busy("3600".into()));
    let text = pull_error(&images, &registry.name("app")).await.to_string();
    assert!(text.contains("has a rate limit, which is used up (it is TOOMANYREQUESTS)"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unpacks_layers_while_lower_layers_are_downloaded() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let mut publish =
        TestImage::new().layer(Archive::new().directory("dir/", 0o700).file("dir/below", b"below"));
    for n in 1..12 {
        // Each layer needs those below it at some point: for a link to a file, or for a directory's
        // attributes.
        publish = publish.layer(
            Archive::new()
                .file(&format!("early-{n}"), b"early")
                .hard_link(&format!("link-{n}"), "dir/below")
                .file(&format!("dir/late-{n}"), b"late"),
        );
    }
    let published = publish.publish(&registry, "app", "latest");
    let permits = std::sync::Arc::new(tokio::sync::Semaphore::new(0));
    registry.fault(published.layers[0], Fault::Hold(permits.clone()));
    let name = registry.name("app");
    let pull = tokio::spawn({
        let images = images.clone();
        let name = name.clone();
        async move { images.pull(&name, &amd64(), &PullOptions::default()).await }
    });
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    let are_others_downloaded = || published.layers[1..].iter().all(|layer| images.content().contains(layer));
    while !are_others_downloaded() {
        assert!(tokio::time::Instant::now() < deadline, "the other layers wait for the lowest one");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(images.list().is_empty());
    permits.add_permits(1);
    let image = pull.await.unwrap().unwrap();
    let root = images.prepare(&"deep".parse().unwrap(), &image).await.unwrap().rootfs;
    for n in 1..12 {
        assert_eq!(std::fs::read(root.join(format!("link-{n}"))).unwrap(), b"below");
        assert_eq!(std::fs::read(root.join(format!("dir/late-{n}"))).unwrap(), b"late");
    }
    let mode = std::os::unix::fs::PermissionsExt::mode(&root.join("dir").metadata().unwrap().permissions());
    assert_eq!(mode & 0o7777, 0o700);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_a_layer_with_a_wrong_diff_id() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let gzip = Archive::new().file("a", b"1").gzip();
    TestImage::new()
        .raw_layer(gzip, "application/vnd.oci.image.layer.v1.tar+gzip", Digest::of(b"other"))
        .publish(&registry, "app", "latest");
    let error = pull_error(&images, &registry.name("app")).await;
    assert!(matches!(error, PullError::DiffId { .. }), "{error}");
    // No file of the layer is left, only the lock of the snapshotter.
    assert!(directory.files("snapshots").iter().all(|f| f.ends_with("lock")));
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_missing_image() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let text = pull_error(&images, &registry.name("nothing:here")).await.to_string();
    assert!(text.contains("nothing:here does not exist in registry 127.0.0.1"), "{text}");
    assert_eq!(registry.take_requests().len(), 1, "the request is not retried");
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_size_and_content_of_documents() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let config = json!({"mediaType": media_type::OCI_CONFIG, "digest": Digest::of(b"{}"), "size": 2});
    let manifest =
        json!({"schemaVersion": 2, "mediaType": media_type::OCI_MANIFEST, "config": config, "layers": []});
    let mut huge = manifest.clone();
    huge["annotations"] = json!({"x": "y".repeat(5 << 20)});
    put_manifest(&registry, "huge", "latest", media_type::OCI_MANIFEST, &huge);
    let text = pull_error(&images, &registry.name("huge")).await.to_string();
    assert!(text.contains("more than 4194304 bytes"), "{text}");

    put_manifest(&registry, "bad", "latest", media_type::OCI_MANIFEST, &manifest);
    registry.state.blobs.lock().insert(Digest::of(b"{}"), "{}".into());
    let text = pull_error(&images, &registry.name("bad")).await.to_string();
    assert!(text.contains("not a valid image config"), "{text}");

    put_manifest(&registry, "old", "latest", media_type::DOCKER_SCHEMA1, &json!({"schemaVersion": 1}));
    let text = pull_error(&images, &registry.name("old")).await.to_string();
    assert!(text.contains("schema 1"), "{text}");

    // The registry returns another document than the client has requested by digest.
    let published =
        TestImage::new().layer(Archive::new().file("a", b"1")).publish(&registry, "swap", "latest");
    let small = registry.state.manifests.lock()["old:latest"].clone();
    registry.state.manifests.lock().insert(format!("swap@{}", published.manifest), small);
    let error = pull_error(&images, &registry.name("swap").with_digest(published.manifest)).await;
    assert!(matches!(error, PullError::Registry(RegistryError::DigestMismatch(_))), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_an_unreachable_registry_within_the_timeout() {
    let directory = TestDirectory::new();
    let mut options = new_options(&directory);
    options.registry.attempts = 2;
    options.registry.read_timeout = Duration::from_millis(300);
    let images = Images::open(options).unwrap();
    // No server listens.
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = closed.local_addr().unwrap();
    drop(closed);
    let name = format!("{address}/app").parse().unwrap();
    let error = pull_error(&images, &name).await;
    assert!(error.is_retryable(), "{error}");
    assert!(error.to_string().contains("is unreachable (2 attempts): Connection refused"), "{error}");
    // A server listens, but never responds.
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let name = format!("{}/app", unresponsive.local_addr().unwrap()).parse().unwrap();
    let waited = tokio::time::timeout(Duration::from_secs(30), pull_error(&images, &name)).await;
    let text = waited.expect("the pull fails by itself").to_string();
    assert!(text.contains("timed out"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_without_callers_is_cancelled() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let published =
        TestImage::new().layer(Archive::new().file("a", b"1")).publish(&registry, "app", "latest");
    let permits = std::sync::Arc::new(tokio::sync::Semaphore::new(0));
    registry.fault(published.layers[0], Fault::Hold(permits));
    let name = registry.name("app");
    let pull = tokio::spawn({
        let images = images.clone();
        let name = name.clone();
        async move { images.pull(&name, &amd64(), &PullOptions::default()).await }
    });
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    let is_requested = |r: &[String]| r.iter().any(|r| r.ends_with(&published.layers[0].to_string()));
    let mut requests = Vec::new();
    while !is_requested(&requests) {
        assert!(tokio::time::Instant::now() < deadline, "the layer is never requested");
        requests.extend(registry.take_requests());
        tokio::task::yield_now().await;
    }
    pull.abort();
    assert!(pull.await.unwrap_err().is_cancelled());
    registry.state.faults.lock().clear();
    images.pull(&name, &amd64(), &PullOptions::default()).await.unwrap();
}
