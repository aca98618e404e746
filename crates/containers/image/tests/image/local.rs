//! Names and ids of local images, and archives that are loaded to run their images.

use std::fs::File;
use std::io::Cursor;

use wharf_image::storage::content::ContentStore;
use wharf_image::{FindImageError, ImageName, Images, PullOptions, bundle, create_temporary_name};

use crate::support::publish::publish_index;
use crate::support::{
    Archive, Registry, TestDirectory, TestImage, amd64, new_transfer, open_images, registry_image,
};

async fn pull(images: &Images, registry: &Registry, name: &str, text: &str) -> String {
    TestImage::new().layer(Archive::new().file("a", text.as_bytes())).publish(registry, name, "latest");
    let image = images.pull(&registry.name(name), &amd64(), &PullOptions::default()).await.unwrap();
    image.config_digest.to_string()
}

fn list_tags(images: &Images, id: &str) -> Vec<String> {
    images.find_local(id).unwrap().tags().map(ImageName::familiar).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_that_loses_its_name_is_found_by_its_id() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let first = pull(&images, &registry, "one", "1").await;
    let second = pull(&images, &registry, "two", "2").await;
    let name: ImageName = "app:1".parse().unwrap();
    images.add_name(&images.find_local(&first).unwrap().record, &name).await.unwrap();
    assert_eq!(images.local_images().len(), 2);
    assert_eq!(list_tags(&images, &first), [registry.name("one").familiar(), "app:1".to_owned()]);

    // The name moves to the other image. The first one loses its other name, too.
    images.remove(&registry.name("one")).await.unwrap();
    images.add_name(&images.find_local(&second).unwrap().record, &name).await.unwrap();
    assert_eq!(images.find_local("app:1").unwrap().id().to_string(), second);
    assert_eq!(list_tags(&images, &first), [""; 0]);
    // Garbage collection keeps the image without a name, although the list of manifests in use is empty.
    images.gc(Vec::new()).await.unwrap();
    let image = images.find_local(&first[..20]).unwrap();
    assert!(image.digests.is_empty(), "{:?}", image.digests);
    let root = images.prepare(&"c".parse().unwrap(), &image.record).await.unwrap().rootfs;
    assert_eq!(std::fs::read(root.join("a")).unwrap(), b"1");
    assert_eq!(images.layer_sizes(&image.record.chain_ids).await.unwrap(), [1]);
    assert_eq!(images.find_local("one"), Err(FindImageError::NotFound("one".to_owned())));
}

#[tokio::test(flavor = "multi_thread")]
async fn images_of_an_archive_can_be_run() {
    let registry = Registry::start().await;
    let from = TestDirectory::new();
    let to = TestDirectory::new();
    let source = open_images(&from);
    let id = pull(&source, &registry, "app", "content").await;
    let image = source.find_local(&id).unwrap().record;
    let name: ImageName = "saved:1".parse().unwrap();
    let saved = [(name.clone(), image.manifest.clone()), (create_temporary_name(), image.manifest.clone())];
    let path = from.join("images.tar");
    bundle::save(source.content(), &saved, File::create(&path).unwrap()).unwrap();

    let target = open_images(&to);
    let loaded = target.load(File::open(&path).unwrap()).await.unwrap();
    let [(loaded, names)] = loaded.as_slice() else { panic!("{loaded:?}") };
    assert_eq!((names.as_slice(), loaded.config_digest.to_string()), ([name].as_slice(), id));
    // Nothing but the record protects the content.
    target.gc(Vec::new()).await.unwrap();
    let root = target.prepare(&"c".parse().unwrap(), loaded).await.unwrap().rootfs;
    assert_eq!(std::fs::read(root.join("a")).unwrap(), b"content");
    // This succeeds only if no blob is missing, because `target` knows no registry with this image.
    target.download_missing_blobs(loaded, &target.new_pins()).await.unwrap();
    let text = target.load(Cursor::new(b"no archive".repeat(100))).await.unwrap_err().to_string();
    assert!(text.contains("archive"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_layers_are_downloaded_before_an_image_is_pushed() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let layer = || Archive::new().file("a", b"same");
    // The second image has the same layer with another compression, so the pull does not download it.
    TestImage::new().layer(layer()).publish(&registry, "gzip", "latest");
    TestImage::new().zstd_layer(layer()).publish(&registry, "zstd", "latest");
    for name in ["gzip", "zstd"] {
        images.pull(&registry.name(name), &amd64(), &PullOptions::default()).await.unwrap();
    }
    let image = images.get(&registry.name("zstd")).unwrap();
    assert!(!images.content().contains(&image.layers[0].digest));
    let name = "app:1".parse().unwrap();
    let pins = images.new_pins();
    let tagged = images.add_name(&image, &name).await.unwrap();
    images.download_missing_blobs(&tagged, &pins).await.unwrap();
    assert!(images.content().contains(&image.layers[0].digest));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_with_other_platforms_can_be_loaded() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let image = TestImage::new().layer(Archive::new().file("a", b"1")).architecture("s390x");
    let image = image.publish(&registry, "app", "s390x");
    publish_index(&registry, "app", "latest", &[&image]);
    let content = ContentStore::open(&directory.join("transfer")).unwrap();
    let name = registry.name("app");
    let top = new_transfer(&content).fetch(registry_image(&name), None).await.unwrap();
    let path = directory.join("images.tar");
    bundle::save(&content, &[(name, top)], File::create(&path).unwrap()).unwrap();
    let loaded = open_images(&directory).load(File::open(&path).unwrap()).await.unwrap();
    assert_eq!((loaded.len(), loaded[0].0.platform.to_string()), (1, "linux/s390x".to_owned()));
}
