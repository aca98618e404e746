//! Objects in a directory or a bucket. Readers see the previous or the new content of an object, never a
//! part.
//!
//! In a directory, an object is written to a temporary file, synced, and renamed or hard-linked to its path.
//! The directory is synced too before the call returns. Without the option `with_fsync`, `object_store`
//! renames without syncing, and a power failure could leave an incomplete object. Deletions are not synced:
//! after a power failure, a deleted object may exist again, but it is never incomplete.
//!
//! Waiting for the disk takes most of the time of a small push. [`Objects::create_after`] therefore waits for
//! several objects at once.

use std::fs::File;
use std::io;
use std::path::{Path as FsPath, PathBuf};
use std::slice::from_ref;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use backon::{ExponentialBuilder, Retryable};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    GetOptions, GetResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload,
};
use wharf_files::{if_exists, run_blocking};

use super::files::StagedFile;
use super::journal::Journal;
use super::names::DirectoryNames;
use super::{Page, StorageError, files, layout};

/// Delays between attempts of a write that conflicts with others on an S3 server, and the time until it
/// fails.
const MIN_CONFLICT_DELAY: Duration = Duration::from_millis(20);
const MAX_CONFLICT_DELAY: Duration = Duration::from_secs(1);
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(30);

/// Store of objects. Cheap to clone.
#[derive(Clone)]
pub(super) struct Objects {
    store: Arc<dyn ObjectStore>,
    /// Same store, but writing does not wait for the disk.
    unsynced_store: Arc<dyn ObjectStore>,
    /// Directory of the objects, or `None` for a bucket.
    root: Option<PathBuf>,
    /// Cached names of the objects in large directories.
    names: Arc<DirectoryNames>,
    /// Paths of the latest changes, which standby replicas copy. A write or deletion holds a guard from
    /// `Journal::begin`, which records the path when it ends. The exceptions are `put_payload`, `put_parts`
    /// and `delete_below`, which must not be used for changes that a standby has to learn from the journal.
    pub(super) journal: Arc<Journal>,
}

impl Objects {
    /// Opens a directory, which must exist.
    pub(super) fn open_directory(root: PathBuf) -> Result<Self, StorageError> {
        let store = LocalFileSystem::new_with_prefix(&root)?;
        let unsynced_store = Arc::new(store.clone());
        let store = Arc::new(store.with_fsync(true));
        let names = Arc::default();
        Ok(Objects { store, unsynced_store, root: Some(root), names, journal: Arc::default() })
    }

    /// Uses a bucket.
    pub(super) fn in_bucket(store: Arc<dyn ObjectStore>) -> Self {
        Objects {
            unsynced_store: Arc::clone(&store),
            store,
            root: None,
            names: Arc::default(),
            journal: Arc::default(),
        }
    }

    /// Returns the directory of the objects, or `None` for a bucket.
    pub(super) fn root(&self) -> Option<&FsPath> {
        self.root.as_deref()
    }

    /// Returns the file of an object, or `None` for a bucket.
    pub(super) fn file(&self, path: &Path) -> Option<PathBuf> {
        self.root.as_ref().map(|root| root.join::<&str>(path.as_ref()))
    }

    /// Creates or replaces an object.
    pub(super) async fn put(&self, path: &Path, content: impl Into<Bytes>) -> Result<(), StorageError> {
        let _change = self.journal.begin(from_ref(path));
        self.store.put(path, content.into().into()).await?;
        Ok(())
    }

    /// Creates or replaces an object that may be lost in a power failure.
    pub(super) async fn put_unsynced(
        &self,
        path: &Path,
        content: impl Into<Bytes>,
    ) -> Result<(), StorageError> {
        let _change = self.journal.begin(from_ref(path));
        self.unsynced_store.put(path, content.into().into()).await?;
        Ok(())
    }

    /// Creates an object unless it exists. Returns whether it was created.
    pub(super) async fn create(&self, path: &Path, content: impl Into<Bytes>) -> Result<bool, StorageError> {
        let _change = self.journal.begin(from_ref(path));
        create(self.store.as_ref(), path, content.into()).await
    }

