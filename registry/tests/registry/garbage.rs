//! Tests of garbage collection while the registry runs.

use std::collections::HashSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use reqwest::StatusCode;
use serde_json::{Value, json};
use wharf_registry::{ExpiredTag, GarbageOptions, GarbageStats, ImageInUse, Limits, Location, Storage};

use crate::support::{OCI_IMAGE, Registry, command, descriptor, list_files, random_bytes, sha256};

const HOUR: Duration = Duration::from_secs(3600);

/// Opens the store of a running registry.
async fn open_store(registry: &Registry) -> Storage {
    let location = Location::Directory(registry.dir.path().to_owned());
    Storage::open_shared(&location, Limits::default()).await.unwrap()
}

/// Changes the time when a file was written.
fn set_age(path: &Path, age: Duration) {
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.set_modified(SystemTime::now() - age).unwrap();
}

/// Returns the digests of an image's configuration and layer.
fn find_blobs(image: &Value) -> [String; 2] {
    [&image["config"], &image["layers"][0]].map(|blob| blob["digest"].as_str().unwrap().to_owned())
}

#[tokio::test]
async fn deletes_unreferenced_content() {
    let registry = Registry::start().await;
    let (gone, gone_digest) = registry.push_image("app", "gone", 1).await;
    let (kept, _) = registry.push_image("app", "kept", 2).await;
    registry.push_image("other", "shared", 2).await;
    let unreferenced = registry.push_blob("app", b"no manifest ever refers to this").await;
    registry.delete(&format!("/v2/app/manifests/{gone_digest}")).send().await.unwrap();
    // The object store uses names of this form for files that are not complete yet.
    let incomplete = registry.dir.path().join("store/repos/app/_tags/kept#1");
    std::fs::write(&incomplete, b"left by a power cut").unwrap();
    let before = list_files(registry.dir.path());

    let storage = open_store(&registry).await;
    let now = SystemTime::now();
    let options = GarbageOptions { grace: HOUR, ..GarbageOptions::default() };
    let dry_run = GarbageOptions { dry_run: true, ..options.clone() };
    // New content is kept, because a manifest may soon refer to it.
    assert_eq!(storage.collect_garbage(&dry_run, now).await.unwrap(), GarbageStats::default());
    let later = now + 2 * HOUR;
    let counted = storage.collect_garbage(&dry_run, later).await.unwrap();
    // A configuration, a layer, and the unreferenced blob, each with its link in the repository `app`.
    assert_eq!((counted.objects, counted.links), (3, 3));
    assert_eq!(list_files(registry.dir.path()), before);
    // A dry run does not look for incomplete files.
    let collected = storage.collect_garbage(&options, later).await.unwrap();
    assert_eq!(collected, GarbageStats { leftovers: 1, ..counted });
    assert_eq!(storage.collect_garbage(&options, later).await.unwrap(), GarbageStats::default());

    for digest in find_blobs(&gone).into_iter().chain([unreferenced]) {
        assert_eq!(registry.status(&format!("/v2/app/blobs/{digest}")).await, StatusCode::NOT_FOUND);
    }
    for repo in ["app", "other"] {
        for digest in find_blobs(&kept) {
            assert_eq!(registry.status(&format!("/v2/{repo}/blobs/{digest}")).await, StatusCode::OK);
        }
    }
    assert_eq!(registry.status("/v2/app/manifests/kept").await, StatusCode::OK);
    // The same content can be pushed again.
    registry.push_image("app", "gone", 1).await;
    assert_eq!(registry.status(&format!("/v2/app/blobs/{}", find_blobs(&gone)[1])).await, StatusCode::OK);
}

