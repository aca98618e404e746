//! Cache of project files: files from the directory of a Compose project that were uploaded with its stack,
//! and that tasks mount. Like secrets, they are kept in memory, and only while an assigned task uses them.
//!
//! A *version* identifies one state of such files. Its *listing* has the entries (files, directories and
//! links), and each file consists of *chunks*, which are addressed by their digests. The node downloads the
//! listing and the chunks that it lacks from a controller. The cache is one flat directory:
//!
//! | name | content |
//! |---|---|
//! | `VERSION` | a listing |
//! | `DIGEST` | a chunk |
//! | `ENTRY.STACK.UID.GID` | an assembled file, which a stack's tasks share by hard links |
//!
//! `ENTRY` is the digest of the file's entry, so a new version only assembles the files that have changed.
//! `STACK` is the digest of the stack's name. Stacks share no file, because its locks would connect them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Code, transport::Channel};
use wharf_files::{Durability, if_exists, write_atomically};
use wharf_model::{ContainerSpec, ids::TaskId};
use wharf_proto::project::{digest_chunk, split_into_batches};
use wharf_proto::v1::{
    ProjectEntry, ProjectListing, ProjectOwner, ReadTaskFilesRequest, ReadTaskFilesResponse,
    project_api_client::ProjectApiClient, project_entry::Kind,
};

/// Longest time for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Largest user or group id that a file keeps from the project. The user namespaces of containers and of
/// rootless agents usually have no larger ids.
const MAX_PROJECT_OWNER: u32 = 65_535;
/// Time between attempts, unless the agent has a new connection earlier.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Space in bytes that project files must leave free for secrets. In a small file system, a quarter of its
/// size is reserved instead.
const SECRETS_RESERVE: u64 = 64 << 20;

/// User of a container, which determines who owns its project files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    /// User and group with which the container starts.
    pub(crate) user: (u32, u32),
    /// The node's id for user 0 of the container.
    pub(crate) first_id: u32,
}

impl Owner {
    /// Returns the user and group id on the node that an entry gets. Normally, the container's user owns the
    /// entry. If the container starts as root, the entry keeps its owner from the project, because the
    /// program may switch to that user.
    fn find_ids(self, entry: &ProjectEntry) -> (u32, u32) {
        let (container_user, _) = self.user;
        let starts_as_root = container_user == 0;
        let (user, group) = match entry.owner {
            Some(ProjectOwner { user, group }) if starts_as_root && user.max(group) <= MAX_PROJECT_OWNER => {
                (user, group)
            }
            _ => self.user,
        };
        (self.first_id.saturating_add(user), self.first_id.saturating_add(group))
    }
}

/// Files of the projects of this node's tasks.
#[derive(Debug)]
pub struct ProjectFiles {
    directory: PathBuf,
    /// Connection of the latest session.
    controller: watch::Sender<Option<Channel>>,
    /// Held during a download, so that the replicas of a service download their files once.
    downloading: tokio::sync::Mutex<()>,
    /// Held while shared files are created.
    writing: Mutex<()>,
    /// Versions that were in use at the last complete clean-up. While they stay the same, `retain` has
    /// nothing to do.
    retained: Mutex<Option<BTreeSet<String>>>,
}

impl ProjectFiles {
    /// Uses an existing directory in memory.
    pub(super) fn new(directory: PathBuf) -> Self {
        ProjectFiles {
            directory,
            controller: watch::Sender::new(None),
            downloading: tokio::sync::Mutex::new(()),
            writing: Mutex::new(()),
            retained: Mutex::new(None),
        }
    }

    /// Sets the connection over which missing files are requested.
    pub(crate) fn set_controller(&self, channel: Channel) {
        self.controller.send_replace(Some(channel));
    }

    /// Gets the files of a task that this node lacks. Waits for a controller if necessary.
    pub(crate) async fn download(&self, task: TaskId, spec: &ContainerSpec) -> Result<()> {
        let versions: Vec<&str> = spec.project_versions().collect();
        for version in versions {
            let downloaded = self.download_version(task, version).await;
            downloaded.context("cannot get the files of the project")?;
        }
        Ok(())
    }

