//! Malicious layers, which try to write outside their root, and files that are not archives.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use proptest::prelude::*;
use tar::EntryType;
use wharf_image::rootfs::unpack::{UnpackError, UnpackLimits, unpack_layer};
use wharf_image::{PullError, PullOptions};

use crate::support::{Archive, Registry, TestDirectory, TestImage, amd64, open_images};

/// Root to unpack to, next to files that must not change.
struct Target {
    directory: TestDirectory,
    before: Vec<String>,
}

impl Target {
    fn new() -> Self {
        let directory = TestDirectory::new();
        for name in ["root", "low", "outside"] {
            fs::create_dir(directory.join(name)).unwrap();
        }
        fs::write(directory.join("secret"), b"secret").unwrap();
        fs::write(directory.join("outside/file"), b"file").unwrap();
        fs::write(directory.join("low/base"), b"base").unwrap();
        let before = list_surroundings(&directory);
        Target { directory, before }
    }

    fn unpack(&self, tar: &[u8]) -> Result<(), UnpackError> {
        let result = unpack_layer(
            tar,
            &self.directory.join("root"),
            &[self.directory.join("low")],
            UnpackLimits::default(),
        );
        assert_eq!(list_surroundings(&self.directory), self.before, "a file outside the root has changed");
        result.map(drop)
    }

    fn root(&self, name: &str) -> std::path::PathBuf {
        self.directory.join("root").join(name)
    }
}

/// Returns everything next to the root, with all attributes that an attacker could change.
fn list_surroundings(directory: &TestDirectory) -> Vec<String> {
    let root = directory.join("root");
    let entries = walkdir::WalkDir::new(directory.path()).sort_by_file_name();
    entries
        .into_iter()
        .filter_entry(|e| e.path() != root)
        .map(|e| {
            let e = e.unwrap();
            let metadata = e.metadata().unwrap();
            let content = if metadata.is_file() { fs::read(e.path()).unwrap() } else { Vec::new() };
            let attributes =
                (metadata.mode(), metadata.uid(), metadata.gid(), metadata.nlink(), metadata.ino());
            let time = if e.depth() == 0 { 0 } else { metadata.mtime_nsec() };
            format!("{} {attributes:?} {time} {content:?}", e.path().display())
        })
        .collect()
}

fn entry_error(result: Result<(), UnpackError>) -> String {
    let error = result.unwrap_err();
    assert!(matches!(error, UnpackError::BadEntry { .. }), "{error}");
    error.to_string()
}

#[test]
fn rejects_parent_components_and_keeps_absolute_names_in_the_root() {
    let target = Target::new();
    for name in ["../secret", "a/../../secret", "..", "a/.."] {
        let text = entry_error(target.unpack(&Archive::new().file(name, b"pwned").tar()));
        assert!(text.contains(name) && text.contains("could leave the root"), "{text}");
    }
    let absolute = target.directory.join("secret");
    let absolute = absolute.to_str().unwrap();
    target.unpack(&Archive::new().file(absolute, b"mine").tar()).unwrap();
    assert_eq!(fs::read(target.root(&absolute[1..])).unwrap(), b"mine");
}

#[test]
fn symlinks_cannot_leave_the_root() {
    let target = Target::new();
    let outside = target.directory.join("outside");
    let outside = outside.to_str().unwrap();
    for to in ["..", "../outside", "../../../../../../../../..", "/", outside] {
        let tar = Archive::new().symlink("way", to).file("way/file", b"pwned").tar();
        // The link's target is resolved in the root, or the entry is rejected.
        let _ = target.unpack(&tar);
        // An entry for a directory replaces the link.
        let tar = Archive::new().symlink("way", to).directory("way/", 0o777).file("way/file", b"x").tar();
        target.unpack(&tar).unwrap();
        fs::remove_dir_all(target.root("way")).unwrap();
    }
    target.unpack(&Archive::new().symlink("f", "../secret").file("f", b"mine").tar()).unwrap();
    assert_eq!(fs::read(target.root("f")).unwrap(), b"mine");
    let text = entry_error(target.unpack(&Archive::new().symlink("l", "l").file("l/x", b"").tar()));
    assert!(text.contains("loop"), "{text}");
}

#[test]
fn hard_links_cannot_leave_the_root() {
    let target = Target::new();
    let secret = target.directory.join("secret");
    for to in ["../secret", secret.to_str().unwrap(), "nothing", "/", ""] {
        entry_error(target.unpack(&Archive::new().hard_link("h", to).tar()));
    }
    let through = Archive::new().symlink("way", "..").hard_link("h", "way/secret").tar();
    entry_error(target.unpack(&through));
    // A hard link to a symbolic link refers to the link itself, never to its target.
    let tar = Archive::new().symlink("s", secret.to_str().unwrap()).hard_link("h", "s").tar();
    target.unpack(&tar).unwrap();
    assert!(target.root("h").symlink_metadata().unwrap().is_symlink());
}

#[test]
fn whiteouts_cannot_leave_the_root() {
    let target = Target::new();
    // A file `.wh.NAME` deletes the file `NAME` of the layers below: here `..`, `.` and an empty name.
    for name in [".wh...", ".wh..", ".wh.", "a/.wh.."] {
        entry_error(target.unpack(&Archive::new().file(name, b"").tar()));
    }
    let tar = Archive::new().symlink("way", "../outside").file("way/.wh.file", b"");
    let _ = target.unpack(&tar.file("way/.wh..wh..opq", b"").tar());
}

