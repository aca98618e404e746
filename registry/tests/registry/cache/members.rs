//! The cache of a registry that is a member of a cluster.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use reqwest::StatusCode;
use serde_json::{Value, json};
use tempfile::TempDir;
use wharf_identity::{Authority, Role};
use wharf_image::Credentials;
use wharf_image::registry::{LOGIN_PROOF_HEADER, NODE_USER_HEADER};
use wharf_proto::v1::{Registries, RegistryLogin, RegistryReach};
use wharf_registry::{
    Accounts, AnonymousAccess, CacheSettings, Cluster, Grants, ImageInUse, Limits, Location, NewPassword,
    Settings, Storage, fetch_images_in_use,
};

use super::upstream::Upstream;
use super::{REPOSITORY, start_cache_in};
use crate::cluster::{cluster_client, issue_credentials, start_with_controller};
use crate::controller::Controller;
use crate::support::{DEADLINE, Registry, settings};

/// Starts a controller of a cluster with these settings and images in use.
async fn start_controller(settings: Registries, images: Vec<String>) -> Cluster {
    let authority = Authority::create("c1", SystemTime::now()).unwrap();
    Controller { settings, images, ..Controller::default() }.start(&authority).await
}

#[tokio::test]
async fn the_cluster_enables_the_cache_and_provides_the_credentials() {
    let upstream = Upstream::start().await;
    let image = upstream.publish(REPOSITORY, "latest", 1);
    upstream.require_password("ann", "secret");
    // Linux connects this address to the same machine, but it does not count as a loopback address. For
    // those, the cache would use plain HTTP without the cluster's setting.
    let host = format!("0.0.0.0:{}", upstream.address.port());
    let login =
        RegistryLogin { registry: host.clone(), user: "ann".to_owned(), password: b"secret".to_vec().into() };
    let reach = RegistryReach { host: host.clone(), plain_http: true, ..RegistryReach::default() };
    // `cache` is the address of the cluster's cache, or empty if the cluster has none.
    let settings = |cache: &str| Registries {
        reaches: vec![reach.clone()],
        logins: vec![login.clone()],
        cache: cache.to_owned(),
        ..Registries::default()
    };
    let start = async |cache: &str| {
        let cluster = Some(start_controller(settings(cache), Vec::new()).await);
        start_cache_in(TempDir::new().unwrap(), CacheSettings { cluster, ..CacheSettings::default() }).await
    };
    // `ns` names the registry that the image is from.
    let get = async |registry: &Registry, host: &str| {
        let path = format!("/v2/{REPOSITORY}/manifests/{}?ns={host}", image.index);
        registry.status(&path).await
    };

    let registry = start("reg.lan:5000").await;
    assert_eq!(get(&registry, &host).await, StatusCode::OK);
    assert!(!upstream.take_requests().is_empty());
    // Clients without a certificate can only use registries that the cluster has settings for.
    assert_eq!(get(&registry, &upstream.address.to_string()).await, StatusCode::NOT_FOUND);
    let registry = start("").await;
    assert_eq!(get(&registry, &host).await, StatusCode::NOT_FOUND);
    assert_eq!(upstream.take_requests(), [""; 0]);
}

