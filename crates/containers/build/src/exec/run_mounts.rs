//! Prepares the mounts of `RUN --mount`, and computes their part of the cache key.
//!
//! | type | what is mounted into the container |
//! |---|---|
//! | `bind` | a path in a temporary mount of a stage or image, or a temporary copy of context files |
//! | `cache` | a directory that the node keeps between builds |
//! | `tmpfs` | an empty file system in memory |
//! | `secret` | a temporary file with the secret |
//! | `ssh` | a socket that leads to an SSH agent of the client |

use std::fs;
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use tokio::sync::OwnedMutexGuard;
use wharf_files::run_blocking;
use wharf_image::{Digest, TempDirectory};

use super::cache_mounts::CacheLease;
use super::stage::StageBuild;
use super::temporary_rootfs::TemporaryRootFs;
use super::{ContainerMount, MountSource};
use crate::copy::root::{TargetRoot, WriteOptions};
use crate::copy::{Selection, TargetFiles, add_source};
use crate::dockerfile::{Mount, MountKind, Sharing};
use crate::graph::Origin;
use crate::graph::evaluate::resolve_path;
use crate::ignore::IgnorePatterns;
use crate::keys::CacheKey;
use crate::ssh::node::SshAgentSocket;
use crate::tree::{Content, FileTree, NodeKind};

/// Default directory of secrets.
const SECRETS_DIRECTORY: &str = "/run/secrets";
/// Default directory of the sockets of SSH agents.
const AGENTS_DIRECTORY: &str = "/run/buildkit";
/// Largest number of private caches with the same name.
const MAX_PRIVATE_CACHES: usize = 64;

/// Mounts of a command, each with the stage, image or context that its files come from.
type Mounts = [(Mount, Origin)];

/// Adds the mounts to a cache key, as far as they affect the command's result.
pub(super) async fn add_to_key(stage: &StageBuild, mounts: &Mounts, key: &mut CacheKey) -> Result<()> {
    key.add_number(mounts.len() as u64);
    for (mount, origin) in mounts {
        key.add_text(mount.target.as_deref().unwrap_or_default());
        match &mount.kind {
            MountKind::Bind { source, writable, .. } => {
                key.add_text("bind").add_number((*writable).into());
                match stage.find_source_layers(origin).await? {
                    // The files are in another stage or image.
                    Some(source_layers) => {
                        key.add_digests(&source_layers).add_text(source);
                    }
                    // The files are in a build context.
                    None => {
                        let files_key = hash_context_files(stage, origin, source).await?;
                        key.add_digest(&files_key);
                    }
                }
            }
            // The content of a cache is left out, because it should affect only the duration of a command,
            // not its result.
            MountKind::Cache { id, .. } => {
                key.add_text("cache").add_text(id.as_deref().unwrap_or_default());
            }
            MountKind::Tmpfs { .. } => {
                key.add_text("tmpfs");
            }
            // The value of a secret is left out, so changing it does not run the command again.
            MountKind::Secret { id, env, .. } => {
                key.add_text("secret").add_text(id).add_text(env.as_deref().unwrap_or_default());
            }
            MountKind::Ssh { id, .. } => {
                key.add_text("ssh").add_text(id);
            }
        }
    }
    Ok(())
}

/// Returns a digest of the files at `source` in the build context `origin`.
async fn hash_context_files(stage: &StageBuild, origin: &Origin, source: &str) -> Result<Digest> {
    let state = stage.state.clone();
    let origin = origin.clone();
    let source = source.to_owned();
    run_blocking(move || -> Result<_> {
        let tree = state.context_files(&origin);
        let mut files_key = CacheKey::new("bind");
        // The owners are included (`true`), because the command sees them.
        select_files(&tree, &source)?.add_to_key(
            &mut files_key,
            /* keep_owner */ true,
            /* chmod */ None,
        )?;
        Ok(files_key.finish())
    })
    .await
}

