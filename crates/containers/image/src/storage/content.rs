//! Content store: the blobs of all images (manifests, configurations and compressed layers) in a directory,
//! named by digest. A blob is visible only when it is complete and verified. Until then, it is a file in the
//! subdirectory `ingest`.
//!
//! New blobs are not synced to disk one by one. Instead, their names are recorded in a journal
//! (`UnsyncedFiles`) until the next sync. After a reboot, the blobs that are still in the journal are
//! verified.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use thiserror::Error;
use wharf_files::if_exists;

mod ingest;
mod writer;

pub use crate::storage::content::ingest::Ingest;
pub(crate) use crate::storage::content::ingest::PartialBlobReader;
pub use crate::storage::content::writer::BlobWriter;
pub(crate) use crate::storage::content::writer::GrowingBlob;

use crate::filesystem::fs_error::{Context, FsError};
use crate::formats::digest::{Digest, Hasher, Hashing, Mismatch};
use crate::storage::unsynced::UnsyncedFiles;

/// Time for which a partial download is kept, so that a later attempt can resume it.
const PARTIAL_DOWNLOAD_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// Store of blobs in `blobs/ALGORITHM/HEX` under one directory. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ContentStore {
    root: Arc<Path>,
    unsynced: Arc<UnsyncedFiles>,
}

