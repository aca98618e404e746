//! Pulls, pins and image updates against a registry that behaves like the public ones at their worst.

use wharf_image::registry::RegistryError;
use wharf_image::{Credentials, PullError, PullOptions};

use crate::support::registry::public::{PASSWORD, PublicRegistry, USER};
use crate::support::{Archive, TestDirectory, TestImage, amd64, new_client, open_images, random_bytes};

fn create_image() -> TestImage {
    TestImage::new().layer(Archive::new().file("a", &random_bytes(1, 100_000)))
}

fn log_in() -> PullOptions {
    let credentials = Credentials { username: USER.to_owned(), password: PASSWORD.to_owned() };
    PullOptions { credentials: Some(credentials), ..PullOptions::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_is_pulled() {
    let registry = PublicRegistry::start().await;
    let published = create_image().publish(&registry.storage, "app", "1");
    registry.worsen();
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let image = images.pull(&registry.front.name("app:1"), &amd64(), &PullOptions::default()).await.unwrap();
    assert_eq!(image.manifest.digest, published.manifest);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_is_pinned_and_followed() {
    let registry = PublicRegistry::start().await;
    let published = create_image().publish(&registry.storage, "app", "1");
    registry.worsen();
    let name = registry.front.name("app:1");
    let (client, platform) = (new_client(), amd64());
    let (pinned, probed, tags, variant) = tokio::join!(
        client.resolve_tag(&name, /* credentials */ None),
        client.probe_digest(&name),
        client.probe_tags(&name),
        client.probe_variant(&name, &platform),
    );
    assert_eq!((pinned.unwrap().digest, probed.unwrap()), (published.manifest, published.manifest));
    assert_eq!(tags.unwrap(), ["1"]);
    assert!(variant.unwrap().unwrap().is_native);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_target_of_a_redirect_gets_neither_password_nor_token() {
    for has_tokens in [true, false] {
        let registry = PublicRegistry::start().await;
        if !has_tokens {
            registry.front.require_password(USER, PASSWORD);
        }
        create_image().publish(&registry.storage, "app", "1");
        let directory = TestDirectory::new();
        open_images(&directory).pull(&registry.front.name("app:1"), &amd64(), &log_in()).await.unwrap();
        assert!(registry.front.state.authorizations.lock().iter().any(|sent| sent.starts_with("Basic ")));
        let mut received = registry.storage.state.authorizations.lock().clone();
        received.dedup();
        assert_eq!(received, ["Bearer repository:app:pull"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rate_limit_is_reported_with_its_remedy() {
    let registry = PublicRegistry::start().await;
    create_image().publish(&registry.storage, "app", "1");
    let name = registry.front.name("app:1");
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let check = |error: &RegistryError| {
        assert!(matches!(error, RegistryError::RateLimited { .. }) && !error.denies_image(), "{error}");
        assert!(error.to_string().ends_with(&format!("wharf login {}", name.registry())), "{error}");
    };
    for seconds in [0, 21_600] {
        registry.limit_rate(seconds);
        let error = images.pull(&name, &amd64(), &PullOptions::default()).await.unwrap_err();
        assert!(
            error.is_retryable() && error.to_string().contains("unauthenticated pull rate limit"),
            "{error}"
        );
        let PullError::Registry(error) = error else { panic!("{error}") };
        check(&error);
        check(&new_client().probe_variant(&name, &amd64()).await.unwrap_err());
    }
    // Pins and image updates have deadlines, which would hide the limit if they waited for its end.
    registry.limit_rate(60);
    registry.front.take_requests();
    let client = new_client();
    check(&client.resolve_tag(&name, /* credentials */ None).await.unwrap_err());
    check(&client.probe_digest(&name).await.unwrap_err());
    assert_eq!(registry.front.take_requests().len(), 3, "one is the request without a token");
    images.pull(&name, &amd64(), &log_in()).await.unwrap();
}