#[tokio::test]
async fn deletes_expired_and_untagged_images_unless_they_are_in_use() {
    let registry = Registry::start().await;
    let mut digests = Vec::new();
    for (seed, tag) in [(1, "moving"), (2, "moving"), (3, "a"), (4, "b"), (5, "c")] {
        digests.push(registry.push_image("shop/web", tag, seed).await.1);
    }
    registry.push_image("other", "old", 6).await;
    // Pushes can be faster than the clock of the file system.
    for (minutes, tag) in [(4, "moving"), (3, "a"), (2, "b"), (1, "c")] {
        let tag = registry.dir.path().join("store/repos/shop/web/_tags").join(tag);
        set_age(&tag, Duration::from_secs(minutes * 60));
    }
    let storage = open_store(&registry).await;
    let with_rule = |retention: &str, in_use: &[&str]| {
        let in_use = in_use.iter().map(|reference| ImageInUse {
            repository: "shop/web".into(),
            reference: (*reference).to_owned(),
        });
        GarbageOptions {
            grace: HOUR,
            retention: vec![retention.parse().unwrap()],
            in_use: in_use.collect::<HashSet<_>>(),
            ..GarbageOptions::default()
        }
    };
    let later = SystemTime::now() + 2 * HOUR;
    let exists = async |reference: &str| {
        registry.status(&format!("/v2/shop/web/manifests/{reference}")).await == StatusCode::OK
    };

    // The rule keeps the two newest tags of each repository: `b` and `c`.
    let found =
        storage.collect_garbage(&with_rule("shop/*=2", &[&digests[0], "moving"]), later).await.unwrap();
    // The tag `a`, and its image of one manifest and two blobs.
    assert_eq!((found.tags, found.objects, found.links), (1, 3, 2));
    for reference in [digests[0].as_str(), "moving", "b", "c"] {
        assert!(exists(reference).await, "{reference}");
    }
    assert!(!exists("a").await && !exists(&digests[2]).await);

    let found = storage.collect_garbage(&with_rule("shop/*=2", &[]), later).await.unwrap();
    // The tag `moving`, and its current and its previous image.
    assert_eq!((found.tags, found.objects, found.links), (1, 6, 4));
    assert!(!exists(&digests[0]).await && !exists("moving").await && exists("b").await);
    assert_eq!(registry.status("/v2/other/manifests/old").await, StatusCode::OK, "it has no rule");
}

#[tokio::test]
async fn the_images_of_an_expired_preview_are_deleted() {
    let registry = Registry::start().await;
    let preview = "shop-preview-x";
    let images = [
        ("shop-preview-x-web", preview, StatusCode::NOT_FOUND),
        ("shop/web", preview, StatusCode::NOT_FOUND),
        ("shop/web", "latest", StatusCode::OK),
        ("shop/used", preview, StatusCode::OK),
        ("shopping/web", preview, StatusCode::OK),
    ];
    for ((repository, tag, _), seed) in images.into_iter().zip(1..) {
        registry.push_image(repository, tag, seed).await;
    }
    let options = GarbageOptions {
        in_use: [ImageInUse { repository: "shop/used".into(), reference: preview.into() }].into(),
        expired: vec![ExpiredTag { owner: "shop".into(), tag: preview.into() }],
        ..GarbageOptions::default()
    };
    open_store(&registry).await.collect_garbage(&options, SystemTime::now() + 2 * HOUR).await.unwrap();
    for (repository, tag, status) in images {
        assert_eq!(
            registry.status(&format!("/v2/{repository}/manifests/{tag}")).await,
            status,
            "{repository}"
        );
    }
}

#[tokio::test]
async fn signatures_are_deleted_with_their_image() {
    let registry = Registry::start().await;
    let mut images = Vec::new();
    for seed in [1, 2, 3] {
        let (_, digest) = registry.push_image("app", &format!("v{seed}"), seed).await;
        let signature = format!("{}.sig", digest.replace(':', "-"));
        registry.push_image("app", &signature, 10 + seed).await;
        images.push((digest, signature));
    }
    for (minutes, tag) in [(3, "v1"), (2, "v2"), (1, "v3")] {
        set_age(
            &registry.dir.path().join("store/repos/app/_tags").join(tag),
            Duration::from_secs(minutes * 60),
        );
    }
    let deleted = registry.delete(&format!("/v2/app/manifests/{}", images[2].0)).send().await.unwrap();
    assert_eq!(deleted.status(), StatusCode::ACCEPTED);
    let options =
        GarbageOptions { grace: HOUR, retention: vec!["*=1".parse().unwrap()], ..GarbageOptions::default() };
    let storage = open_store(&registry).await;
    storage.collect_garbage(&options, SystemTime::now() + 2 * HOUR).await.unwrap();
    // The rule keeps the newest of the remaining images, `v2`. Signatures do not count.
    let tags = registry.json("/v2/app/tags/list").await;
    assert_eq!(tags["tags"], json!([images[1].1, "v2"]));
}

