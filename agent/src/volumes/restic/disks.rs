//! Finds out whether a repository in a directory would be lost together with the data.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{major, minor};
use wharf_files::mount_table::read_mounts;

/// Storage whose failure takes a directory with it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Storage {
    /// File system with this device number.
    FileSystem(u64),
    /// Whole disk, by its directory in `/sys`.
    Disk(PathBuf),
    /// Pool of ZFS, whose data sets have different device numbers.
    Pool(String),
}

/// Returns whether two directories are in one file system, or on one disk. Blocks.
pub(crate) fn share_disk(first: &Path, second: &Path) -> bool {
    !list_storage(first).is_disjoint(&list_storage(second))
}

/// What cannot be read is left out, which at worst costs a warning.
fn list_storage(directory: &Path) -> BTreeSet<Storage> {
    let mut found = BTreeSet::new();
    // The directory of the volumes is created with the first one.
    let Some(directory) = directory.ancestors().find_map(|path| path.canonicalize().ok()) else {
        return found;
    };
    if let Ok(metadata) = directory.metadata() {
        found.insert(Storage::FileSystem(metadata.dev()));
        add_disks_of_device(metadata.dev(), &mut found);
    }
    // Each subvolume of btrfs has a device number of its own, so only the mount names the disk.
    let mounts = read_mounts("self").unwrap_or_default().into_iter();
    let around = mounts.filter(|mount| directory.starts_with(&mount.mount_point));
    let Some(mount) = around.max_by_key(|mount| mount.mount_point.as_os_str().len()) else { return found };
    if mount.fs_type == "zfs" {
        found.extend(mount.source.split('/').next().map(|pool| Storage::Pool(pool.to_owned())));
    } else if mount.source.starts_with("/dev/")
        && let Ok(source) = fs::metadata(&mount.source)
        && source.file_type().is_block_device()
    {
        add_disks_of_device(source.rdev(), &mut found);
    }
    found
}

fn add_disks_of_device(device: u64, found: &mut BTreeSet<Storage>) {
    add_disks(Path::new(&format!("/sys/dev/block/{}:{}", major(device), minor(device))), found);
}

/// Adds the disks below a block device, which may be a partition or a mapping such as a volume of LVM.
fn add_disks(device: &Path, found: &mut BTreeSet<Storage>) {
    let Ok(mut device) = device.canonicalize() else { return };
    if device.join("partition").exists() {
        device.pop();
    }
    let lower = Vec::from_iter(fs::read_dir(device.join("slaves")).into_iter().flatten().flatten());
    if found.insert(Storage::Disk(device)) {
        for entry in lower {
            add_disks(&entry.path(), found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_of_one_storage_share_a_disk() {
        let directory = tempfile::tempdir().unwrap();
        assert!(share_disk(directory.path(), &directory.path().join("volumes/missing")));
        assert!(!share_disk(directory.path(), Path::new("/proc")));
    }
}
