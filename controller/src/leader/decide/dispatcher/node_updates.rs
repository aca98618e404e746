//! Buffers what agents report about their nodes until the dispatcher proposes it to Raft: that a node
//! responds again, the description of its machine, and its volumes and directories.
//!
//! A newer report of a node replaces its waiting report, and `take_commands` leaves out what the state
//! already has. Only one proposal is pending at a time, so that "ready" and "down" cannot overtake each
//! other.

use std::{collections::BTreeMap, time::Duration};

use super::{deleted_volumes::parse_report, returning_nodes::ReturningNodes};
use wharf_model::{
    DeletedVolumeReport, DirectoryKey, Node, NodeDescription, NodeState,
    ids::{NodeId, TaskId, Timestamp},
};
use wharf_proto::{
    convert::{check_service_name, check_stored_volume_name},
    v1::{self, DirectoryConflicts, UsedDirectories, UsedDirectory, VolumesHeld},
};
use wharf_replicated::{
    command::{Command, DirectoryReport, FoundDirectory},
    state::State,
};

/// Largest number of updates in one proposal.
const MAX_UPDATES: usize = 256;
/// Largest number of volumes of which a node can report data.
const MAX_STORED_VOLUMES: usize = 100_000;
/// Largest number of directories of which a node can report the use.
const MAX_DIRECTORIES: usize = 100_000;
/// Largest number of directories that a node can bring into a cluster, and the largest length of their paths.
const MAX_FOUND_DIRECTORIES: usize = 1000;
const MAX_FOUND_PATH_BYTES: usize = 512;
/// Largest number of conflicts of a volume that the state keeps, and the largest length of their paths in
/// characters.
const MAX_CONFLICTS: usize = 10;
const MAX_CONFLICT_LENGTH: usize = 500;
/// Status message of a node that has reconnected and is not ready yet.
const RECONNECTED: &str =
    "has reconnected: ready once its tasks are known, and the nodes lost with it are back or declared down";

/// Updates about nodes that wait to be proposed.
#[derive(Debug, Default)]
pub(super) struct NodeUpdates {
    /// Nodes that respond, with the descriptions of their machines if these may be new.
    responding: BTreeMap<NodeId, Option<NodeDescription>>,
    /// Descriptions with fields that the cluster's feature level does not support yet. They were proposed
    /// without these fields, and are proposed again when the level rises.
    unsupported: BTreeMap<NodeId, NodeDescription>,
    /// Descriptions of nodes whose agents were refused because they have lost their address. They are stored
    /// to tell users why, but do not make the node ready.
    refused: BTreeMap<NodeId, NodeDescription>,
    /// Volumes that agents have deleted.
    deleted_volumes: BTreeMap<NodeId, Vec<String>>,
    /// All volumes of which a node has data, if its agent has reported them anew. `None` for agents that
    /// cannot report their volumes.
    stored_volumes: BTreeMap<NodeId, Option<Vec<String>>>,
    /// Directories that a node remembers. They are proposed with its entry in `stored_volumes`.
    found_directories: BTreeMap<NodeId, Vec<FoundDirectory>>,
    /// Deleted volumes that a node keeps, from the same report. `None` for agents that keep none.
    kept_volumes: BTreeMap<NodeId, Option<Vec<DeletedVolumeReport>>>,
    /// Directories that the tasks of a node use through bind mounts, if its agent has reported them anew.
    used_directories: BTreeMap<NodeId, Vec<DirectoryReport>>,
    /// Files that both a project and a container have changed, by volume, if the agent of a node has reported
    /// them anew.
    conflicts: BTreeMap<NodeId, BTreeMap<String, Vec<String>>>,
    /// Commands that end the moves and holds of volumes which the change of the leader has interrupted.
    interrupted_jobs: Vec<Command>,
    /// True while a proposal has not been applied yet.
    is_pending: bool,
}

