//! Tests that the registry serves a store that a released version has written.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use reqwest::StatusCode;
use tempfile::TempDir;
use wharf_registry::{GarbageOptions, GarbageStats, Limits, Location, Storage, StorageError};

use crate::support::{Registry, header, list_files, settings};

/// Copies a directory and everything in it.
fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_directory(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Returns a data directory with a copy of `tests/formats/fixtures/store-LAYOUT`, which contains the image
/// `tiny:1`.
fn copy_store(layout: u8) -> TempDir {
    let dir = TempDir::new().unwrap();
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/store-{layout}"));
    copy_directory(&fixture, &dir.path().join("store"));
    dir
}

/// Opens the store as a command such as `gc` does, which also works while a registry of this version is
/// running.
async fn open_store(dir: &TempDir) -> Result<Storage, StorageError> {
    Storage::open_shared(&Location::Directory(dir.path().to_owned()), Limits::default()).await
}

#[tokio::test]
async fn serves_a_store_with_layout_1() {
    let dir = copy_store(1);
    let settings = settings(dir.path());
    let registry = Registry::start_with(dir, settings).await;
    assert_complete(&registry).await;
    // Garbage collection keeps the image, and deletes it when it was deleted from the repository.
    let storage = open_store(&registry.dir).await.unwrap();
    let options = GarbageOptions::default();
    let found = storage.collect_garbage(&options, SystemTime::now()).await.unwrap();
    assert_eq!(found, GarbageStats::default());
    assert_complete(&registry).await;
    let digest =
        header(&registry.head("/v2/tiny/manifests/1").send().await.unwrap(), "docker-content-digest");
    registry.delete(&format!("/v2/tiny/manifests/{digest}")).send().await.unwrap();
    let found = storage.collect_garbage(&options, SystemTime::now()).await.unwrap();
    // The contents of the manifest, the configuration and the layer, and the links to the last two.
    assert_eq!((found.objects, found.links), (3, 2));
    assert_eq!(list_files(&registry.dir.path().join("store/blobs")), [""; 0]);
}

#[tokio::test]
async fn serves_a_store_with_layout_2() {
    let dir = copy_store(2);
    let settings = settings(dir.path());
    assert_complete(&Registry::start_with(dir, settings).await).await;
}

#[tokio::test]
async fn commands_do_not_share_a_store_with_an_older_registry() {
    let dir = copy_store(1);
    // The released registry holds this lock while it is running.
    let lock = fs::File::create(dir.path().join("lock")).unwrap();
    lock.lock().unwrap();
    assert!(matches!(open_store(&dir).await, Err(StorageError::InUse(_))));
    let store = dir.path().join("store");
    // The command has not upgraded the store that the older registry uses.
    assert_eq!(fs::read_to_string(store.join("_layout")).unwrap(), "wharf-registry 1\n");
    drop(lock);
    assert!(open_store(&dir).await.is_ok());
    // From now on, the store contains the key for tokens, which other users of the machine must not read.
    assert_eq!(fs::metadata(&store).unwrap().permissions().mode() & 0o777, 0o700);
}

#[tokio::test]
async fn untagged_images_are_kept_for_the_grace_period_after_an_upgrade() {
    let dir = copy_store(1);
    let store = dir.path().join("store");
    fs::remove_file(store.join("repos/tiny/_tags/1")).unwrap();
    let now = SystemTime::now();
    let hour = Duration::from_secs(3600);
    for name in list_files(&store) {
        let file = fs::File::options().write(true).open(store.join(name)).unwrap();
        file.set_modified(now - 24 * hour).unwrap();
    }
    let storage = open_store(&dir).await.unwrap();
    let options = GarbageOptions { grace: hour, ..GarbageOptions::default() };
    assert_eq!(storage.collect_garbage(&options, now).await.unwrap(), GarbageStats::default());
    let found = storage.collect_garbage(&options, now + 2 * hour).await.unwrap();
    // The manifest, and its content, configuration and layer.
    assert_eq!((found.objects, found.links), (4, 2));
}

/// Checks that the image can be pulled.
async fn assert_complete(registry: &Registry) {
    let manifest = registry.json("/v2/tiny/manifests/1").await;
    for digest in [&manifest["config"]["digest"], &manifest["layers"][0]["digest"]] {
        let path = format!("/v2/tiny/blobs/{}", digest.as_str().unwrap());
        assert_eq!(registry.status(&path).await, StatusCode::OK, "{path}");
    }
}
