//! Pulls from a working registry.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::json;
use tokio::sync::Semaphore;
use wharf_image::storage::snapshot::SnapshotKey;
use wharf_image::{
    Images, ImagesOptions, LayerPhase, Platform, ProgressEvent, PullError, PullOptions, PullPolicy,
    RegistrySettings,
};

use crate::support::faults::{Authentication, Fault};
use crate::support::publish::publish_index;
use crate::support::{Archive, Registry, TestDirectory, TestImage, amd64, new_options, open_images, policy};

fn key(text: &str) -> SnapshotKey {
    text.parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn pulls_layers_of_every_format() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    TestImage::new()
        .config(json!({"Entrypoint": ["/bin/app"], "Env": ["A=b"], "ExposedPorts": {"80/tcp": {}}}))
        .layer(Archive::new().directory("etc/", 0o755).file("etc/base", b"one").file("etc/gone", b"x"))
        .zstd_layer(Archive::new().file("etc/base", b"two").file("etc/.wh.gone", b""))
        .plain_layer(Archive::new().file("top", b"three"))
        .publish(&registry, "team/app", "v1");
    let name = registry.name("team/app:v1");
    let image = images.pull(&name, &amd64(), &PullOptions::default()).await.unwrap();
    assert_eq!(image.config.entrypoint, ["/bin/app"]);
    assert_eq!(image.config.exposed_ports, ["80/tcp"]);
    assert_eq!(image.layers.len(), 3);
    let snapshot = images.prepare(&key("c1"), &image).await.unwrap();
    assert_eq!(fs::read(snapshot.rootfs.join("etc/base")).unwrap(), b"two");
    assert_eq!(fs::read(snapshot.rootfs.join("top")).unwrap(), b"three");
    assert!(!snapshot.rootfs.join("etc/gone").exists());
    fs::write(snapshot.rootfs.join("written"), b"w").unwrap();
    assert_eq!(fs::read(snapshot.upper.join("written")).unwrap(), b"w");
    assert!(images.remove_snapshot(&key("c1")).await.unwrap());
    assert!(!snapshot.rootfs.exists());
    assert!(!images.remove_snapshot(&key("c1")).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn pulls_docker_manifests_and_chooses_by_platform() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let arm = TestImage::new()
        .architecture("arm64")
        .layer(Archive::new().file("arm", b""))
        .publish(&registry, "m", "arm");
    let amd = TestImage::new().docker().layer(Archive::new().file("amd", b"")).publish(&registry, "m", "amd");
    publish_index(&registry, "m", "all", &[&arm, &amd]);
    let image = images.pull(&registry.name("m:all"), &amd64(), &PullOptions::default()).await.unwrap();
    assert_eq!(image.manifest.digest, amd.manifest);
    assert_eq!(image.platform, amd64());

    let error = images
        .pull(&registry.name("m:all"), &"linux/riscv64".parse().unwrap(), &PullOptions::default())
        .await;
    let text = error.unwrap_err().to_string();
    assert!(text.contains("does not support linux/riscv64, only linux/amd64, linux/arm64"), "{text}");
    let error = images.pull(&registry.name("m:arm"), &amd64(), &PullOptions::default()).await.unwrap_err();
    assert!(matches!(error, PullError::WrongPlatform { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pulls_an_image_for_an_older_processor() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let layer = Archive::new().file("a", b"1");
    let arm = TestImage::new().layer(layer.clone()).architecture("arm").publish(&registry, "app", "arm");
    let amd = TestImage::new().layer(layer).publish(&registry, "app", "amd");
    publish_index(&registry, "app", "both", &[&amd, &arm]);
    let images = open_images(&directory);
    let host = Platform::linux("arm64");
    let image = images.pull(&registry.name("app:both"), &host, &PullOptions::default()).await.unwrap();
    assert_eq!(
        (image.manifest.digest, image.platform.to_string()),
        (arm.manifest, "linux/arm/v7".to_owned())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_the_pull_policy() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let first = TestImage::new().layer(Archive::new().file("a", b"1")).publish(&registry, "app", "latest");
    let name = registry.name("app");
    let pull = async |p| images.pull(&name, &amd64(), &policy(p)).await;
    let error = pull(PullPolicy::Never).await.unwrap_err();
    assert!(matches!(error, PullError::NotLocal(_)), "{error}");
    assert_eq!(registry.take_requests(), [""; 0]);

    pull(PullPolicy::IfMissing).await.unwrap();
    // At least the manifest, the configuration and the layer are requested.
    assert!(registry.take_requests().len() >= 3);
    for p in [PullPolicy::IfMissing, PullPolicy::Never] {
        assert_eq!(pull(p).await.unwrap().manifest.digest, first.manifest);
    }
    assert_eq!(registry.take_requests(), [""; 0]);
    pull(PullPolicy::Always).await.unwrap();
    // The tag still refers to the local image, so nothing is downloaded.
    assert_eq!(registry.take_requests(), ["HEAD /v2/app/manifests/latest"]);

    let second = TestImage::new().layer(Archive::new().file("a", b"2")).publish(&registry, "app", "latest");
    assert_eq!(pull(PullPolicy::IfMissing).await.unwrap().manifest.digest, first.manifest);
    assert_eq!(pull(PullPolicy::Always).await.unwrap().manifest.digest, second.manifest);
    registry.take_requests();
    // The image is known by its digest, so another name for it needs no request.
    let pinned = name.with_digest(second.manifest);
    let image = images.pull(&pinned, &amd64(), &policy(PullPolicy::Always)).await.unwrap();
    assert_eq!((image.name.clone(), image.manifest.digest), (pinned, second.manifest));
    assert_eq!(registry.take_requests(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_digest_selects_the_image_of_another_repository_only_if_the_registry_agrees() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let publish = |repository| {
        TestImage::new().layer(Archive::new().file("a", b"1")).publish(&registry, repository, "1")
    };
    let digest = publish("other").manifest;
    images.pull(&registry.name("other:1"), &amd64(), &PullOptions::default()).await.unwrap();
    registry.state.manifests.lock().clear();
    let pinned = registry.name("app").with_digest(digest);
    let error = images.pull(&pinned, &amd64(), &PullOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("does not exist"), "{error}");

    assert_eq!(publish("app").manifest, digest);
    registry.take_requests();
    images.pull(&pinned, &amd64(), &PullOptions::default()).await.unwrap();
    assert_eq!(registry.take_requests(), [format!("GET /v2/app/manifests/{digest}")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn parallel_pulls_download_each_blob_once() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let base = Archive::new().file("base", &[7; 50_000]);
    let one = TestImage::new().layer(base.clone()).layer(Archive::new().file("one", b"1"));
    let one = one.publish(&registry, "one", "latest");
    TestImage::new().layer(base).layer(Archive::new().file("two", b"2")).publish(&registry, "two", "latest");
    // Hold back the base layer until all pulls have been started.
    let permits = Arc::new(Semaphore::new(0));
    registry.fault(one.layers[0], Fault::Hold(permits.clone()));
    let events = Arc::new(AtomicUsize::new(0));
    let pulls: Vec<_> = (0..40)
        .map(|i| {
            let images = images.clone();
            let name = registry.name(if i % 2 == 0 { "one" } else { "two" });
            let counter = events.clone();
            let progress: Arc<dyn wharf_image::Progress> = Arc::new(move |event: &ProgressEvent| {
                if matches!(event, ProgressEvent::Layer { phase: LayerPhase::Done, .. }) {
                    counter.fetch_add(1, Ordering::Relaxed);
                }
            });
            let options = PullOptions { progress: Some(progress), ..PullOptions::default() };
            tokio::spawn(async move { images.pull(&name, &amd64(), &options).await })
        })
        .collect();
    // One permit is enough if the layer is requested once. With more, repeated requests are counted below.
    permits.add_permits(1000);
    for pull in pulls {
        pull.await.unwrap().unwrap();
    }
    let requests = registry.take_requests();
    for digest in &one.layers {
        let count = requests.iter().filter(|r| r.ends_with(&digest.to_string())).count();
        assert_eq!(count, 1, "{digest} of {requests:#?}");
    }
    let manifests = requests.iter().filter(|r| r.contains("/manifests/")).count();
    assert_eq!(manifests, 2, "{requests:#?}");
    // Both images have two layers.
    assert!(events.load(Ordering::Relaxed) >= 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn survives_a_restart_and_collects_garbage() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    TestImage::new().layer(Archive::new().file("a", b"kept")).publish(&registry, "kept", "latest");
    TestImage::new().layer(Archive::new().file("a", b"gone")).publish(&registry, "gone", "latest");
    let kept = registry.name("kept");
    let gone = registry.name("gone");
    {
        let images = open_images(&directory);
        let image = images.pull(&kept, &amd64(), &PullOptions::default()).await.unwrap();
        images.prepare(&key("running"), &image).await.unwrap();
        images.pull(&gone, &amd64(), &PullOptions::default()).await.unwrap();
    }
    registry.take_requests();
    let images = open_images(&directory);
    let found = images.snapshots().await.unwrap();
    assert_eq!(found.len(), 1);
    assert!(found[0].mounted);
    assert_eq!(fs::read(found[0].rootfs.join("a")).unwrap(), b"kept");
    let image = images.pull(&kept, &amd64(), &PullOptions::default()).await.unwrap();
    assert_eq!(images.prepare(&key("running"), &image).await.unwrap(), found[0]);
    assert_eq!(registry.take_requests(), [""; 0]);

    // `gc` deletes what neither a name, a snapshot nor its argument refers to.
    assert_eq!(images.gc(Vec::new()).await.unwrap(), Default::default());
    // After its name is removed, the image `kept` still has a snapshot, which needs the layer.
    let protected = images.get(&gone).unwrap().manifest.digest;
    assert!(images.remove(&gone).await.unwrap());
    assert!(images.remove(&kept).await.unwrap(), "its snapshot still needs its layers");
    assert_eq!(images.gc(vec![protected]).await.unwrap().layers, 0);
    let collected = images.gc(Vec::new()).await.unwrap();
    // The blobs are the manifest, the configuration and the layer.
    assert_eq!((collected.layers, collected.blobs), (1, 3));
    assert_eq!(fs::read(found[0].rootfs.join("a")).unwrap(), b"kept");
    images.remove_snapshot(&key("running")).await.unwrap();
    assert_eq!(images.gc(Vec::new()).await.unwrap().layers, 1);
    assert!(images.content().list().unwrap().is_empty());
    let again = images.pull(&kept, &amd64(), &PullOptions::default()).await.unwrap();
    images.prepare(&key("again"), &again).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_stores_images_without_unpacking_them() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = Images::open(ImagesOptions::for_client(directory.path())).unwrap();
    let published =
        TestImage::new().layer(Archive::new().file("a", b"1")).publish(&registry, "app", "latest");
    let image = images.pull(&registry.name("app"), &amd64(), &PullOptions::default()).await.unwrap();
    assert!(!image.unpacked && images.content().contains(&published.layers[0]));
    assert!(images.prepare(&key("x"), &image).await.is_err());
    assert!(!directory.join("snapshots").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_credentials_when_requested() {
    for token in [false, true] {
        let registry = Registry::start().await;
        let directory = TestDirectory::new();
        TestImage::new().layer(Archive::new().file("a", b"1")).publish(&registry, "app", "latest");
        let username = "ann";
        let password = "secret";
        let authentication = if token {
            Authentication::Token { username, password }
        } else {
            Authentication::Basic { username, password }
        };
        *registry.state.authentication.lock() = Some(authentication);
        let images = open_images(&directory);
        let name = registry.name("app");
        let with_password = |password: &str| PullOptions {
            credentials: Some(wharf_image::Credentials {
                username: username.into(),
                password: password.into(),
            }),
            ..PullOptions::default()
        };
        for wrong in [PullOptions::default(), with_password("guess")] {
            let error = images.pull(&name, &amd64(), &wrong).await.unwrap_err();
            let text = error.to_string();
            assert!(text.contains("refuses access to") && !text.contains("guess"), "{text}");
        }
        images.pull(&name, &amd64(), &with_password(password)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tries_mirrors_before_the_registry() {
    let registry = Registry::start().await;
    let mirror = Registry::start().await;
    let directory = TestDirectory::new();
    let layer = || Archive::new().file("a", b"1");
    let published = TestImage::new().layer(layer()).publish(&registry, "both", "latest");
    TestImage::new().layer(layer()).publish(&mirror, "both", "latest");
    TestImage::new().layer(Archive::new().file("b", b"2")).publish(&registry, "own", "latest");
    *mirror.state.authentication.lock() = Some(Authentication::Basic { username: "ann", password: "secret" });
    let images = open_images(&directory);
    let host = registry.address.to_string();
    let elsewhere = mirror.address.to_string();
    let login = wharf_image::Credentials { username: "ann".into(), password: "secret".into() };
    images.registry().update_settings(RegistrySettings {
        mirrors: [(host, vec!["not a host".into(), elsewhere.clone()])].into(),
        logins: [(elsewhere, login)].into(),
        ..RegistrySettings::default()
    });
    let image = images.pull(&registry.name("both"), &amd64(), &PullOptions::default()).await.unwrap();
    assert_eq!((&image.name, image.target), (&registry.name("both"), published.manifest));
    assert_eq!(registry.take_requests(), [""; 0]);
    images.pull(&registry.name("own"), &amd64(), &PullOptions::default()).await.unwrap();
    assert!(!registry.take_requests().is_empty() && !mirror.take_requests().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_asks_mirrors_only_if_the_registry_is_unreachable() {
    let registry = Registry::start().await;
    let mirror = Registry::start().await;
    let directory = TestDirectory::new();
    let [new, old] = [(&registry, b"2"), (&mirror, b"1")].map(|(place, data)| {
        TestImage::new().layer(Archive::new().file("a", data)).publish(place, "app", "latest")
    });
    // A socket that does not listen refuses connections, and keeps others from taking its port.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let closed_host = closed.local_addr().unwrap().to_string();
    let images = open_images(&directory);
    let mirrors = [registry.address.to_string(), closed_host.clone()]
        .map(|host| (host, vec![mirror.address.to_string()]));
    images
        .registry()
        .update_settings(RegistrySettings { mirrors: mirrors.into(), ..RegistrySettings::default() });
    assert_eq!(images.registry().probe_digest(&registry.name("app")).await.unwrap(), new.manifest);
    assert_eq!(mirror.take_requests(), [""; 0]);
    let unreachable = format!("{closed_host}/app").parse().unwrap();
    assert_eq!(images.registry().probe_digest(&unreachable).await.unwrap(), old.manifest);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cache_replaces_missing_mirrors() {
    let registry = Registry::start().await;
    let cache = Registry::start().await;
    let directory = TestDirectory::new();
    let layer = || Archive::new().file("a", b"1");
    TestImage::new().layer(layer()).publish(&registry, "both", "latest");
    TestImage::new().layer(layer()).publish(&cache, "both", "latest");
    TestImage::new().layer(Archive::new().file("b", b"2")).publish(&registry, "own", "latest");
    // Linux connects this address to the same machine, but it does not count as a loopback address.
    let host = format!("0.0.0.0:{}", registry.address.port());
    let images = open_images(&directory);
    images.registry().update_settings(RegistrySettings {
        plain_http: [host.clone()].into(),
        cache: Some(cache.address.to_string()),
        ..RegistrySettings::default()
    });
    let pull = async |name: String| {
        images.pull(&name.parse().unwrap(), &amd64(), &PullOptions::default()).await.unwrap()
    };
    let image = pull(format!("{host}/both")).await;
    assert_eq!(image.name.to_string(), format!("{host}/both:latest"));
    assert_eq!(registry.take_requests(), [""; 0]);
    let queries = std::mem::take(&mut *cache.state.queries.lock());
    assert!(!queries.is_empty() && queries.iter().all(|query| *query == format!("ns={host}")), "{queries:?}");

    // The cache does not have this image, so the registry is asked.
    pull(format!("{host}/own")).await;
    assert!(!registry.take_requests().is_empty() && !cache.take_requests().is_empty());
    // The cache cannot reach a registry on this machine, and is not asked for its own images.
    pull(registry.name("own").to_string()).await;
    assert_eq!(cache.take_requests(), [""; 0]);
    cache.state.queries.lock().clear();
    pull(cache.name("both").to_string()).await;
    assert_eq!(*cache.state.queries.lock(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_is_locked_by_one_process() {
    let directory = TestDirectory::new();
    let _first = open_images(&directory);
    let text = Images::open(new_options(&directory)).err().unwrap().to_string();
    assert!(text.contains("in use by another process"), "{text}");
}
