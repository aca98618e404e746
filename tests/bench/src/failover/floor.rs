//! The fastest btrfs in a file that its settings allow, also those that a store cannot use. Nothing copies
//! it. It shows what no tuning of a standby's store can exceed.

use anyhow::{Context, Result, ensure};
use nix::mount::{MntFlags, umount2};
use std::process::Command;
use tempfile::TempDir;
use wharf_tests::find_clusters_directory;

/// The file is written in full, so that the disk's own file system allocates nothing later. The metadata has
/// the smallest blocks and no second copy.
const SCRIPT: &str = r#"
dd if=/dev/zero of=image bs=4M count=256 conv=fsync status=none
mkfs.btrfs --quiet --nodiscard --metadata single --nodesize "$(getconf PAGESIZE)" image
mkdir mount
mount -t btrfs -o loop,noatime,nodiscard,nodatacow image mount
losetup --direct-io=on "$(findmnt --noheadings --output SOURCE "$PWD/mount")"
install -d -o nobody mount/data
"#;

pub(super) struct Floor {
    directory: TempDir,
}

impl Floor {
    /// Creates and mounts the file system, on the disk that has the nodes' volumes.
    pub(super) fn create() -> Result<Self> {
        let floor = Floor { directory: tempfile::tempdir_in(find_clusters_directory())? };
        let output = Command::new("sh").args(["-ec", SCRIPT]).current_dir(&floor.directory).output();
        let output = output.context("cannot run sh")?;
        ensure!(
            output.status.success(),
            "cannot create a btrfs, which needs root, 1 GiB and the package btrfs-progs: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(floor)
    }

    /// Returns the directory for the databases.
    pub(super) fn locate_data(&self) -> String {
        self.directory.path().join("mount/data").display().to_string()
    }
}

impl Drop for Floor {
    fn drop(&mut self) {
        // This fails if the script has ended before the mount.
        let _ = umount2(&self.directory.path().join("mount"), MntFlags::MNT_DETACH);
    }
}
