//! Stores the records of local images: the name, the digests and the settings of each image. They are kept in
//! memory and in one small file each.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::RwLock;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, utimensat};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::sync::watch;
use wharf_files::{Durability, if_exists, sync_parent, write_atomically};

use crate::filesystem::fs_error::{Context, FsError};
use crate::formats::config::{ConfigFile, ImageConfig};
use crate::formats::digest::Digest;
use crate::formats::manifest::{Descriptor, MAX_DOCUMENT_SIZE, Manifest};
use crate::formats::platform::Platform;
use crate::formats::reference::ImageName;

/// Local image with all its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageRecord {
    /// Name under which the image was requested.
    pub name: ImageName,
    /// Digest that the name referred to in the registry: an index or the manifest.
    pub target: Digest,
    /// Manifest for [`ImageRecord::platform`].
    pub manifest: Descriptor,
    /// Digest of the configuration, which is Docker's image ID.
    pub config_digest: Digest,
    /// Platform of the image.
    pub platform: Platform,
    /// Blobs of the layers, lowest first.
    pub layers: Vec<Descriptor>,
    /// Chain IDs of the layers, lowest first. A chain ID identifies an unpacked layer together with all
    /// layers below it.
    pub chain_ids: Vec<Digest>,
    /// Set if the layers are unpacked, so that containers can be started from the image.
    pub unpacked: bool,
    /// Build time, RFC 3339, if it is known.
    pub created: Option<String>,
    /// Time when the image was stored, in seconds since 1970.
    pub stored_at: u64,
    /// Settings for running the image.
    pub config: ImageConfig,
    /// Set if other nodes may download the image from this node. Images that users of the node's own Docker
    /// socket have stored are not offered.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_offered: bool,
}

impl ImageRecord {
    /// Creates the record of an image for one platform that is stored now. Its layers count as not unpacked.
    pub(crate) fn new(
        name: ImageName,
        descriptor: Descriptor,
        manifest: Manifest,
        config: ConfigFile,
    ) -> Self {
        ImageRecord {
            name,
            target: descriptor.digest,
            manifest: descriptor,
            config_digest: manifest.config.digest,
            platform: config.platform().unwrap_or_else(Platform::host),
            layers: manifest.layers,
            chain_ids: config.chain_ids(),
            unpacked: false,
            created: config.created,
            stored_at: unix_time(),
            config: config.config,
            is_offered: false,
        }
    }

    /// Returns the record of the same image under another name, stored now. The new name is not offered to
    /// other nodes.
    pub(crate) fn with_name(&self, name: ImageName) -> Self {
        ImageRecord { name, stored_at: unix_time(), is_offered: false, ..self.clone() }
    }

    /// Returns the compressed size of all layers, in bytes.
    pub fn size(&self) -> u64 {
        self.layers.iter().map(|l| l.size).sum()
    }

    /// Returns the digests of all blobs of the image.
    pub fn blobs(&self) -> impl Iterator<Item = Digest> + '_ {
        [self.target, self.manifest.digest, self.config_digest]
            .into_iter()
            .chain(self.layers.iter().map(|l| l.digest))
    }
}

/// Errors of the image store.
#[derive(Debug, Clone, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum StoreError {
    /// A file operation failed.
    #[error(transparent)]
    Fs(#[from] FsError),
    /// A record cannot be encoded as JSON.
    #[error("cannot write the record of image {name}: {cause}")]
    Encode { name: String, cause: String },
}

/// Store of image records. Reads use only memory, except for [`ImageStore::used_at`].
#[derive(Debug)]
pub struct ImageStore {
    directory: PathBuf,
    records: RwLock<BTreeMap<ImageName, Arc<ImageRecord>>>,
    changes: watch::Sender<()>,
}