/// Returns a directory that a node remembers, or `None` if the message is invalid.
fn parse_found_directory(message: &v1::FoundDirectory) -> Option<FoundDirectory> {
    let v1::FoundDirectory { service, slot, path, used } = message;
    let key = DirectoryKey { service: service.parse().ok()?, slot: *slot, source: path.as_str().into() };
    let is_path =
        path.starts_with('/') && path.len() <= MAX_FOUND_PATH_BYTES && !path.contains(char::is_control);
    let is_valid = is_path && *slot > 0 && check_service_name(&key.service).is_ok();
    is_valid.then_some(FoundDirectory { key, used: Timestamp(*used) })
}

impl NodeUpdates {
    /// Records that a node responds. A description that is waiting stays.
    pub(super) fn mark_responding(&mut self, node: NodeId) {
        self.responding.entry(node).or_default();
    }

    /// Records that a node responds, with the description of its machine.
    pub(super) fn set_description(&mut self, node: NodeId, description: NodeDescription) {
        self.refused.remove(&node);
        self.responding.insert(node, Some(description));
    }

    /// Records the description of a node whose agent was refused.
    pub(super) fn set_refused_description(&mut self, node: NodeId, description: NodeDescription) {
        self.refused.insert(node, description);
    }

    /// Records that a node has deleted volumes.
    pub(super) fn record_deleted_volumes(&mut self, node: NodeId, volumes: impl Iterator<Item = String>) {
        let deleted = self.deleted_volumes.entry(node).or_default();
        deleted.extend(volumes);
        // A report from before the deletion is outdated.
        if let Some(Some(stored)) = self.stored_volumes.get_mut(&node) {
            stored.retain(|name| !deleted.contains(name));
        }
    }

    /// Records that a node has data of exactly these volumes. `None` means that its agent is too old to
    /// report them.
    pub(super) fn set_stored_volumes(&mut self, node: NodeId, volumes: Option<VolumesHeld>) {
        let kept = volumes.as_ref().and_then(|volumes| volumes.deleted.as_ref());
        self.kept_volumes.insert(node, kept.map(parse_report));
        let found = volumes.iter().flat_map(|volumes| &volumes.directories).take(MAX_FOUND_DIRECTORIES);
        let found = Vec::from_iter(found.filter_map(parse_found_directory));
        if !found.is_empty() {
            self.found_directories.insert(node, found);
        }
        let names = volumes.map(|volumes| volumes.names.into_iter().take(MAX_STORED_VOLUMES));
        let names = names.map(|names| names.filter(|name| check_stored_volume_name(name).is_ok()).collect());
        self.stored_volumes.insert(node, names);
    }

    /// Records the directories that the tasks of a node use through bind mounts. Reports about invalid ids
    /// are ignored.
    pub(super) fn set_used_directories(&mut self, node: NodeId, directories: UsedDirectories) {
        let reports = directories.directories.into_iter().take(MAX_DIRECTORIES);
        let reports = reports.filter_map(|directory| {
            let UsedDirectory { task, path, local } = directory;
            Some(DirectoryReport { task: task.parse().ok()?, path: path.into(), is_local: local })
        });
        self.used_directories.insert(node, reports.collect());
    }

    /// Records all conflicts of a node's directories.
    pub(super) fn set_conflicts(&mut self, node: NodeId, conflicts: DirectoryConflicts) {
        let volumes = conflicts.volumes.into_iter().take(MAX_STORED_VOLUMES).map(|(name, paths)| {
            let shorten = |path: String| path.chars().take(MAX_CONFLICT_LENGTH).collect::<String>();
            (name, Vec::from_iter(paths.items.into_iter().take(MAX_CONFLICTS).map(shorten)))
        });
        self.conflicts.insert(node, volumes.collect());
    }

    /// Proposes the descriptions again that have fields which the cluster's earlier level did not support.
    pub(super) fn retry_descriptions(&mut self) {
        for (node, description) in std::mem::take(&mut self.unsupported) {
            // A newer description that is already waiting takes precedence.
            self.responding.entry(node).or_default().get_or_insert(description);
        }
    }

