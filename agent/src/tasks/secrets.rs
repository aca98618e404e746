//! Secrets and configs on this node. They are kept in memory only, and only while an assigned task uses them.
//!
//! They are files in a tmpfs of the run directory. So an agent that restarts without any controller still has
//! them, but they are gone when the machine is switched off. The tmpfs allows execution even if `/run` is
//! mounted with `noexec`, because configs may be programs (`mode: 0755`).
//!
//! The same tmpfs holds the files of *projects*: files from the directory of a Compose file, which tasks
//! mount.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use anyhow::ensure;
use nix::mount::{MsFlags, mount};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use tokio::sync::watch;
use wharf_files::{Durability, if_exists, write_atomically};
use wharf_image::filesystem::fs_error::FsError;
use wharf_model::{FileKind, FileUse, ids::TaskId};
use wharf_proto::{convert, v1::AssignedFile};
use wharf_runtime::host::{allow_programs, unmount_programs};
use wharf_runtime::spec::{Mount, MountKind, Submounts};

use super::project_files::ProjectFiles;

/// Directory of the contents as the controllers sent them.
const CONTENTS_DIR: &str = "contents";
/// Directory with a subdirectory for the files of each task.
const TASKS_DIR: &str = "tasks";
/// Directory of the files of projects, both for the node and within a task's directory.
const PROJECTS_DIR: &str = "projects";

/// Secrets and configs of this node's tasks.
#[derive(Debug)]
pub struct Secrets {
    directory: PathBuf,
    /// Files that could not be written, by their paths, with the reasons. Receivers are notified of every
    /// file that arrives, even if this map stays the same, which wakes `wait_for_files`.
    failures: watch::Sender<BTreeMap<PathBuf, FsError>>,
    project_files: ProjectFiles,
}

impl Secrets {
    /// Opens the files in a directory in memory. If the directory is not on a tmpfs, this function mounts a
    /// tmpfs there.
    ///
    /// # Errors
    /// If the directory cannot be created or mounted.
    pub fn open_in_memory(directory: &Path) -> Result<Self, FsError> {
        let failed = |action: &'static str, error: io::Error| FsError::new(action, directory, error);
        create_dir(directory).map_err(|error| failed("create", error))?;
        let file_system =
            statfs(directory).map_err(|error| failed("read the file system type of", error.into()))?;
        if file_system.filesystem_type() != TMPFS_MAGIC {
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
            mount(Some("wharf-secrets"), directory, Some("tmpfs"), flags, Some("mode=0700"))
                .map_err(|error| failed("mount a tmpfs at", error.into()))?;
        }
        allow_programs(directory).map_err(|error| failed("mount without noexec", error))?;
        Self::open(directory)
    }

    /// Opens the files in a directory on any file system.
    ///
    /// # Errors
    /// If the directory cannot be created.
    pub fn open(directory: &Path) -> Result<Self, FsError> {
        for subdirectory in [CONTENTS_DIR, TASKS_DIR, PROJECTS_DIR] {
            let path = directory.join(subdirectory);
            create_dir(&path).map_err(|error| FsError::new("create", &path, error))?;
        }
        let project_files = ProjectFiles::new(directory.join(PROJECTS_DIR));
        Ok(Secrets { directory: directory.to_owned(), failures: watch::Sender::default(), project_files })
    }

    /// Returns the files of projects, which are as private as secrets.
    pub(crate) fn project_files(&self) -> &ProjectFiles {
        &self.project_files
    }

    /// Returns the directory for the files that a task mounts of its project.
    pub(crate) fn project_dir(&self, task: TaskId) -> PathBuf {
        self.task_dir(task).join(PROJECTS_DIR)
    }

    /// Stores a secret or config that a later assignment uses.
    ///
    /// # Errors
    /// If it is not valid, or cannot be written.
    pub fn store(&self, file: &AssignedFile) -> anyhow::Result<()> {
        let kind = convert::parse_file_kind(&file.kind)?;
        convert::check_file_name(kind, &file.name)?;
        let is_valid =
            !file.version.is_empty() && file.version.bytes().all(|byte| byte.is_ascii_alphanumeric());
        ensure!(is_valid, "the version of {} must consist of letters and digits", file.name);
        convert::check_content(kind, &file.data)?;
        let path = self.content_path(kind, &file.name, &file.version);
        // The content of a version never changes, so an existing file stays.
        let written = if path.exists() {
            Ok(())
        } else {
            write_atomically(&path, &file.data, 0o600, Durability::None)
                .map_err(|error| FsError::new("write", &path, error))
        };
        self.failures.send_modify(|failures| {
            match &written {
                Ok(()) => failures.remove(&path),
                Err(error) => failures.insert(path, error.clone()),
            };
        });
        Ok(written?)
    }

