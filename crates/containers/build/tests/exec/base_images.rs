//! Tests of base images in registries.

use std::fs;

use wharf_build::exec::Container;
use wharf_image::Credentials;

use super::registry::{Registry, public::PublicRegistry};
use super::support::{BuildTest, new_spec, text};

/// Stands for the command of each `RUN` instruction. Creates a file with the name of the command.
fn create_file(container: &Container) -> i32 {
    fs::write(container.rootfs.join(text(container)), "").unwrap();
    0
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_layers_are_downloaded_with_the_credentials_of_the_build() {
    let registry = Registry::start().await;
    let base = registry.name("base:1");
    let publisher = BuildTest::new(create_file);
    let published = publisher.build(new_spec("FROM scratch\nRUN first\n")).await.unwrap();
    publisher.builder.push(&published, &base, None).await.unwrap();
    registry.require_password("user", "password");

    let test = BuildTest::new(create_file);
    let mut spec = new_spec(&format!("FROM {base}\nRUN second\n"));
    let credentials = Credentials { username: "user".to_owned(), password: "password".to_owned() };
    spec.credentials.insert(base.registry().to_owned(), credentials);
    let built = test.build(spec).await.unwrap();
    // A node can have unpacked a layer without keeping its compressed blob.
    let content = test.builder.images().content();
    let layer = published.layers[0].digest;
    assert!(content.remove(&layer).unwrap());
    test.builder.fetch_missing_blobs(&built).await.unwrap();
    assert!(content.contains(&layer));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_for_the_base_image_is_reported_with_its_remedy() {
    let registry = PublicRegistry::start().await;
    registry.limit_rate(/* seconds */ 21_600);
    let base = registry.front.name("base:1");
    let failed = BuildTest::new(create_file).build(new_spec(&format!("FROM {base}\nRUN x\n"))).await;
    let error = failed.map(drop).unwrap_err();
    assert!(error.contains(&format!("wharf login {}", base.registry())), "{error}");
}
