//! Creation of images from directories and archives, and pushes.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use wharf_image::registry::RegistryError;
use wharf_image::rootfs::file_copy::chunk_reader;
use wharf_image::storage::snapshot::SnapshotKey;
use wharf_image::{
    ImageConfig, ImageName, Images, ImagesOptions, ImportSource, ImportSpec, LayerPhase, ProgressEvent,
    PullOptions, PushError, PushOptions,
};

use crate::support::faults::Authentication;
use crate::support::{Archive, Registry, TestDirectory, amd64, open_images, random_bytes};

fn open_client_images(directory: &TestDirectory) -> Images {
    let mut options = ImagesOptions::for_client(directory.join("kept"));
    options.registry.attempts = 3;
    Images::open(options).unwrap()
}

fn import_spec() -> ImportSpec {
    let config = ImageConfig {
        cmd: vec!["/bin/app".into()],
        env: vec!["A=b".into()],
        labels: [("k".to_owned(), "v".to_owned())].into(),
        ..ImageConfig::default()
    };
    ImportSpec { config, platform: amd64(), ..ImportSpec::default() }
}

/// Creates a root filesystem with a file for each property that an import must preserve. Its content is
/// always the same, because the random bytes have a fixed seed.
fn create_rootfs(directory: &TestDirectory, name: &str) -> PathBuf {
    let root = directory.join(name);
    fs::create_dir_all(root.join("bin")).unwrap();
    fs::write(root.join("bin/app"), random_bytes(3, 300_000)).unwrap();
    fs::set_permissions(root.join("bin/app"), fs::Permissions::from_mode(0o4755)).unwrap();
    fs::hard_link(root.join("bin/app"), root.join("bin/other")).unwrap();
    symlink("bin/app", root.join("link")).unwrap();
    fs::write(root.join("n".repeat(180)), b"long").unwrap();
    xattr::set(root.join("bin"), "user.note", b"n").unwrap();
    root
}

