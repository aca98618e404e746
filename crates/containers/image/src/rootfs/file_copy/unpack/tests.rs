//! Unpacks valid and hostile archives.

use super::super::{FileHandle, IdMaps, MountedContent, pack};
use super::*;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use tar::{Builder, EntryType, Header};

fn entry(builder: &mut Builder<Vec<u8>>, kind: EntryType, name: &str, link: &str, data: &[u8], mode: u32) {
    let mut header = Header::new_gnu();
    // The names are written directly, because the functions of the `tar` crate reject hostile names.
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_mtime(1_000_000);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(data.len() as u64);
    header.set_cksum();
    builder.append(&header, data).unwrap();
}

fn archive(entries: &[(EntryType, &str, &str, &[u8])]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (kind, name, link, data) in entries {
        entry(&mut builder, *kind, name, link, data, 0o4755);
    }
    builder.into_inner().unwrap()
}

fn unpack_to(directory: &Path, bytes: &[u8], mapping: &NameMapping) -> Result<(), CopyError> {
    // The target directory is a path in the root. The empty path is the root itself.
    unpack(bytes, &Root::open_directory(directory).unwrap(), b"", mapping, Ownership::Caller)
}

fn unchanged_names() -> NameMapping {
    NameMapping::AddPrefix(Vec::new())
}