    /// Waits until all of these files are stored.
    ///
    /// # Errors
    /// If one of them has arrived but could not be written. Controllers send it again with the next task that
    /// uses it.
    pub async fn wait_for_files(&self, files: &[FileUse]) -> Result<(), FsError> {
        let mut failures = self.failures.subscribe();
        let path = |file: &FileUse| self.content_path(file.kind, &file.source, &file.version);
        let find_failure = |failures: &BTreeMap<PathBuf, FsError>| {
            files.iter().find_map(|file| failures.get(&path(file)).cloned())
        };
        let is_complete = || files.iter().all(|file| path(file).exists());
        // This cannot fail, because the sender lives as long as `self`.
        let ended = failures.wait_for(|failures| find_failure(failures).is_some() || is_complete()).await;
        match ended.ok().and_then(|failures| find_failure(&failures)) {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Writes the files of a task, and returns the mounts for them. `first_host_id` is the node's id for user
    /// 0 of the container.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn write_task_files(
        &self,
        task: TaskId,
        files: &[FileUse],
        first_host_id: u32,
    ) -> Result<Vec<Mount>, FsError> {
        if files.is_empty() {
            return Ok(Vec::new());
        }
        let directory = self.task_dir(task);
        create_dir(&directory).map_err(|error| FsError::new("create", &directory, error))?;
        let write = |(number, file): (usize, &FileUse)| {
            let path = directory.join(number.to_string());
            let content_path = self.content_path(file.kind, &file.source, &file.version);
            let written = fs::read(&content_path).and_then(|data| {
                write_atomically(&path, &data, 0o600, Durability::None)?;
                let on_node = |id: u32| Some(first_host_id.saturating_add(id));
                chown(&path, on_node(file.uid), on_node(file.gid))?;
                fs::set_permissions(&path, Permissions::from_mode(file.mode))
            });
            written.map_err(|error| FsError::new("write", &path, error))?;
            let kind = MountKind::Bind {
                source: path,
                propagation: Default::default(),
                submounts: Submounts::Excluded,
            };
            Ok(Mount { kind, target: file.target.clone().into(), read_only: true })
        };
        // The secret with the values of encrypted variables goes into the environment, and is not mounted.
        files.iter().enumerate().filter(|(_, file)| !file.is_environment()).map(write).collect()
    }

    /// Returns the content of a stored secret or config.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn read(&self, file: &FileUse) -> Result<Vec<u8>, FsError> {
        let path = self.content_path(file.kind, &file.source, &file.version);
        fs::read(&path).map_err(|error| FsError::new("read", &path, error))
    }

    /// Lets user 0 of a container with a user namespace pass through the directories to the files of its
    /// task. The OCI runtime mounts them as this user, whose id on the node is `first_host_id`.
    ///
    /// # Errors
    /// If the permissions of a directory cannot be changed.
    pub fn allow_traversal(&self, task: TaskId, first_host_id: u32) -> Result<(), FsError> {
        let paths = [
            self.directory.clone(),
            self.directory.join(TASKS_DIR),
            self.task_dir(task),
            self.project_dir(task),
        ];
        for path in paths.iter().filter(|path| path.exists()) {
            // That user's group becomes the directory's group, and may enter it but not list it.
            chown(path, None, Some(first_host_id))
                .and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o710)))
                .map_err(|error| FsError::new("change the permissions of", path, error))?;
        }
        Ok(())
    }

    /// Removes the files of a task.
    ///
    /// # Errors
    /// If they cannot be removed.
    pub fn remove_task_files(&self, task: TaskId) -> io::Result<()> {
        if_exists(fs::remove_dir_all(self.task_dir(task))).map(drop)
    }

    /// Removes the contents of all secrets and configs that are not in `used`.
    pub fn retain<'a>(&self, used: impl Iterator<Item = &'a FileUse>) {
        let used: BTreeSet<PathBuf> =
            used.map(|file| self.content_path(file.kind, &file.source, &file.version)).collect();
        self.failures.send_if_modified(|failures| {
            failures.retain(|path, _| used.contains(path));
            // `false` notifies nobody, because nobody waits for a file that no task uses.
            false
        });
        let Ok(entries) = fs::read_dir(self.directory.join(CONTENTS_DIR)) else { return };
        for path in entries.flatten().map(|entry| entry.path()).filter(|path| !used.contains(path)) {
            if let Err(error) = fs::remove_file(&path) {
                tracing::warn!(path = %path.display(), %error, "cannot remove a secret or config");
            }
        }
    }

    fn content_path(&self, kind: FileKind, name: &str, version: &str) -> PathBuf {
        // A version contains no `@`, so the paths are unique.
        self.directory.join(CONTENTS_DIR).join(format!("{kind}-{name}@{version}"))
    }

    fn task_dir(&self, task: TaskId) -> PathBuf {
        self.directory.join(TASKS_DIR).join(task.to_string())
    }
}