#[tokio::test]
async fn a_blob_that_a_client_asks_for_is_kept() {
    let registry = Registry::start().await;
    let [asked, other] =
        [registry.push_blob("app", b"asked").await, registry.push_blob("app", b"other").await];
    for digest in [&asked, &other] {
        let links = registry.dir.path().join("store/repos/app/_blobs/sha256");
        set_age(&links.join(&digest[7..]), 24 * HOUR);
    }
    // A client that finds a blob does not push it again, so the grace period starts anew.
    let head = registry.head(&format!("/v2/app/blobs/{asked}")).send().await.unwrap();
    assert_eq!(head.status(), StatusCode::OK);
    let options = GarbageOptions { grace: HOUR, ..GarbageOptions::default() };
    let found = open_store(&registry).await.collect_garbage(&options, SystemTime::now()).await.unwrap();
    assert_eq!((found.objects, found.links), (1, 1));
    assert_eq!(registry.status(&format!("/v2/app/blobs/{asked}")).await, StatusCode::OK);
    assert_eq!(registry.status(&format!("/v2/app/blobs/{other}")).await, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn pulls_need_neither_the_end_of_garbage_collection_nor_disk_space() {
    let registry = Registry::start().await;
    let (_, digest) = registry.push_image("app", "v1", 1).await;
    let repository = registry.dir.path().join("store/repos/app");
    // The registry records no use of a new manifest, so this one must be older.
    set_age(&repository.join("_manifests/sha256").join(&digest[7..]), HOUR);
    // A garbage collection was killed, and a directory in place of a file prevents that the use of the image
    // is recorded.
    std::fs::write(repository.join("_sweep"), "running 1").unwrap();
    std::fs::create_dir_all(repository.join("_used/sha256").join(&digest[7..])).unwrap();
    for reference in ["v1", &digest] {
        let get = registry.get(&format!("/v2/app/manifests/{reference}")).timeout(Duration::from_secs(30));
        assert_eq!(get.send().await.unwrap().status(), StatusCode::OK, "{reference}");
    }
}

/// Pushes an image until the registry accepts it. Garbage collection without a grace period deletes blobs
/// before the manifest arrives, so this can take several attempts.
async fn push_until_accepted(registry: &Registry, repo: &str, seed: u8) -> (Value, String) {
    let layer = random_bytes(1000, seed);
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": OCI_IMAGE,
        "config": descriptor("application/vnd.oci.image.config.v1+json", b"{}"),
        "layers": [descriptor("application/vnd.oci.image.layer.v1.tar", &layer)],
    });
    for _ in 0..1000 {
        registry.push_blob(repo, b"{}").await;
        registry.push_blob(repo, &layer).await;
        let response = registry.put_manifest(repo, &format!("t{seed}"), OCI_IMAGE, &manifest).await;
        match response.status() {
            StatusCode::CREATED => return (manifest.clone(), sha256(manifest.to_string().as_bytes())),
            StatusCode::BAD_REQUEST => {}
            other => panic!("{other}: {}", response.text().await.unwrap()),
        }
    }
    panic!("no attempt to push an image succeeded");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn accepted_images_are_complete_during_garbage_collection() {
    let registry = Registry::start().await;
    let storage = open_store(&registry).await;
    let registry = &registry;
    let is_done = &AtomicBool::new(false);
    let push = |client: u8| async move {
        // One client deletes its images again. All clients push the same layers.
        let (repo, deletes) = if client == 0 { ("own", true) } else { ("shared", false) };
        for round in 0..12 {
            let (image, digest) = push_until_accepted(registry, repo, (client + round) % 5).await;
            for digest in find_blobs(&image) {
                let path = format!("/v2/{repo}/blobs/{digest}");
                assert_eq!(registry.status(&path).await, StatusCode::OK, "{path}");
            }
            if deletes {
                let delete = registry.delete(&format!("/v2/{repo}/manifests/{digest}")).send().await;
                assert_eq!(delete.unwrap().status(), StatusCode::ACCEPTED);
            }
        }
    };
    let pushes = async {
        futures::future::join_all((0..4).map(push)).await;
        is_done.store(true, Ordering::Relaxed);
    };
    let collections = async {
        let mut links = 0;
        while !is_done.load(Ordering::Relaxed) {
            let options = GarbageOptions::default();
            links += storage.collect_garbage(&options, SystemTime::now()).await.unwrap().links;
        }
        links
    };
    let ((), links) = tokio::join!(pushes, collections);
    assert!(links > 0, "garbage was collected during the pushes");
    let tags = registry.json("/v2/shared/tags/list").await;
    assert_eq!(tags["tags"], json!(["t0", "t1", "t2", "t3", "t4"]));
    for tag in ["t0", "t1", "t2", "t3", "t4"] {
        let image = registry.json(&format!("/v2/shared/manifests/{tag}")).await;
        for digest in find_blobs(&image) {
            let path = format!("/v2/shared/blobs/{digest}");
            assert_eq!(registry.status(&path).await, StatusCode::OK, "{path}");
        }
    }
}

#[tokio::test]
async fn the_command_works_beside_a_running_registry() {
    let registry = Registry::start().await;
    registry.push_blob("app", b"loose").await;
    let gc = |dir: &Path| {
        let mut command = command();
        command.arg("gc").arg("--data-dir").arg(dir).args(["--grace", "0s"]);
        tokio::task::spawn_blocking(move || command.output().unwrap())
    };
    let output = gc(registry.dir.path()).await.unwrap();
    let message = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(message.starts_with("deleted: 1 objects (5 bytes), 1 links"), "{message}");
    assert_eq!(registry.status(&format!("/v2/app/blobs/{}", sha256(b"loose"))).await, StatusCode::NOT_FOUND);
}