    /// Creates an object unless it exists, like [`Objects::create`]. The new object depends on the objects in
    /// `dependencies`, which may not be on the disk yet. They are synced first, so that a power failure never
    /// leaves the new object without them.
    pub(super) async fn create_after(
        &self,
        dependencies: &[Path],
        path: &Path,
        content: String,
    ) -> Result<bool, StorageError> {
        let file = match self.file(path) {
            Some(file) if !dependencies.is_empty() => file,
            // There is nothing to sync first, or the store is a bucket, which needs no syncs.
            _ => return self.create(path, content).await,
        };
        let _change = self.journal.begin(from_ref(path));
        // Writes the content to a temporary file, which readers do not see.
        let stage = move || {
            let mut staged = StagedFile::create(file)?;
            staged.write(content.as_bytes())?;
            staged.sync()?;
            Ok(staged)
        };
        // The syncs run in parallel threads, so that the file system can combine them.
        let dependency_files = dependencies.iter().filter_map(|dependency| self.file(dependency));
        let syncs = dependency_files.map(|file| access_files(WRITE_FAILED, move || sync_if_exists(&file)));
        let (staged, _) = tokio::try_join!(access_files(WRITE_FAILED, stage), try_join_all(syncs))?;
        // Only now does the object appear: the temporary file is hard-linked to its path, unless that exists.
        access_files(WRITE_FAILED, move || staged.link_unless_exists()).await
    }

    /// Creates an object that may be lost in a power failure, unless it exists. Returns whether it was
    /// created.
    pub(super) async fn create_unsynced(
        &self,
        path: &Path,
        content: impl Into<Bytes>,
    ) -> Result<bool, StorageError> {
        let _change = self.journal.begin(from_ref(path));
        create(self.unsynced_store.as_ref(), path, content.into()).await
    }

    /// Creates or replaces an object with a payload in several parts.
    ///
    /// The journal does not record this. Only the content of blobs in a bucket is written this way, and
    /// standbys copy only directories.
    pub(super) async fn put_payload(&self, path: &Path, payload: PutPayload) -> Result<(), StorageError> {
        self.store.put(path, payload).await?;
        Ok(())
    }

    /// Starts writing an object in parts. As with `put_payload`, the journal does not record this.
    pub(super) async fn put_parts(&self, path: &Path) -> Result<Box<dyn MultipartUpload>, StorageError> {
        Ok(self.store.put_multipart(path).await?)
    }

    /// Opens an object.
    pub(super) async fn open(
        &self,
        path: &Path,
        options: GetOptions,
    ) -> Result<Option<GetResult>, StorageError> {
        none_if_missing(self.store.get_opts(path, options).await)
    }

    /// Reads a small object.
    pub(super) async fn get(&self, path: &Path) -> Result<Option<Bytes>, StorageError> {
        Ok(self.get_with_time(path).await?.map(|(content, _)| content))
    }

    /// Reads a small object and the time when it was written.
    pub(super) async fn get_with_time(
        &self,
        path: &Path,
    ) -> Result<Option<(Bytes, SystemTime)>, StorageError> {
        let Some(result) = self.open(path, GetOptions::default()).await? else { return Ok(None) };
        let written = result.meta.last_modified.into();
        // In a bucket, the object can disappear before its content is read.
        Ok(none_if_missing(result.bytes().await)?.map(|content| (content, written)))
    }

    /// Reads a small object that contains text.
    pub(super) async fn get_text(&self, path: &Path) -> Result<Option<String>, StorageError> {
        let Some(bytes) = self.get(path).await? else { return Ok(None) };
        let text = String::from_utf8(bytes.into()).map_err(|_| StorageError::Damaged(path.to_string()))?;
        Ok(Some(text))
    }

    /// Returns the size of an object and the time when it was written.
    pub(super) async fn head(&self, path: &Path) -> Result<Option<ObjectMeta>, StorageError> {
        none_if_missing(self.store.head(path).await)
    }

    /// Deletes an object if it exists.
    pub(super) async fn delete(&self, path: &Path) -> Result<(), StorageError> {
        let _change = self.journal.begin(from_ref(path));
        none_if_missing(self.store.delete(path).await)?;
        Ok(())
    }

    /// Deletes the objects that exist.
    pub(super) async fn delete_all(&self, paths: Vec<Path>) -> Result<(), StorageError> {
        let _change = self.journal.begin(&paths);
        let mut deleted = self.store.delete_stream(futures::stream::iter(paths.clone()).map(Ok).boxed());
        while let Some(result) = deleted.next().await {
            none_if_missing(result)?;
        }
        Ok(())
    }

    /// Deletes all objects below a path.
    ///
    /// In a directory, the journal does not record this. So it is only for the records of uploads, which
    /// standbys do not copy.
    pub(super) async fn delete_below(&self, path: &Path) -> Result<(), StorageError> {
        let Some(root) = &self.root else {
            let paths = self.list(path).map_ok(|object| object.location).try_collect().await?;
            return self.delete_all(paths).await;
        };
        use io::ErrorKind::{DirectoryNotEmpty, NotFound};
        match tokio::fs::remove_dir_all(root.join::<&str>(path.as_ref())).await {
            Ok(()) => Ok(()),
            // Another request has created or deleted objects at the same time. New objects stay.
            Err(cause) if matches!(cause.kind(), DirectoryNotEmpty | NotFound) => Ok(()),
            Err(cause) => Err(StorageError::Io { what: format!("cannot delete {path}"), cause }),
        }
    }

