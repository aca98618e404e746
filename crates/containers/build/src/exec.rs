//! Builds images. Stages run in parallel. Each step runs in a new root file system, unless its result is in
//! the cache.
//!
//! This file defines the interface: a [`Builder`] turns a [`BuildSpec`] into a [`BuiltImage`], and runs the
//! commands of `RUN` through a [`ContainerRunner`] that the caller provides. The build itself is in the
//! submodules: `platforms` (once for each platform), `job` (all stages), `stage` (the steps of a stage), and
//! `run_step` and `copy_step`.

mod cache;
mod cache_mounts;
mod copy_step;
mod download_network;
mod emulation;
mod error;
mod fetch;
mod git;
mod job;
mod limits;
mod mount_points;
mod owners;
mod platforms;
mod remote;
mod run_mounts;
mod run_step;
mod stage;
mod temporary_rootfs;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use jiff::Timestamp;
use wharf_image::formats::manifest::Descriptor;
use wharf_image::{Credentials, ImageName, ImageRecord, Images, KeyedLocks, Pins};

use crate::context::ContextManifest;
use crate::context::store::FileStore;
use crate::dockerfile::RunNetwork;
pub use crate::events::{Event, EventHandler, StepWork};
use crate::graph::BuildGraph;
pub use crate::settings::{CacheMode, CommandSettings};
use crate::ssh::node::SshAgents;

use cache::Cache;
use cache_mounts::CacheLeases;
pub use download_network::UserNetwork;
pub use error::BuildError;
pub use limits::UserLimits;
pub use remote::CacheExport;
use temporary_rootfs::TemporaryRootFs;

/// Largest size in bytes of all context files that a node keeps after a build.
const MAX_STORED_CONTEXT_SIZE: u64 = 20 << 30;
/// Prefix for the names of temporary containers and snapshots.
pub const NAME_PREFIX: &str = "build-";

/// Command to run in a root file system.
#[derive(Debug, Clone)]
pub struct Container {
    /// Name, unique on this node.
    pub id: String,
    /// Path of the mounted, writable root file system.
    pub rootfs: PathBuf,
    /// Program and arguments.
    pub args: Vec<String>,
    /// Environment variables, which can contain secrets.
    pub env: Vec<String>,
    /// Working directory.
    pub cwd: String,
    /// User in the format of an image config. Empty means root.
    pub user: String,
    /// Mounts in the root file system.
    pub mounts: Vec<ContainerMount>,
    /// Network of the command.
    pub network: RunNetwork,
    /// Set if the command must not reach the metadata service of the machine's cloud.
    pub blocks_metadata: bool,
    /// Settings that apply to all commands of the build.
    pub command_settings: CommandSettings,
}

/// Mount of a [`Container`].
#[derive(Debug, Clone)]
pub struct ContainerMount {
    /// Source of the mount.
    pub source: MountSource,
    /// Absolute path of the mount point.
    pub target: String,
    /// Mount read-only.
    pub read_only: bool,
}

/// Source of a mount.
#[derive(Debug, Clone)]
pub enum MountSource {
    /// Path on the node.
    Path(PathBuf),
    /// File system in memory with an optional size limit in bytes.
    Memory(Option<u64>),
}

/// Receives the output of a command in chunks.
pub type Output = Arc<dyn Fn(&[u8]) + Send + Sync>;

/// Runs commands in containers.
#[async_trait]
pub trait ContainerRunner: Send + Sync + 'static {
    /// Runs a command, and returns its exit code. The container is removed afterwards, even if the call is
    /// dropped.
    ///
    /// # Errors
    /// If the command cannot be started.
    async fn run(&self, container: Container, output: Output) -> Result<i32>;

    /// Opens a network like that of a non-admin user's command, with its names and without the cloud's
    /// metadata service.
    ///
    /// # Errors
    /// If the network cannot be created.
    async fn open_network(&self, settings: &CommandSettings) -> Result<UserNetwork>;
}