#[test]
fn malicious_archives_cannot_leave_the_root() {
    let outer = tempfile::tempdir().unwrap();
    let inner = outer.path().join("inner");
    fs::create_dir(&inner).unwrap();
    let file = EntryType::Regular;
    assert!(unpack_to(&inner, &archive(&[(file, "../up", "", b"x")]), &unchanged_names()).is_err());
    assert!(unpack_to(&inner, &archive(&[(file, "a/../../up", "", b"x")]), &unchanged_names()).is_err());
    // Neither a link in the archive nor an existing link can lead out of the root.
    let up = outer.path().to_str().unwrap();
    let through = [(EntryType::Symlink, "way", up, &b""[..]), (file, "way/out", "", b"x")];
    let message = unpack_to(&inner, &archive(&through), &unchanged_names()).unwrap_err().to_string();
    assert!(message.contains("symbolic link"), "{message}");
    symlink(outer.path(), inner.join("old")).unwrap();
    assert!(unpack_to(&inner, &archive(&[(file, "old/out", "", b"x")]), &unchanged_names()).is_err());
    // A file replaces the link itself, not the link's target.
    symlink(outer.path().join("victim"), inner.join("link")).unwrap();
    fs::write(outer.path().join("victim"), "whole").unwrap();
    unpack_to(&inner, &archive(&[(file, "link", "", b"new")]), &unchanged_names()).unwrap();
    assert_eq!(fs::read(outer.path().join("victim")).unwrap(), b"whole");
    assert!(
        unpack_to(&inner, &archive(&[(EntryType::Link, "hard", "../victim", b"")]), &unchanged_names())
            .is_err()
    );
    assert!(
        unpack_to(&inner, &archive(&[(EntryType::Link, "hard", "old/victim", b"")]), &unchanged_names())
            .is_err()
    );
    assert!(unpack_to(&inner, &archive(&[(EntryType::Char, "null", "", b"")]), &unchanged_names()).is_err());
    // `ReplaceFirst` replaces any name in the archive, so the archive cannot choose the name of the file.
    unpack_to(&inner, &archive(&[(file, "evil", "", b"x")]), &NameMapping::ReplaceFirst(b"asked".to_vec()))
        .unwrap();
    assert!(inner.join("asked").exists() && !inner.join("evil").exists());
    assert_eq!(inner.join("asked").metadata().unwrap().mode() & 0o7777, 0o755, "without the set-user-ID bit");
    let names: Vec<_> = fs::read_dir(outer.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
    // Only `inner` and `victim`.
    assert_eq!(names.len(), 2, "{names:?}");
}

#[test]
fn an_archive_can_end_without_padding() {
    let directory = tempfile::tempdir().unwrap();
    let file = EntryType::Regular;
    let archive_bytes = archive(&[(file, "a", "", &[1; 512]), (file, "b", "", &[2; 700])]);
    // Each of the two entries has a header of 512 bytes.
    for (end, expected) in [(3 * 512 + 699, false), (3 * 512 + 700, true), (3 * 512 + 800, true)] {
        let unpacked = unpack_to(directory.path(), &archive_bytes[..end], &unchanged_names());
        assert_eq!(unpacked.is_ok(), expected, "{end}: {unpacked:?}");
    }
    assert_eq!(fs::read(directory.path().join("b")).unwrap(), [2; 700]);
}

#[test]
fn rejects_corrupt_archives() {
    let directory = tempfile::tempdir().unwrap();
    let archive_bytes = archive(&[(EntryType::Regular, "a", "", &[7; 3000])]);
    // Two positions in the header, which has 512 bytes, and two in the data.
    for cut in [1, 511, 700, 2000] {
        assert!(unpack_to(directory.path(), &archive_bytes[..cut], &unchanged_names()).is_err(), "{cut}");
    }
    assert!(unpack_to(directory.path(), &[1; 1024], &unchanged_names()).is_err());
}

#[test]
fn unpacks_a_packed_tree() {
    let from = tempfile::tempdir().unwrap();
    let tree = from.path().join("tree");
    fs::create_dir_all(tree.join("a/b")).unwrap();
    fs::write(tree.join("a/b/file"), vec![3; 70_000]).unwrap();
    fs::write(tree.join(".wh.file"), "no whiteout").unwrap();
    fs::hard_link(tree.join("a/b/file"), tree.join("z")).unwrap();
    symlink("/nowhere", tree.join("link")).unwrap();
    fs::set_permissions(tree.join("a"), fs::Permissions::from_mode(0o750)).unwrap();
    let packed = |name: &str| {
        let mut bytes = Vec::new();
        let node = FileHandle::open_local(&tree, false).unwrap();
        pack(node, Path::new(name), &IdMaps::default(), MountedContent::Included, &mut bytes).unwrap();
        bytes
    };
    let to = tempfile::tempdir().unwrap();
    unpack_to(to.path(), &packed("tree"), &NameMapping::ReplaceFirst(b"copy".to_vec())).unwrap();
    let copy = to.path().join("copy");
    assert_eq!(fs::read(copy.join("a/b/file")).unwrap(), vec![3; 70_000]);
    assert_eq!(fs::metadata(copy.join("z")).unwrap().nlink(), 2);
    assert_eq!(fs::read_link(copy.join("link")).unwrap(), Path::new("/nowhere"));
    assert_eq!(fs::metadata(copy.join("a")).unwrap().mode() & 0o7777, 0o750);
    assert_eq!(fs::read(copy.join(".wh.file")).unwrap(), b"no whiteout");
    let times = |path: &Path| fs::metadata(path).unwrap().mtime();
    assert_eq!(times(&copy.join("a")), times(&tree.join("a")));
    // The contents only, into a new directory.
    unpack_to(to.path(), &packed("./"), &NameMapping::AddPrefix(b"more".to_vec())).unwrap();
    assert_eq!(fs::metadata(to.path().join("more/z")).unwrap().len(), 70_000);
    // Files and directories do not replace each other.
    fs::write(to.path().join("plain"), "").unwrap();
    assert!(unpack_to(to.path(), &packed("tree"), &NameMapping::ReplaceFirst(b"plain".to_vec())).is_err());
    let file = archive(&[(EntryType::Regular, "copy", "", b"x")]);
    assert!(unpack_to(to.path(), &file, &unchanged_names()).is_err());
}

#[test]
fn files_inherit_no_access_control_list_from_their_unpacked_directory() {
    const ACCESS_ACL: &str = "system.posix_acl_access";
    let default_acl = std::str::from_utf8(DEFAULT_ACL).unwrap();
    // In the kernel's format: version 2, then the tag, permissions and id of each entry. User 7 may read
    // everything.
    let list: Vec<u8> =
        [(1u16, 7u16, u32::MAX), (2, 5, 7), (4, 5, u32::MAX), (16, 5, u32::MAX), (32, 0, u32::MAX)]
            .iter()
            .flat_map(|(tag, permissions, id)| {
                [&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat()
            })
            .collect();
    let list = [&2u32.to_le_bytes()[..], &list].concat();
    let from = tempfile::tempdir().unwrap();
    let tree = from.path().join("tree");
    fs::create_dir(&tree).unwrap();
    fs::write(tree.join("file"), "x").unwrap();
    xattr::set(&tree, default_acl, &list).unwrap();
    let mut bytes = Vec::new();
    let node = FileHandle::open_local(&tree, false).unwrap();
    pack(node, Path::new("tree"), &IdMaps::default(), MountedContent::Included, &mut bytes).unwrap();

    let to = tempfile::tempdir().unwrap();
    let copy = to.path().join("copy");
    let layer = to.path().join("layer");
    fs::create_dir(&copy).unwrap();
    fs::create_dir(&layer).unwrap();
    unpack(&bytes[..], &Root::open_directory(&copy).unwrap(), b"", &unchanged_names(), Ownership::Archive)
        .unwrap();
    crate::rootfs::unpack::unpack_layer(
        &bytes[..],
        &layer,
        &[],
        crate::rootfs::unpack::UnpackLimits::default(),
    )
    .unwrap();
    for unpacked in [copy.join("tree"), layer.join("tree")] {
        assert_eq!(xattr::get(&unpacked, default_acl).unwrap().as_ref(), Some(&list));
        assert_eq!(xattr::get(unpacked.join("file"), ACCESS_ACL).unwrap(), None);
    }
}

#[test]
fn replacing_a_file_keeps_its_hard_links_unchanged() {
    let to = tempfile::tempdir().unwrap();
    fs::write(to.path().join("a"), "old and long").unwrap();
    fs::hard_link(to.path().join("a"), to.path().join("b")).unwrap();
    unpack_to(to.path(), &archive(&[(EntryType::Regular, "a", "", b"new")]), &unchanged_names()).unwrap();
    assert_eq!(fs::read(to.path().join("a")).unwrap(), b"new");
    assert_eq!(fs::read(to.path().join("b")).unwrap(), b"old and long");
}
