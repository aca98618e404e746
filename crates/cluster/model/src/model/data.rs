//! The record of data that outlives tasks: where it is, whether it has been written, and by whom.
//!
//! Named volumes, project volumes, image volumes and absolute paths have the same [`DataRecord`]. Its fields
//! are private, and each transition ignores what does not fit the copy's present state.

mod observation;
mod stored_volume;

use super::{Blob, NoticeKind, RUN_STACK, ServiceName, Slot, VolumeCopy, is_default};
use crate::ids::{NodeId, TaskId, Timestamp};
pub use observation::DataObservation;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};
pub(super) use stored_volume::StoredVolume;

/// Largest number of writers in a record.
pub const MAX_DATA_WRITERS: usize = 64;

/// Name of data that outlives tasks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum DataId {
    /// Named, anonymous, project or image volume.
    Volume(Arc<str>),
    /// Normalized source of a bind mount. Its files belong to the user, so it is never a `Volume`, which
    /// commands could delete.
    Path(Arc<str>),
}

impl DataId {
    /// Reads a word of a command: an absolute path, or else the name of a volume.
    #[must_use]
    pub fn parse(word: &str) -> Self {
        if !word.starts_with('/') {
            return DataId::Volume(word.into());
        }
        // `..` stays, because only the node knows where it leads after a link.
        let parts = Vec::from_iter(word.split('/').filter(|part| !matches!(*part, "" | ".")));
        DataId::Path(format!("/{}", parts.join("/")).into())
    }

    /// Returns the name of the volume, or the path.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let (DataId::Volume(word) | DataId::Path(word)) = self;
        word
    }
}

impl fmt::Display for DataId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DataId::Volume(name) => write!(f, "volume {name}"),
            DataId::Path(path) => write!(f, "directory {path}"),
        }
    }
}

/// Data that a container gets at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataMount {
    /// Source of the mount.
    pub data: DataId,
    /// Path in the container.
    pub target: Arc<str>,
    /// Part of the volume that is mounted, if it is not all of it.
    pub subpath: Option<Arc<str>>,
    /// False for a read-only mount.
    pub is_writable: bool,
}

/// Finding of a node at a mount of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataFinding {
    /// Nothing has been written to it.
    Unwritten,
    /// It has been written.
    Written,
    /// The data that was there is not there, so the task waits.
    Missing,
    /// The written files were deleted while no service had them, and the task has started without them. What
    /// it has since counts as written.
    StartedEmpty,
}

/// Last task of a slot that has started with a writable mount of data that may be written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataWriter {
    /// Name of the service, which may be gone.
    pub service: ServiceName,
    /// Slot of the task.
    pub slot: Slot,
    /// Node of the task, or the node to which its data has gone since.
    pub node: NodeId,
    /// Path in the container.
    pub target: Arc<str>,
    /// Part of the volume that was mounted, if it was not all of it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub subpath: Option<Arc<str>>,
    /// Targets of the task's mounts below `target`. It has written nothing to these parts of the data.
    #[serde(default, skip_serializing_if = "is_default")]
    pub inner_mounts: Vec<String>,
    /// Image as in the task's template, so with its digest if that was resolved.
    pub image: Arc<str>,
    /// Id of the task, which may be gone. It orders the writers.
    pub task: TaskId,
}

impl DataWriter {
    /// Returns whether the writer was a container of `wharf run` or `docker run`.
    #[must_use]
    pub fn is_run(&self) -> bool {
        *self.service.stack == *RUN_STACK
    }
}

/// Relation between a node and the tasks that use the data. A node with a tie is a *home*. Its name is kept,
/// because it may leave the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Tie {
    /// Tasks do not follow this copy.
    #[default]
    None,
    /// A task was placed on the node. If it ends before it starts, the tie is undone.
    Reserved(Arc<str>),
    /// Tasks use the data on this node.
    Used(Arc<str>),
}

/// Statement of a node about the data that its tasks get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum CopyState {
    /// It has been written, or nobody knows.
    #[default]
    Present,
    /// Nothing has been written.
    Unwritten,
    /// The node has brought it into this cluster, and no task has had it since this time.
    Found(Timestamp),
    /// This task has found other data or none, and waits on the node until it is back.
    Missing(TaskId),
    /// The agent no longer lists the volume's directory. No task is placed there until it does.
    Vanished,
}

