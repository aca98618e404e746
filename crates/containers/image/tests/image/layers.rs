//! Unpacks valid layers and checks the files on disk.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use tar::{EntryType, Header};
use wharf_image::Digest;
use wharf_image::rootfs::unpack::{UnpackError, UnpackLimits, UnpackedLayer, unpack_layer};

use crate::support::archive::header;
use crate::support::{Archive, TestDirectory};

/// File capability in the kernel's format. It contains a line feed, which must not end the PAX record.
const CAPABILITY: &[u8] = b"\x01\0\0\x02\0\x04\0\0\0\0\0\0\0\0\0\0\n\0\0\0";

fn unpack(bytes: &[u8], target: &Path, lowers: &[PathBuf]) -> Result<UnpackedLayer, UnpackError> {
    fs::create_dir_all(target).unwrap();
    unpack_layer(bytes, target, lowers, UnpackLimits::default())
}

#[test]
fn preserves_attributes() {
    let directory = TestDirectory::new();
    let root = directory.join("root");
    let mut owned = header(b"suid", EntryType::Regular, 3);
    owned.set_mode(0o4755);
    owned.set_uid(1234);
    owned.set_gid(567);
    let device = |name: &[u8], kind, major, minor| {
        let mut device = header(name, kind, 0);
        device.set_device_major(major).unwrap();
        device.set_device_minor(minor).unwrap();
        device
    };
    let tar = Archive::new()
        .directory("./", 0o711)
        .directory("dir/", 0o1777)
        .file("dir/file", b"data")
        .hard_link("dir/other-name", "dir/file")
        .symlink("dir/link", "/absolute/../target")
        .raw(owned, b"suid"[..3].as_ref())
        .pax(&[
            ("SCHILY.xattr.security.capability", CAPABILITY),
            ("SCHILY.xattr.user.note", b"with\nnewline"),
            ("SCHILY.xattr.trusted.overlay.redirect", b"/elsewhere"),
            ("mtime", b"123.5"),
        ])
        .file("capable", b"x")
        .raw(device(b"null", EntryType::Char, 1, 3), b"")
        .raw(device(b"disk", EntryType::Block, 7, 9), b"")
        .entry(b"pipe", EntryType::Fifo, b"", 0o622, b"")
        .tar();
    let unpacked = unpack(&tar, &root, &[]).unwrap();
    // `dir/file` has 4 bytes, `suid` 3, and `capable` 1.
    assert_eq!((unpacked.diff_id, unpacked.entries, unpacked.bytes), (Digest::of(&tar), 10, 8));

    let stat = |name: &str| root.join(name).symlink_metadata().unwrap();
    assert_eq!(stat("").mode() & 0o7777, 0o711);
    assert_eq!(stat("dir").mode() & 0o7777, 0o1777);
    // `Archive` gives all entries this time.
    assert_eq!(stat("dir").mtime(), 1_000_000_000);
    assert_eq!(stat("dir/file").ino(), stat("dir/other-name").ino());
    assert_eq!(fs::read_link(root.join("dir/link")).unwrap(), Path::new("/absolute/../target"));
    assert_eq!(stat("dir/link").mtime(), 1_000_000_000);
    let suid = stat("suid");
    assert_eq!((suid.mode() & 0o7777, suid.uid(), suid.gid()), (0o4755, 1234, 567));
    assert_eq!((stat("capable").mtime(), stat("capable").mtime_nsec()), (123, 500_000_000));
    let get = |name: &str| xattr::get(root.join("capable"), name).unwrap();
    assert_eq!(get("security.capability").unwrap(), CAPABILITY);
    assert_eq!(get("user.note").unwrap(), b"with\nnewline");
    // Attributes of overlayfs would change how it merges the layers.
    assert_eq!(get("trusted.overlay.redirect"), None);
    assert!(stat("null").file_type().is_char_device());
    assert_eq!(stat("null").rdev(), rustix::fs::makedev(1, 3));
    assert!(stat("disk").file_type().is_block_device());
    assert!(stat("pipe").file_type().is_fifo());
    assert_eq!(stat("pipe").mode() & 0o7777, 0o622);
}