/// Input of a build.
#[derive(Clone)]
pub struct BuildSpec {
    /// Stages to build.
    pub graph: BuildGraph,
    /// Files of the context.
    pub context: ContextManifest,
    /// Files of named contexts.
    pub contexts: BTreeMap<String, ContextManifest>,
    /// Name of the image.
    pub name: ImageName,
    /// Additional labels.
    pub labels: BTreeMap<String, String>,
    /// Secrets by ID.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// SSH agents that the client forwards.
    pub ssh: SshAgents,
    /// Settings that apply to all commands.
    pub command_settings: CommandSettings,
    /// Run all steps without the cache.
    pub no_cache: bool,
    /// Check registries for newer base images.
    pub pull: bool,
    /// Latest timestamp in the image, in seconds since 1970. Later times are reduced to it.
    pub epoch: Option<i64>,
    /// Credentials by registry.
    pub credentials: BTreeMap<String, Credentials>,
    /// Start of the build (RFC 3339), used as creation time of the image.
    pub created: String,
    /// Images to import caches from.
    pub cache_from: Vec<ImageName>,
    /// Export of the cache.
    pub cache_to: Option<CacheExport>,
    /// Restrictions that the cluster puts on the build of a non-admin user. `None` for admins, and for local
    /// users of the node.
    pub limits: Option<UserLimits>,
}

impl std::fmt::Debug for BuildSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The other fields are omitted, because some of them contain secrets.
        f.debug_struct("BuildSpec").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Image that was built. Its content is protected from garbage collection until this value is dropped.
pub struct BuiltImage {
    /// Record of the image. With several platforms, it is the image for this node's platform, or else for the
    /// first one.
    pub image: Arc<ImageRecord>,
    /// Manifest of the image, or the index with the manifests for several platforms.
    pub target: Descriptor,
    /// Compressed layers for all platforms.
    pub layers: Vec<Descriptor>,
    /// Layers of base images, which may not be stored locally, with the images that contain them.
    pub remote_blobs: Vec<(ImageName, Descriptor)>,
    /// Credentials of the build by registry, for downloading these layers.
    credentials: BTreeMap<String, Credentials>,
    /// Protects the image's blobs from garbage collection.
    pins: Pins,
}

/// Builds images on this node. Cloning is cheap.
#[derive(Clone)]
pub struct Builder {
    inner: Arc<BuilderResources>,
    /// The same image store as in `inner`, for access to registries. After `for_machine_users`, this handle
    /// does not use the cluster's registry logins.
    images: Images,
}

/// Stores, caches and locks that all clones of [`Builder`] share.
struct BuilderResources {
    images: Images,
    containers: Arc<dyn ContainerRunner>,
    files: FileStore,
    cache: Cache,
    /// Directory with the caches of `--mount=type=cache`.
    cache_mounts: PathBuf,
    /// Directory for temporary files. It is in memory, because it contains secrets.
    scratch: PathBuf,
    /// File with the keys of SSH servers for the builds of admins. Those of users are beside it.
    known_hosts: PathBuf,
    /// Locks by cache key. Equal steps of parallel builds run only once.
    step_locks: KeyedLocks<String>,
    /// Locks by name of the cache in `--mount=type=cache`.
    cache_mount_locks: KeyedLocks<String>,
    cache_mount_leases: CacheLeases,
}

impl Builder {
    /// Opens the builder. Persistent files are stored in `root`, and temporary files in `scratch`. This
    /// function blocks.
    ///
    /// # Errors
    /// If the directories cannot be used.
    pub fn open(
        images: Images,
        containers: Arc<dyn ContainerRunner>,
        root: &Path,
        scratch: &Path,
    ) -> std::io::Result<Self> {
        use std::os::unix::fs::DirBuilderExt;
        let create_directory =
            |path: &Path| std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        let cache_mounts = root.join("mounts");
        if scratch.exists() {
            wharf_image::remove_tree(scratch)?;
        }
        for directory in [root, &cache_mounts, scratch] {
            create_directory(directory)?;
        }
        for entry in std::fs::read_dir(&cache_mounts)? {
            let entry = entry?;
            // The names of caches are digests. So a name that starts with `.` is a temporary directory, which
            // an interrupted process has left behind.
            if entry.file_type()?.is_dir() && entry.file_name().as_encoded_bytes().starts_with(b".") {
                wharf_image::remove_tree(&entry.path())?;
            }
        }
        Ok(Builder {
            images: images.clone(),
            inner: Arc::new(BuilderResources {
                images,
                containers,
                files: FileStore::open(&root.join("files"))?,
                cache: Cache::open(&root.join("cache"))?,
                cache_mounts,
                scratch: scratch.to_owned(),
                known_hosts: root.join("known_hosts"),
                step_locks: KeyedLocks::default(),
                cache_mount_locks: KeyedLocks::default(),
                cache_mount_leases: CacheLeases::default(),
            }),
        })
    }

    /// Returns the store of context files.
    pub fn files(&self) -> &FileStore {
        &self.inner.files
    }

