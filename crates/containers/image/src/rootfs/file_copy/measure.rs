//! Counts the files in a directory tree and their size.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::pack::{FileSink, MountedContent, walk};
use super::{CopyError, FileHandle};

/// Number and size of the files in a directory tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TreeSize {
    /// Number of files of all types.
    pub files: u64,
    /// Allocated bytes of regular files, without holes.
    pub bytes: u64,
}

/// Counts the files in `start` and their size.
///
/// # Errors
/// If a directory cannot be read.
pub fn measure_tree(start: FileHandle) -> Result<TreeSize, CopyError> {
    let mut size = TreeSize::default();
    walk(start, Path::new("./"), MountedContent::Included, &mut size)?;
    Ok(size)
}

impl FileSink for TreeSize {
    fn add(&mut self, file: &FileHandle, _name: &Path) -> io::Result<()> {
        let metadata = file.metadata();
        self.files += 1;
        if metadata.is_file() {
            // A file with holes occupies less than its length. `blocks` counts units of 512 bytes on every
            // file system.
            self.bytes += metadata.len().min(metadata.blocks().saturating_mul(512));
        }
        Ok(())
    }

    /// Is never called, because `measure_tree` skips no mounts.
    fn add_mount_point(&mut self, _name: &Path) -> io::Result<()> {
        Ok(())
    }
}