impl ImageStore {
    /// Opens the store in `directory`. Invalid records are skipped, so their images are pulled again.
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        fs::create_dir_all(directory).context("create", directory)?;
        let mut records = BTreeMap::new();
        for entry in fs::read_dir(directory).context("read", directory)? {
            let path = entry.context("read", directory)?.path();
            if path.extension().is_none_or(|e| e != "json") {
                // A process that crashed while writing a record has left this file.
                if_exists(fs::remove_file(&path)).context("remove", &path)?;
                continue;
            }
            let size = fs::metadata(&path).context("inspect", &path)?.len();
            if size <= MAX_DOCUMENT_SIZE
                && let Ok(record) =
                    serde_json::from_slice::<ImageRecord>(&fs::read(&path).context("read", &path)?)
            {
                records.insert(record.name.clone(), Arc::new(record));
            } else {
                tracing::warn!(path = %path.display(), "ignoring an invalid image record");
            }
        }
        Ok(ImageStore {
            directory: directory.to_owned(),
            records: RwLock::new(records),
            changes: watch::Sender::new(()),
        })
    }

    /// Returns the record with exactly this name.
    pub fn get(&self, name: &ImageName) -> Option<Arc<ImageRecord>> {
        self.records.read().get(name).cloned()
    }

    /// Returns a record whose manifest or index has this digest, and for which `is_suitable` returns true.
    pub fn find_by_digest(
        &self,
        digest: &Digest,
        is_suitable: impl Fn(&ImageRecord) -> bool,
    ) -> Option<Arc<ImageRecord>> {
        let records = self.records.read();
        records
            .values()
            .find(|r| (r.manifest.digest == *digest || r.target == *digest) && is_suitable(r))
            .cloned()
    }

    /// Lists all records, sorted by name.
    pub fn list(&self) -> Vec<Arc<ImageRecord>> {
        self.records.read().values().cloned().collect()
    }

    /// Stores a record and replaces an existing record with the same name.
    pub fn insert(&self, record: ImageRecord) -> Result<Arc<ImageRecord>, StoreError> {
        self.write(&mut self.records.write(), record)
    }

    /// Marks an image as offered to other nodes, and returns its updated record. If its name no longer refers
    /// to it, nothing changes, and `image` is returned.
    pub(crate) fn mark_offered(&self, image: Arc<ImageRecord>) -> Result<Arc<ImageRecord>, StoreError> {
        let mut records = self.records.write();
        let current = match records.get(&image.name) {
            Some(current) if current.manifest == image.manifest => current.clone(),
            // The name was removed, or refers to another image by now.
            _ => return Ok(image),
        };
        if current.is_offered {
            return Ok(current);
        }
        self.write(&mut records, ImageRecord { is_offered: true, ..(*current).clone() })
    }

    /// Returns a receiver that is notified whenever a record is stored or removed.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn write(
        &self,
        records: &mut BTreeMap<ImageName, Arc<ImageRecord>>,
        record: ImageRecord,
    ) -> Result<Arc<ImageRecord>, StoreError> {
        let json = serde_json::to_vec(&record)
            .map_err(|e| StoreError::Encode { name: record.name.to_string(), cause: e.to_string() })?;
        let path = self.record_path(&record.name);
        // The file is not synced to disk. If the record is lost in a power failure, the image is pulled
        // again.
        write_atomically(&path, &json, 0o600, Durability::None).context("write", &path)?;
        let record = Arc::new(record);
        records.insert(record.name.clone(), record.clone());
        self.changes.send_replace(());
        Ok(record)
    }

    /// Returns the time when an image was stored or last used.
    pub fn used_at(&self, name: &ImageName) -> Option<SystemTime> {
        fs::metadata(self.record_path(name)).and_then(|m| m.modified()).ok()
    }

    /// Marks an image as used now. The time is stored as the modification time of the record's file, so it is
    /// persistent at little cost.
    pub(crate) fn mark_used(&self, name: &ImageName) {
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        let times = Timestamps { last_access: now, last_modification: now };
        // The image may have been removed in the meantime.
        let _ = utimensat(CWD, self.record_path(name), &times, AtFlags::empty());
    }

    /// Removes a record if the store still contains it and nobody but the caller holds a clone of its `Arc`.
    /// Any other holder is about to use the image. Returns whether the record was removed.
    pub(crate) fn remove_if_unreferenced(&self, record: &Arc<ImageRecord>) -> Result<bool, StoreError> {
        let mut records = self.records.write();
        let is_unreferenced = records.get(&record.name).is_some_and(|current| {
            // Two references are expected: the store holds one, and the caller holds one.
            Arc::ptr_eq(current, record) && Arc::strong_count(current) == 2
        });
        if is_unreferenced {
            records.remove(&record.name);
            self.changes.send_replace(());
            let path = self.record_path(&record.name);
            // Not synced to disk: if the record returns after a power failure, the unused image can be
            // removed again.
            if_exists(fs::remove_file(&path)).context("remove", &path)?;
        }
        Ok(is_unreferenced)
    }

    /// Removes a record. Returns whether it existed. Its content remains until the next garbage collection.
    pub fn remove(&self, name: &ImageName) -> Result<bool, StoreError> {
        let mut records = self.records.write();
        if records.remove(name).is_none() {
            return Ok(false);
        }
        self.changes.send_replace(());
        let path = self.record_path(name);
        if_exists(fs::remove_file(&path)).context("remove", &path)?;
        // Without this sync, the removed name could return after a power failure.
        sync_parent(&path).context("sync the directory of", &path)?;
        Ok(true)
    }

    /// Returns the file of a record. It is named after a hash, because an image name can be long and contain
    /// slashes.
    fn record_path(&self, name: &ImageName) -> PathBuf {
        self.directory.join(format!("{}.json", Digest::of(name.to_string().as_bytes()).hex()))
    }
}

/// Returns the current time in seconds since 1970.
pub(crate) fn unix_time() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}