/// Lists the file at `source`, or the directory with its content, in the way that `COPY` does.
fn select_files(tree: &FileTree<'_>, source: &str) -> Result<TargetFiles> {
    let mut target_files = TargetFiles::default();
    let exclude = IgnorePatterns::default();
    let selection = Selection {
        tree,
        exclude: &exclude,
        keep_parents: false,
        into_directory: false,
        unpack_archives: false,
    };
    add_source(&selection, source, &mut target_files)?;
    // `COPY` ignores the owner and permissions of the source directory itself, which it marks with
    // `is_source_root`. A mount shows that directory too, so the mark is cleared.
    for file in &mut target_files.files {
        file.is_source_root = false;
    }
    ensure!(!target_files.files.is_empty(), "{source} does not exist");
    Ok(target_files)
}

/// Mounts that are ready to use. Their sources exist until this value is dropped.
#[derive(Default)]
pub(super) struct PreparedMounts {
    pub mounts: Vec<ContainerMount>,
    /// Secrets that are passed as environment variables.
    pub env: Vec<String>,
    /// Path of the first SSH agent's socket in the container.
    pub agent: Option<String>,
    /// Sockets of SSH agents.
    sockets: Vec<SshAgentSocket>,
    /// Root file systems that contain sources of mounts.
    mounted: Vec<TemporaryRootFs>,
    /// Temporary directories with context files or secrets.
    directories: Vec<TempDirectory>,
    /// Locks of caches that other builds must not use at the same time.
    locks: Vec<OwnedMutexGuard<()>>,
    /// Leases that protect the mounted caches from deletion.
    leases: Vec<CacheLease>,
}

impl PreparedMounts {
    /// Prepares all mounts.
    pub(super) async fn prepare(stage: &StageBuild, mounts: &Mounts) -> Result<Self> {
        let mut prepared = PreparedMounts::default();
        let mut ssh_agent_count = 0;
        for (mount, origin) in mounts {
            let target = mount.target.clone().unwrap_or_default();
            match &mount.kind {
                MountKind::Tmpfs { size, read_only } => {
                    let source = MountSource::Memory(*size);
                    prepared.mounts.push(ContainerMount { source, target, read_only: *read_only });
                }
                MountKind::Bind { source, writable, .. } => {
                    let path = prepared.prepare_files(stage, origin, source).await?;
                    let source = MountSource::Path(path);
                    prepared.mounts.push(ContainerMount { source, target, read_only: !writable });
                }
                MountKind::Cache { read_only, .. } => {
                    let path = prepared.prepare_cache(stage, mount, origin, &target).await?;
                    let source = MountSource::Path(path);
                    prepared.mounts.push(ContainerMount { source, target, read_only: *read_only });
                }
                MountKind::Secret { .. } => prepared.prepare_secret(stage, mount)?,
                MountKind::Ssh { .. } => {
                    prepared.prepare_ssh_agent(stage, mount, ssh_agent_count)?;
                    ssh_agent_count += 1;
                }
            }
        }
        Ok(prepared)
    }

    /// Returns a path on this node with the content of `source`, for a bind mount. Changes to this content
    /// are discarded after the command.
    async fn prepare_files(&mut self, stage: &StageBuild, origin: &Origin, source: &str) -> Result<PathBuf> {
        if let Some(source_layers) = stage.find_source_layers(origin).await? {
            let source_rootfs = self.mount_layers(stage, source_layers).await?;
            let source = source.to_owned();
            return run_blocking(move || resolve_in_rootfs(&source_rootfs, &source)).await;
        }
        // The files are in a build context, and have to be copied. They can be large, so the copy goes into
        // the directory of the cache mounts, which is on disk, and not into the scratch directory, which is
        // in memory.
        let directory = TempDirectory::new_in(&stage.state.inner.cache_mounts)?;
        let path = directory.path().to_owned();
        self.directories.push(directory);
        let state = stage.state.clone();
        let origin = origin.clone();
        let source = source.to_owned();
        run_blocking(move || -> Result<_> {
            let tree = state.context_files(&origin);
            let target_files = select_files(&tree, &source)?;
            let is_file =
                matches!(target_files.files.as_slice(), [one] if one.node.kind != NodeKind::Directory);
            // The copy gets a fixed name in the temporary directory, which `write_files` treats as the root.
            let name = if is_file { "file" } else { "folder" };
            write_files(&path, &target_files, &format!("/{name}"))?;
            Ok(path.join(name))
        })
        .await
    }

