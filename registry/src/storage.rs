//! Storage of blobs, manifests, tags and unfinished uploads. Everything is an *object* in a directory or an
//! S3 bucket; the process keeps no state that it needs after a restart.
//!
//! The bytes of a blob are an object of their own, its *content*. Each repository that has the blob contains
//! a small *link* to this content. `layout` lists the paths of all objects, and `objects` hides the
//! difference between a directory and a bucket. Most other submodules add the methods for one topic to
//! [`Storage`].

mod blobs;
mod chunks;
mod copying;
mod file_writer;
mod files;
mod garbage;
mod joining;
mod journal;
mod layout;
mod links;
mod listing;
mod location;
mod manifests;
mod names;
mod object_writer;
mod objects;
mod partial_uploads;
mod receive;
mod records;
mod referrers;
mod retention;
mod sweeps;
mod uploads;

use std::fs::{DirBuilder, File, TryLockError};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path as FsPath, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::stream::BoxStream;
use parking_lot::RwLock;
use wharf_image::formats::digest::Digest;

use crate::name::RepoName;
use crate::pattern::Pattern;
use joining::Joins;
use objects::Objects;
use partial_uploads::PartialUploads;

pub use chunks::UploadId;
pub(crate) use copying::{Original, Part};
pub use garbage::{ExpiredTag, GarbageOptions, GarbageStats, ImageInUse};
pub use listing::{Page, UntaggedManifest};
pub use location::Location;
pub use manifests::StoredManifest;
pub use retention::{Keep, RetentionRule, RetentionRuleError};
pub use uploads::Chunk;

/// Number of requests to the store that one operation sends at the same time.
const PARALLEL_REQUESTS: usize = 32;

/// Limits for clients.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum size of a blob, in bytes.
    pub max_blob: u64,
    /// Time without new data after which an upload is removed.
    pub upload_ttl: Duration,
    /// Tags that cannot be moved to another manifest or deleted.
    pub immutable_tags: Vec<Pattern>,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { max_blob: 64 << 30, upload_ttl: Duration::from_secs(60 * 60), immutable_tags: Vec::new() }
    }
}

/// Errors of the storage.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum StorageError {
    /// The repository does not contain the blob.
    #[error("the repository does not contain blob {0}")]
    BlobUnknown(Digest),
    /// The repository does not contain the manifest or tag.
    #[error("the repository does not contain manifest {0}")]
    ManifestUnknown(String),
    /// The repository does not exist.
    #[error("repository {0} does not exist")]
    NameUnknown(RepoName),
    /// The repository has no such upload.
    #[error("the upload does not exist: it was finished, cancelled or expired; start a new one")]
    UploadUnknown,
    /// A chunk does not start at the end of the upload.
    #[error("the upload has {size} bytes: the next chunk must start at this offset")]
    OutOfOrder {
        /// Current size of the upload.
        size: u64,
    },
    /// A chunk's length differs from its headers.
    #[error("the chunk has {actual} bytes, but its headers specify {declared}")]
    ChunkSize {
        /// Length in the headers.
        declared: u64,
        /// Received length.
        actual: u64,
    },
    /// The blob is too large.
    #[error("the blob is larger than {0} bytes, the maximum of this registry")]
    TooLarge(u64),
    /// The upload has too many chunks.
    #[error("the upload has more than {0} chunks: use larger chunks")]
    TooManyChunks(usize),
    /// The content does not have the expected digest.
    #[error("the content has the digest {actual}, not {expected}; the upload was deleted")]
    DigestMismatch {
        /// Digest sent by the client.
        expected: Box<Digest>,
        /// Digest of the content.
        actual: Box<Digest>,
    },
    /// A manifest refers to content that the repository does not contain.
    #[error("the manifest refers to content that is not in the repository")]
    DependenciesMissing(Vec<Digest>),
    /// A manifest specifies a wrong size for its content.
    #[error("the manifest specifies {declared} bytes for {digest}, which has {actual}")]
    DependencySize {
        /// Digest of the content.
        digest: Digest,
        /// Size in the manifest.
        declared: u64,
        /// Actual size.
        actual: u64,
    },
    /// The request's body is incomplete or was not received in time.
    #[error("cannot read the request body: {0}")]
    Body(Box<dyn std::error::Error + Send + Sync>),
    /// An object in the store is invalid.
    #[error("the store is corrupt at {0}")]
    Damaged(String),
    /// An operation of the object store failed.
    #[error("the object store failed: {0}")]
    Store(object_store::Error),
    /// A file operation failed.
    #[error("{what}: {cause}")]
    Io { what: String, cause: std::io::Error },
    /// The tag cannot be changed.
    #[error("tag {0} is immutable in this registry: push another tag")]
    ImmutableTag(String),
    /// Another garbage collection is running on the same store.
    #[error("another garbage collection is running: wait until it has finished")]
    CollectionRunning,
    /// The name of a record is invalid.
    #[error("{0:?} is not a name of a record: use lower-case letters, digits and the characters . _ -")]
    RecordName(String),
    /// The store has a layout that this program does not support.
    #[error(
        "the store has the layout version {0:?}: use the version of wharf-registry that wrote it, or a newer one"
    )]
    LayoutVersion(String),
    /// There are no credentials for the S3 server.
    #[error(
        "there are no credentials for the S3 server: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or set \
         AWS_METADATA_ENDPOINT to use the role of a machine in AWS"
    )]
    NoCredentials,
    /// The S3 server replaces an object although the request forbids it.
    #[error(
        "the S3 server ignores the header If-None-Match, which replicas of a registry rely on: use a server with \
         conditional writes"
    )]
    NoConditionalWrites,
    /// Another process uses the data directory.
    #[error("{0} is in use by another wharf-registry: stop it first, or choose another --data-dir")]
    InUse(PathBuf),
}

