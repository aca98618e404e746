//! Images whose platforms are untidy, but that Docker runs.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;
use wharf_image::formats::manifest::media_type;
use wharf_image::{Platform, ProgressEvent, PullOptions};

use crate::support::publish::{PublishedImage, put_manifest};
use crate::support::{Archive, Registry, TestDirectory, TestImage, new_client, open_images};

/// Publishes an image whose configuration names `platform`.
fn publish(registry: &Registry, tag: &str, platform: &str) -> PublishedImage {
    let image = TestImage::new().layer(Archive::new().file("tag", tag.as_bytes()));
    image.platform(platform.parse().unwrap()).publish(registry, "app", tag)
}

/// Publishes an index that lists each image for the given platform.
fn list(registry: &Registry, tag: &str, images: &[(&str, &PublishedImage)]) {
    let describe = |(platform, image): &(&str, &PublishedImage)| {
        let platform: Platform = platform.parse().unwrap();
        json!({"mediaType": media_type::OCI_MANIFEST, "digest": image.manifest, "size": image.size, "platform": platform})
    };
    let entries = Vec::from_iter(images.iter().map(describe));
    let index = json!({"schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": entries});
    put_manifest(registry, "app", tag, media_type::OCI_INDEX, &index);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_index_is_trusted_with_a_warning() {
    let registry = Registry::start().await;
    let cross_built = publish(&registry, "cross", "linux/amd64");
    list(&registry, "1", &[("linux/arm64", &cross_built)]);
    let (name, arm) = (registry.name("app:1"), Platform::linux("arm64"));
    let warnings = Arc::new(Mutex::new(Vec::new()));
    let received = warnings.clone();
    let listen = move |event: &ProgressEvent| {
        if let ProgressEvent::Warning(text) = event {
            received.lock().push(text.clone());
        }
    };
    let options = PullOptions { progress: Some(Arc::new(listen)), ..PullOptions::default() };
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    assert_eq!(images.pull(&name, &arm, &options).await.unwrap().platform, arm);
    let warning = warnings.lock().concat();
    assert!(warning.contains("although its configuration names linux/amd64"), "{warning}");

    // The next task finds the image, and image updates see it too.
    registry.take_requests();
    images.pull(&name, &arm, &options).await.unwrap();
    assert_eq!(registry.take_requests(), [""; 0]);
    assert!(new_client().probe_variant(&name, &arm).await.unwrap().unwrap().is_native);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_variant_of_an_image_without_an_index_is_no_obstacle() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    for (tag, wanted, configured) in [
        ("a", "linux/amd64", "linux/amd64/v4"),
        ("b", "linux/arm64", "linux/arm64/v9"),
        ("c", "linux/arm64", "linux/arm64/8.2"),
        ("d", "linux/arm/v6", "linux/arm"),
    ] {
        let published = publish(&registry, tag, configured);
        let (name, wanted): (_, Platform) = (registry.name(&format!("app:{tag}")), wanted.parse().unwrap());
        let image = images.pull(&name, &wanted, &PullOptions::default()).await.unwrap();
        assert_eq!(image.manifest.digest, published.manifest, "{configured}");
        assert!(new_client().probe_variant(&name, &wanted).await.unwrap().is_some(), "{configured}");
    }
}

#[cfg(target_arch = "x86_64")]
#[tokio::test(flavor = "multi_thread")]
async fn the_processor_decides_which_levels_of_an_index_run() {
    let registry = Registry::start().await;
    // Every machine that runs these tests has level 2, and none has level 9.
    let (plain, second, ninth) = ("linux/amd64", "linux/amd64/v2", "linux/amd64/v9");
    let [a, b, c] =
        [("a", plain), ("b", second), ("c", ninth)].map(|(tag, level)| publish(&registry, tag, level));
    list(&registry, "all", &[(ninth, &c), (second, &b), (plain, &a)]);
    list(&registry, "newer", &[(ninth, &c), (second, &b)]);
    list(&registry, "future", &[(ninth, &c)]);
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let (host, options) = (Platform::host(), PullOptions::default());
    let [all, newer, future] = ["app:all", "app:newer", "app:future"].map(|name| registry.name(name));
    assert_eq!(images.pull(&all, &host, &options).await.unwrap().manifest.digest, a.manifest);
    assert_eq!(images.pull(&newer, &host, &options).await.unwrap().manifest.digest, b.manifest);
    let error = images.pull(&future, &host, &options).await.unwrap_err();
    assert!(
        matches!(&error, wharf_image::PullError::WrongPlatform { wanted, .. } if wanted.variant.is_some()),
        "{error}"
    );
}