    /// Ends the moves of tasks, and the moves and holds of volumes, that the previous leader started, because
    /// no controller continues them.
    pub(super) fn end_interrupted_jobs(&mut self, state: &State) {
        let tasks: BTreeMap<u64, TaskId> =
            state.tasks().filter_map(|task| Some((task.moving.as_ref()?.number, task.id))).collect();
        let task_moves = tasks.iter().map(|(number, task)| Command::EndTaskMove {
            task: *task,
            number: *number,
            complete: false,
        });
        let moves = state.volumes().filter_map(|volume| {
            // The move of a task ends the moves of its volumes.
            let number = volume.moving.filter(|moving| !tasks.contains_key(&moving.number))?.number;
            Some(Command::EndVolumeMove { name: volume.name.to_string(), number, complete: false })
        });
        // This leader finishes a restore that has begun to replace data, and releases its volumes then.
        let abandoned = state.volumes().filter(|volume| volume.backups.find_unfinished_restore().is_none());
        let holds = abandoned.filter_map(|volume| Some(Command::ReleaseVolumes { number: volume.hold? }));
        self.interrupted_jobs = task_moves.chain(moves).chain(holds).collect();
    }

    /// Returns whether there are updates to propose.
    pub(super) fn is_due(&self) -> bool {
        let has_node_updates = !self.responding.is_empty() || !self.refused.is_empty();
        let has_volume_updates = !self.deleted_volumes.is_empty()
            || !self.conflicts.is_empty()
            || !self.interrupted_jobs.is_empty();
        let has_reports = !self.stored_volumes.is_empty()
            || !self.used_directories.is_empty()
            || !self.kept_volumes.is_empty();
        !self.is_pending && (has_node_updates || has_volume_updates || has_reports)
    }

    /// Returns whether a proposal is pending.
    pub(super) fn is_pending(&self) -> bool {
        self.is_pending
    }

    pub(super) fn mark_proposed(&mut self) {
        self.is_pending = true;
    }

    pub(super) fn mark_applied(&mut self) {
        self.is_pending = false;
    }

    /// Adds the commands for the waiting reports about volumes and directories.
    fn take_volume_commands(&mut self, state: &State, commands: &mut Vec<Command>) {
        let mut confirming = Vec::new();
        while let Some((node, names)) = self.deleted_volumes.pop_first() {
            confirming.push(node);
            commands.push(Command::ForgetVolumes { node, names });
        }
        while commands.len() < MAX_UPDATES
            && let Some((node, mut volumes)) = self.stored_volumes.pop_first()
        {
            if let Some(directories) = self.found_directories.remove(&node)
                && state.are_found_directories_new(node, &directories)
            {
                commands.push(Command::ReportFoundDirectories { node, directories });
            }
            if let Some(names) = &mut volumes {
                let waiting = self.responding.get(&node).and_then(Option::as_ref);
                omit_unwritten_directories(state, node, waiting, names);
            }
            if state.is_volume_report_new(node, volumes.as_deref()) {
                commands.push(Command::ReportVolumes { node, held: volumes });
            }
        }
        // These are judged by the volumes that the node has, so they come after all of them. A confirmed
        // deletion can make a report news that `state` does not find new.
        while commands.len() < MAX_UPDATES
            && let Some((node, volumes)) = self.kept_volumes.pop_first()
        {
            let is_confirming = volumes.is_some() && confirming.contains(&node);
            if is_confirming || state.is_deletion_report_new(node, volumes.as_deref()) {
                commands.push(Command::ReportDeletedVolumes { node, volumes });
            }
        }
        while commands.len() < MAX_UPDATES
            && let Some((node, reports)) = self.used_directories.pop_first()
        {
            if state.are_directory_reports_new(node, &reports) {
                commands.push(Command::ReportDirectories { node, reports });
            }
        }
        while commands.len() < MAX_UPDATES
            && let Some((node, conflicts)) = self.conflicts.pop_first()
        {
            if state.are_conflicts_new(node, &conflicts) {
                commands.push(Command::ReportConflicts { node, conflicts });
            }
        }
    }