    /// Mounts the layers with these chain IDs. Returns the path of the root file system.
    async fn mount_layers(&mut self, stage: &StageBuild, chain_ids: Vec<Digest>) -> Result<PathBuf> {
        let mounted = TemporaryRootFs::mount(&stage.state.inner.images, chain_ids).await?;
        let rootfs = mounted.rootfs.clone();
        self.mounted.push(mounted);
        Ok(rootfs)
    }

    /// Returns the directory of a cache, and creates it if necessary.
    async fn prepare_cache(
        &mut self,
        stage: &StageBuild,
        mount: &Mount,
        origin: &Origin,
        target: &str,
    ) -> Result<PathBuf> {
        let MountKind::Cache { id, sharing, .. } = &mount.kind else {
            bail!("this mount is not a cache");
        };
        let inner = &stage.state.inner;
        // The directory is named after the cache's ID, or else its target. The scope separates users who do
        // not trust each other.
        let id_digest = Digest::of(id.as_deref().unwrap_or(target).as_bytes());
        let scoped_name = stage.state.spec.apply_cache_scope(&id_digest).hex();
        let directory_name = self.lock_cache(stage, scoped_name, *sharing).await?;
        self.leases.push(inner.cache_mount_leases.acquire(&directory_name));
        let path = inner.cache_mounts.join(&directory_name);
        if !path.exists() {
            self.create_cache(stage, mount, origin, &path).await?;
        }
        Ok(path)
    }

    /// Creates the directory of a new cache at `path`. With the option `from`, it starts with a copy of the
    /// files at `source` in `origin`. It is filled under a temporary name and then renamed, so that other
    /// builds never use an incomplete directory.
    async fn create_cache(
        &mut self,
        stage: &StageBuild,
        mount: &Mount,
        origin: &Origin,
        path: &Path,
    ) -> Result<()> {
        let MountKind::Cache { from, source, uid, gid, mode, .. } = &mount.kind else {
            bail!("this mount is not a cache");
        };
        let new_cache = TempDirectory::new_in(&stage.state.inner.cache_mounts)?;
        // Initial content from a stage or image has to be mounted. A build context has no layers, and needs
        // no mount.
        let source_rootfs = match (from, stage.find_source_layers(origin).await?) {
            (Some(_), Some(source_layers)) => Some(self.mount_layers(stage, source_layers).await?),
            _ => None,
        };
        let has_initial_content = from.is_some();
        let source = source.clone().unwrap_or_else(|| "/".into());
        // An empty cache gets `uid`, `gid` and `mode`, or their defaults. As in BuildKit, a cache with
        // initial content keeps the owner and permissions of its source directory instead, unless one of
        // these options is given and the source is `/`.
        let is_whole_origin = resolve_path("/", &source) == "/";
        let has_options = uid.is_some() || gid.is_some() || mode.is_some();
        let sets_attributes = !has_initial_content || (is_whole_origin && has_options);
        let uid = uid.unwrap_or(0);
        let gid = gid.unwrap_or(0);
        let mode = mode.unwrap_or(0o755);
        let cache_path = path.to_owned();
        let state = stage.state.clone();
        let origin = origin.clone();
        run_blocking(move || -> Result<_> {
            if has_initial_content {
                let tree = match source_rootfs {
                    Some(rootfs) => FileTree::Directory(rootfs),
                    None => state.context_files(&origin),
                };
                write_files(new_cache.path(), &select_files(&tree, &source)?, "/")?;
            }
            let create = || {
                if sets_attributes {
                    chown(new_cache.path(), Some(uid), Some(gid))?;
                    fs::set_permissions(new_cache.path(), fs::Permissions::from_mode(mode))?;
                }
                fs::rename(new_cache.path(), &cache_path)
            };
            match create() {
                // Another build has created the cache at the same time.
                Err(_) if cache_path.exists() => Ok(()),
                renamed => renamed.context("cannot create the cache directory"),
            }
        })
        .await
    }

    /// Locks a cache as its `sharing` option requires, and returns the name of the directory to mount. A
    /// private cache that another build is using is replaced by `NAME.1`, `NAME.2` and so on.
    async fn lock_cache(&mut self, stage: &StageBuild, name: String, sharing: Sharing) -> Result<String> {
        let locks = &stage.state.inner.cache_mount_locks;
        match sharing {
            Sharing::Shared => Ok(name),
            Sharing::Locked => {
                self.locks.push(locks.lock(name.clone()).await);
                Ok(name)
            }
            Sharing::Private => {
                for number in 0..MAX_PRIVATE_CACHES {
                    let candidate = if number == 0 { name.clone() } else { format!("{name}.{number}") };
                    if let Some(lock) = locks.try_lock(candidate.clone()) {
                        self.locks.push(lock);
                        return Ok(candidate);
                    }
                }
                bail!("too many builds use this cache at the same time")
            }
        }
    }