#[test]
fn rejects_invalid_entries() {
    let target = Target::new();
    let unpack_error = |tar: &[u8]| target.unpack(tar).unwrap_err().to_string();
    let archive_with = |kind, link: &[u8]| Archive::new().entry(b"x", kind, link, 0o644, b"").tar();
    assert!(unpack_error(&archive_with(EntryType::Symlink, b"")).contains("without a target"));
    assert!(unpack_error(&archive_with(EntryType::new(b'V'), b"")).contains("not supported"));
    assert!(unpack_error(&Archive::new().file(".", b"x").tar()).contains("replace the root"));
    assert!(
        unpack_error(&Archive::new().file("f", b"x").file("f/below", b"x").tar()).contains("not a directory")
    );
    let full = Archive::new().file("cut", &[1; 5000]).tar();
    assert!(unpack_error(&full[..3000]).contains("truncated (at or after entry cut)"));
    assert!(unpack_error(&[b'x'; 2048]).contains("checksum"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_pull_names_the_entry_and_leaves_no_files() {
    let registry = Registry::start().await;
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let published = TestImage::new()
        .layer(Archive::new().file("ok", b"1"))
        .layer(Archive::new().file("../../etc/cron.d/x", b"pwned"))
        .publish(&registry, "evil", "latest");
    let error = images.pull(&registry.name("evil"), &amd64(), &PullOptions::default()).await.unwrap_err();
    assert!(matches!(error, PullError::Unpack { layer, .. } if layer == published.layers[1]));
    assert!(error.to_string().contains("entry ../../etc/cron.d/x:"), "{error}");
    assert!(images.list().is_empty());
    assert!(directory.files("snapshots/staging").is_empty());
}

fn malicious_path() -> impl Strategy<Value = String> {
    let component = prop_oneof![
        4 => prop_oneof![Just("a"), Just("b"), Just("c")],
        1 => prop_oneof![Just(".."), Just("."), Just(""), Just("outside"), Just("secret"), Just("base")],
        1 => prop_oneof![Just(".wh.a"), Just(".wh.b"), Just(".wh..wh..opq"), Just(".wh.base"), Just(".wh...")],
    ];
    prop::collection::vec(component, 1..4).prop_map(|c| c.join("/"))
}

fn malicious_target() -> impl Strategy<Value = String> {
    prop_oneof![
        malicious_path(),
        Just("..".to_owned()),
        Just("../outside".to_owned()),
        Just("../secret".to_owned()),
        Just("../../../../../../..".to_owned()),
        Just("/".to_owned()),
        Just("/proc/self/root".to_owned()),
        Just("/proc/self/cwd".to_owned()),
        Just("a/b/../../..".to_owned()),
    ]
}

fn kind() -> impl Strategy<Value = EntryType> {
    prop_oneof![
        Just(EntryType::Regular),
        Just(EntryType::Directory),
        // Symbolic links are twice as frequent as other types.
        Just(EntryType::Symlink),
        Just(EntryType::Symlink),
        Just(EntryType::Link),
        Just(EntryType::Char),
        Just(EntryType::Fifo),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn no_sequence_of_entries_leaves_the_root(
        entries in prop::collection::vec((malicious_path(), kind(), malicious_target(), 0u32..0o10000), 1..12)
    ) {
        let target = Target::new();
        // Each entry is unpacked alone and with the others, because a rejected entry ends an archive.
        let mut all = Archive::new();
        for (name, kind, link, mode) in &entries {
            let data: &[u8] = if *kind == EntryType::Regular { b"pwned" } else { b"" };
            all = all.entry(name.as_bytes(), *kind, link.as_bytes(), *mode, data);
            let one = Archive::new().entry(name.as_bytes(), *kind, link.as_bytes(), *mode, data);
            let _ = target.unpack(&one.tar());
        }
        let _ = target.unpack(&all.tar());
    }

    #[test]
    fn damaged_archives_are_unpacked_or_rejected(at in prop::collection::vec((0usize..6000, any::<u8>()), 1..8), cut in 0usize..6000) {
        let target = Target::new();
        let mut tar = Archive::new()
            .directory("a/", 0o755)
            .pax(&[("path", b"a/long"), ("SCHILY.xattr.user.x", b"y"), ("GNU.sparse.map", b"0,4"), ("GNU.sparse.size", b"9")])
            .file("a/f", b"data")
            .symlink("s", "..")
            .file("s/f", b"data")
            .tar();
        for (position, byte) in at {
            let length = tar.len();
            tar[position % length] = byte;
            // Correct the header's checksum, so that the damage reaches further checks.
            let start = position % length / 512 * 512;
            let mut header = tar::Header::from_byte_slice(&tar[start..start + 512]).clone();
            header.set_cksum();
            tar[start..start + 512].copy_from_slice(header.as_bytes());
        }
        let _ = target.unpack(&tar[..cut.min(tar.len())]);
        let _ = target.unpack(&tar);
    }
}

#[test]
fn deep_directories_do_not_exhaust_the_stack() {
    let target = Target::new();
    let deep = "d/".repeat(2000) + "f";
    let tar = Archive::new().pax(&[("path", deep.as_bytes())]).file("x", b"deep").tar();
    target.unpack(&tar).unwrap();
    assert!(Path::new(&target.root(&"d/".repeat(1000))).is_dir());
}