    /// Returns the commands for the next updates, without the updates that would change nothing in the state.
    ///
    /// A node that responds becomes `ready`. But a node that was down may have to wait for others that were
    /// lost with it (see `returning_nodes`). Then it becomes `unknown` first. `ready_again` are the nodes
    /// that have waited long enough.
    pub(super) fn take_commands(
        &mut self,
        state: &State,
        now: Duration,
        returning_nodes: &mut ReturningNodes,
        ready_again: Vec<NodeId>,
    ) -> Vec<Command> {
        let mut commands = std::mem::take(&mut self.interrupted_jobs);
        let mut new_states = Vec::new();
        // The volumes of a node have to be known before the node becomes ready for tasks.
        self.take_volume_commands(state, &mut commands);
        for node in ready_again.into_iter().filter_map(|id| state.node(id)) {
            if node.status.state != NodeState::Ready {
                new_states.push(make_ready(node));
            }
        }
        while commands.len() + new_states.len() < MAX_UPDATES
            && let Some((node, description)) = self.responding.pop_first()
        {
            let Some(known) = state.node(node) else { continue };
            let has_new_state = || new_states.iter().any(|(other, ..)| *other == node);
            if known.status.state != NodeState::Ready && !has_new_state() {
                if !returning_nodes.must_wait(state, known, now) {
                    new_states.push(make_ready(known));
                } else if known.status.state == NodeState::Down {
                    tracing::info!(%node, name = known.name, "a node has reconnected");
                    new_states.push((node, NodeState::Unknown, RECONNECTED.to_owned()));
                }
            }
            if let Some(reported) = description {
                commands.extend(self.create_description_command(state, known, reported));
            }
        }
        while commands.len() + new_states.len() < MAX_UPDATES
            && let Some((node, description)) = self.refused.pop_first()
        {
            let description = description.lowered_to(state.level());
            if state.node(node).is_some_and(|known| *known.description != description) {
                commands.push(Command::DescribeNode { node, description });
            }
        }
        if !new_states.is_empty() {
            commands.push(Command::SetNodeStates { nodes: new_states });
        }
        commands
    }

    /// Returns the command that stores the reported description of a node, unless the state has it already.
    fn create_description_command(
        &mut self,
        state: &State,
        known: &Node,
        mut reported: NodeDescription,
    ) -> Option<Command> {
        // `unreached_nodes` are the nodes that this node cannot reach. Keep only ready nodes. Otherwise, the
        // loss of one node would change the descriptions of all others.
        let is_ready =
            |id: &NodeId| state.node(*id).is_some_and(|other| other.status.state == NodeState::Ready);
        reported.unreached_nodes.retain(is_ready);
        // Remove the fields that the feature level does not support, and keep the full description for
        // `retry_descriptions`.
        let description = reported.lowered_to(state.level());
        if reported == description {
            self.unsupported.remove(&known.id);
        } else {
            self.unsupported.insert(known.id, reported);
        }
        if *known.description == description {
            return None;
        }
        Some(Command::DescribeNode { node: known.id, description })
    }
}

/// Returns the entry of `Command::SetNodeStates` that makes a node ready, and logs that.
fn make_ready(node: &Node) -> (NodeId, NodeState, String) {
    tracing::info!(node = %node.id, name = node.name, "a node is ready");
    (node.id, NodeState::Ready, String::new())
}

/// Takes the unwritten directories of projects out of the report of a downgraded agent. It lists its copies
/// although no container has written to them, which would tie them to its node. `waiting` is a description of
/// the node that the state does not have yet.
fn omit_unwritten_directories(
    state: &State,
    id: NodeId,
    waiting: Option<&NodeDescription>,
    names: &mut Vec<String>,
) {
    let Some(node) = state.node(id) else { return };
    if !waiting.unwrap_or(&*node.description).has_directories {
        names.retain(|name| {
            node.volumes.has_data_of(name)
                || !state.volume(name).is_some_and(|volume| volume.is_unwritten_directory())
        });
    }
}