#[tokio::test]
async fn copies_need_an_identity_although_everyone_can_pull() {
    let upstream = Upstream::start().await;
    let image = upstream.publish(REPOSITORY, "latest", 2);
    // As above, this is the same machine.
    let host = format!("0.0.0.0:{}", upstream.address.port());
    let reach = RegistryReach { host: host.clone(), plain_http: true, ..RegistryReach::default() };
    let cache = "reg.lan:5000".to_owned();
    let settings_of_cluster = Registries { reaches: vec![reach], cache, ..Registries::default() };
    let cluster = Some(start_controller(settings_of_cluster, Vec::new()).await);
    let dir = TempDir::new().unwrap();
    let settings = Settings {
        cache: CacheSettings { cluster, ..CacheSettings::default() },
        anonymous: AnonymousAccess::Pull,
        ..settings(dir.path())
    };
    let registry = Registry::start_with(dir, settings).await;
    let location = Location::Directory(registry.dir.path().to_owned());
    let accounts = Accounts::new(Arc::new(Storage::open_shared(&location, Limits::default()).await.unwrap()));
    let grants = Grants { pull: vec!["*".parse().unwrap()], ..Grants::default() };
    let password = accounts.create(&"ann".parse().unwrap(), grants, NewPassword::Generated).await.unwrap();
    let as_ann = |path: &str| registry.get(path).basic_auth("ann", password.as_ref()).send();

    // A client that already has the manifest requests only a layer.
    let layer = as_ann(&format!("/v2/{REPOSITORY}/blobs/{}?ns={host}", image.layer)).await.unwrap();
    assert!(layer.bytes().await.unwrap() == image.layer_content);
    // The cache stores copies in a repository that is named after the other registry.
    let repository = format!("0.0.0.0_{}/{REPOSITORY}", upstream.address.port());
    let copy = format!("/v2/{repository}/blobs/{}", image.layer);
    let deadline = Instant::now() + DEADLINE;
    while as_ann(&copy).await.unwrap().status() != StatusCode::OK {
        assert!(Instant::now() < deadline, "the layer is not stored in time");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(registry.status(&copy).await, StatusCode::UNAUTHORIZED);

    // The names of private images are not listed either.
    let manifest = as_ann(&format!("/v2/{REPOSITORY}/manifests/latest?ns={host}")).await.unwrap();
    assert_eq!(manifest.status(), StatusCode::OK);
    let listed: Value = as_ann("/v2/_catalog").await.unwrap().json().await.unwrap();
    assert_eq!(listed, json!({"repositories": [repository]}));
    assert_eq!(registry.json("/v2/_catalog").await, json!({"repositories": []}));
}

#[tokio::test]
async fn the_cluster_reports_which_images_are_in_use() {
    // The response is larger than gRPC allows by default.
    let images =
        (0..50_000).map(|number| format!("reg.lan:5000/shop/{}:{number}", "a".repeat(100))).collect();
    let cluster = start_controller(Registries::default(), images).await;
    let in_use = fetch_images_in_use(&cluster.dialer).await.unwrap().in_use;
    let repository = format!("shop/{}", "a".repeat(100));
    for reference in ["0", "49999"] {
        let image = ImageInUse { repository: repository.clone(), reference: reference.to_owned() };
        assert!(in_use.contains(&image), "{reference}");
    }
}

#[tokio::test]
async fn nodes_get_private_images_only_if_they_have_the_login() {
    let upstream = Upstream::start().await;
    let public = upstream.publish("public", "1", 1);
    let private = upstream.publish("private", "1", 2);
    let host = upstream.address.to_string();
    let login =
        RegistryLogin { registry: host.clone(), user: "ann".to_owned(), password: b"secret".to_vec().into() };
    let settings = Registries { logins: vec![login], cache: "own:5000".to_owned(), ..Registries::default() };
    let authority = Authority::create("c1", SystemTime::now()).unwrap();
    let registry = start_with_controller(&authority, Controller { settings, ..Controller::default() }).await;
    let node = cluster_client(&authority, Some(&issue_credentials(&authority, Role::Agent, "n1", &[])));
    let get = async |path: &str, header: Option<(&str, &str)>| {
        let request = node.get(format!("{}/v2/{path}", registry.url));
        let request = header.into_iter().fold(request, |request, (name, value)| request.header(name, value));
        request.send().await.unwrap().status()
    };
    let paths = |repository: &str, layer: &str| {
        ["manifests/1".to_owned(), format!("blobs/{layer}")]
            .map(|item| format!("{repository}/{item}?ns={host}"))
    };
    let public_paths = paths("public", &public.layer);
    let private_paths = paths("private", &private.layer);
    for path in &public_paths {
        assert_eq!(get(path, None).await, StatusCode::OK, "{path}");
    }
    // The copy of a public image also answers during an outage.
    upstream.fail_with(Some(StatusCode::BAD_GATEWAY));
    assert_eq!(get(&public_paths[0], None).await, StatusCode::OK);
    upstream.fail_with(None);

    upstream.require_password("ann", "secret");
    let prove = |password: &str| {
        Credentials { username: "ann".to_owned(), password: password.to_owned() }.prove("private")
    };
    let copy = format!("{}/private/manifests/{}", host.replace(':', "_"), private.index);
    for path in private_paths.iter().chain([&copy]) {
        assert_eq!(get(path, None).await, StatusCode::FORBIDDEN, "{path}");
        assert_eq!(get(path, Some((LOGIN_PROOF_HEADER, &prove("secret")))).await, StatusCode::OK, "{path}");
        assert_eq!(
            get(path, Some((LOGIN_PROOF_HEADER, &prove("guess")))).await,
            StatusCode::FORBIDDEN,
            "{path}"
        );
    }
    // The other repository has become private, too.
    for path in &public_paths {
        assert_eq!(get(path, None).await, StatusCode::FORBIDDEN, "{path}");
    }
    upstream.fail_with(Some(StatusCode::BAD_GATEWAY));
    assert_eq!(get(&private_paths[0], None).await, StatusCode::FORBIDDEN);

    let stored = "docker/images/manifests/1";
    assert_eq!(get(stored, None).await, StatusCode::NOT_FOUND);
    assert_eq!(get(stored, Some((NODE_USER_HEADER, "true"))).await, StatusCode::FORBIDDEN);
}
