//! Copies of an image's directory to an empty volume.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use wharf_image::rootfs::file_copy::{FileHandle, IdMaps, fill_if_empty};

use crate::support::TestDirectory;

/// Capability `net_bind_service`, in the format for the initial user namespace.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Creates the directory of an image with the files `a` and `sub/b`, and an empty volume.
fn create_directories(directory: &TestDirectory) -> (PathBuf, PathBuf) {
    let image = directory.join("image");
    let volume = directory.join("volume");
    fs::create_dir_all(image.join("sub")).unwrap();
    fs::create_dir(&volume).unwrap();
    for file in ["a", "sub/b"] {
        fs::write(image.join(file), "image").unwrap();
    }
    (image, volume)
}

fn fill(image: &Path, volume: &Path, ids: &IdMaps) -> std::io::Result<()> {
    fill_if_empty(&FileHandle::open_local(image, false)?, &File::open(volume)?, ids)
}

fn list(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn owners_modes_times_attributes_and_links_are_copied() {
    let directory = TestDirectory::new();
    let (image, volume) = create_directories(&directory);
    fs::hard_link(image.join("a"), image.join("sub/same")).unwrap();
    symlink("/nowhere", image.join("link")).unwrap();
    lchown(image.join("link"), Some(100_007), Some(100_008)).unwrap();
    let modes = [("a", 0o4750), ("sub", 0o2550), ("", 0o710)];
    for (name, mode) in modes {
        let path = image.join(name);
        lchown(&path, Some(100_007), Some(100_008)).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        xattr::set(&path, "user.note", name.as_bytes()).unwrap();
        File::open(&path).unwrap().set_modified(UNIX_EPOCH + Duration::new(1000, 5)).unwrap();
    }
    // The capability belongs to the container's user namespace: the format has the number 3, and ends with
    // its root user.
    let mapped = [&[1, 0, 0, 3], &CAPABILITY[4..], &100_000u32.to_le_bytes()].concat();
    xattr::set(image.join("a"), "security.capability", &mapped).unwrap();
    fill(&image, &volume, &IdMaps::of_range(100_000, 65_536)).unwrap();
    assert_eq!(list(&volume), ["a", "link", "sub"]);
    let stat = |name: &str| fs::symlink_metadata(volume.join(name)).unwrap();
    for (name, mode) in modes {
        let copy = stat(name);
        let found = (copy.uid(), copy.gid(), copy.mode() & 0o7777, copy.mtime(), copy.mtime_nsec());
        assert_eq!(found, (7, 8, mode, 1000, 5), "{name}");
        assert_eq!(xattr::get(volume.join(name), "user.note").unwrap().unwrap(), name.as_bytes());
    }
    assert_eq!(xattr::get(volume.join("a"), "security.capability").unwrap().unwrap(), CAPABILITY);
    assert_eq!(stat("a").ino(), stat("sub/same").ino());
    let link_time = fs::symlink_metadata(image.join("link")).unwrap().modified().unwrap();
    assert_eq!((stat("link").uid(), stat("link").modified().unwrap()), (7, link_time));
}

#[test]
fn a_directory_with_content_stays_unchanged() {
    let directory = TestDirectory::new();
    let (image, volume) = create_directories(&directory);
    lchown(&image, Some(7), None).unwrap();
    // The name only resembles the name of a copy.
    fs::create_dir(volume.join(".wharf-copy-mine")).unwrap();
    fill(&image, &volume, &IdMaps::default()).unwrap();
    assert_eq!(list(&volume), [".wharf-copy-mine"]);
    assert_eq!(fs::metadata(&volume).unwrap().uid(), 0);
}

#[test]
fn a_copy_that_a_crash_has_interrupted_is_repeated() {
    let directory = TestDirectory::new();
    let (image, volume) = create_directories(&directory);
    let incomplete = volume.join(format!(".wharf-copy-{:032x}", 7));
    fs::create_dir(&incomplete).unwrap();
    fs::write(incomplete.join("a"), "ima").unwrap();
    fill(&image, &volume, &IdMaps::default()).unwrap();
    assert_eq!(list(&volume), ["a", "sub"]);
    assert_eq!(fs::read_to_string(volume.join("a")).unwrap(), "image");
}

#[test]
fn a_complete_copy_is_moved_into_place_after_a_crash_and_replaces_nothing() {
    let directory = TestDirectory::new();
    let (image, volume) = create_directories(&directory);
    let complete = volume.join(".wharf-copy-complete");
    fs::rename(&image, &complete).unwrap();
    fs::create_dir(&image).unwrap();
    fs::write(volume.join("a"), "user").unwrap();
    fill(&image, &volume, &IdMaps::default()).unwrap();
    assert_eq!(list(&volume), ["a", "sub"]);
    assert_eq!(fs::read_to_string(volume.join("a")).unwrap(), "user");
    assert_eq!(fs::read_to_string(volume.join("sub/b")).unwrap(), "image");

    // A link with the name of a copy is not followed.
    fs::write(image.join("outside"), "").unwrap();
    symlink(&image, &complete).unwrap();
    fill(&image, &volume, &IdMaps::default()).unwrap();
    assert_eq!(list(&image), ["outside"]);
}

#[test]
fn limits_of_file_systems_leave_no_partial_copy() {
    let directory = TestDirectory::new();
    let (image, volume) = create_directories(&directory);
    fs::write(image.join("large"), [1; 100_000]).unwrap();
    xattr::set(image.join("a"), "user.note", b"n").unwrap();
    let fill_mounted = |kind: &str, flags, options: &std::ffi::CStr| {
        mount(kind, &volume, kind, flags, options).unwrap();
        let result = (fill(&image, &volume, &IdMaps::default()).is_ok(), list(&volume).len());
        unmount(&volume, UnmountFlags::DETACH).unwrap();
        result
    };
    assert_eq!(fill_mounted("tmpfs", MountFlags::empty(), c"size=64k"), (false, 0), "too small");
    assert_eq!(fill_mounted("tmpfs", MountFlags::RDONLY, c""), (true, 0), "read-only");
    assert_eq!(fill_mounted("ramfs", MountFlags::empty(), c""), (true, 3), "without extended attributes");
}

#[test]
fn a_new_disk_is_empty_unless_a_check_has_found_files() {
    for (found, expected) in [(None, &["a", "lost+found", "sub"][..]), (Some("#12"), &["lost+found"])] {
        let directory = TestDirectory::new();
        let (image, volume) = create_directories(&directory);
        fs::create_dir(volume.join("lost+found")).unwrap();
        if let Some(name) = found {
            fs::write(volume.join("lost+found").join(name), "data").unwrap();
        }
        fill(&image, &volume, &IdMaps::default()).unwrap();
        assert_eq!(list(&volume), expected);
    }
}