/// Unmounts what [`Secrets::open_in_memory`] has mounted, if anything: a tmpfs, or the directory itself
/// without `noexec`.
pub fn unmount(directory: &Path) {
    unmount_programs(directory);
}

fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    fn file(name: &str, version: &str, data: &[u8]) -> AssignedFile {
        AssignedFile {
            kind: "secret".into(),
            name: name.into(),
            version: version.into(),
            data: data.to_vec().into(),
        }
    }

    fn used(name: &str, version: &str) -> FileUse {
        FileUse {
            kind: FileKind::Secret,
            source: name.into(),
            version: version.into(),
            target: "/run/secrets/x".into(),
            uid: 7,
            gid: 8,
            mode: 0o440,
        }
    }

    #[tokio::test]
    async fn files_are_available_to_tasks_until_none_uses_them() {
        assert!(nix::unistd::geteuid().is_root(), "this test must be run as root");
        let dir = tempfile::tempdir().unwrap();
        let secrets = Secrets::open(dir.path()).unwrap();
        secrets.store(&file("a", "1f", b"hunter2")).unwrap();
        secrets.wait_for_files(&[used("a", "1f")]).await.unwrap();
        let mounts = secrets.write_task_files(TaskId(3), &[used("a", "1f")], 0).unwrap();
        let MountKind::Bind { source, .. } = &mounts[0].kind else { panic!("{mounts:?}") };
        let meta = fs::metadata(source).unwrap();
        assert_eq!((meta.uid(), meta.gid(), meta.mode() & 0o7777), (7, 8, 0o440));
        assert_eq!(fs::read(source).unwrap(), b"hunter2");
        // A newer version is stored beside the older one, for the tasks that use the newer one.
        secrets.store(&file("a", "2f", b"hunter3")).unwrap();
        // The content that no assigned task uses is removed. Files of tasks that still run stay.
        secrets.retain([used("a", "2f")].iter());
        assert!(secrets.write_task_files(TaskId(4), &[used("a", "1f")], 0).is_err());
        assert_eq!(fs::read(source).unwrap(), b"hunter2");
        secrets.remove_task_files(TaskId(3)).unwrap();
        assert!(!source.exists());
    }

    #[tokio::test]
    async fn tasks_do_not_wait_for_a_file_that_could_not_be_written() {
        let dir = tempfile::tempdir().unwrap();
        let secrets = Secrets::open(dir.path()).unwrap();
        let contents = dir.path().join(CONTENTS_DIR);
        fs::remove_dir(&contents).unwrap();
        assert!(secrets.store(&file("a", "1f", b"hunter2")).is_err());
        let error = secrets.wait_for_files(&[used("a", "1f")]).await.unwrap_err().to_string();
        assert!(error.contains("contents"), "{error}");
        fs::create_dir(&contents).unwrap();
        secrets.store(&file("a", "1f", b"hunter2")).unwrap();
        secrets.wait_for_files(&[used("a", "1f")]).await.unwrap();
    }

    #[test]
    fn names_and_versions_cannot_lead_to_other_directories() {
        let dir = tempfile::tempdir().unwrap();
        let secrets = Secrets::open(dir.path()).unwrap();
        for (name, version) in [("../a", "1"), ("a/b", "1"), ("a", "../1"), ("a", ""), ("", "1")] {
            assert!(secrets.store(&file(name, version, b"x")).is_err(), "{name} {version}");
        }
        // A secret can have 500 KiB.
        assert!(secrets.store(&file("a", "1", &vec![0; (500 << 10) + 1])).is_err());
    }
}
