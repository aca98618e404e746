//! Tests of images for several platforms.

use std::fs;

use wharf_build::exec::{Container, Event};
use wharf_build::graph::{BuildGraph, GraphOptions};
use wharf_image::formats::manifest::{Document, Index, MAX_DOCUMENT_SIZE};
use wharf_image::{ImageName, Platform};

use super::registry::Registry;
use super::support::{BuildTest, create_graph, new_spec, text};

/// Platform for which no emulator exists. Images for it can be built if all `RUN` instructions run on the
/// platform of this machine (`FROM --platform=$BUILDPLATFORM`).
const OTHER: &str = "linux/vax";

/// Stands for the command of each `RUN` instruction. Writes the command's text and platforms to the file
/// `output`.
fn write_output(container: &Container) -> i32 {
    let values = container.env.iter().filter(|entry| entry.contains("PLATFORM="));
    let output: Vec<&str> = values.map(String::as_str).chain([text(container)]).collect();
    fs::write(container.rootfs.join("output"), output.join("\n")).unwrap();
    0
}

fn create_graph_for(dockerfile: &str, platform: &str) -> BuildGraph {
    create_graph(dockerfile, &GraphOptions { platform: platform.parse().unwrap(), ..GraphOptions::host() })
}

async fn read_index(test: &BuildTest, digest: &wharf_image::Digest) -> Index {
    let bytes = test.builder.images().content().read(digest, MAX_DOCUMENT_SIZE).unwrap();
    match Document::parse(&bytes, None).unwrap() {
        Document::Index(index) => index,
        Document::Manifest(manifest) => panic!("{manifest:?} is no index"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_contains_an_image_for_each_platform() {
    let registry = Registry::start().await;
    let test = BuildTest::new(write_output);
    let dockerfile = "FROM --platform=$BUILDPLATFORM scratch AS compiler
ARG TARGETPLATFORM BUILDPLATFORM
RUN compile
FROM scratch
COPY --from=compiler /output /
";
    let host = Platform::host();
    let name: ImageName = registry.name("app:1");
    let mut spec = new_spec(dockerfile);
    spec.name = name.clone();
    let built = test.build_platforms(spec, vec![create_graph_for(dockerfile, OTHER)]).await.unwrap();
    let index = read_index(&test, &built.target.digest).await;
    let platforms: Vec<Platform> =
        index.manifests.iter().map(|entry| entry.platform.clone().unwrap()).collect();
    assert_eq!(platforms, [host.clone(), OTHER.parse().unwrap()]);
    // The image for this machine can be run at once.
    assert_eq!(built.image.manifest.digest, index.manifests[0].digest);
    assert_eq!(test.builder.images().get(&name).unwrap().target, built.target.digest);
    let output = test.inspect(&built, |root| fs::read_to_string(root.join("output")).unwrap()).await;
    assert_eq!(output, format!("BUILDPLATFORM={host}\nTARGETPLATFORM={host}\ncompile"));

    test.builder.push(&built, &name, None).await.unwrap();
    let client = test.builder.images().registry();
    for (platform, entry) in platforms.iter().zip(&index.manifests) {
        let found = client.inspect(&name, platform, None).await.unwrap();
        assert_eq!((found.target.digest, found.descriptor.digest), (built.target.digest, entry.digest));
        assert_eq!(found.config.architecture, platform.architecture);
        assert!(registry.state.blobs.lock().contains_key(&found.manifest.layers[0].digest));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_of_all_platforms_have_different_numbers() {
    let test = BuildTest::new(write_output);
    let dockerfile = "FROM --platform=$BUILDPLATFORM scratch\nARG TARGETPLATFORM\nRUN one\nRUN two\n";
    test.build_platforms(new_spec(dockerfile), vec![create_graph_for(dockerfile, OTHER)]).await.unwrap();
    let mut started: Vec<(u32, String)> = Vec::new();
    for event in test.events() {
        if let Event::Started { step, name, .. } = event {
            started.push((step, name));
        }
    }
    started.sort();
    let host = Platform::host();
    let name = |platform: &str, step: &str| format!("[{platform} stage-0 {step}");
    let wanted = [
        (1, name(&host.to_string(), "2/3] RUN one")),
        (2, name(OTHER, "2/3] RUN one")),
        (3, name(&host.to_string(), "3/3] RUN two")),
        (4, name(OTHER, "3/3] RUN two")),
    ];
    assert_eq!(started, wanted);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_platform_without_an_emulator_is_named() {
    let test = BuildTest::new(write_output);
    let others = vec![create_graph_for("FROM scratch\nRUN x\n", OTHER)];
    let failed = test.build_platforms(new_spec("FROM scratch\nWORKDIR /x\n"), others).await;
    let error = failed.map(drop).unwrap_err();
    assert!(
        error.starts_with("line 2: this node (") && error.contains("cannot run programs for linux/vax"),
        "{error}"
    );
    assert!(error.contains("--platform=$BUILDPLATFORM"), "{error}");
}