/// Copy of the data on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct NodeCopy {
    #[serde(skip_serializing_if = "is_default")]
    tie: Tie,
    #[serde(skip_serializing_if = "is_default")]
    state: CopyState,
    /// See [`DataRecord::find_acceptance`].
    #[serde(skip_serializing_if = "is_default")]
    acceptance: Option<u64>,
    /// Standby copies, former copies and snapshots. `State::list_copies` compares them.
    #[serde(skip_serializing_if = "is_default")]
    reported: Vec<VolumeCopy>,
    /// See [`DataRecord::find_backup_omission`].
    #[serde(skip_serializing_if = "is_default")]
    backup_omission: String,
}

impl NodeCopy {
    fn find_home_name(&self) -> Option<&Arc<str>> {
        match &self.tie {
            Tie::None => None,
            Tie::Reserved(name) | Tie::Used(name) => Some(name),
        }
    }

    fn is_missing(&self) -> bool {
        matches!(self.state, CopyState::Missing(_) | CopyState::Vanished)
    }
}

/// Record of a volume's data, or of an absolute path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataRecord {
    /// No entry has the default value. Nodes that have left the cluster stay.
    #[serde(skip_serializing_if = "is_default")]
    copies: BTreeMap<NodeId, NodeCopy>,
    /// See [`DataRecord::is_awaited`].
    #[serde(skip_serializing_if = "is_default")]
    is_awaited: bool,
    /// See [`DataRecord::is_written`].
    #[serde(skip_serializing_if = "is_default")]
    is_written: bool,
    /// In the order of their tasks. Tasks that have found the data unwritten are left out.
    #[serde(skip_serializing_if = "is_default")]
    writers: Vec<DataWriter>,
    /// Set once a writer has taken the place of an earlier one.
    #[serde(skip_serializing_if = "is_default")]
    has_earlier_writers: bool,
    /// See [`DataRecord::find_empty_start`].
    #[serde(skip_serializing_if = "is_default")]
    empty_start: Option<TaskId>,
    /// Notices about the data that a person has dismissed.
    #[serde(skip_serializing_if = "is_default")]
    dismissed: BTreeSet<NoticeKind>,
    /// See [`DataRecord::find_project_outline`].
    #[serde(skip_serializing_if = "is_default")]
    project_outline: Blob,
    /// Below feature level 10: the result of [`DataRecord::find_backup_omission`] for all nodes.
    #[serde(skip_serializing_if = "is_default")]
    backup_omission: String,
}

/// Queries.
impl DataRecord {
    /// Creates the record of data that tasks have used on one node.
    #[must_use]
    pub fn create_on(node: NodeId, node_name: &str) -> Self {
        let mut record = DataRecord::default();
        record.add_home(node, node_name);
        record
    }

    /// Returns the nodes whose data the tasks use, also those that have left the cluster. Tasks of replicated
    /// services run on these nodes; a task of a global service adds its own node.
    pub fn list_homes(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.list_named_homes().map(|(node, _)| node)
    }

    /// Returns the homes, each with the name that it had when it became one.
    pub fn list_named_homes(&self) -> impl Iterator<Item = (NodeId, &Arc<str>)> + Clone {
        self.copies.iter().filter_map(|(node, copy)| Some((*node, copy.find_home_name()?)))
    }

    /// Returns the name that `node` had when it became a home.
    #[must_use]
    pub fn find_home_name(&self, node: NodeId) -> Option<&Arc<str>> {
        self.copies.get(&node)?.find_home_name()
    }

    /// Returns why `node` has found a host path unfit for the default backups, for users.
    #[must_use]
    pub fn find_backup_omission(&self, node: NodeId) -> Option<&str> {
        let own = self.copies.get(&node).map(|copy| &copy.backup_omission);
        own.into_iter().chain([&self.backup_omission]).map(String::as_str).find(|text| !text.is_empty())
    }

    /// Returns the number of homes.
    #[must_use]
    pub fn count_homes(&self) -> usize {
        self.list_homes().count()
    }

    /// Returns whether the data is tied to a node.
    #[must_use]
    pub fn has_home(&self) -> bool {
        self.list_homes().next().is_some()
    }

