//! Measures the sizes of unpacked layers. A layer never changes, so its size is cached under its chain ID,
//! the digest that identifies it.

use std::collections::{HashMap, HashSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use parking_lot::Mutex;
use walkdir::WalkDir;

use crate::filesystem::fs_error::Context;
use crate::formats::digest::Digest;
use crate::images::{Images, ImagesError};
use crate::storage::snapshot::SnapshotError;

/// Measured sizes in bytes, by chain ID.
#[derive(Default)]
pub(crate) struct LayerSizes(Mutex<HashMap<Digest, u64>>);

impl Images {
    /// Returns the size of the files in each of these unpacked layers, in bytes.
    ///
    /// # Errors
    /// If a layer is not unpacked or cannot be read.
    pub async fn layer_sizes(&self, chain_ids: &[Digest]) -> Result<Vec<u64>, ImagesError> {
        // If all sizes are cached, no thread is needed. One missing size makes the collected result `None`.
        let cached_sizes: Option<Vec<u64>> = {
            let sizes = self.inner.layer_sizes.0.lock();
            chain_ids.iter().map(|id| sizes.get(id).copied()).collect()
        };
        if let Some(sizes) = cached_sizes {
            return Ok(sizes);
        }
        let chain_ids = chain_ids.to_vec();
        self.with_stores(move |inner| {
            let snapshots = inner.require_snapshots()?;
            let measure = |id: &Digest| -> Result<u64, ImagesError> {
                let cached_size = inner.layer_sizes.0.lock().get(id).copied();
                if let Some(size) = cached_size {
                    return Ok(size);
                }
                let mut size = 0;
                // One chain ID gives exactly one path.
                for path in snapshots.layer_paths(&[*id])? {
                    size += measure_files(&path).context("measure", &path).map_err(SnapshotError::from)?;
                }
                inner.layer_sizes.0.lock().insert(*id, size);
                Ok(size)
            };
            chain_ids.iter().map(measure).collect()
        })
        .await
    }
}

/// Returns the total size of the regular files in a directory. A file with several names counts once.
pub fn measure_files(directory: &Path) -> io::Result<u64> {
    let mut size = 0;
    // Files with several hard links that were counted already, by device and inode.
    let mut linked = HashSet::new();
    for entry in WalkDir::new(directory) {
        let metadata = match entry.and_then(|entry| entry.metadata()) {
            Ok(metadata) => metadata,
            // The file was removed in the meantime.
            Err(error) if error.io_error().is_some_and(|e| e.kind() == io::ErrorKind::NotFound) => continue,
            Err(error) => return Err(error.into()),
        };
        if metadata.is_file() && (metadata.nlink() == 1 || linked.insert((metadata.dev(), metadata.ino()))) {
            size += metadata.len();
        }
    }
    Ok(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_with_several_names_count_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        std::fs::create_dir(path("sub")).unwrap();
        std::fs::write(path("a"), [1; 1000]).unwrap();
        std::fs::hard_link(path("a"), path("sub/b")).unwrap();
        std::fs::write(path("sub/c"), [1; 10]).unwrap();
        std::os::unix::fs::symlink("a", path("d")).unwrap();
        assert_eq!(measure_files(directory.path()).unwrap(), 1010);
        assert!(measure_files(&path("missing")).is_ok_and(|size| size == 0));
    }
}
