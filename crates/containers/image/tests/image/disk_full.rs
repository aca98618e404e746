//! A disk that becomes full during a pull: the error is clear, and the space is freed.

use std::fs;

use rustix::fs::statvfs;
use wharf_image::filesystem::fs_error::FsError;
use wharf_image::rootfs::unpack::UnpackError;
use wharf_image::storage::content::ContentError;
use wharf_image::{PullError, PullOptions};

use crate::support::{Archive, Registry, TestDirectory, TestImage, amd64, open_images, random_bytes};

fn free_space(directory: &TestDirectory) -> u64 {
    let stat = statvfs(directory.path()).unwrap();
    stat.f_bavail * stat.f_frsize
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_full_disk_while_downloading() {
    // The disk has 1 MiB, and the layer 3 MiB.
    let registry = Registry::start().await;
    let directory = TestDirectory::small(1024);
    let images = open_images(&directory);
    let before = free_space(&directory);
    let published = TestImage::new()
        .layer(Archive::new().file("big", &random_bytes(1, 3 << 20)))
        .publish(&registry, "app", "latest");
    let error = images.pull(&registry.name("app"), &amd64(), &PullOptions::default()).await.unwrap_err();
    let PullError::Layer { layer, cause } = &error else { panic!("{error}") };
    assert_eq!(*layer, published.layers[0]);
    assert!(matches!(**cause, ContentError::Fs(FsError::DiskFull { .. })), "{error}");
    assert!(error.to_string().contains("no space left"), "{error}");
    images.gc(Vec::new()).await.unwrap();
    assert_eq!(free_space(&directory), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_full_disk_while_unpacking() {
    let registry = Registry::start().await;
    let directory = TestDirectory::small(1024);
    let images = open_images(&directory);
    let before = free_space(&directory);
    // The data compresses well: the blob fits on the disk, the unpacked files do not.
    TestImage::new().layer(Archive::new().file("zeros", &[1; 3 << 20])).publish(&registry, "app", "latest");
    let error = images.pull(&registry.name("app"), &amd64(), &PullOptions::default()).await.unwrap_err();
    let PullError::Unpack { cause, .. } = &error else { panic!("{error}") };
    assert!(matches!(**cause, UnpackError::Fs(FsError::DiskFull { .. })), "{error}");
    images.gc(Vec::new()).await.unwrap();
    assert_eq!(free_space(&directory), before);
    // The directory is usable again when there is free space.
    let small = TestImage::new().layer(Archive::new().file("small", b"1"));
    small.publish(&registry, "app", "latest");
    images.pull(&registry.name("app"), &amd64(), &PullOptions::default()).await.unwrap();
    assert_eq!(fs::read_dir(directory.join("snapshots/staging")).unwrap().count(), 0);
}
