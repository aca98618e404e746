//! Temporary directory that is unmounted and removed even if the test fails.

use std::path::{Path, PathBuf};

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use wharf_image::rootfs::mounts::{KernelMounter, Mounter};

/// Empty temporary directory.
pub(crate) struct TestDirectory(tempfile::TempDir);

impl TestDirectory {
    pub(crate) fn new() -> Self {
        assert!(
            rustix::process::geteuid().is_root(),
            "these tests require root, because they mount and change owners"
        );
        TestDirectory(tempfile::Builder::new().prefix("wharf-image-").tempdir().unwrap())
    }

    /// Creates a directory on a separate file system of this size in KiB.
    pub(crate) fn small(kib: u32) -> Self {
        let directory = TestDirectory::new();
        let options = std::ffi::CString::new(format!("size={kib}k")).unwrap();
        mount("tmpfs", directory.path(), "tmpfs", MountFlags::empty(), Some(options.as_c_str())).unwrap();
        directory
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn join(&self, name: &str) -> PathBuf {
        self.path().join(name)
    }

    /// Lists all files below a subdirectory, as relative paths.
    pub(crate) fn files(&self, name: &str) -> Vec<PathBuf> {
        let root = self.join(name);
        let entries = walkdir::WalkDir::new(&root).into_iter().map(Result::unwrap);
        let mut files: Vec<PathBuf> = entries
            .filter(|e| e.file_type().is_file())
            .map(|e| e.path().strip_prefix(&root).unwrap().to_owned())
            .collect();
        files.sort();
        files
    }
}

impl Drop for TestDirectory {
    fn drop(&mut self) {
        let mut mounted = KernelMounter.list(self.path()).unwrap_or_default();
        mounted.sort();
        for target in mounted.iter().rev() {
            let _ = unmount(target, UnmountFlags::DETACH);
        }
    }
}