    /// Deletes the directories of `--mount=type=cache` that no command has mounted, and the files of contexts
    /// that no build has used for some time. Returns their size in bytes.
    ///
    /// # Errors
    /// If a file cannot be deleted.
    pub async fn delete_caches(&self, unused_for: Duration) -> std::io::Result<u64> {
        let inner = self.inner.clone();
        let delete = move || {
            // Context files are deleted first, because deleting a cache mount creates a temporary directory,
            // which fails on a full disk.
            let freed_context_bytes = inner.files.remove_unused(unused_for)?;
            Ok(freed_context_bytes + inner.cache_mount_leases.delete_unused(&inner.cache_mounts)?)
        };
        tokio::task::spawn_blocking(delete).await?
    }

    /// Returns the image store.
    pub fn images(&self) -> &Images {
        &self.images
    }

    /// Returns a handle to the same builder whose pulls do not use the cluster's registry logins. It is for
    /// local users of the node's machine, who may not use these logins.
    #[must_use]
    pub fn for_machine_users(self) -> Self {
        Builder { images: self.images.for_machine_users(), inner: self.inner }
    }

    /// Removes the temporary root file systems of builds that an earlier process did not finish.
    ///
    /// # Errors
    /// If the root file systems cannot be listed or removed.
    pub async fn remove_leftovers(&self) -> Result<(), wharf_image::ImagesError> {
        for snapshot in self.inner.images.snapshots().await? {
            if snapshot.key.to_string().starts_with(NAME_PREFIX) {
                self.inner.images.remove_snapshot(&snapshot.key).await?;
            }
        }
        Ok(())
    }

    /// Reads the caches of `--cache-from` from registries. A cache that cannot be read is reported as a note
    /// and skipped, because that only makes the build slower.
    async fn read_remote_caches(
        &self,
        spec: &BuildSpec,
        events: &dyn EventHandler,
        pins: &Pins,
    ) -> remote::RemoteRecords {
        let mut remote_records = remote::RemoteRecords::new();
        for name in &spec.cache_from {
            let read = match spec.check_image_read(name).and_then(|()| spec.check_registry(name)) {
                Ok(()) => remote::read_cache(&self.images, name, &spec.credentials, pins).await,
                Err(refusal) => Err(refusal),
            };
            match read {
                Ok(records) => {
                    let records = records.into_iter().map(|(key, record)| (key, (record, name.clone())));
                    remote_records.extend(records);
                }
                Err(cause) => {
                    events
                        .handle_event(Event::Note(format!("cannot import the cache from {name}: {cause:#}")));
                }
            }
        }
        remote_records
    }

    /// Downloads the layers of a built image that are still only in the registries of its base images, so
    /// that the image can be pushed or saved.
    ///
    /// # Errors
    /// If a blob cannot be downloaded.
    pub async fn fetch_missing_blobs(&self, built: &BuiltImage) -> Result<(), BuildError> {
        let images = &self.images;
        for (name, blob) in &built.remote_blobs {
            if built.layers.iter().any(|layer| layer.digest == blob.digest)
                && !images.content().contains(&blob.digest)
            {
                built.pins.add([blob.digest]);
                images.fetch_blob(name, blob, built.credentials.get(name.registry())).await?;
            }
        }
        Ok(())
    }

    /// Writes the root file system of an image as a tar archive.
    ///
    /// # Errors
    /// If the files cannot be read or written.
    pub async fn export(
        &self,
        built: &BuiltImage,
        epoch: Option<i64>,
        out: impl Write + Send + 'static,
    ) -> Result<(), BuildError> {
        let mounted = TemporaryRootFs::mount(&self.inner.images, built.image.chain_ids.clone()).await?;
        self.inner.images.export_snapshot(&mounted.key, epoch, out).await?;
        Ok(())
    }
}

/// Formats seconds since 1970 as RFC 3339, as the image spec requires. A time out of range is clamped.
pub fn rfc3339(seconds: i64) -> String {
    let limit = if seconds < 0 { Timestamp::MIN } else { Timestamp::MAX };
    format!("{:.0}", Timestamp::from_second(seconds).unwrap_or(limit))
}

#[cfg(test)]
mod tests {
    use super::rfc3339;

    #[test]
    fn times_are_formatted_like_in_the_image_spec() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00Z");
        assert_eq!(rfc3339(951_782_400), "2000-02-29T00:00:00Z");
        assert_eq!(rfc3339(1_700_000_000), "2023-11-14T22:13:20Z");
    }
}
