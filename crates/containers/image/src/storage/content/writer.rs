//! Writes a blob. The data goes to a temporary file, which becomes a blob only when it is complete and
//! verified.
//!
//! If the digest is known in advance, as for a download, the file is named after it. Such a *partial
//! download* is kept after a failure, so that a later attempt can resume it. A writer holds an exclusive
//! `flock` on its file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FlockOperation, flock};
use tokio::sync::watch;

use crate::filesystem::fs_error::Context;
use crate::formats::digest::{Digest, Hasher};
use crate::storage::content::{ContentError, ContentStore};
use crate::storage::disk_reserve::DiskReserve;

const BUFFER_SIZE: usize = 128 * 1024;

/// Temporary file that a blob is written to.
struct TemporaryFile {
    file: Arc<File>,
    path: PathBuf,
    /// Keep the file when this value is dropped, because its data can be resumed or has become a blob.
    keep_on_drop: bool,
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if !self.keep_on_drop {
            // If the file cannot be removed now, the next start of the program removes it.
            let _ = fs::remove_file(&self.path);
        }
        // Closing the file does not release the lock while it is open elsewhere: in a reader, or in a process
        // that is being started and has copies of all file descriptors until it calls exec.
        let _ = flock(&*self.file, FlockOperation::Unlock);
    }
}

/// Writer of a new blob. Dropping it removes the data, except for downloads that can be resumed.
pub struct BlobWriter {
    store: ContentStore,
    temporary: TemporaryFile,
    /// Hasher without any data, for starting again.
    initial_hasher: Hasher,
    hasher: Hasher,
    /// Number of bytes in the temporary file.
    written: u64,
    /// Checks that enough space stays free.
    disk_reserve: DiskReserve,
    /// Passes `written` to each [`GrowingBlob`].
    followers: watch::Sender<u64>,
}

/// Reader of a new blob that is still being written, and whose digest is not known yet. It ends when the
/// writer ends, also if the blob is not committed.
#[derive(Clone)]
pub(crate) struct GrowingBlob {
    file: Arc<File>,
    written: watch::Receiver<u64>,
}

impl GrowingBlob {
    /// Waits until the blob has at least `size` bytes. Returns false if it ends before.
    pub(crate) async fn wait_for_size(&mut self, size: u64) -> bool {
        self.written.wait_for(|written| *written >= size).await.is_ok()
    }

    /// Waits for data at `offset`, and returns at most `limit` bytes of it, or `None` at the end.
    pub(crate) async fn read_at(&mut self, offset: u64, limit: usize) -> io::Result<Option<Vec<u8>>> {
        if !self.wait_for_size(offset + 1).await {
            return Ok(None);
        }
        let available = self.written.borrow().saturating_sub(offset);
        let mut data = vec![0; limit.min(usize::try_from(available).unwrap_or(usize::MAX))];
        // The data is new, so it comes from the page cache, and needs no separate thread.
        self.file.read_exact_at(&mut data, offset)?;
        Ok(Some(data))
    }
}

impl Write for BlobWriter {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.disk_reserve.check(&self.temporary.file, buf.len())?;
        let n = (&*self.temporary.file).write(buf)?;
        self.hasher.update(&buf[..n]);
        self.written += n as u64;
        self.followers.send_replace(self.written);
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        (&*self.temporary.file).flush()
    }
}

impl BlobWriter {
    /// Creates a writer for an empty blob.
    pub(super) fn create(store: &ContentStore, hasher: Hasher) -> Result<Self, ContentError> {
        let directory = store.ingest_directory();
        let file = tempfile::NamedTempFile::new_in(&directory).context("create a file in", &directory)?;
        let (file, path) = file.keep().map_err(|e| e.error).context("create a file in", &directory)?;
        let temporary = TemporaryFile { file: Arc::new(file), path, keep_on_drop: false };
        // The lock shows that the file has a writer: `ContentStore::remove_incomplete_files` removes files
        // without a lock.
        flock(&*temporary.file, FlockOperation::NonBlockingLockExclusive).context("lock", &temporary.path)?;
        Ok(BlobWriter::new(store, temporary, hasher))
    }

    /// Creates a writer that resumes a partial download. If another writer holds its file, starts with an
    /// empty file instead.
    pub(super) fn resume(store: &ContentStore, digest: &Digest, size: u64) -> Result<Self, ContentError> {
        let path = store.ingest_directory().join(build_partial_name(digest));
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = file.context("open", &path)?;
        let is_locked = flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok();
        // Between the open and the lock, the previous writer may have renamed the file into the store. It is
        // then a finished blob, and must not be written to.
        let is_still_at_path = || {
            let (Ok(opened), Ok(at_path)) = (file.metadata(), fs::metadata(&path)) else { return false };
            (opened.dev(), opened.ino()) == (at_path.dev(), at_path.ino())
        };
        if !is_locked || !is_still_at_path() {
            return BlobWriter::create(store, digest.hasher());
        }
        let temporary = TemporaryFile { file: Arc::new(file), path, keep_on_drop: true };
        let mut writer = BlobWriter::new(store, temporary, digest.hasher());
        writer.hash_existing(size)?;
        Ok(writer)
    }

