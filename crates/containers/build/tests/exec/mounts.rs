//! Tests of `RUN --mount`.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::sync::Arc;

use parking_lot::Mutex;
use wharf_build::exec::{Container, MountSource};
use wharf_build::graph::{GraphOptions, NamedContext};

use super::support::{BuildTest, create_graph, new_spec, text};

/// Stands for the command of a `RUN` instruction. Copies the file `file` of the first mount into the root
/// file system.
fn copy_file(container: &Container) -> i32 {
    let MountSource::Path(source) = &container.mounts[0].source else { return 1 };
    match fs::copy(source.join("file"), container.rootfs.join("copy")) {
        Ok(_) => 0,
        Err(_) => 2,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cache_has_the_content_of_a_directory_context() {
    let test = BuildTest::new(copy_file);
    let contexts = [("shared".to_owned(), NamedContext::Directory)].into();
    let options = GraphOptions { contexts, ..GraphOptions::host() };
    let dockerfile = "FROM scratch\nRUN --mount=type=cache,from=shared,target=/cache x\n";
    let mut spec = new_spec("FROM scratch\n");
    spec.graph = create_graph(dockerfile, &options);
    spec.contexts = [("shared".to_owned(), test.context(&[("file", "shared")]))].into();
    let built = test.build(spec).await.unwrap();
    let copy = test.inspect(&built, |root| fs::read_to_string(root.join("copy")).unwrap()).await;
    assert_eq!(copy, "shared");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cache_keeps_the_owner_and_the_permissions_of_its_source() {
    let found = Arc::new(Mutex::new(Vec::new()));
    let seen = found.clone();
    let test = BuildTest::new(move |container| {
        if text(container) == "prepare" {
            let seed = container.rootfs.join("seed");
            fs::create_dir(&seed).unwrap();
            fs::set_permissions(&seed, fs::Permissions::from_mode(0o710)).unwrap();
            chown(&seed, Some(1000), Some(1001)).unwrap();
            return 0;
        }
        let MountSource::Path(source) = &container.mounts[0].source else { return 1 };
        let directory = source.metadata().unwrap();
        seen.lock().push((directory.uid(), directory.gid(), directory.mode() & 0o7777));
        0
    });
    let caches = [
        "from=seed,source=/seed",
        // BuildKit ignores these options for a directory of the source.
        "from=seed,source=/seed,uid=5,gid=6,mode=700",
        "from=seed",
        "from=seed,uid=5",
        "uid=5,mode=700",
    ];
    let mut dockerfile = "FROM scratch AS seed\nRUN prepare\nFROM scratch\n".to_owned();
    for (number, options) in caches.iter().enumerate() {
        dockerfile.push_str(&format!("RUN --mount=type=cache,id={number},target=/c,{options} {number}\n"));
    }
    test.build(new_spec(&dockerfile)).await.unwrap();
    let expected = [(1000, 1001, 0o710), (1000, 1001, 0o710), (0, 0, 0o755), (5, 0, 0o755), (5, 0, 0o700)];
    assert_eq!(*found.lock(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_id_of_a_secret_creates_nothing_beside_the_root_file_system() {
    let test = BuildTest::new(|container| {
        assert!(!container.rootfs.with_file_name("flag").exists());
        assert_eq!(container.mounts[0].target, "/flag");
        0
    });
    let mut spec = new_spec("FROM scratch\nRUN --mount=type=secret,id=../../../flag x\n");
    spec.secrets = [("../../../flag".to_owned(), b"secret".to_vec())].into();
    test.build(spec).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_image_name_in_a_variable_is_refused() {
    let dockerfile = "FROM scratch\nARG TOOLS=app:1\nRUN --mount=from=$TOOLS,target=/tools x\n";
    let error = BuildTest::new(copy_file).build(new_spec(dockerfile)).await.err().unwrap();
    assert!(error.contains("the registry of app:1 is unknown"), "{error}");
    let dockerfile = "FROM scratch\nARG TOOLS=app\nRUN --mount=from=$TOOLS,target=/app x\n";
    let error = BuildTest::new(copy_file).build(new_spec(dockerfile)).await.err().unwrap();
    assert!(error.contains("the registry of app is unknown"), "{error}");
}