    /// Passes a secret to the command: as an environment variable with `env`, and as a file unless it has
    /// `env` but no target. A missing secret is skipped unless it is required.
    fn prepare_secret(&mut self, stage: &StageBuild, mount: &Mount) -> Result<()> {
        let MountKind::Secret { id, required, env, uid, gid, mode } = &mount.kind else {
            bail!("this mount is not a secret");
        };
        let Some(value) = stage.state.spec.secrets.get(id) else {
            return if *required {
                Err(anyhow!("the secret {id} is required: pass it with --secret id={id},src=FILE"))
            } else {
                Ok(())
            };
        };
        if let Some(name) = env {
            let value = std::str::from_utf8(value);
            let value = value.map_err(|_| {
                anyhow!("the secret {id} is not valid UTF-8 and cannot be an environment variable")
            })?;
            self.env.push(format!("{name}={value}"));
            if mount.target.is_none() {
                return Ok(());
            }
        }
        let directory = TempDirectory::new_in(&stage.state.inner.scratch)?;
        let path = directory.path().join("secret");
        write_secret(&path, value, (*uid, *gid), *mode)
            .with_context(|| format!("cannot prepare the secret {id}"))?;
        self.directories.push(directory);
        // The ID may contain `..`, so `resolve_path` normalizes the default target.
        let target =
            mount.target.clone().unwrap_or_else(|| resolve_path("/", &format!("{SECRETS_DIRECTORY}/{id}")));
        self.mounts.push(ContainerMount { source: MountSource::Path(path), target, read_only: true });
        Ok(())
    }

    /// Creates the socket of an SSH agent. `number` is its position among the agents of the command.
    fn prepare_ssh_agent(&mut self, stage: &StageBuild, mount: &Mount, number: usize) -> Result<()> {
        let MountKind::Ssh { id, required, uid, gid, mode } = &mount.kind else {
            bail!("this mount is not an SSH agent");
        };
        let agents = &stage.state.spec.ssh;
        let scratch = &stage.state.inner.scratch;
        let socket = agents.listen(id, scratch, (*uid, *gid), *mode);
        let socket = socket.with_context(|| format!("cannot create the socket of the SSH agent {id}"))?;
        let Some(socket) = socket else {
            return if *required {
                Err(anyhow!("the SSH agent {id} is required: pass it with --ssh {id}"))
            } else {
                Ok(())
            };
        };
        let target = mount.target.clone().unwrap_or_else(|| format!("{AGENTS_DIRECTORY}/ssh_agent.{number}"));
        self.agent.get_or_insert_with(|| target.clone());
        let source = MountSource::Path(socket.path().to_owned());
        self.mounts.push(ContainerMount { source, target, read_only: false });
        self.sockets.push(socket);
        Ok(())
    }
}

fn write_files(directory: &Path, target_files: &TargetFiles, destination: &str) -> Result<()> {
    let root = TargetRoot::open(directory)?;
    Ok(root.write(target_files, &WriteOptions { destination, owner: None, chmod: None })?)
}

fn write_secret(path: &Path, value: &[u8], owner: (u32, u32), mode: u32) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    io::Write::write_all(&mut file, value)?;
    chown(path, Some(owner.0), Some(owner.1))?;
    file.set_permissions(fs::Permissions::from_mode(mode & 0o777))
}

/// Returns the path of `source` in a root file system. Links cannot lead outside.
fn resolve_in_rootfs(rootfs: &Path, source: &str) -> Result<PathBuf> {
    let tree = FileTree::Directory(rootfs.to_owned());
    let found = tree.resolve(source)?;
    let (resolved_path, node) = found.with_context(|| format!("{source} does not exist"))?;
    match node.kind {
        NodeKind::Directory => Ok(rootfs.join(resolved_path)),
        NodeKind::File(Content::File(path, _)) => Ok(path),
        _ => Err(anyhow!("{source} is neither a file nor a directory")),
    }
}