impl From<object_store::Error> for StorageError {
    fn from(error: object_store::Error) -> Self {
        StorageError::Store(error)
    }
}

/// Stream of data from the store or from a request.
pub type ByteStream<'a> = BoxStream<'a, Result<Bytes, StorageError>>;

/// Storage of the registry.
pub struct Storage {
    objects: Objects,
    limits: Limits,
    /// Patterns in force. They begin as those of `limits`, and a new primary can inherit others.
    immutable_tags: RwLock<Vec<Pattern>>,
    /// In a directory: unfinished uploads to whose file the next chunk can be appended.
    partial_uploads: PartialUploads,
    /// In a bucket: unfinished uploads whose chunks are being concatenated in the background.
    joins: Joins,
    /// Lock of the data directory while a registry serves it.
    _lock: Option<File>,
}

impl Storage {
    /// Opens the store for a registry that serves it. A directory is created if needed, and locked for this
    /// process.
    pub async fn open(location: &Location, limits: Limits) -> Result<Self, StorageError> {
        let lock = match location {
            Location::Directory(data_dir) => Some(lock_directory(data_dir)?),
            Location::S3 { .. } => None,
        };
        Self::open_with_lock(location, limits, lock).await
    }

    /// Opens the store for a command, also while a registry serves it.
    pub async fn open_shared(location: &Location, limits: Limits) -> Result<Self, StorageError> {
        let lock = match location {
            // Opening upgrades a store with version 1 of the layout. That must not happen while an old
            // registry is running, so the lock is taken in this case, which fails if such a registry holds
            // it.
            Location::Directory(data_dir) if layout::is_version_1(&data_dir.join(layout::STORE_DIR)) => {
                Some(lock_directory(data_dir)?)
            }
            _ => None,
        };
        let storage = Self::open_with_lock(location, limits, lock).await?;
        // The lock was only needed while `layout::check_version` upgraded the store.
        Ok(Storage { _lock: None, ..storage })
    }

    /// Changes the patterns of immutable tags.
    pub(crate) fn set_immutable_tags(&self, patterns: Vec<Pattern>) {
        *self.immutable_tags.write() = patterns;
    }

    async fn open_with_lock(
        location: &Location,
        limits: Limits,
        lock: Option<File>,
    ) -> Result<Self, StorageError> {
        let objects = match location {
            Location::Directory(data_dir) => {
                let root = data_dir.join(layout::STORE_DIR);
                let created = DirBuilder::new().recursive(true).mode(layout::DIRECTORY_MODE).create(&root);
                created.map_err(io_error("cannot create", &root))?;
                Objects::open_directory(root)?
            }
            Location::S3 { bucket, prefix } => Objects::in_bucket(location::open_bucket(bucket, prefix)?),
        };
        layout::check_version(&objects).await?;
        Ok(Storage {
            objects,
            immutable_tags: RwLock::new(limits.immutable_tags.clone()),
            limits,
            partial_uploads: PartialUploads::default(),
            joins: Joins::default(),
            _lock: lock,
        })
    }

    /// Returns the time without new data after which an upload is removed.
    pub(crate) fn upload_ttl(&self) -> Duration {
        self.limits.upload_ttl
    }
}

/// Locks a data directory for this process, and deletes the incomplete files that a killed registry has left.
fn lock_directory(data_dir: &FsPath) -> Result<File, StorageError> {
    std::fs::create_dir_all(data_dir).map_err(io_error("cannot create", data_dir))?;
    let path = data_dir.join(layout::LOCK_FILE);
    let lock = File::create(&path).map_err(io_error("cannot create", &path))?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => StorageError::InUse(data_dir.to_owned()),
        TryLockError::Error(cause) => io_error("cannot lock", &path)(cause),
    })?;
    for name in layout::DIRECTORIES_OF_UPLOADS {
        let directory = data_dir.join(layout::STORE_DIR).join(name);
        // `Duration::ZERO` selects files of any age.
        let removed = layout::remove_incomplete_files(&directory, Duration::ZERO, SystemTime::now())
            .map_err(io_error("cannot remove incomplete files from", &directory))?;
        if removed > 0 {
            tracing::info!(files = removed, "removed incomplete files of interrupted uploads");
        }
    }
    Ok(lock)
}

/// Returns a function that adds the failed operation to an error of the operating system.
fn io_error(what: &str, path: &FsPath) -> impl FnOnce(std::io::Error) -> StorageError {
    let what = format!("{what} {}", path.display());
    move |cause| StorageError::Io { what, cause }
}

/// Returns the time from `time` to `now`, or zero if `time` is in the future.
fn age(time: SystemTime, now: SystemTime) -> Duration {
    now.duration_since(time).unwrap_or_default()
}
