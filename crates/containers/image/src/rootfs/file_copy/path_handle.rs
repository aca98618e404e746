//! Replacement for `handle.rs` on systems without `O_PATH`, such as macOS. This handle holds only a path, so
//! it is not safe against concurrent changes. That suffices for the client, which packs the files of its own
//! user.

use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

/// File, directory, link or other directory entry.
#[derive(Debug)]
pub struct FileHandle {
    path: PathBuf,
    metadata: Metadata,
}

impl FileHandle {
    /// Inspects a file. A link at the end of the path is only followed if `follow` is set.
    ///
    /// # Errors
    /// If the file does not exist or cannot be inspected.
    pub fn open_local(path: &Path, follow: bool) -> io::Result<Self> {
        let metadata = if follow { path.metadata() } else { path.symlink_metadata() }?;
        Ok(FileHandle { path: path.to_owned(), metadata })
    }

    /// Inspects the entry `name` of this directory. Links are not followed.
    pub(crate) fn open_child(&self, name: &OsStr) -> io::Result<Self> {
        FileHandle::open_local(&self.path.join(name), /* follow */ false)
    }

    /// Returns the metadata, as read when the handle was created.
    #[must_use]
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Returns the path of the file.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.path.clone()
    }

    /// Duplicates the handle.
    #[cfg(not(target_os = "linux"))]
    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        Ok(FileHandle { path: self.path.clone(), metadata: self.metadata.clone() })
    }

    /// Returns the target of a symbolic link.
    ///
    /// # Errors
    /// If the file is not a symbolic link.
    pub fn read_link(&self) -> io::Result<PathBuf> {
        self.path.read_link()
    }

    /// Returns the names in this directory, sorted.
    pub(crate) fn list_names(&self) -> io::Result<Vec<OsString>> {
        let names = fs::read_dir(&self.path)?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.sort();
        Ok(names)
    }

    /// Returns false, because only Linux has file systems such as proc.
    pub fn is_virtual(&self) -> bool {
        false
    }

    /// Returns a number that differs between file systems.
    pub(super) fn mount_id(&self) -> Result<u64, Errno> {
        Ok(self.metadata.dev())
    }
}

#[cfg(test)]
mod tests {
    use super::super::handle;
    use super::*;

    #[test]
    fn shows_the_same_files_as_a_descriptor() {
        let top = tempfile::tempdir().unwrap();
        let link = top.path().join("link");
        fs::create_dir(top.path().join("directory")).unwrap();
        fs::write(top.path().join("directory/file"), "content").unwrap();
        std::os::unix::fs::symlink("none", top.path().join("directory/broken")).unwrap();
        std::os::unix::fs::symlink("directory", &link).unwrap();
        assert!(FileHandle::open_local(&link, false).unwrap().metadata().is_symlink());
        let found = FileHandle::open_local(&link, true).unwrap();
        let expected = handle::FileHandle::open_local(&link, true).unwrap();
        assert_eq!(found.list_names().unwrap(), ["broken", "file"]);
        for name in expected.list_names().unwrap() {
            let child = found.open_child(&name).unwrap();
            let expected = expected.open_child(&name).unwrap();
            assert_eq!(child.metadata().ino(), expected.metadata().ino());
            assert_eq!(child.read_link().ok(), expected.read_link().ok());
            assert_eq!(fs::read(child.path()).ok(), fs::read(expected.path()).ok());
            assert_eq!((child.is_virtual(), child.mount_id()), (expected.is_virtual(), found.mount_id()));
        }
    }
}
