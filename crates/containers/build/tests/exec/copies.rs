//! Tests of the attributes of copied files and of new directories, by the rules of BuildKit.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;

use wharf_build::exec::Container;
use wharf_image::formats::config::ConfigFile;

use super::support::{BuildTest, new_spec, text};

/// Stands for the commands of the Dockerfiles: `source` creates a directory to copy, and `target` what exists
/// before the copies.
fn prepare(container: &Container) -> i32 {
    let create = |name: &str, mode: u32| {
        let path = container.rootfs.join(name);
        fs::create_dir_all(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        chown(&path, Some(5), Some(6)).unwrap();
        path
    };
    match text(container) {
        "source" => {
            let page = create("site/deep", 0o750).join("page");
            fs::write(&page, "page").unwrap();
            chown(page, Some(5), Some(6)).unwrap();
            create("site", 0o700);
        }
        "target" => {
            create("old", 0o711);
            symlink("/srv/site", container.rootfs.join("html")).unwrap();
            symlink("../data/file", create("links", 0o755).join("file")).unwrap();
        }
        _ => return 1,
    }
    0
}

/// Returns the mode, owner and group of a file.
fn attributes(root: &Path, path: &str) -> (u32, u32, u32) {
    let file = root.join(path).symlink_metadata().unwrap_or_else(|error| panic!("{path}: {error}"));
    (file.mode() & 0o7777, file.uid(), file.gid())
}

#[tokio::test(flavor = "multi_thread")]
async fn new_directories_belong_to_root_and_existing_ones_do_not_change() {
    let test = BuildTest::new(prepare);
    let dockerfile = "FROM scratch AS source
RUN source
FROM scratch
RUN target
COPY --from=source /site /new
COPY --from=source /site /above/new/
COPY --from=source /site /old
COPY --from=source --chown=7:8 /site /owned
COPY --from=source --chmod=750 /site /private
COPY --from=source --chmod=u=rwX,go= /site /symbolic
COPY --from=source --parents /site/deep /parents/
";
    let built = test.build(new_spec(dockerfile)).await.unwrap();
    let check = |root: &Path| {
        for (path, expected) in [
            ("new", (0o755, 0, 0)),
            ("new/deep", (0o750, 5, 6)),
            ("new/deep/page", (0o644, 5, 6)),
            ("above", (0o755, 0, 0)),
            ("above/new", (0o755, 0, 0)),
            ("old", (0o711, 5, 6)),
            ("owned", (0o755, 7, 8)),
            ("owned/deep", (0o750, 7, 8)),
            ("private", (0o750, 0, 0)),
            ("private/deep/page", (0o750, 5, 6)),
            ("symbolic", (0o755, 0, 0)),
            ("symbolic/deep", (0o700, 5, 6)),
            ("parents", (0o755, 0, 0)),
            ("parents/site", (0o700, 5, 6)),
        ] {
            assert_eq!(attributes(root, path), expected, "{path}");
        }
    };
    test.inspect(&built, check).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_through_a_link_create_its_missing_target() {
    let test = BuildTest::new(prepare);
    let mut spec =
        new_spec("FROM scratch\nRUN target\nCOPY page /html/\nCOPY page /links/file\nWORKDIR /html/work\n");
    spec.context = test.context(&[("page", "page")]);
    let built = test.build(spec).await.unwrap();
    let check = |root: &Path| {
        for file in ["srv/site/page", "data/file"] {
            assert_eq!(fs::read_to_string(root.join(file)).unwrap(), "page", "{file}");
        }
        assert!(root.join("srv/site/work").is_dir());
        for link in ["html", "links/file"] {
            assert!(root.join(link).is_symlink(), "{link}");
        }
    };
    test.inspect(&built, check).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_two_stars_exclude_files_at_any_depth() {
    let test = BuildTest::new(prepare);
    let dockerfile = "FROM scratch
COPY <<EOF /context/top.env
EOF
COPY <<EOF /context/deep/inner.env
EOF
FROM scratch
COPY --from=0 --exclude=*.env /context /one
COPY --from=0 --exclude=**.env /context /two
COPY --from=0 --exclude=**/*.env /context /slash
";
    let built = test.build(new_spec(dockerfile)).await.unwrap();
    let check = |root: &Path| {
        let find = |copy: &str| ["top.env", "deep/inner.env"].map(|file| root.join(copy).join(file).exists());
        assert_eq!(["one", "two", "slash"].map(find), [[false, true], [false, false], [false, false]]);
    };
    test.inspect(&built, check).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_quoted_heredoc_keeps_its_backslashes() {
    let test = BuildTest::new(prepare);
    let dockerfile = "FROM scratch\nCOPY <<EOF /plain\n\\\\d\nEOF\nCOPY <<\"EOF\" /quoted\n\\\\d\nEOF\n";
    let built = test.build(new_spec(dockerfile)).await.unwrap();
    let read = |root: &Path| ["plain", "quoted"].map(|name| fs::read_to_string(root.join(name)).unwrap());
    assert_eq!(test.inspect(&built, read).await, ["\\d\n", "\\\\d\n"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_maintainer_is_the_author_of_the_image() {
    let test = BuildTest::new(prepare);
    let dockerfile =
        "FROM scratch AS base\nLABEL maintainer=label\nMAINTAINER us <us@example.org>\nFROM base\n";
    let built = test.build(new_spec(dockerfile)).await.unwrap();
    let document = test.builder.images().content().read(&built.image.config_digest, 1 << 20).unwrap();
    let document = ConfigFile::parse(&document).unwrap();
    assert_eq!(document.author.as_deref(), Some("us <us@example.org>"));
    assert_eq!(document.config.labels["maintainer"], "label");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_keeps_the_capabilities_of_a_file() {
    // Revision 2, effective, with CAP_NET_BIND_SERVICE permitted.
    const CAPABILITIES: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let test = BuildTest::new(|container| {
        let server = container.rootfs.join("server");
        fs::write(&server, "program").unwrap();
        xattr::set(&server, "security.capability", &CAPABILITIES).unwrap();
        0
    });
    let dockerfile =
        "FROM scratch AS source\nRUN setcap\nFROM scratch\nCOPY --from=source --chown=5:6 /server /";
    let built = test.build(new_spec(dockerfile)).await.unwrap();
    let copied = test.inspect(&built, |root| xattr::get(root.join("server"), "security.capability").unwrap());
    assert_eq!(copied.await, Some(CAPABILITIES.to_vec()));
}