    /// Returns whether `node` is a home.
    #[must_use]
    pub fn is_on(&self, node: NodeId) -> bool {
        self.find_home_name(node).is_some()
    }

    /// Returns whether `node` is a home only because a task was placed there, and none has started yet.
    #[must_use]
    pub fn is_reserved_on(&self, node: NodeId) -> bool {
        self.copies.get(&node).is_some_and(|copy| matches!(copy.tie, Tie::Reserved(_)))
    }

    /// Returns whether a task may have started with the data on one of its homes.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.copies.values().any(|copy| matches!(copy.tie, Tie::Used(_)))
    }

    /// Returns whether `node` lacks the data that it had.
    #[must_use]
    pub fn is_missing_on(&self, node: NodeId) -> bool {
        self.copies.get(&node).is_some_and(NodeCopy::is_missing)
    }

    /// Returns whether a task has found other files in place of the data, which a backup would save.
    #[must_use]
    pub fn is_displaced(&self) -> bool {
        self.copies.values().any(|copy| matches!(copy.state, CopyState::Missing(_)))
    }

    /// Returns whether a node lacks the data that it had.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        self.copies.values().any(NodeCopy::is_missing)
    }

    /// Returns the nodes that lack the data that they had.
    pub fn list_missing(&self) -> impl Iterator<Item = NodeId> {
        self.copies.iter().filter(|(_, copy)| copy.is_missing()).map(|(node, _)| *node)
    }

    /// Returns whether the data is missing on `node` because its agent no longer has the volume's directory.
    #[must_use]
    pub fn has_vanished_on(&self, node: NodeId) -> bool {
        self.copies.get(&node).is_some_and(|copy| copy.state == CopyState::Vanished)
    }

    /// Returns the number of the last time that a person accepted what `node` has in place of missing data.
    /// The numbers grow, so an agent that remembers the last one accepts a directory only once for each.
    #[must_use]
    pub fn find_acceptance(&self, node: NodeId) -> Option<u64> {
        self.copies.get(&node)?.acceptance
    }

    /// Returns whether there was data in a state that was recovered, and no node has confirmed that since.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// Returns the nodes that have reported copies, each with these.
    pub fn list_reported(&self) -> impl Iterator<Item = (NodeId, &[VolumeCopy])> {
        let reported = self.copies.iter().filter(|(_, copy)| !copy.reported.is_empty());
        reported.map(|(node, copy)| (*node, copy.reported.as_slice()))
    }

    /// Returns the copies that `node` has reported, if there are any.
    #[must_use]
    pub fn find_reported(&self, node: NodeId) -> Option<&[VolumeCopy]> {
        self.copies.get(&node).map(|copy| copy.reported.as_slice()).filter(|copies| !copies.is_empty())
    }

    /// Returns whether a node has reported a copy.
    #[must_use]
    pub fn has_reported_copies(&self) -> bool {
        self.list_reported().next().is_some()
    }

    /// Returns whether a node has seen a write. For "has data", use `State::may_be_written`, which also
    /// covers data that no node has observed.
    #[must_use]
    pub fn is_written(&self) -> bool {
        self.is_written
    }

    /// Returns whether nodes have found the data unwritten, wherever a task has started with it.
    #[must_use]
    pub fn is_found_unwritten(&self) -> bool {
        let is_unwritten = |copy: &NodeCopy| copy.state == CopyState::Unwritten;
        let mut used = self.copies.values().filter(|copy| matches!(copy.tie, Tie::Used(_)));
        !self.is_written
            && self.writers.is_empty()
            && self.copies.values().any(is_unwritten)
            && used.all(is_unwritten)
    }

    /// Returns the last task that has found the data missing on `node`.
    #[must_use]
    pub fn find_waiting_task(&self, node: NodeId) -> Option<TaskId> {
        match self.copies.get(&node)?.state {
            CopyState::Missing(task) => Some(task),
            CopyState::Present | CopyState::Unwritten | CopyState::Found(_) | CopyState::Vanished => None,
        }
    }

    /// Returns the last task that has started without files that were written earlier.
    #[must_use]
    pub fn find_empty_start(&self) -> Option<TaskId> {
        self.empty_start
    }

    /// Returns whether a person has dismissed this notice about the data.
    #[must_use]
    pub fn is_dismissed(&self, kind: NoticeKind) -> bool {
        self.dismissed.contains(&kind)
    }

    /// Returns the [outline](super::ProjectContent::outline) of the project of the writers' stack that was
    /// removed last.
    #[must_use]
    pub fn find_project_outline(&self) -> Option<&[u8]> {
        Some(self.project_outline.bytes()).filter(|bytes| !bytes.is_empty())
    }

    /// Returns the writers, the oldest first. They outlive their services.
    #[must_use]
    pub fn list_writers(&self) -> &[DataWriter] {
        &self.writers
    }

    /// Returns the latest writer. A run counts only if no service has written, because people use runs with
    /// other images to look at data.
    #[must_use]
    pub fn find_last_writer(&self) -> Option<&DataWriter> {
        self.writers.iter().rfind(|writer| !writer.is_run()).or(self.writers.last())
    }
}

