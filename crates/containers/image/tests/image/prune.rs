//! Removal of unused images.

use std::fs::{self, File};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use wharf_image::{DiskThresholds, ImageName, ImageRecord, Images, PullOptions};

use crate::support::{Archive, Registry, TestDirectory, TestImage, amd64, open_images, random_bytes};

/// Size of the file in each image.
const FILE_SIZE: usize = 600_000;

async fn pull(images: &Images, registry: &Registry, name: &str, seed: u64) -> Arc<ImageRecord> {
    TestImage::new()
        .layer(Archive::new().file("a", &random_bytes(seed, FILE_SIZE)))
        .publish(registry, name, "latest");
    images.pull(&registry.name(name), &amd64(), &PullOptions::default()).await.unwrap()
}

/// Sets the time of an image's last use to some hours ago.
fn set_last_use(directory: &TestDirectory, name: &ImageName, hours: u64) {
    let digest = wharf_image::Digest::of(name.to_string().as_bytes());
    let file = File::open(directory.join("images").join(format!("{}.json", digest.hex()))).unwrap();
    file.set_modified(SystemTime::now() - Duration::from_secs(hours * 3600)).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn frees_space_by_removing_the_least_recently_used_images() {
    let registry = Registry::start().await;
    let directory = TestDirectory::small(9 << 10);
    let images = open_images(&directory);
    for (name, seed, hours) in [("used", 1, 9), ("old", 2, 5), ("older", 3, 7), ("young", 4, 0)] {
        let image = pull(&images, &registry, name, seed).await;
        if name == "used" {
            images.prepare(&"task".parse().unwrap(), &image).await.unwrap();
        }
        set_last_use(&directory, &image.name, hours);
    }
    let held = pull(&images, &registry, "held", 5).await;
    set_last_use(&directory, &held.name, 8);
    assert_eq!(images.free_disk_space(DiskThresholds { high: 95, low: 90 }).await.unwrap(), None);
    // The five images use about 65 percent of the 9 MiB; removing one is enough.
    let pruned = images.free_disk_space(DiskThresholds { high: 55, low: 54 }).await.unwrap().unwrap();
    assert_eq!(pruned.images, [registry.name("older").familiar()]);
    // The blobs are the manifest, the configuration and the layer.
    assert!(pruned.collected.blobs == 3 && pruned.collected.layers == 1, "{pruned:?}");
    // The random file is in the blob of the layer, which cannot be compressed, and in the unpacked layer.
    assert!(pruned.collected.bytes >= 2 * FILE_SIZE as u64, "{pruned:?}");
    // More space is requested than can be freed.
    let pruned = images.free_disk_space(DiskThresholds { high: 1, low: 0 }).await.unwrap().unwrap();
    assert_eq!(pruned.images, [registry.name("old").familiar()]);
    let mut left: Vec<String> =
        images.list().iter().map(|image| image.name.repository().to_owned()).collect();
    left.sort();
    // This test still has a reference to the record of `held`, `used` has a root filesystem, and `young` was
    // used less than a minute ago.
    assert_eq!(left, ["held", "used", "young"]);
    // The second image of the sorted list is `used`.
    let root = images.prepare(&"task".parse().unwrap(), &images.list()[1]).await.unwrap().rootfs;
    assert_eq!(fs::read(root.join("a")).unwrap(), random_bytes(1, FILE_SIZE));
}

#[tokio::test(flavor = "multi_thread")]
async fn prunes_on_request() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let used = pull(&images, &registry, "used", 1).await;
    images.prepare(&"task".parse().unwrap(), &used).await.unwrap();
    drop(used);
    let pinned = registry.name("pinned");
    let digest = pull(&images, &registry, "pinned", 2).await.target;
    images.remove(&pinned).await.unwrap();
    let by_digest = pinned.with_digest(digest).without_tag();
    images.pull(&by_digest, &amd64(), &PullOptions::default()).await.unwrap();
    pull(&images, &registry, "idle", 3).await;
    // All images were used within the last hour.
    assert_eq!(images.prune(true, Duration::from_secs(3600)).await.unwrap().images, [""; 0]);
    // `false`: only images without a tag are removed.
    let pruned = images.prune(false, Duration::ZERO).await.unwrap();
    assert_eq!(pruned.images, [by_digest.familiar()]);
    assert!(pruned.collected.bytes > 500_000);
    let pruned = images.prune(true, Duration::ZERO).await.unwrap();
    assert_eq!(pruned.images, [registry.name("idle").familiar()]);
    // `used` remains, because it has a root filesystem.
    assert_eq!(images.list().len(), 1);
}