/// Errors of the content store.
#[derive(Debug, Clone, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum ContentError {
    /// A file operation failed.
    #[error(transparent)]
    Fs(#[from] FsError),
    /// The bytes do not have the expected digest.
    #[error(transparent)]
    DigestMismatch(#[from] Box<Mismatch>),
    /// The blob is larger or smaller than expected.
    #[error("size mismatch for {digest}: expected {expected} bytes, got {actual}{}", if *at_least { " or more" } else { "" })]
    SizeMismatch {
        /// Digest of the blob.
        digest: Digest,
        /// Expected size.
        expected: u64,
        /// Received size.
        actual: u64,
        /// Set if the transfer was stopped at this size.
        at_least: bool,
    },
    /// The blob is not in the store.
    #[error("blob {0} is not in the content store")]
    NotFound(Digest),
    /// The blob is too large to read into memory.
    #[error("blob {digest} has {size} bytes, the maximum is {limit}")]
    TooLarge { digest: Digest, size: u64, limit: u64 },
}

impl ContentStore {
    /// Opens the store in `root`. Creates the directory if needed and removes incomplete files of a crashed
    /// process.
    pub fn open(root: &Path) -> Result<Self, ContentError> {
        for directory in ["blobs/sha256", "blobs/sha512", "ingest"] {
            let path = root.join(directory);
            fs::create_dir_all(&path).context("create", &path)?;
        }
        let unsynced = UnsyncedFiles::open(root)?;
        let store = ContentStore { root: root.into(), unsynced: Arc::new(unsynced) };
        store.remove_incomplete_files()?;
        for name in store.unsynced.list_from_earlier_boots()? {
            store.verify_unsynced_blob(&name)?;
        }
        Ok(store)
    }

    /// Verifies a blob that may not have been synced to disk before the machine went down, and removes it if
    /// it is corrupt. `name` is its entry in the journal: the digest with a dash instead of the colon,
    /// `sha256-HEX`.
    fn verify_unsynced_blob(&self, name: &str) -> Result<(), ContentError> {
        if let Ok(digest) = name.replacen('-', ":", 1).parse::<Digest>()
            && self.remove_if_corrupt(&digest)?
        {
            tracing::info!(%digest, "removed a blob that was incomplete when the machine went down");
        }
        Ok(self.unsynced.remove(name)?)
    }

    /// Removes a blob whose bytes do not have its digest. Returns whether it has done so.
    pub(crate) fn remove_if_corrupt(&self, digest: &Digest) -> Result<bool, ContentError> {
        let Ok(mut blob) = self.open_blob(digest) else { return Ok(false) };
        let mut hashing = Hashing::new(std::io::sink(), digest.hasher());
        std::io::copy(&mut blob, &mut hashing).context("read", &self.path(digest))?;
        let (_, actual, _) = hashing.finish();
        if actual == *digest { Ok(false) } else { self.remove(digest) }
    }

    /// Syncs all blobs to disk, so that they need no verification after a power failure.
    pub fn sync(&self) -> Result<(), ContentError> {
        Ok(self.unsynced.sync()?)
    }

    /// Returns the journal of blobs that are not yet synced to disk.
    pub(crate) fn unsynced(&self) -> Arc<UnsyncedFiles> {
        self.unsynced.clone()
    }

    /// Removes incomplete files whose writer no longer exists: a running writer holds a lock on its file.
    /// Partial downloads are kept for a day.
    pub(crate) fn remove_incomplete_files(&self) -> Result<(), FsError> {
        let directory = self.ingest_directory();
        for entry in fs::read_dir(&directory).context("read", &directory)? {
            let path = entry.context("read", &directory)?.path();
            let Some(file) = if_exists(File::open(&path)).context("open", &path)? else { continue };
            // A partial download is a file that a later download of the same digest can resume.
            if writer::is_partial(&path) {
                let modified = file.metadata().and_then(|m| m.modified()).context("inspect", &path)?;
                if modified.elapsed().is_ok_and(|age| age < PARTIAL_DOWNLOAD_LIFETIME) {
                    continue;
                }
            }
            // The lock is only free if no writer has the file open.
            if flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok() {
                if_exists(fs::remove_file(&path)).context("remove", &path)?;
            }
        }
        Ok(())
    }

    /// Returns the path of a blob, which need not exist.
    pub fn path(&self, digest: &Digest) -> PathBuf {
        self.root.join("blobs").join(digest.algorithm().as_str()).join(digest.hex())
    }

    /// Returns the size of a blob, or none if it does not exist.
    pub fn size(&self, digest: &Digest) -> Result<Option<u64>, ContentError> {
        let path = self.path(digest);
        Ok(if_exists(fs::metadata(&path)).context("inspect", &path)?.map(|m| m.len()))
    }

    /// Returns whether a blob exists.
    pub fn contains(&self, digest: &Digest) -> bool {
        self.path(digest).is_file()
    }

    /// Opens a blob for reading.
    pub fn open_blob(&self, digest: &Digest) -> Result<File, ContentError> {
        let path = self.path(digest);
        if_exists(File::open(&path)).context("open", &path)?.ok_or(ContentError::NotFound(*digest))
    }

    /// Reads a blob of at most `limit` bytes and verifies its digest.
    pub fn read(&self, digest: &Digest, limit: u64) -> Result<Vec<u8>, ContentError> {
        let mut file = self.open_blob(digest)?;
        let path = self.path(digest);
        let size = file.metadata().context("inspect", &path)?.len();
        if size > limit {
            return Err(ContentError::TooLarge { digest: *digest, size, limit });
        }
        let mut bytes = Vec::with_capacity(size as usize);
        file.read_to_end(&mut bytes).context("read", &path)?;
        digest.check(&bytes)?;
        Ok(bytes)
    }

    /// Records that a blob is about to be written, so that it is verified after a power failure.
    pub(crate) fn mark_unsynced(&self, digest: &Digest) -> Result<(), ContentError> {
        Ok(self.unsynced.add(&writer::build_partial_name(digest))?)
    }

    /// Removes a blob. Returns whether it existed.
    pub fn remove(&self, digest: &Digest) -> Result<bool, ContentError> {
        let path = self.path(digest);
        let existed = if_exists(fs::remove_file(&path)).context("remove", &path)?.is_some();
        self.unsynced.remove(&writer::build_partial_name(digest))?;
        Ok(existed)
    }

    /// Lists all blobs with their sizes.
    pub fn list(&self) -> Result<Vec<(Digest, u64)>, ContentError> {
        let mut blobs = Vec::new();
        for algorithm in ["sha256", "sha512"] {
            let directory = self.root.join("blobs").join(algorithm);
            for entry in fs::read_dir(&directory).context("read", &directory)? {
                let entry = entry.context("read", &directory)?;
                let name = entry.file_name();
                let parsed = name.to_str().and_then(|hex| format!("{algorithm}:{hex}").parse().ok());
                let Some(digest) = parsed else { continue };
                if let Some(metadata) = if_exists(entry.metadata()).context("inspect", &directory)? {
                    blobs.push((digest, metadata.len()));
                }
            }
        }
        Ok(blobs)
    }

    /// Stores a small blob under its SHA-256 digest.
    pub fn insert(&self, bytes: &[u8]) -> Result<Digest, ContentError> {
        let digest = Digest::of(bytes);
        self.insert_as(&digest, bytes)?;
        Ok(digest)
    }

    /// Stores a small blob under the given digest, after verifying it.
    pub fn insert_as(&self, digest: &Digest, bytes: &[u8]) -> Result<(), ContentError> {
        if !self.contains(digest) {
            let mut writer = self.writer(digest.hasher())?;
            writer.write_all(bytes).context("write to", &self.root)?;
            writer.commit(Some(digest), Some(bytes.len() as u64))?;
        }
        Ok(())
    }

    /// Creates a writer for a new blob. The blob is visible only after [`BlobWriter::commit`].
    pub fn writer(&self, hasher: Hasher) -> Result<BlobWriter, ContentError> {
        BlobWriter::create(self, hasher)
    }

    /// Creates a writer for async code. The blob is written and hashed on a separate thread. The writer
    /// resumes an earlier partial download, also one of a previous process, and keeps the received data if
    /// this download fails too.
    pub async fn ingest(&self, digest: Digest, size: u64) -> Ingest {
        let store = self.clone();
        let opened = tokio::task::spawn_blocking(move || BlobWriter::resume(&store, &digest, size)).await;
        let report_panic =
            |_| Err(FsError::new("write", Path::new("a blob"), writer::create_early_exit_error()).into());
        // If the file could not be opened, the ingest reports that error when it is used.
        Ingest::start(digest, size, opened.unwrap_or_else(report_panic))
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    fn ingest_directory(&self) -> PathBuf {
        self.root.join("ingest")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn open_store() -> (tempfile::TempDir, ContentStore) {
        let directory = tempfile::tempdir().unwrap();
        let store = ContentStore::open(directory.path()).unwrap();
        (directory, store)
    }

    /// Returns the number of files with partial or rejected data.
    fn count_leftovers(directory: &tempfile::TempDir) -> usize {
        fs::read_dir(directory.path().join("ingest")).unwrap().count()
    }

    #[test]
    fn stores_and_removes_blobs() {
        let (directory, store) = open_store();
        let digest = store.insert(b"hello").unwrap();
        assert_eq!(store.read(&digest, 5).unwrap(), b"hello");
        assert!(matches!(store.read(&digest, 4), Err(ContentError::TooLarge { .. })));
        assert_eq!(store.list().unwrap(), [(digest, 5)]);
        assert_eq!(store.size(&digest).unwrap(), Some(5));
        assert!(store.remove(&digest).unwrap());
        assert!(!store.remove(&digest).unwrap());
        assert!(matches!(store.read(&digest, 5), Err(ContentError::NotFound(_))));
        assert_eq!(count_leftovers(&directory), 0);
    }

    #[test]
    fn detects_a_corrupt_blob() {
        let (_directory, store) = open_store();
        let digest = store.insert(b"hello").unwrap();
        fs::write(store.path(&digest), b"hellO").unwrap();
        assert!(matches!(store.read(&digest, 10), Err(ContentError::DigestMismatch(_))));
    }

    #[test]
    fn verifies_unsynced_blobs_of_earlier_boots() {
        let (directory, store) = open_store();
        let good = store.insert(b"good").unwrap();
        let bad = store.insert(b"bad").unwrap();
        let synced = store.insert(b"synced").unwrap();
        store.sync().unwrap();
        let unsynced = store.insert(b"unsynced").unwrap();
        fs::write(store.path(&bad), b"").unwrap();
        // Journal entries of an earlier boot, in the journal's directory `unsettled`.
        for digest in [good, bad, unsynced] {
            let name = digest.to_string().replace(':', "-");
            fs::write(directory.path().join("unsettled").join(name), "an older boot").unwrap();
        }
        let store = ContentStore::open(directory.path()).unwrap();
        assert!([good, synced, unsynced].iter().all(|digest| store.contains(digest)));
        assert!(!store.contains(&bad));
        assert_eq!(fs::read_dir(directory.path().join("unsettled")).unwrap().count(), 0);
    }

    #[test]
    fn removes_incomplete_files_without_a_running_writer() {
        let (directory, store) = open_store();
        fs::write(directory.path().join("ingest/stale"), b"half").unwrap();
        let mut writer = store.writer(Hasher::sha256()).unwrap();
        writer.write_all(b"live").unwrap();
        let other = ContentStore::open(directory.path()).unwrap();
        assert!(!directory.path().join("ingest/stale").exists());
        // `None`: no digest and no size are expected.
        let (digest, _) = writer.commit(None, None).unwrap();
        assert_eq!(other.read(&digest, 10).unwrap(), b"live");
    }

    #[tokio::test]
    async fn writes_in_chunks_and_restarts_after_a_reset() {
        let (directory, store) = open_store();
        let digest = Digest::of(b"hello world");
        let mut ingest = store.ingest(digest, 11).await;
        ingest.write(Bytes::from_static(b"rubbish")).await.unwrap();
        ingest.reset().await.unwrap();
        ingest.write(Bytes::from_static(b"hello ")).await.unwrap();
        assert_eq!(ingest.received(), 6);
        assert!(!store.contains(&digest));
        ingest.write(Bytes::from_static(b"world")).await.unwrap();
        ingest.commit().await.unwrap();
        assert_eq!(store.read(&digest, 20).unwrap(), b"hello world");
        assert_eq!(count_leftovers(&directory), 0);
    }

    #[tokio::test]
    async fn resumes_the_download_of_another_process() {
        let (directory, store) = open_store();
        let digest = Digest::of(b"hello world");
        let mut first = store.ingest(digest, 11).await;
        assert_eq!(first.received(), 0);
        first.write(Bytes::from_static(b"hello ")).await.unwrap();
        let mut other = store.ingest(digest, 11).await;
        assert_eq!(other.received(), 0, "parallel downloads are independent");
        other.write(Bytes::from_static(b"x")).await.unwrap();
        other.discard().await;
        first.stop().await;
        let again = ContentStore::open(directory.path()).unwrap();
        let mut second = again.ingest(digest, 11).await;
        assert_eq!(second.received(), 6);
        second.write(Bytes::from_static(b"world")).await.unwrap();
        second.commit().await.unwrap();
        assert_eq!(again.read(&digest, 20).unwrap(), b"hello world");
        assert_eq!(count_leftovers(&directory), 0);
    }

    #[tokio::test]
    async fn verifies_a_resumed_download() {
        let (directory, store) = open_store();
        let digest = Digest::of(b"hello world");
        let mut first = store.ingest(digest, 11).await;
        first.write(Bytes::from_static(b"jello ")).await.unwrap();
        first.stop().await;
        let mut second = store.ingest(digest, 11).await;
        second.write(Bytes::from_static(b"world")).await.unwrap();
        assert!(matches!(second.commit().await, Err(ContentError::DigestMismatch(_))));
        assert_eq!(count_leftovers(&directory), 0, "a corrupt download is not kept");
        assert_eq!(store.ingest(digest, 11).await.received(), 0);
    }

    #[tokio::test]
    async fn resumes_a_download_whose_file_is_still_open() {
        let (_directory, store) = open_store();
        let digest = Digest::of(b"hello world");
        let mut first = store.ingest(digest, 11).await;
        first.write(Bytes::from_static(b"hello ")).await.unwrap();
        let _reader = first.reader().unwrap();
        first.stop().await;
        assert_eq!(store.ingest(digest, 11).await.received(), 6);
    }

    #[tokio::test]
    async fn can_be_read_while_it_is_written() {
        let (_directory, store) = open_store();
        let digest = Digest::of(b"hello world");
        let mut ingest = store.ingest(digest, 11).await;
        let mut reader = ingest.reader().unwrap();
        ingest.write(Bytes::from_static(b"hello ")).await.unwrap();
        let reading = std::thread::spawn(move || {
            let mut text = Vec::new();
            reader.read_to_end(&mut text).map(|_| (text, reader.wait_for_commit()))
        });
        ingest.write(Bytes::from_static(b"world")).await.unwrap();
        ingest.commit().await.unwrap();
        assert_eq!(reading.join().unwrap().unwrap(), (b"hello world".to_vec(), true));

        let mut broken = store.ingest(Digest::of(b"other"), 5).await;
        let mut reader = broken.reader().unwrap();
        broken.write(Bytes::from_static(b"oth")).await.unwrap();
        drop(broken);
        assert!(reader.read_to_end(&mut Vec::new()).is_err(), "an interrupted download is an error");
        assert!(!reader.wait_for_commit());
    }

    #[tokio::test]
    async fn rejects_wrong_data_and_removes_it() {
        let (directory, store) = open_store();
        let digest = Digest::of(b"hello");
        let mut wrong = store.ingest(digest, 5).await;
        wrong.write(Bytes::from_static(b"jello")).await.unwrap();
        assert!(matches!(wrong.commit().await, Err(ContentError::DigestMismatch(_))));
        let mut short = store.ingest(digest, 5).await;
        short.write(Bytes::from_static(b"hell")).await.unwrap();
        assert!(matches!(short.commit().await, Err(ContentError::SizeMismatch { at_least: false, .. })));
        let mut long = store.ingest(digest, 5).await;
        let refused = long.write(Bytes::from_static(b"hello!")).await;
        assert!(matches!(refused, Err(ContentError::SizeMismatch { at_least: true, .. })));
        long.discard().await;
        assert!(store.list().unwrap().is_empty());
        assert_eq!(count_leftovers(&directory), 0);
    }
}
