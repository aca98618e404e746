//! Saves images to archives and loads them again, and copies images between registries.

use std::fs::File;

use serde_json::json;
use wharf_image::bundle::{LoadedImage, load, save};
use wharf_image::formats::manifest::media_type;
use wharf_image::storage::content::ContentStore;
use wharf_image::{BundleError, Digest, ImageName, PullOptions};

use crate::support::publish::{publish_index, put_manifest};
use crate::support::{
    Archive, Registry, TestDirectory, TestImage, amd64, new_transfer, open_images, registry_image,
};

fn open_store(directory: &TestDirectory, name: &str) -> ContentStore {
    ContentStore::open(&directory.join(name)).unwrap()
}

fn publish_two_platforms(registry: &Registry) -> Digest {
    let layer = |text: &str| Archive::new().file("a", text.as_bytes());
    let amd = TestImage::new().layer(layer("amd")).publish(registry, "app", "amd");
    let arm = TestImage::new().layer(layer("arm")).architecture("arm64").publish(registry, "app", "arm");
    publish_index(registry, "app", "both", &[&amd, &arm])
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_an_image_unchanged() {
    let from = Registry::start().await;
    let to = Registry::start().await;
    let directory = TestDirectory::new();
    let digest = publish_two_platforms(&from);
    let content = open_store(&directory, "content");
    let source = from.name("app:both");
    let target = to.name("other/name:v2");
    assert_eq!(
        new_transfer(&content).copy(registry_image(&source), registry_image(&target)).await.unwrap(),
        digest
    );
    assert!(content.list().unwrap().is_empty(), "temporary blobs are removed");
    let images = open_images(&directory);
    let pulled = images.pull(&target, &amd64(), &PullOptions::default()).await.unwrap();
    assert_eq!(pulled.target, digest);
    // Existing content is not sent again.
    to.take_requests();
    new_transfer(&content)
        .copy(registry_image(&source), registry_image(&to.name("other/name:v3")))
        .await
        .unwrap();
    assert!(
        !to.take_requests().iter().any(|r| r.starts_with("POST") || r.contains("PUT /v2/other/name/blobs"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn indexes_can_contain_indexes() {
    let from = Registry::start().await;
    let to = Registry::start().await;
    let directory = TestDirectory::new();
    let inner = publish_two_platforms(&from);
    let size = from.state.manifests.lock()["app:both"].1.len();
    let entry = json!({"mediaType": media_type::OCI_INDEX, "digest": inner, "size": size});
    let index = json!({"schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": [entry]});
    let (outer, _) = put_manifest(&from, "app", "outer", media_type::OCI_INDEX, &index);
    let source = from.name("app:outer");
    let target = to.name("app:outer");

    let content = open_store(&directory, "transfer");
    new_transfer(&content).copy(registry_image(&source), registry_image(&target)).await.unwrap();
    let requests = to.take_requests();
    let pushed: Vec<&str> =
        requests.iter().filter_map(|r| r.strip_prefix("PUT /v2/app/manifests/")).collect();
    // The manifests of two images, their index, and the outer index.
    assert_eq!(pushed.len(), 4);
    assert_eq!(pushed[2..], [inner.to_string().as_str(), "outer"], "an index comes after its entries");
    let pulled = open_images(&directory).pull(&target, &amd64(), &PullOptions::default()).await.unwrap();
    assert_eq!((pulled.target, &pulled.platform), (outer, &amd64()));

    // `None` fetches the images of all platforms.
    let top = new_transfer(&content).fetch(registry_image(&source), None).await.unwrap();
    let path = directory.join("images.tar");
    save(&content, &[(source.clone(), top)], File::create(&path).unwrap()).unwrap();
    let loaded = load(&open_store(&directory, "loaded"), File::open(&path).unwrap()).unwrap();
    assert_eq!(loaded[0].top.digest, outer);
    let one = new_transfer(&content).fetch(registry_image(&source), Some(&amd64())).await.unwrap();
    assert_eq!(one.digest, pulled.manifest.digest);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_can_have_no_layers() {
    let from = Registry::start().await;
    let to = Registry::start().await;
    let directory = TestDirectory::new();
    let rootfs = json!({"type": "layers", "diff_ids": null});
    let config = json!({"architecture": "amd64", "os": "linux", "rootfs": rootfs}).to_string();
    let digest = Digest::of(config.as_bytes());
    let size = config.len();
    from.state.blobs.lock().insert(digest, config.into());
    let config = json!({"mediaType": media_type::OCI_CONFIG, "digest": digest, "size": size});
    // Go programs write null for an empty list.
    let manifest =
        json!({"schemaVersion": 2, "mediaType": media_type::OCI_MANIFEST, "config": config, "layers": null});
    put_manifest(&from, "app", "empty", media_type::OCI_MANIFEST, &manifest);
    let source = from.name("app:empty");
    let target = to.name("app:empty");
    let content = open_store(&directory, "transfer");
    new_transfer(&content).copy(registry_image(&source), registry_image(&target)).await.unwrap();
    let images = open_images(&directory);
    let image = images.pull(&target, &amd64(), &PullOptions::default()).await.unwrap();
    let root = images.prepare(&"c".parse().unwrap(), &image).await.unwrap().rootfs;
    assert_eq!(std::fs::read_dir(root).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn loads_a_saved_archive() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let digest = publish_two_platforms(&registry);
    let content = open_store(&directory, "content");
    let name = registry.name("app:both");
    let top = new_transfer(&content).fetch(registry_image(&name), None).await.unwrap();
    assert_eq!(top.digest, digest);
    let path = directory.join("images.tar");
    save(&content, &[(name.clone(), top.clone())], File::create(&path).unwrap()).unwrap();
    let again = directory.join("again.tar");
    save(&content, &[(name.clone(), top)], File::create(&again).unwrap()).unwrap();
    assert_eq!(std::fs::read(&path).unwrap(), std::fs::read(&again).unwrap(), "archives are reproducible");

    let loaded = load(&open_store(&directory, "loaded"), File::open(&path).unwrap()).unwrap();
    let [LoadedImage { names, top }] = &loaded[..] else { panic!("{loaded:?}") };
    assert_eq!((&names[..], top.digest), (&[name][..], digest));
    let target = registry.name("loaded:v1");
    new_transfer(&open_store(&directory, "loaded")).upload(top, registry_image(&target)).await.unwrap();
    let pulled = open_images(&directory).pull(&target, &amd64(), &PullOptions::default()).await.unwrap();
    assert_eq!(pulled.target, digest);

    // With one platform, the image's manifest is saved without an index.
    let content = open_store(&directory, "one");
    let one = new_transfer(&content)
        .fetch(registry_image(&registry.name("app:both")), Some(&amd64()))
        .await
        .unwrap();
    assert_ne!(one.digest, digest);
    save(&content, &[(registry.name("app:both"), one.clone())], File::create(&path).unwrap()).unwrap();
    let loaded = load(&open_store(&directory, "loaded-one"), File::open(&path).unwrap()).unwrap();
    assert_eq!(loaded[0].top.digest, one.digest);
}

#[test]
fn loads_old_archives_of_docker() {
    let directory = TestDirectory::new();
    let layers = [Archive::new().file("a", b"1").tar(), Archive::new().file("b", b"2").tar()];
    let diff_ids: Vec<Digest> = layers.iter().map(|tar| Digest::of(tar)).collect();
    let config = json!({"architecture": "amd64", "os": "linux", "config": {"Cmd": ["sh"]},
                        "rootfs": {"type": "layers", "diff_ids": [diff_ids[0], diff_ids[1], diff_ids[0]]}});
    let manifest = json!([{"Config": "abc.json", "RepoTags": ["app:1", "r.io/app:2"],
                           "Layers": ["one/layer.tar", "two/layer.tar", "three/layer.tar"]}]);
    let tar = Archive::new()
        .file("one/layer.tar", &layers[0])
        .file("./two/layer.tar", &layers[1])
        .symlink("three/layer.tar", "../one/layer.tar")
        .file("abc.json", config.to_string().as_bytes())
        .file("manifest.json", manifest.to_string().as_bytes())
        .tar();
    let content = open_store(&directory, "content");
    let loaded = load(&content, &tar[..]).unwrap();
    let [LoadedImage { names, top }] = &loaded[..] else { panic!("{loaded:?}") };
    assert_eq!(names.iter().map(ImageName::familiar).collect::<Vec<_>>(), ["app:1", "r.io/app:2"]);
    let manifest: wharf_image::formats::manifest::Manifest =
        serde_json::from_slice(&content.read(&top.digest, 1 << 20).unwrap()).unwrap();
    assert_eq!(manifest.layers.len(), 3);
    assert_eq!(manifest.layers[0], manifest.layers[2]);
    assert!(manifest.layers.iter().all(|l| l.media_type.ends_with("tar+gzip")));
}

#[test]
fn a_signature_in_an_archive_is_no_image() {
    let config =
        json!({"os": "linux", "architecture": "amd64", "rootfs": {"type": "layers", "diff_ids": []}});
    let describe = |kind: &str, text: &str| json!({"mediaType": kind, "digest": Digest::of(text.as_bytes()), "size": text.len()});
    let locate = |text: &str| format!("blobs/{}", Digest::of(text.as_bytes()).to_string().replace(':', "/"));
    let config = config.to_string();
    let manifest = json!({
        "schemaVersion": 2, "mediaType": media_type::OCI_MANIFEST, "layers": [],
        "config": describe(media_type::OCI_CONFIG, &config)
    });
    let manifest = manifest.to_string();
    let mut signature = describe(media_type::OCI_MANIFEST, "not in the archive");
    signature["annotations"] = json!({"io.containerd.manifest.subject": Digest::of(manifest.as_bytes())});
    let index = json!({"manifests": [describe(media_type::OCI_MANIFEST, &manifest), signature]});
    let archive = Archive::new()
        .file(&locate(&config), config.as_bytes())
        .file(&locate(&manifest), manifest.as_bytes())
        .file("index.json", index.to_string().as_bytes());
    let directory = TestDirectory::new();
    let loaded = load(&open_store(&directory, "content"), &archive.tar()[..]).unwrap();
    assert_eq!(
        Vec::from_iter(loaded.iter().map(|image| image.top.digest)),
        [Digest::of(manifest.as_bytes())]
    );
}

#[test]
fn reports_errors_in_archives() {
    let directory = TestDirectory::new();
    let content = open_store(&directory, "content");
    let load_error = |archive: Archive| load(&content, &archive.tar()[..]).unwrap_err().to_string();
    assert_eq!(load(&content, &b""[..]).unwrap_err().to_string(), BundleError::NoImages.to_string());
    let text = load_error(Archive::new().file("etc/passwd", b"root"));
    assert!(text.contains("the archive contains no images"), "{text}");
    let text = load_error(Archive::new().file("manifest.json", b"[{}]"));
    assert!(text.contains("manifest.json: missing field `Config`"), "{text}");
    let text = load_error(Archive::new().file("manifest.json", br#"[{"Config":"../../etc/passwd"}]"#));
    assert!(text.contains("does not contain the file"), "{text}");
    let digest = Digest::of(b"not here");
    let index = json!({"manifests": [{"mediaType": "application/vnd.oci.image.manifest.v1+json",
                                      "digest": digest, "size": 3}]});
    let text = load_error(Archive::new().file("index.json", index.to_string().as_bytes()));
    assert!(text.contains(&format!("does not contain all parts of image {digest}")), "{text}");
    let links =
        Archive::new().file("manifest.json", br#"[{"Config":"a"}]"#).symlink("a", "b").symlink("b", "a");
    assert!(load_error(links).contains("does not contain the file a"));
    let many = json!(vec![json!({"Config": "a"}); 257]);
    let text = load_error(Archive::new().file("manifest.json", many.to_string().as_bytes()));
    assert!(text.contains("it has 257 images, the maximum is 256"), "{text}");
}
