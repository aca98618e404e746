//! The data that a task mounts, and what its node has found there. The functions are pure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use wharf_model::{DataFinding, DataId, Mount, MountKind, RUN_STACK};

use super::task::TaskAssignment;

/// Place of the files of a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Storage {
    /// Directory of a volume, which belongs to the agent.
    Volume,
    /// The node's copy of a path of a project.
    ProjectCopy,
    /// Path of the node, which belongs to its user: the source of a bind mount, or of a volume with
    /// `o: bind`. A directory of a project that is used in place is such a volume.
    NodePath(PathBuf),
    /// Volume of the type `tmpfs`.
    Memory,
    /// File server, block device or plugin. Mounting it fails if it is missing.
    Foreign,
}

/// Mount of data that outlives its task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TaskData {
    pub(crate) id: DataId,
    /// Path in the container, as in its spec.
    pub(crate) target: String,
    pub(crate) is_writable: bool,
    pub(crate) storage: Storage,
}

/// What a node has found at the mounts of a task, by their targets. It is stored with the task's status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataFindings {
    /// Findings for the controllers.
    pub reported: BTreeMap<String, DataFinding>,
    /// State of the files of each unwritten mount. Any other state is a write.
    pub unwritten: BTreeMap<String, Baseline>,
    /// Mounts at which the task has started without the files that were written earlier.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub started_empty: BTreeSet<String>,
}

/// State of files that nobody has written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    /// Hash of their names, sizes and times.
    pub hash: String,
    /// Inode of a single file. A container cannot replace the source of its mount, but an editor does.
    pub file: Option<u64>,
    /// Relative paths of other mounts, at which the runtime may create empty files. The hash leaves them out.
    pub mount_points: BTreeSet<String>,
}

/// Moment at which a task's mounts are examined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    /// The program is about to start.
    Start,
    /// The program runs.
    Running,
    /// The program has ended.
    End,
}

impl DataFindings {
    /// Returns whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.reported.is_empty()
    }

    /// Returns the findings for a report. Each one repeats an empty start, because a later report replaces
    /// an unsent one.
    #[must_use]
    pub fn list_for_report(&self) -> BTreeMap<String, DataFinding> {
        let mut findings = self.reported.clone();
        for target in self.started_empty.iter().filter(|target| !self.has(target, DataFinding::Missing)) {
            findings.insert(target.clone(), DataFinding::StartedEmpty);
        }
        findings
    }

    pub(crate) fn has(&self, target: &str, finding: DataFinding) -> bool {
        self.reported.get(target) == Some(&finding)
    }

    /// Records that a mount still has the files of `baseline`, or without one that it is written.
    pub(crate) fn record(&mut self, target: &str, baseline: Option<Baseline>) {
        let finding = if baseline.is_some() { DataFinding::Unwritten } else { DataFinding::Written };
        self.reported.insert(target.to_owned(), finding);
        match baseline {
            Some(baseline) => self.unwritten.insert(target.to_owned(), baseline),
            None => self.unwritten.remove(target),
        };
    }
}

impl TaskAssignment {
    /// Returns whether the task is a container of `wharf run` or `docker run`.
    pub(crate) fn is_run(&self) -> bool {
        self.service.split_once('/').is_some_and(|(stack, _)| stack == RUN_STACK)
    }

    /// Returns the task's volumes, and the paths of the node that it may write to. Paths of the operating
    /// system and sockets are no data.
    pub(crate) fn list_data(&self) -> Vec<TaskData> {
        let mounts = self.container.iter().flat_map(|spec| &spec.mounts);
        let describe = |mount: &Mount| {
            let (id, storage) = match mount.volume_name() {
                Some(name) => (DataId::Volume(name.into()), self.find_storage(name, mount)),
                None => {
                    let source = mount.find_writable_directory().filter(|source| source.starts_with('/'))?;
                    (DataId::parse(source), Storage::NodePath(source.into()))
                }
            };
            Some(TaskData { id, target: mount.target.clone(), is_writable: !mount.read_only, storage })
        };
        mounts.filter_map(describe).collect()
    }

    /// Returns whether the task may write to a path of the node for which `is_wanted` holds.
    pub(crate) fn writes_path(&self, is_wanted: impl Fn(&Path) -> bool) -> bool {
        let is_match = |data: &TaskData| matches!(&data.storage, Storage::NodePath(path) if is_wanted(path));
        self.list_data().iter().any(|data| data.is_writable && is_match(data))
    }

    fn find_storage(&self, volume: &str, mount: &Mount) -> Storage {
        if self.plugin_volumes.contains_key(volume) {
            return Storage::Foreign;
        }
        let Some(options) = self.volume_options.get(volume) else {
            let is_copy = matches!(&mount.kind, MountKind::Directory(directory) if !directory.is_in_place);
            return if is_copy { Storage::ProjectCopy } else { Storage::Volume };
        };
        let find = |key: &str| options.get(key).map_or("", String::as_str);
        let is_bind = find("o").split(',').any(|flag| matches!(flag.trim(), "bind" | "rbind"));
        match Path::new(find("device")) {
            device if is_bind && device.is_absolute() => Storage::NodePath(device.to_owned()),
            _ if find("type") == "tmpfs" => Storage::Memory,
            _ => Storage::Foreign,
        }
    }
}
