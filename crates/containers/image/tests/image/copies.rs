//! Compares root filesystems that are copies of their layers with overlays: both must have the same contents.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use tar::EntryType;
use wharf_image::rootfs::mounts::{CopyMounter, KernelMounter, Mounter, UserNamespace, try_overlay};
use wharf_image::{Images, PullOptions, SnapshotKey};

use crate::support::archive::header;
use crate::support::{Archive, Registry, TestDirectory, TestImage, amd64, new_options};

/// Lists everything in a tree with all visible attributes.
fn list_tree(root: &Path) -> Vec<String> {
    let mut listings: Vec<String> = walkdir::WalkDir::new(root)
        .into_iter()
        .map(|entry| {
            let entry = entry.unwrap();
            let metadata = entry.path().symlink_metadata().unwrap();
            let name = entry.path().strip_prefix(root).unwrap().display().to_string();
            let content = if metadata.is_file() {
                format!("{:?} links {}", fs::read(entry.path()).unwrap(), metadata.nlink())
            } else if metadata.is_symlink() {
                format!("{:?}", fs::read_link(entry.path()).unwrap())
            } else {
                format!("{}", metadata.rdev())
            };
            let mut names: Vec<_> = xattr::list(entry.path()).unwrap().collect();
            // Overlayfs marks files with such attributes, which are not part of the image.
            names.retain(|n| !n.as_encoded_bytes().starts_with(b"trusted."));
            // `/` of an overlay belongs to the container, and has the time at which the container was
            // prepared.
            let time = if metadata.is_dir() && name.is_empty() { 0 } else { metadata.mtime() };
            format!(
                "{name} {:o} {}:{} {time} {content} {names:?}",
                metadata.mode(),
                metadata.uid(),
                metadata.gid()
            )
        })
        .collect();
    listings.sort();
    listings
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_have_the_same_files_as_overlays() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let mut null = header(b"null", EntryType::Char, 0);
    null.set_device_major(1).unwrap();
    null.set_device_minor(3).unwrap();
    // File capability in the kernel's format.
    let capability = b"\x01\0\0\x02\0\x04\0\0\0\0\0\0\0\0\0\0\n\0\0\0";
    TestImage::new()
        .layer(
            Archive::new()
                .directory("./", 0o751)
                .directory("gone/", 0o755)
                .file("gone/a", b"a")
                .directory("hidden/", 0o755)
                .file("hidden/old", b"old")
                .file("replaced", b"file")
                .symlink("link", "nowhere")
                .file("kept", b"kept")
                .pax(&[("SCHILY.xattr.security.capability", capability)])
                .file("capable", b"x"),
        )
        .layer(
            Archive::new()
                .file(".wh.gone", b"")
                .directory("hidden/", 0o700)
                .file("hidden/.wh..wh..opq", b"")
                .file("hidden/new", b"new")
                .directory("replaced/", 0o1777)
                .directory("link/", 0o755)
                .file("link/inside", b"1")
                .raw(null, b"")
                .hard_link("hidden/twin", "hidden/new")
                .entry(b"pipe", EntryType::Fifo, b"", 0o622, b""),
        )
        .publish(&registry, "app", "latest");
    let key = "one".parse().unwrap();
    let mut listings = Vec::new();
    for (name, mounter) in
        [("overlay", Arc::new(KernelMounter) as Arc<dyn Mounter>), ("copy", Arc::new(CopyMounter))]
    {
        let mut options = new_options(&directory);
        options.root = directory.join(name);
        options.mounter = mounter;
        let images = Images::open(options.clone()).unwrap();
        let image = images.pull(&registry.name("app"), &amd64(), &PullOptions::default()).await.unwrap();
        let prepared = images.prepare(&key, &image).await.unwrap();
        listings.push(list_tree(&prepared.rootfs));
        assert!(prepared.rootfs.join("null").metadata().unwrap().file_type().is_char_device());
        fs::write(prepared.rootfs.join("written"), "1").unwrap();
        // After a restart, the root filesystem is still mounted and has its changes.
        drop(images);
        let images = Images::open(options).unwrap();
        let found = images.snapshots().await.unwrap();
        assert!(found.len() == 1 && found[0].mounted, "{found:?}");
        let again = images.prepare(&key, &image).await.unwrap();
        assert_eq!(fs::read(again.rootfs.join("written")).unwrap(), b"1");
        assert!(images.remove_snapshot(&key).await.unwrap());
        assert!(images.snapshots().await.unwrap().is_empty());
        assert!(!prepared.rootfs.exists());
    }
    assert_eq!(listings[0], listings[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_root_filesystem_keeps_its_files_while_its_image_and_users_stay() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    TestImage::new().layer(Archive::new().file("gone", b"1")).publish(&registry, "app", "latest");
    TestImage::new().layer(Archive::new().file("other", b"2")).publish(&registry, "other", "latest");
    let [first, second] = ["first", "second"].map(|name| name.parse::<SnapshotKey>().unwrap());
    for (name, mounter) in
        [("overlay", Arc::new(KernelMounter) as Arc<dyn Mounter>), ("copy", Arc::new(CopyMounter))]
    {
        let mut options = new_options(&directory);
        options.root = directory.join(name);
        options.mounter = mounter;
        let images = Images::open(options).unwrap();
        let image = images.pull(&registry.name("app"), &amd64(), &PullOptions::default()).await.unwrap();
        let other = images.pull(&registry.name("other"), &amd64(), &PullOptions::default()).await.unwrap();
        let rootfs = images.prepare(&first, &image).await.unwrap().rootfs;
        fs::write(rootfs.join("written"), "1").unwrap();
        fs::remove_file(rootfs.join("gone")).unwrap();
        images.prepare(&second, &image).await.unwrap();
        // The second call is that of an agent which has crashed after the first.
        for _ in 0..2 {
            images.rename_snapshot(&first, &second).await.unwrap();
        }
        images.remove_outdated_snapshot(&second, &image, None).await.unwrap();
        let found = images.snapshots().await.unwrap();
        assert!(found.len() == 1 && found[0].key == second && found[0].mounted, "{name}: {found:?}");
        let rootfs = images.prepare(&second, &image).await.unwrap().rootfs;
        assert!(rootfs.join("written").exists() && !rootfs.join("gone").exists(), "{name}");
        fs::write(rootfs.join("gone"), "again").unwrap();

        let users = UserNamespace::new(500_000, 65_536).unwrap();
        for (changed_image, changed_users) in [(&other, None), (&image, Some(users))] {
            images.prepare(&second, &image).await.unwrap();
            images.remove_outdated_snapshot(&second, changed_image, changed_users).await.unwrap();
            assert!(images.snapshots().await.unwrap().is_empty(), "{name}");
        }
    }
}

#[test]
fn overlays_can_be_tested_before_use() {
    let directory = TestDirectory::new();
    try_overlay(directory.path()).unwrap();
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    assert!(try_overlay(Path::new("/proc")).is_err());
}