#[test]
fn empty_numbers_of_a_header_count_as_zero() {
    let directory = TestDirectory::new();
    let root = directory.join("root");
    let mut file = header(b"file", EntryType::Regular, 4);
    let fields = file.as_gnu_mut().unwrap();
    fields.uid = [0; 8];
    fields.gid = [0; 8];
    fields.mtime = [0; 12];
    let mut device = header(b"device", EntryType::Block, 0);
    let fields = device.as_gnu_mut().unwrap();
    fields.mode = [b' '; 8];
    fields.uid = [b' '; 8];
    fields.gid = [b' '; 8];
    fields.size = [b' '; 12];
    fields.dev_major = [b' '; 8];
    fields.dev_minor = [0; 8];
    unpack(&Archive::new().raw(file, b"data").raw(device, b"").tar(), &root, &[]).unwrap();

    assert_eq!(fs::read(root.join("file")).unwrap(), b"data");
    let stat = |name: &str| root.join(name).symlink_metadata().unwrap();
    let file = stat("file");
    let device = stat("device");
    assert_eq!((file.uid(), file.gid(), file.mtime(), file.mode() & 0o7777), (0, 0, 0, 0o644));
    assert_eq!((device.uid(), device.gid(), device.rdev(), device.mode() & 0o7777), (0, 0, 0, 0));
}

#[test]
fn later_entries_replace_earlier_ones() {
    let directory = TestDirectory::new();
    let root = directory.join("root");
    let tar = Archive::new()
        .file("a", b"old")
        .file("a", b"new")
        .directory("b/", 0o755)
        .file("b/inner", b"x")
        .file("b", b"now a file")
        .symlink("c", "a")
        .directory("c/", 0o700)
        .file("c/inner", b"y")
        .tar();
    unpack(&tar, &root, &[]).unwrap();
    assert_eq!(fs::read(root.join("a")).unwrap(), b"new");
    assert_eq!(fs::read(root.join("b")).unwrap(), b"now a file");
    assert_eq!(fs::read(root.join("c/inner")).unwrap(), b"y");
    assert!(root.join("c").symlink_metadata().unwrap().is_dir());
}

#[test]
fn converts_whiteouts_for_overlayfs() {
    let directory = TestDirectory::new();
    let low = directory.join("low");
    let root = directory.join("root");
    unpack(&Archive::new().directory("d/", 0o750).file("d/f", b"x").tar(), &low, &[]).unwrap();
    let tar = Archive::new()
        .file(".wh.gone", b"")
        .file("d/.wh..wh..opq", b"")
        // Such files of aufs are not whiteouts, and are ignored.
        .file(".wh..wh.plnk", b"")
        .file("stays", b"here")
        .file(".wh.stays", b"")
        .file(".wh.dir", b"")
        .directory("dir/", 0o755)
        .tar();
    unpack(&tar, &root, &[low]).unwrap();
    let gone = root.join("gone").symlink_metadata().unwrap();
    assert!(gone.file_type().is_char_device() && gone.rdev() == 0);
    let opaque = |name: &str| xattr::get(root.join(name), "trusted.overlay.opaque").unwrap();
    assert_eq!(opaque("d").as_deref(), Some(&b"y"[..]));
    assert_eq!(
        root.join("d").metadata().unwrap().mode() & 0o7777,
        0o750,
        "the mode is inherited from the layer below"
    );
    assert_eq!(fs::read(root.join("stays")).unwrap(), b"here");
    assert_eq!(
        opaque("dir").as_deref(),
        Some(&b"y"[..]),
        "a directory that replaces a whiteout hides the lower layers"
    );
    assert!(!root.join(".wh..wh.plnk").exists());
}

#[test]
fn an_opaque_root_hides_all_lower_layers() {
    let directory = TestDirectory::new();
    let low = directory.join("low");
    let root = directory.join("root");
    unpack(&Archive::new().file("a", b"1").file("b/c", b"2").file("d", b"3").tar(), &low, &[]).unwrap();
    unpack(&Archive::new().file(".wh..wh..opq", b"").file("a", b"new").file("b/e", b"").tar(), &root, &[low])
        .unwrap();
    assert_eq!(fs::read(root.join("a")).unwrap(), b"new");
    assert_eq!(xattr::get(root.join("b"), "trusted.overlay.opaque").unwrap().as_deref(), Some(&b"y"[..]));
    assert!(root.join("d").symlink_metadata().unwrap().file_type().is_char_device());
}

#[test]
fn ignores_whiteouts_in_the_lowest_layer() {
    let directory = TestDirectory::new();
    let root = directory.join("root");
    unpack(&Archive::new().file("d/.wh.x", b"").file("d/.wh..wh..opq", b"").tar(), &root, &[]).unwrap();
    assert!(!root.join("d/x").exists());
}

