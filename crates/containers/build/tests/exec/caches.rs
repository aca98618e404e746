//! Tests of caches in registries.

use std::fs;

use serde_json::json;
use wharf_build::exec::{BuildSpec, CacheExport, CacheMode, Container, Event};
use wharf_image::formats::manifest::media_type;
use wharf_image::{Digest, ImageName};

use super::registry::Registry;
use super::support::{BuildTest, new_spec, text};

const DOCKERFILE: &str = "FROM scratch AS first
RUN first
FROM scratch
COPY --from=first /first /copied
RUN second
";

/// Replaces the commands of the Dockerfile: creates a file with the name of the command.
fn create_file(container: &Container) -> i32 {
    fs::write(container.rootfs.join(text(container)), text(container)).unwrap();
    0
}

/// Returns the input of a build that imports a cache.
fn new_spec_with_cache(name: &ImageName) -> BuildSpec {
    BuildSpec { cache_from: vec![name.clone()], ..new_spec(DOCKERFILE) }
}

/// Returns the names of the steps that were not cached.
fn executed(test: &BuildTest) -> Vec<String> {
    let events = test.events();
    let is_executed = |wanted: u32| {
        events.iter().any(|event| matches!(event, Event::Done { step, cached: false, .. } if *step == wanted))
    };
    let names = events.iter().filter_map(|event| match event {
        Event::Started { step, name, .. } if is_executed(*step) => name.split("] ").nth(1),
        _ => None,
    });
    names.map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mode_selects_the_exported_steps() {
    let registry = Registry::start().await;
    // `RUN first` creates a layer of another stage, which is not part of the image.
    for (mode, wanted) in [(CacheMode::Max, vec![]), (CacheMode::Min, vec!["RUN first"])] {
        let name = registry.name(&format!("cache:{mode:?}"));
        let first = BuildTest::new(create_file);
        let mut exported = new_spec_with_cache(&name);
        exported.cache_to = Some(CacheExport { name: name.clone(), mode });
        first.build(exported).await.unwrap();
        assert_eq!(executed(&first).len(), 3);
        // Another node has no cache of its own.
        let second = BuildTest::new(create_file);
        let built = second.build(new_spec_with_cache(&name)).await.unwrap();
        assert_eq!(executed(&second), wanted, "{mode:?}");
        let copied = second.inspect(&built, |root| fs::read_to_string(root.join("copied")).unwrap()).await;
        assert_eq!(copied, "first");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn caches_of_buildkit_are_named_as_such() {
    let registry = Registry::start().await;
    let config = json!({"mediaType": "application/vnd.buildkit.cacheconfig.v0", "digest": Digest::of(b"{}"), "size": 2});
    let layer = json!({"mediaType": media_type::OCI_LAYER_GZIP, "digest": Digest::of(b"x"), "size": 1});
    // Older versions write an index, newer ones a manifest.
    let old = registry.name("cache:old");
    let new = registry.name("cache:new");
    let index = json!({"schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": [layer, config]});
    registry.insert_manifest("cache", "old", media_type::OCI_INDEX, &index.to_string());
    let manifest = json!({"schemaVersion": 2, "mediaType": media_type::OCI_MANIFEST, "config": config, "layers": [layer]});
    registry.insert_manifest("cache", "new", media_type::OCI_MANIFEST, &manifest.to_string());
    for name in [old, new] {
        let test = BuildTest::new(create_file);
        test.build(new_spec_with_cache(&name)).await.unwrap();
        let notes = test.events().into_iter().filter_map(|event| match event {
            Event::Note(note) => Some(note),
            _ => None,
        });
        let notes: Vec<String> = notes.collect();
        assert!(notes.len() == 1 && notes[0].contains("a cache of BuildKit"), "{notes:?}");
    }
}