    fn new(store: &ContentStore, temporary: TemporaryFile, hasher: Hasher) -> Self {
        let disk_reserve = DiskReserve::default();
        BlobWriter {
            store: store.clone(),
            temporary,
            initial_hasher: hasher.clone(),
            hasher,
            written: 0,
            disk_reserve,
            followers: watch::Sender::new(0),
        }
    }

    /// Hashes the existing content of the file, or discards it if it is larger than the blob.
    fn hash_existing(&mut self, size: u64) -> Result<(), ContentError> {
        let path = self.temporary.path.clone();
        if self.temporary.file.metadata().context("inspect", &path)?.len() > size {
            return self.reset();
        }
        let mut file = &*self.temporary.file;
        file.rewind().context("read", &path)?;
        let mut buffer = vec![0; BUFFER_SIZE];
        loop {
            match file.read(&mut buffer).context("read", &path)? {
                0 => return Ok(()),
                n => {
                    self.hasher.update(&buffer[..n]);
                    self.written += n as u64;
                }
            }
        }
    }

    /// Returns the digest of the data written so far.
    pub fn digest(&self) -> Digest {
        self.hasher.clone().finish()
    }

    /// Returns the number of bytes written so far.
    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// Returns the file, for reading the written data at any offset.
    pub(super) fn file(&self) -> Arc<File> {
        self.temporary.file.clone()
    }

    /// Returns a reader of what is written. The writer must not be reset afterwards.
    pub(crate) fn follow(&self) -> GrowingBlob {
        GrowingBlob { file: self.file(), written: self.followers.subscribe() }
    }

    /// Removes the data, even if the download could be resumed.
    pub(super) fn discard(mut self) {
        self.temporary.keep_on_drop = false;
    }

    /// Discards all written data.
    pub fn reset(&mut self) -> Result<(), ContentError> {
        let path = self.temporary.path.clone();
        rustix::fs::ftruncate(&*self.temporary.file, 0).context("truncate", &path)?;
        (&*self.temporary.file).rewind().context("truncate", &path)?;
        self.hasher = self.initial_hasher.clone();
        self.written = 0;
        Ok(())
    }

    /// Verifies the expected digest and size, if given, and makes the blob visible. Returns its digest and
    /// size. If the verification fails, the data is removed.
    ///
    /// The blob is not synced to disk until [`ContentStore::sync`]. If the power fails before that, the next
    /// start verifies the blob.
    pub fn commit(
        mut self,
        expected: Option<&Digest>,
        size: Option<u64>,
    ) -> Result<(Digest, u64), ContentError> {
        // If verification fails, the data cannot be reused.
        self.temporary.keep_on_drop = false;
        let actual = self.digest();
        if let Some(expected_size) = size
            && expected_size != self.written
        {
            return Err(ContentError::SizeMismatch {
                digest: *expected.unwrap_or(&actual),
                expected: expected_size,
                actual: self.written,
                at_least: false,
            });
        }
        if let Some(expected) = expected {
            // `Digest::expect` returns an error if the digests differ.
            expected.expect(actual)?;
        }
        let path = self.store.path(&actual);
        // The blob enters the journal of unsynced files before it becomes visible.
        self.store.unsynced.add(&build_partial_name(&actual))?;
        fs::rename(&self.temporary.path, &path).context("write", &path)?;
        // The file has become a blob. Its temporary path may already belong to another writer, so it is not
        // removed.
        self.temporary.keep_on_drop = true;
        Ok((actual, self.written))
    }
}

/// Returns the file name of a partial download, such as `sha256-HEX`. The journal of unsynced blobs uses the
/// same names.
pub(super) fn build_partial_name(digest: &Digest) -> String {
    format!("{}-{}", digest.algorithm(), digest.hex())
}

/// Returns whether a temporary file is a partial download that can be resumed.
pub(super) fn is_partial(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name.replacen('-', ":", 1).parse::<Digest>().is_ok())
}

/// Returns the error for a thread that exited early while it wrote a blob for async code (see
/// [`ContentStore::ingest`]).
pub(super) fn create_early_exit_error() -> io::Error {
    io::Error::other("the writer exited early")
}