#[test]
fn copies_linked_files_of_lower_layers() {
    let directory = TestDirectory::new();
    let low = directory.join("low");
    let root = directory.join("root");
    let mut owned = header(b"bin/tool", EntryType::Regular, 4);
    owned.set_mode(0o4711);
    owned.set_uid(42);
    unpack(&Archive::new().raw(owned, b"tool").symlink("evil", "/etc/passwd").tar(), &low, &[]).unwrap();
    unpack(&Archive::new().hard_link("alias", "bin/tool").tar(), &root, std::slice::from_ref(&low)).unwrap();
    let alias = root.join("alias").metadata().unwrap();
    assert_eq!((alias.mode() & 0o7777, alias.uid()), (0o4711, 42));
    assert_eq!(fs::read(root.join("alias")).unwrap(), b"tool");
    let error = unpack(&Archive::new().hard_link("alias", "evil").tar(), &directory.join("other"), &[low]);
    assert!(error.unwrap_err().to_string().contains("not in the image"));
}

#[test]
fn keeps_extended_attributes_of_lower_layers() {
    let directory = TestDirectory::new();
    let low = directory.join("low");
    let root = directory.join("root");
    // Access control list in the kernel's format: version 2, then the tag, permissions and id of each entry.
    // User 7 may read everything.
    let entries = [(1u16, 7u16, u32::MAX), (2, 5, 7), (4, 5, u32::MAX), (16, 5, u32::MAX), (32, 0, u32::MAX)];
    let mut list = 2u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        list.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
    }
    let attributes: &[(&str, &[u8])] = &[
        ("SCHILY.xattr.system.posix_acl_access", &list),
        ("SCHILY.xattr.system.posix_acl_default", &list),
        ("SCHILY.xattr.user.note", b"low"),
    ];
    let tar = Archive::new()
        .pax(attributes)
        .directory("./", 0o750)
        .pax(attributes)
        .directory("kept/", 0o750)
        .pax(attributes)
        .directory("replaced/", 0o750)
        .pax(&[("SCHILY.xattr.security.capability", CAPABILITY)])
        .file("tool", b"x")
        .tar();
    unpack(&tar, &low, &[]).unwrap();
    let tar = Archive::new()
        .hard_link("alias", "tool")
        .file("kept/file", b"")
        .file("replaced/file", b"")
        // The directory's own entry has no attributes, and follows the directory's files.
        .directory("replaced/", 0o750)
        .tar();
    unpack(&tar, &root, &[low]).unwrap();

    let get = |name: &str, attribute: &str| xattr::get(root.join(name), attribute).unwrap();
    assert_eq!(get("alias", "security.capability").as_deref(), Some(CAPABILITY));
    for name in ["", "kept"] {
        assert_eq!(get(name, "user.note").as_deref(), Some(&b"low"[..]), "{name:?}");
        assert_eq!(get(name, "system.posix_acl_access").as_ref(), Some(&list), "{name:?}");
        assert_eq!(get(name, "system.posix_acl_default").as_ref(), Some(&list), "{name:?}");
    }
    for name in ["replaced", "kept/file"] {
        assert_eq!(get(name, "user.note"), None, "{name}");
        assert_eq!(get(name, "system.posix_acl_access"), None, "{name}");
    }
    assert_eq!(get("replaced", "system.posix_acl_default"), None);
}

#[test]
fn reads_long_names_in_gnu_and_pax_format() {
    let directory = TestDirectory::new();
    let root = directory.join("root");
    let long = format!("{}/{}", "d".repeat(120), "f".repeat(200));
    let gnu = [long.as_bytes(), b"\0"].concat();
    // Both entries have the short name `cut` in their header, and their real name in the header before it.
    let tar = Archive::new()
        .raw(header(b"././@LongLink", EntryType::GNULongName, gnu.len()), &gnu)
        .file("cut", b"gnu")
        .pax(&[("path", format!("{long}x").as_bytes()), ("linkpath", long.as_bytes())])
        .symlink("cut", "cut")
        .tar();
    unpack(&tar, &root, &[]).unwrap();
    assert_eq!(fs::read(root.join(&long)).unwrap(), b"gnu");
    assert_eq!(fs::read_link(root.join(format!("{long}x"))).unwrap(), Path::new(&long));
}

