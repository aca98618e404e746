//! Disk that loses its unsynced writes in a power cut: ext4 in a sparse file. Killed processes alone would
//! leave these writes in the page cache, which hides a missing `fsync`.

use crate::wait::wait_until;
use nix::{
    libc,
    mount::{MntFlags, umount2},
};
use std::{
    fs::{self, File},
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    path::PathBuf,
    process::Command,
};

const SIZE: u64 = 32 << 30;
/// `EXT4_IOC_SHUTDOWN`, and its flag for writing neither data nor the journal.
const SHUTDOWN: libc::Ioctl = libc::_IOR::<u32>(0x58, 125);
const NO_FLUSH: u32 = 2;

#[derive(Debug)]
pub(crate) struct VolatileDisk {
    image: PathBuf,
    directory: PathBuf,
}

fn run(command: &mut Command) -> String {
    let output = command.output().expect("the program can be run");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

impl VolatileDisk {
    /// Creates a disk, and mounts it at a new directory.
    pub(crate) fn create(directory: PathBuf) -> Self {
        let image = directory.with_extension("disk");
        fs::create_dir(&directory).expect("a directory can be created");
        File::create_new(&image).and_then(|file| file.set_len(SIZE)).expect("a file can be created");
        run(Command::new("mkfs.ext4").args(["-q", "-E", "lazy_journal_init"]).arg(&image));
        let disk = VolatileDisk { image, directory };
        disk.mount();
        disk
    }

    /// Mounts the disk, which must be unmounted.
    pub(crate) fn mount(&self) {
        // Until its last user has ended, the kernel would return the file system that was shut down.
        let list_devices = || run(Command::new("losetup").arg("--associated").arg(&self.image));
        wait_until("the disk is no longer in use", 120, list_devices, String::is_empty);
        run(Command::new("mount").args(["-o", "loop,noinit_itable"]).arg(&self.image).arg(&self.directory));
    }

    /// Discards all cached writes, and rejects further writes.
    pub(crate) fn cut_power(&self) {
        let root = File::open(&self.directory).expect("the directory can be opened");
        let [inner, outer] =
            [root.metadata(), self.image.metadata()].map(|found| found.expect("the file exists").dev());
        // Without the mount, the command would stop the file system of the real machine.
        assert_ne!(inner, outer, "{} is not mounted", self.directory.display());
        // SAFETY: the command only reads the flag.
        let result = unsafe { libc::ioctl(root.as_raw_fd(), SHUTDOWN, std::ptr::from_ref(&NO_FLUSH)) };
        assert_eq!(result, 0, "cannot shut the disk down: {}", std::io::Error::last_os_error());
    }
}

impl Drop for VolatileDisk {
    fn drop(&mut self) {
        // The agent may have mounted the directory on itself.
        while umount2(&self.directory, MntFlags::MNT_DETACH).is_ok() {}
    }
}