    async fn download_version(&self, task: TaskId, version: &str) -> Result<()> {
        if self.read_listing(version).is_ok_and(|listing| self.list_missing(&listing).is_empty()) {
            return Ok(());
        }
        let _downloading = self.downloading.lock().await;
        let create_request =
            |chunks| ReadTaskFilesRequest { task: task.to_string(), version: version.to_owned(), chunks };
        let listing = match if_exists(self.read_listing(version))? {
            Some(listing) => listing,
            None => {
                // A request without chunks asks for the listing.
                let listing = self.request(create_request(Vec::new())).await?.listing.unwrap_or_default();
                listing.check()?;
                self.store(version, &listing.encode_to_vec())?;
                listing
            }
        };
        for digests in split_into_batches(self.list_missing(&listing)) {
            let chunks = self.request(create_request(digests.clone())).await?.chunks;
            let received: Vec<String> = chunks.iter().map(|chunk| digest_chunk(chunk)).collect();
            ensure!(received == digests, "the controller has sent other contents");
            for (digest, chunk) in digests.iter().zip(&chunks) {
                self.store(digest, chunk)?;
            }
        }
        Ok(())
    }

    /// Sends a request to the controller, and repeats it until it succeeds. A new connection restarts the
    /// request at once. Fails only if the controller reports lost data or an invalid request, which a retry
    /// would not change.
    async fn request(&self, request: ReadTaskFilesRequest) -> Result<ReadTaskFilesResponse> {
        let mut controller = self.controller.subscribe();
        loop {
            let channel = controller.borrow_and_update().clone();
            if let Some(channel) = channel {
                let mut client = ProjectApiClient::new(channel);
                tokio::select! {
                    answer = timeout(REQUEST_TIMEOUT, client.read_task_files(request.clone())) => match answer {
                        Ok(Ok(response)) => return Ok(response.into_inner()),
                        Ok(Err(status)) if matches!(status.code(), Code::DataLoss | Code::InvalidArgument) => {
                            bail!("{}", status.message());
                        }
                        Ok(Err(status)) => tracing::debug!(%status, "a controller did not send the files of a project"),
                        Err(_) => tracing::debug!("a controller did not send the files of a project in time"),
                    },
                    _ = controller.changed() => continue,
                }
            }
            // The result does not matter, because the loop tries again.
            let _ = timeout(RETRY_DELAY, controller.changed()).await;
        }
    }

