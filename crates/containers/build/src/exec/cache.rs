//! The build cache: the result of each build step, by its cache key. Each result is a small file `KEY.json`
//! that refers to the step's layer. The layer itself is in the image store.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use wharf_files::{Durability, write_atomically};
use wharf_image::formats::manifest::Descriptor;
use wharf_image::{CreatedLayer, Digest};

/// Largest number of records that are kept when the cache is opened. The least recently used ones are
/// removed.
const MAX_RECORDS: usize = 20_000;

/// Stored result of a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Layer, or `None` if the step changed no files.
    pub layer: Option<RecordedLayer>,
    /// Creation time (RFC 3339).
    pub created: String,
}

/// Layer in a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedLayer {
    /// Compressed layer.
    pub blob: Descriptor,
    /// Digest of the uncompressed layer.
    pub diff_id: Digest,
}

impl Record {
    pub(crate) fn new(layer: Option<&CreatedLayer>, created: &str) -> Self {
        Record {
            layer: layer.map(|layer| RecordedLayer { blob: layer.blob.clone(), diff_id: layer.diff_id }),
            created: created.to_owned(),
        }
    }

    pub(crate) fn layer(&self) -> Option<CreatedLayer> {
        self.layer.as_ref().map(|layer| CreatedLayer { blob: layer.blob.clone(), diff_id: layer.diff_id })
    }
}

/// All records. They are also kept in memory for reading.
pub(crate) struct Cache {
    directory: PathBuf,
    records: RwLock<BTreeMap<Digest, Arc<Record>>>,
}

impl Cache {
    /// Reads all records. Deletes damaged files, and the least recently used records beyond `MAX_RECORDS`.
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let mut found = Vec::new();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            let key = path.file_stem().and_then(|stem| format!("sha256:{}", stem.to_str()?).parse().ok());
            let record = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
            match (key, record) {
                (Some(key), Some(record)) => {
                    let used = fs::metadata(&path)?.modified()?;
                    found.push((used, key, Arc::new(record)));
                }
                // A file that cannot be parsed is incomplete after a crash. It is removed, and its step runs
                // again.
                _ => fs::remove_file(&path)?,
            }
        }
        // The most recently used records come first.
        found.sort_by_key(|(used, ..)| std::cmp::Reverse(*used));
        let cache = Cache { directory: directory.to_owned(), records: RwLock::default() };
        for (i, (_, key, record)) in found.into_iter().enumerate() {
            if i < MAX_RECORDS {
                cache.records.write().insert(key, record);
            } else {
                fs::remove_file(cache.path(&key))?;
            }
        }
        Ok(cache)
    }

    fn path(&self, key: &Digest) -> PathBuf {
        self.directory.join(format!("{}.json", key.hex()))
    }

    pub(crate) fn get(&self, key: &Digest) -> Option<Arc<Record>> {
        let record = self.records.read().get(key).cloned()?;
        // The modification time records the last use. It only affects which records `open` removes, so a
        // failure is ignored.
        let _ = fs::File::open(self.path(key)).and_then(|file| file.set_modified(SystemTime::now()));
        Some(record)
    }

    pub(crate) fn insert(&self, key: Digest, record: Record) -> io::Result<()> {
        write_atomically(&self.path(&key), &serde_json::to_vec(&record)?, 0o600, Durability::None)?;
        self.records.write().insert(key, Arc::new(record));
        Ok(())
    }

    /// Removes a record that is unusable, because its layer is no longer available.
    pub(crate) fn remove(&self, key: &Digest) {
        self.records.write().remove(key);
        // A failure is harmless: the record comes back at the next start, and is then found to be unusable
        // again.
        let _ = fs::remove_file(self.path(key));
    }
}