fn name(text: &str) -> ImageName {
    text.parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn importing_a_directory_is_reproducible() {
    let directory = TestDirectory::new();
    let images = open_client_images(&directory);
    let mut digests = Vec::new();
    for copy in ["one", "two"] {
        let source = ImportSource::Directory { path: create_rootfs(&directory, copy), owner: Some((0, 0)) };
        digests.push(images.import(source, import_spec(), &name(copy)).await.unwrap().manifest.digest);
    }
    assert_eq!(digests[0], digests[1]);
    let mut other = import_spec();
    other.config.cmd.push("--flag".into());
    let source = ImportSource::Directory { path: directory.join("one"), owner: Some((0, 0)) };
    let other = images.import(source, other, &name("three")).await.unwrap();
    assert_ne!(other.manifest.digest, digests[0]);
    assert_eq!(other.layers, images.get(&name("one")).unwrap().layers);
}

#[tokio::test(flavor = "multi_thread")]
async fn imports_pushes_and_pulls_an_image() {
    for chunk_size in [None, Some(100_000)] {
        let registry = Registry::start().await;
        let client = TestDirectory::new();
        let node = TestDirectory::new();
        let client_images = open_client_images(&client);
        let remote = registry.name("team/app:v1");
        let source = ImportSource::Directory { path: create_rootfs(&client, "rootfs"), owner: Some((0, 0)) };
        let created = client_images.import(source, import_spec(), &remote).await.unwrap();
        let phases = Arc::new(Mutex::new(Vec::new()));
        let recorded = phases.clone();
        let progress: Arc<dyn wharf_image::Progress> = Arc::new(move |event: &ProgressEvent| {
            if let ProgressEvent::Layer { phase, done, total, .. } = event {
                assert!(done <= total);
                recorded.lock().push(*phase);
            }
        });
        let options = PushOptions { chunk_size, progress: Some(progress), ..PushOptions::default() };
        // One chunk is lost after 300 bytes.
        *registry.state.lose_chunk.lock() = chunk_size.map(|_| 300);
        assert_eq!(client_images.push(&remote, &options).await.unwrap(), created.manifest.digest);
        assert!(phases.lock().contains(&LayerPhase::Uploading));
        assert!(registry.state.lose_chunk.lock().is_none());

        phases.lock().clear();
        client_images.push(&remote, &options).await.unwrap();
        assert!(
            phases.lock().iter().all(|p| *p == LayerPhase::AlreadyPresent),
            "existing blobs are not sent again"
        );

        let images = open_images(&node);
        let image = images.pull(&remote, &amd64(), &PullOptions::default()).await.unwrap();
        assert_eq!(image.manifest.digest, created.manifest.digest);
        assert_eq!(
            (&image.config.cmd, &image.config.labels),
            (&import_spec().config.cmd, &import_spec().config.labels)
        );
        let key: SnapshotKey = "c".parse().unwrap();
        let root = images.prepare(&key, &image).await.unwrap().rootfs;
        let app = root.join("bin/app").metadata().unwrap();
        assert_eq!((app.mode() & 0o7777, app.len(), app.nlink()), (0o4755, 300_000, 2));
        assert_eq!(fs::read_link(root.join("link")).unwrap(), PathBuf::from("bin/app"));
        assert_eq!(fs::read(root.join("n".repeat(180))).unwrap(), b"long");
        assert_eq!(xattr::get(root.join("bin"), "user.note").unwrap().unwrap(), b"n");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn imports_an_archive_unchanged() {
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let archive = Archive::new().directory("etc/", 0o755).file("etc/x", b"y");
    fs::write(directory.join("rootfs.tar.gz"), archive.clone().gzip()).unwrap();
    fs::write(directory.join("rootfs.tar"), archive.clone().tar()).unwrap();
    let import = async |file: &str| {
        images.import(ImportSource::Tar(directory.join(file)), import_spec(), &name("app")).await
    };
    let gzip = import("rootfs.tar.gz").await.unwrap();
    let plain = import("rootfs.tar").await.unwrap();
    assert_eq!(gzip.manifest, plain.manifest);
    // The chain ID of the lowest layer is the digest of its uncompressed archive.
    assert_eq!(plain.chain_ids, [wharf_image::Digest::of(&archive.tar())]);
    let root = images.prepare(&"c".parse().unwrap(), &plain).await.unwrap().rootfs;
    assert_eq!(fs::read(root.join("etc/x")).unwrap(), b"y");

    for (file, bytes, expected) in [
        ("no.tar", b"not an archive, really ".repeat(50), "checksum"),
        ("empty.tar", Vec::new(), "the file is empty"),
        ("cut.tar", Archive::new().file("a", &[1; 5000]).tar()[..3000].to_vec(), "truncated"),
        ("out.tar", Archive::new().file("../a", b"1").tar(), "could leave the root"),
    ] {
        fs::write(directory.join(file), bytes).unwrap();
        let text = import(file).await.unwrap_err().to_string();
        assert!(text.contains(expected) && text.contains(file), "{text}");
    }
    let text = import("missing.tar").await.unwrap_err().to_string();
    assert!(text.contains("cannot open") && text.contains("missing.tar"), "{text}");
    assert!(directory.files("content/ingest").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn imports_a_stream_only_if_it_is_complete() {
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let tar = Archive::new().file("x", b"y").tar();
    let import = async |is_complete: bool| {
        let (sender, stream) = chunk_reader();
        sender.send(Some(tar.clone().into())).await.unwrap();
        if is_complete {
            sender.send(None).await.unwrap();
        }
        drop(sender);
        images.import(ImportSource::TarStream(stream), import_spec(), &name("app")).await
    };
    let text = import(false).await.unwrap_err().to_string();
    assert!(text.starts_with("cannot import the archive: "), "{text}");
    assert!(directory.files("content/ingest").is_empty());
    assert_eq!(import(true).await.unwrap().chain_ids, [wharf_image::Digest::of(&tar)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_requires_an_image_and_credentials() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_client_images(&directory);
    let remote = registry.name("app:v1");
    let error = images.push(&remote, &PushOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("app:v1 does not exist locally"), "{error}");
    let source = ImportSource::Directory { path: create_rootfs(&directory, "rootfs"), owner: None };
    images.import(source, import_spec(), &name("local")).await.unwrap();
    images.tag(&name("local"), &remote).await.unwrap();
    *registry.state.authentication.lock() =
        Some(Authentication::Token { username: "ann", password: "secret" });
    let error = images.push(&remote, &PushOptions::default()).await.unwrap_err();
    assert!(matches!(error, PushError::Registry(RegistryError::Unauthorized { .. })), "{error}");
    let credentials = Some(wharf_image::Credentials { username: "ann".into(), password: "secret".into() });
    images.push(&remote, &PushOptions { credentials, ..PushOptions::default() }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_layer_is_sent_while_it_is_imported() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_client_images(&directory);
    let remote = registry.name("app:v1");
    let path = directory.join("rootfs.tar");
    let import = async |archive: &[u8]| {
        fs::write(&path, archive).unwrap();
        images.import_for_push(ImportSource::Tar(path.clone()), import_spec(), &remote, None).await
    };
    // Returns the numbers of requests that begin an upload, and that send a part of it.
    let push = async |archive: &[u8]| {
        let early = import(archive).await.unwrap();
        assert!(early.is_some());
        images.continue_push(&remote, &PushOptions::default(), early).await.unwrap();
        let layer = images.get(&remote).unwrap().layers[0].digest;
        assert!(registry.state.blobs.lock().contains_key(&layer));
        assert!(registry.state.uploads.lock().is_empty(), "no upload is left");
        let requests = registry.take_requests();
        ["POST", "PATCH"].map(|method| requests.iter().filter(|request| request.starts_with(method)).count())
    };
    let first = Archive::new().file("a", &random_bytes(1, 3 << 20)).tar();
    assert_eq!(push(&first).await, [2, 1], "the layer and the configuration are sent once");

    // After a failure, the same upload continues.
    *registry.state.lose_chunk.lock() = Some(300);
    let second = Archive::new().file("a", &random_bytes(2, 3 << 20)).tar();
    assert_eq!(push(&second).await, [2, 2]);

    // The upload is cancelled if the registry has the layer, or the archive is invalid.
    assert_eq!(push(&second).await[0], 1);
    let large = Archive::new().file("a", &random_bytes(3, 9 << 20)).tar();
    assert!(import(&large[..8 << 20]).await.is_err());
    assert!(registry.take_requests().iter().any(|request| request.starts_with("DELETE")));
    assert!(registry.state.uploads.lock().is_empty());
}