    /// Lists all objects below a path, in no particular order.
    pub(super) fn list(&self, path: &Path) -> BoxStream<'static, Result<ObjectMeta, StorageError>> {
        self.store.list(Some(path)).map_err(StorageError::from).boxed()
    }

    /// Returns the paths one level below a path that contain further objects, sorted.
    pub(super) async fn list_directories(&self, path: &Path) -> Result<Vec<Path>, StorageError> {
        Ok(self.store.list_with_delimiter(Some(path)).await?.common_prefixes)
    }

    /// Returns whether there is no object below a path.
    pub(super) async fn is_empty(&self, path: &Path) -> Result<bool, StorageError> {
        let Some(root) = &self.root else {
            return Ok(self.list(path).next().await.transpose()?.is_none());
        };
        let directory = root.join::<&str>(path.as_ref());
        access_files(LIST_FAILED, move || {
            Ok(!walkdir::WalkDir::new(directory).into_iter().flatten().any(|entry| is_object(&entry)))
        })
        .await
    }

    /// Returns the names of at most `limit` objects directly below a path, sorted in byte order, and whether
    /// there are more. They start after the name `after`. The path must not have subdirectories.
    pub(super) async fn list_names(
        &self,
        path: &Path,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Page, StorageError> {
        // One more name than `limit` shows whether there are more.
        let wanted = limit.saturating_add(1);
        let mut names = match &self.root {
            Some(root) => {
                let directory = root.join::<&str>(path.as_ref());
                let after = after.map(str::to_owned);
                let cache = Arc::clone(&self.names);
                access_files(LIST_FAILED, move || cache.read(&directory, after.as_deref(), wanted)).await?
            }
            None => {
                // A bucket lists its objects in byte order.
                let listed = match after {
                    Some(after) => self.store.list_with_offset(Some(path), &path.clone().join(after)),
                    None => self.store.list(Some(path)),
                };
                let name = |object: ObjectMeta| object.location.filename().unwrap_or_default().to_owned();
                listed.map_ok(name).take(wanted).try_collect().await?
            }
        };
        let more = names.len() > limit;
        names.truncate(limit);
        Ok(Page { names, more })
    }
}

/// Creates an object unless it exists, and returns whether it was created. Retries while an S3 server reports
/// a conflict with another request.
async fn create(store: &dyn ObjectStore, path: &Path, content: Bytes) -> Result<bool, StorageError> {
    let started = Instant::now();
    let delays =
        ExponentialBuilder::new().with_min_delay(MIN_CONFLICT_DELAY).with_max_delay(MAX_CONFLICT_DELAY);
    let put = (|| store.put_opts(path, content.clone().into(), PutMode::Create.into()))
        .retry(delays.without_max_times())
        .when(|error| is_conflict(error) && started.elapsed() < CONFLICT_TIMEOUT);
    match put.await {
        Ok(_) => Ok(true),
        Err(error @ object_store::Error::AlreadyExists { .. }) if !is_conflict(&error) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether an S3 server has rejected a conditional write with status 409, because another request
/// changes the same object. The object may exist or not, so the write has to be repeated. Only status 412
/// means that the object exists.
///
/// `object_store` returns the same error for both. For status 412, it contains another error of
/// `object_store`. For 409, it contains the error of the request, whose type is private.
fn is_conflict(error: &object_store::Error) -> bool {
    let object_store::Error::AlreadyExists { source, .. } = error else { return false };
    // In a directory, the source is an error of the operating system.
    !source.is::<object_store::Error>() && !source.is::<io::Error>()
}

/// Converts a "not found" error to `None`.
fn none_if_missing<T>(result: object_store::Result<T>) -> Result<Option<T>, StorageError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Beginnings of error messages, for `access_files`.
pub(super) const LIST_FAILED: &str = "cannot list the store";
pub(super) const WRITE_FAILED: &str = "cannot write to the store";

/// Runs file operations in a blocking thread. `what` is the beginning of the message if they fail.
pub(super) async fn access_files<T: Send + 'static>(
    what: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, StorageError> {
    run_blocking(work).await.map_err(|cause| StorageError::Io { what: what.into(), cause })
}

/// Waits until a file and its name are on the disk. Another request may have deleted it.
fn sync_if_exists(path: &FsPath) -> io::Result<()> {
    if_exists(File::open(path).and_then(|file| file.sync_all()).and_then(|()| files::sync_name(path)))
        .map(drop)
}

/// Returns whether an entry of a directory is an object, and not a directory or an incomplete file.
fn is_object(entry: &walkdir::DirEntry) -> bool {
    entry.file_type().is_file() && !layout::is_incomplete(&entry.file_name().to_string_lossy())
}
