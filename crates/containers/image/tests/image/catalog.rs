//! Lists and deletes the images in a registry.

use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::{extract::Request, http::header, response::IntoResponse};
use wharf_image::registry::RegistryError;
use wharf_image::{Platform, RegistrySettings};

use crate::support::publish::publish_index;
use crate::support::{Archive, Registry, TestImage, new_client};

fn publish(registry: &Registry, repository: &str, tag: &str) {
    TestImage::new().layer(Archive::new().file("a", tag.as_bytes())).publish(registry, repository, tag);
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_follow_the_links_to_the_next_pages() {
    // The test registry lists one name per page.
    let registry = Registry::start().await;
    for (repository, tag) in [("a", "1"), ("a", "2"), ("a", "3"), ("b/c", "1"), ("d", "1")] {
        publish(&registry, repository, tag);
    }
    let client = new_client();
    let host = registry.address.to_string();
    let lists = async {
        let repositories = client.list_repositories(&host, None).await.unwrap();
        (repositories, client.list_tags(&registry.name("a"), None).await.unwrap())
    };
    let (repositories, tags) =
        tokio::time::timeout(Duration::from_secs(60), lists).await.expect("the lists end");
    assert_eq!(repositories, ["a", "b/c", "d"]);
    assert_eq!(tags, ["1", "2", "3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn deletes_by_digest_if_the_registry_keeps_tags() {
    let registry = Registry::start().await;
    registry.state.keeps_tags.store(true, Ordering::Relaxed);
    publish(&registry, "app", "one");
    publish(&registry, "app", "two");
    let shared = registry.state.manifests.lock()["app:two"].clone();
    registry.state.manifests.lock().insert("app:three".to_owned(), shared);
    let client = new_client();
    client.delete(&registry.name("app:one"), None).await.unwrap();
    assert_eq!(client.list_tags(&registry.name("app"), None).await.unwrap(), ["three", "two"]);

    // The other tags of an image are not deleted unless the image is named by its digest.
    let name = registry.name("app:two");
    let text = client.delete(&name, None).await.unwrap_err().to_string();
    let digest = client.resolve(&name, None).await.unwrap().unwrap();
    assert!(text.contains("(three)") && text.contains(&format!("app@{digest}")), "{text}");
    client.delete(&name.with_digest(digest), None).await.unwrap();
    assert!(client.list_tags(&registry.name("app"), None).await.unwrap().is_empty());
    let error = client.delete(&name, None).await.unwrap_err();
    assert!(matches!(error, RegistryError::NotFound { .. }), "{error}");
}

/// The pages together take longer than the 15 seconds after which other questions go to a mirror.
#[tokio::test(flavor = "multi_thread")]
async fn a_long_list_of_tags_has_no_time_limit_and_an_empty_mirror_is_no_answer() {
    const PAGES: usize = 200;
    let answer = |request: Request| async move {
        let page = request.uri().query().and_then(|query| query.strip_prefix("page="));
        let page: usize = page.map_or(0, |page| page.parse().unwrap());
        tokio::time::sleep(Duration::from_millis(80)).await;
        let tags: Vec<String> = (0..1000).map(|number| format!("1.{page}.{number}")).collect();
        let link = if page + 1 < PAGES { format!("<?page={}>; rel=next", page + 1) } else { String::new() };
        ([(header::LINK, link)], format!(r#"{{"tags": {tags:?}}}"#)).into_response()
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let server =
        tokio::spawn(async move { axum::serve(listener, axum::Router::new().fallback(answer)).await });
    let mirror = Registry::start().await;
    let down = Registry::start().await;
    let client = new_client();
    let mirrors =
        [host.clone(), down.address.to_string()].map(|host| (host, vec![mirror.address.to_string()]));
    client.update_settings(RegistrySettings { mirrors: mirrors.into(), ..RegistrySettings::default() });
    let tags = client.probe_tags(&format!("{host}/app").parse().unwrap()).await.unwrap();
    assert_eq!(tags.len(), PAGES * 1000);
    server.abort();

    down.go_down();
    let listed = client.probe_tags(&down.name("app")).await;
    assert!(matches!(listed, Err(RegistryError::Unreachable { .. })), "{listed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_variant_is_the_image_of_one_platform() {
    let registry = Registry::start().await;
    let client = new_client();
    let [amd64, arm64, x86] = ["amd64", "arm64", "386"].map(|architecture| {
        let image = TestImage::new().config(serde_json::json!({"Labels": {"a": "b"}}));
        image.architecture(architecture).publish(&registry, "app", architecture)
    });
    publish_index(&registry, "app", "all", &[&x86, &arm64, &amd64]);
    publish_index(&registry, "app", "early", &[&x86, &arm64]);
    publish_index(&registry, "app", "first", &[&arm64]);
    let probe = async |tag: &str| {
        client.probe_variant(&registry.name(&format!("app:{tag}")), &Platform::linux("amd64")).await.unwrap()
    };
    let own = probe("amd64").await.unwrap();
    assert!(own.is_native && own.labels["a"] == "b", "{own:?}");
    assert_eq!(probe("all").await, Some(own));
    assert!(!probe("early").await.unwrap().is_native);
    assert_eq!((probe("first").await, probe("arm64").await), (None, None));
}