/// Returns a GNU sparse header: 512 bytes at 0, 2 bytes at 8192, and a size of 10,000 bytes.
fn gnu_sparse() -> Header {
    let mut sparse = header(b"sparse", EntryType::GNUSparse, 514);
    let gnu = sparse.as_gnu_mut().unwrap();
    for (slot, (offset, length)) in gnu.sparse.iter_mut().zip([(0u64, 512u64), (8192, 2), (10_000, 0)]) {
        slot.offset.copy_from_slice(format!("{offset:011o}\0").as_bytes());
        slot.numbytes.copy_from_slice(format!("{length:011o}\0").as_bytes());
    }
    gnu.realsize.copy_from_slice(format!("{:011o}\0", 10_000).as_bytes());
    sparse
}

#[test]
fn unpacks_sparse_files() {
    let directory = TestDirectory::new();
    let root = directory.join("root");
    let mut data = vec![1u8; 512];
    data.extend_from_slice(&[2, 2]);
    // In PAX format 1.0, the content starts with a map: the number of segments, and the offset and length of
    // each. It is filled up to a whole block.
    let mut map = b"2\n0\n512\n8192\n2\n".to_vec();
    map.resize(512, 0);
    let pax: &[(&str, &[u8])] = &[
        ("GNU.sparse.major", b"1"),
        ("GNU.sparse.minor", b"0"),
        ("GNU.sparse.name", b"pax-1.0"),
        ("GNU.sparse.realsize", b"10000"),
    ];
    let old_pax: &[(&str, &[u8])] = &[
        ("GNU.sparse.map", b"0,512,8192,2"),
        ("GNU.sparse.size", b"10000"),
        ("GNU.sparse.name", b"pax-0.1"),
    ];
    let tar = Archive::new()
        .raw(gnu_sparse(), &data)
        .pax(pax)
        .file("GNUSparseFile.0/x", &[map, data.clone()].concat())
        .pax(old_pax)
        .file("GNUSparseFile.1/x", &data)
        .file("after", b"still in step")
        .tar();
    unpack(&tar, &root, &[]).unwrap();
    let mut expected = vec![0u8; 10_000];
    expected[..512].fill(1);
    expected[8192..8194].fill(2);
    for name in ["sparse", "pax-1.0", "pax-0.1"] {
        assert_eq!(fs::read(root.join(name)).unwrap(), expected, "{name}");
    }
    assert_eq!(fs::read(root.join("after")).unwrap(), b"still in step");
}

#[test]
fn reads_archives_of_the_system_tar() {
    let directory = TestDirectory::new();
    let source = directory.join("source");
    fs::create_dir_all(source.join("deep/er")).unwrap();
    fs::write(source.join("deep/er").join("n".repeat(150)), b"long").unwrap();
    let hole = fs::File::create(source.join("hole")).unwrap();
    hole.set_len(1 << 20).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&hole, b"end", (1 << 20) - 3).unwrap();
    xattr::set(source.join("deep"), "user.x", b"y").unwrap();
    for format in ["gnu", "pax"] {
        let out = std::process::Command::new("tar")
            .args(["-c", "--format", format, "--sparse", "-C"])
            .arg(&source)
            .arg(".")
            .output()
            .expect("tar is installed");
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        let root = directory.join(format);
        unpack(&out.stdout, &root, &[]).unwrap();
        assert_eq!(fs::read(root.join("deep/er").join("n".repeat(150))).unwrap(), b"long");
        assert_eq!(fs::read(root.join("hole")).unwrap(), fs::read(source.join("hole")).unwrap());
    }
}

#[test]
fn enforces_limits() {
    let directory = TestDirectory::new();
    let tar = Archive::new().file("a", &[0; 1000]).file("b", &[0; 1000]).tar();
    let unpack_with_limits = |entries, bytes| {
        let target = tempfile::tempdir_in(directory.path()).unwrap();
        unpack_layer(&tar[..], target.path(), &[], UnpackLimits { entries, bytes })
    };
    assert!(unpack_with_limits(2, 2000).is_ok());
    assert!(matches!(unpack_with_limits(1, 2000), Err(UnpackError::Limit { what: "entries", limit: 1 })));
    assert!(matches!(unpack_with_limits(2, 1999), Err(UnpackError::Limit { what: "bytes", limit: 1999 })));
    let bomb = Archive::new().raw(header(b"x", EntryType::XHeader, 1 << 30), b"").tar();
    let text = unpack(&bomb, &directory.join("bomb"), &[]).unwrap_err().to_string();
    assert!(text.contains("header extension"), "{text}");
}