    fn store(&self, name: &str, content: &[u8]) -> Result<()> {
        let path = self.directory.join(name);
        self.check_room(content.len() as u64)?;
        write_atomically(&path, content, 0o600, Durability::None)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Fails if `bytes` more would cut into the reserve for secrets, which are in the same file system. The
    /// controllers limit the size only for each container, not for the node.
    fn check_room(&self, bytes: u64) -> io::Result<()> {
        let space = rustix::fs::statvfs(&self.directory)?;
        let free = space.f_bavail.saturating_mul(space.f_frsize);
        let total = space.f_blocks.saturating_mul(space.f_frsize);
        // A tmpfs without a limit reports no size.
        if total == 0 || free.saturating_sub(bytes) >= SECRETS_RESERVE.min(total / 4) {
            return Ok(());
        }
        let message = format!(
            "the files of projects have filled {}, which is in memory; put large files into images, or enlarge that file system",
            self.directory.display()
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }

    /// Returns a chunk that was downloaded. Blocks.
    pub(crate) fn read_chunk(&self, digest: &str) -> io::Result<Vec<u8>> {
        fs::read(self.directory.join(digest))
    }

    /// Returns a listing that was downloaded. Blocks.
    pub(crate) fn read_listing(&self, version: &str) -> io::Result<ProjectListing> {
        ProjectListing::decode(fs::read(self.directory.join(version))?.as_slice()).map_err(io::Error::other)
    }

    /// Returns the sizes of the chunks that this node lacks, by digest.
    fn list_missing(&self, listing: &ProjectListing) -> BTreeMap<String, usize> {
        let missing = listing.chunks().filter(|(digest, _)| !self.directory.join(digest).exists());
        missing.map(|(digest, size)| (digest.to_owned(), size)).collect()
    }

    /// Creates the files of a version at `path`, which is in the same file system and will be mounted
    /// read-only. Blocks.
    ///
    /// Regular files are hard links that all tasks of `stack` with the same owner share. Directories are not
    /// shared, because the mount points of a task's other mounts are created in them.
    pub(crate) fn link_files(&self, stack: &str, version: &str, path: &Path, owner: Owner) -> io::Result<()> {
        let listing = self.read_listing(version)?;
        let stack = digest_chunk(stack.as_bytes());
        let _writing = self.writing.lock();
        // `write_to` creates directories and symbolic links itself, and calls the closure for each regular
        // file.
        listing.write_to(path, &mut |_, entry, file_path| {
            let (user, group) = owner.find_ids(entry);
            let shared = self.directory.join(format!("{}.{stack}.{user}.{group}", digest_entry(entry)));
            if if_exists(fs::hard_link(&shared, file_path))?.is_some() {
                return Ok(());
            }
            self.check_room(entry.size)?;
            self.write_file(entry, file_path, owner, Durability::None)?;
            fs::hard_link(file_path, &shared)
        })?;
        set_owner(&listing, path, owner)
    }

    /// Copies the files of a version to `path`, unless something is there already. The copy is assembled
    /// beside `path`, and appears there only when it is complete. Blocks.
    pub(crate) fn copy_files(&self, version: &str, path: &Path, owner: Owner) -> io::Result<()> {
        if if_exists(fs::symlink_metadata(path))?.is_some() {
            return Ok(());
        }
        let listing = self.read_listing(version)?;
        let parent = wharf_files::parent(path);
        fs::create_dir_all(parent)?;
        let staging = tempfile::Builder::new()
            .prefix(".wharf-new-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)?;
        let copy = staging.path().join("files");
        listing
            .write_to(&copy, &mut |_, entry, path| self.write_file(entry, path, owner, Durability::Full))?;
        set_owner(&listing, &copy, owner)?;
        // Another task may have created `path` meanwhile, and its data must not be replaced. `rename` would
        // replace a file, so a single file is linked instead. For a directory, `rename` fails if the target
        // has content.
        let placed = if copy.is_dir() { fs::rename(&copy, path) } else { fs::hard_link(&copy, path) };
        match placed {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::AlreadyExists | io::ErrorKind::DirectoryNotEmpty
                ) =>
            {
                Ok(())
            }
            placed => placed.and_then(|()| wharf_files::sync_parent(path)),
        }
    }

    fn write_file(
        &self,
        entry: &ProjectEntry,
        path: &Path,
        owner: Owner,
        durability: Durability,
    ) -> io::Result<()> {
        let mut file = fs::File::create_new(path)?;
        for digest in &entry.chunks {
            io::copy(&mut fs::File::open(self.directory.join(digest))?, &mut file)?;
        }
        let (user, group) = owner.find_ids(entry);
        lchown(path, Some(user), Some(group))?;
        // Set the time from the project, if it has one. With the same time on all nodes, web servers give a
        // file the same ETag.
        if entry.modified > 0
            && let Some(time) = UNIX_EPOCH.checked_add(Duration::from_secs(entry.modified))
        {
            file.set_modified(time)?;
        }
        file.set_permissions(Permissions::from_mode(entry.mode))?;
        if durability == Durability::None { Ok(()) } else { file.sync_all() }
    }

    /// Removes all versions that are not in `used`, and their chunks. Tasks that still run keep their files.
    pub(crate) fn retain<'a>(&self, used: impl Iterator<Item = &'a str>) {
        let used: BTreeSet<String> = used.map(str::to_owned).collect();
        let mut retained = self.retained.lock();
        if retained.as_ref() == Some(&used) {
            return;
        }
        *retained = None;
        let mut needed = used.clone();
        for version in &used {
            // A version that is still to be downloaded may need any chunk of the previous one, so remove
            // nothing yet. `retained` is `None` now, so the call for the next assignment tries again.
            let Ok(listing) = self.read_listing(version) else { return };
            needed.extend(listing.chunks().map(|(digest, _)| digest.to_owned()));
            needed.extend(listing.entries.iter().map(digest_entry));
        }
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let name = entry.file_name();
            // Every name begins with a version or a digest, up to the first dot. Files that are being written
            // begin with a dot, so that part is empty, and they stay.
            let version_or_digest = name.to_str().and_then(|name| name.split('.').next()).unwrap_or_default();
            if !version_or_digest.is_empty()
                && !needed.contains(version_or_digest)
                && let Err(error) = fs::remove_file(entry.path())
            {
                tracing::warn!(path = %entry.path().display(), %error, "cannot remove a file of a project");
            }
        }
        *retained = Some(used);
    }
}