/// Transitions.
impl DataRecord {
    /// Makes `node` a home. What it has counts as the data, and a reservation stays one.
    pub fn add_home(&mut self, node: NodeId, node_name: &str) {
        self.change_copy(node, |copy| {
            copy.state = CopyState::Present;
            copy.tie = match copy.tie {
                Tie::Reserved(_) => Tie::Reserved(node_name.into()),
                Tie::None | Tie::Used(_) => Tie::Used(node_name.into()),
            };
        });
        self.is_awaited = false;
    }

    /// Makes `node` a home of a path. What the node has said about its files stays.
    pub fn tie_path(&mut self, node: NodeId, node_name: &Arc<str>, is_reserved: bool) {
        let name = node_name.clone();
        self.change_copy(node, |copy| {
            copy.tie = if is_reserved { Tie::Reserved(name) } else { Tie::Used(name) }
        });
    }

    /// Counts data as written whose writes no node could report.
    pub fn assume_written(&mut self) {
        self.is_written = true;
    }

    /// Records whether a home is only reserved. Other nodes are ignored.
    pub fn set_reserved(&mut self, node: NodeId, is_reserved: bool) {
        self.change_copy(node, |copy| {
            if let Some(name) = copy.find_home_name().cloned() {
                copy.tie = if is_reserved { Tie::Reserved(name) } else { Tie::Used(name) };
            }
        });
    }

    /// Ends the tie to `node`, which may keep its files.
    pub fn remove_home(&mut self, node: NodeId) {
        self.change_copy(node, |copy| {
            copy.tie = Tie::None;
            if copy.is_missing() {
                copy.state = CopyState::Present;
            }
        });
    }

    /// Records that the agent of a home no longer lists the volume's directory, or lists it again.
    pub fn set_vanished(&mut self, node: NodeId, has_vanished: bool) {
        self.change_copy(node, |copy| {
            if has_vanished && copy.tie != Tie::None {
                copy.state = CopyState::Vanished;
            } else if copy.state == CopyState::Vanished {
                copy.state = CopyState::Present;
            }
        });
    }

    /// Begins or ends the wait for the data of a recovered state.
    pub fn set_awaited(&mut self, is_awaited: bool) {
        self.is_awaited = is_awaited;
    }

    /// Replaces the copies that `node` has reported.
    pub fn set_reported(&mut self, node: NodeId, copies: &[VolumeCopy]) {
        self.change_copy(node, |copy| copy.reported = copies.to_vec());
    }

    /// Records from which files the stack of a writer was made, because it is removed.
    pub fn set_project_outline(&mut self, outline: Blob) {
        self.project_outline = outline;
    }

    /// Stores the result of [`DataRecord::find_backup_omission`]. An empty text removes it.
    pub fn set_backup_omission(&mut self, node: NodeId, omission: &str) {
        self.change_copy(node, |copy| omission.clone_into(&mut copy.backup_omission));
    }

    /// Dismisses a notice, or lets it appear again.
    pub fn set_dismissed(&mut self, kind: NoticeKind, is_dismissed: bool) {
        if is_dismissed {
            self.dismissed.insert(kind);
        } else {
            self.dismissed.remove(&kind);
        }
    }

    fn change_copy(&mut self, node: NodeId, edit: impl FnOnce(&mut NodeCopy)) {
        let copy = self.copies.entry(node).or_default();
        edit(copy);
        if is_default(copy) {
            self.copies.remove(&node);
        }
    }
}