/// Returns a digest of the path, the content and all attributes of an entry.
fn digest_entry(entry: &ProjectEntry) -> String {
    digest_chunk(&entry.encode_to_vec())
}

/// Sets the owner of the directories and links of a listing that was written to `root`.
fn set_owner(listing: &ProjectListing, root: &Path, owner: Owner) -> io::Result<()> {
    // Inner entries come first, so that the new owner cannot replace a directory on the way to them.
    for entry in listing.entries.iter().rev().filter(|entry| entry.kind() != Kind::File) {
        let (user, group) = owner.find_ids(entry);
        lchown(entry.locate(root), Some(user), Some(group))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use nix::mount::{MsFlags, mount};
    use nix::sched::{CloneFlags, unshare};
    use wharf_runtime::namespace_thread::run_on_new_thread;

    use super::*;

    #[test]
    fn a_new_version_assembles_only_the_files_that_have_changed() {
        let (cache, tasks) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let files = ProjectFiles::new(cache.path().to_owned());
        let own = fs::metadata(cache.path()).unwrap();
        let owner = Owner { user: (own.uid(), own.gid()), first_id: 0 };
        let start = |stack: &str, version: &str| {
            let entries = [("changed", version), ("same", "text")].map(|(path, content)| {
                let digest = digest_chunk(content.as_bytes());
                files.store(&digest, content.as_bytes()).unwrap();
                let (path, size) = (path.to_owned(), content.len() as u64);
                ProjectEntry { path, size, mode: 0o644, chunks: vec![digest], ..ProjectEntry::default() }
            });
            files.store(version, &ProjectListing::from_entries(entries).encode_to_vec()).unwrap();
            files.retain([version].into_iter());
            let path = tasks.path().join(format!("{stack}-{version}"));
            files.link_files(stack, version, &path, owner).unwrap();
            assert_eq!(fs::read_to_string(path.join("changed")).unwrap(), version);
            fs::metadata(path.join("same")).unwrap().ino()
        };
        let first = start("shop", "one");
        assert_eq!(start("shop", "two"), first);
        assert_ne!(start("blog", "two"), first);
        let outdated = fs::metadata(tasks.path().join("shop-one/changed")).unwrap();
        assert_eq!(outdated.nlink(), 1, "the cache has released it");
    }

    #[test]
    fn the_copies_for_many_users_leave_room_for_secrets() {
        let directory = tempfile::tempdir().unwrap();
        let files = ProjectFiles::new(directory.path().to_owned());
        let chunk = vec![7; 128 << 10];
        let entry = ProjectEntry {
            path: "file".to_owned(),
            size: chunk.len() as u64,
            chunks: vec![digest_chunk(&chunk)],
            ..ProjectEntry::default()
        };
        run_on_new_thread(|| {
            unshare(CloneFlags::CLONE_NEWNS)?;
            mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
            mount(Some("test"), directory.path(), Some("tmpfs"), MsFlags::empty(), Some("size=2m"))?;
            files.store(&digest_chunk(&chunk), &chunk).unwrap();
            files.store("version", &ProjectListing::from_entries([entry]).encode_to_vec()).unwrap();
            let link = |user: u32| {
                let owner = Owner { user: (user, user), first_id: 0 };
                files.link_files("shop", "version", &directory.path().join(user.to_string()), owner)
            };
            let error = (0..20).try_for_each(link).unwrap_err();
            assert!(error.to_string().contains("files of projects have filled"), "{error}");
            fs::write(directory.path().join("secret"), vec![7; 500 << 10])
        })
        .unwrap();
    }
}
