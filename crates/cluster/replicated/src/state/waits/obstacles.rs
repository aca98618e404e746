//! Finds out what keeps a task from every node, if a further node would not help.

use crate::state::{Candidate, Reason, State, check_eligibility, check_placement_rules};
use std::sync::Arc;
use wharf_model::{Availability, Node, NodeState, Slot, Task, ids::Timestamp};

/// Cause that keeps a task from every node, also from a further one.
#[derive(Clone, Copy, Debug)]
pub enum Obstacle<'a> {
    /// The only node of one of its volumes runs no tasks.
    StrandedVolume(StrandedVolume<'a>),
    /// Like `StrandedVolume`, and no other node meets its placement rules.
    PinnedToAbsentNode(StrandedVolume<'a>),
    /// The directory of this volume has vanished on its node.
    VanishedVolume(&'a str),
    /// One of its volumes is being moved, backed up or restored.
    BusyVolume,
    /// The volumes of this task are on different nodes ([`State::list_volume_homes`]).
    PartedVolumes(&'a Task),
    /// Its placement rules exclude the node of a volume.
    ExcludedVolume {
        /// Name of the volume.
        name: &'a str,
        /// Node that has the volume.
        node: &'a str,
        /// Node that meets the rules, if there is one and the volume can move.
        target: Option<&'a str>,
    },
    /// This node alone meets its placement rules, and is cordoned or drained.
    InactiveNode(&'a str),
    /// It can write to a path of its project, so it must run on the node of the other tasks that can.
    WritersTogether,
}

/// Volume that a task needs, but whose node cannot run tasks.
#[derive(Clone, Copy, Debug)]
pub struct StrandedVolume<'a> {
    /// Name of the volume.
    pub name: &'a str,
    /// Name of its node.
    pub node: &'a str,
    /// Reason why this node runs no tasks.
    pub absence: NodeAbsence,
    /// Time of its last good backup.
    pub last_backup: Option<Timestamp>,
    /// Name of a node to which the volume could be moved or restored.
    pub other_node: Option<&'a str>,
}

/// Reason why the node of a volume runs no tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeAbsence {
    /// It is drained, and still answers.
    Drained,
    /// It does not answer.
    Lost,
    /// It has left the cluster.
    Removed,
}

impl State {
    /// Returns the volumes that bind a task to a node, as pairs of volume name and node name.
    ///
    /// Users are advised to move all volumes to the node of the first one. So those that cannot be moved
    /// come first: the ones that are not stored in a directory of the agent.
    #[must_use]
    pub fn list_volume_homes(&self, task: &Task) -> Vec<(&str, &str)> {
        let names = self.volumes_of(task);
        let mut volumes = Vec::from_iter(names.iter().filter_map(|name| self.volume(name)));
        volumes
            .retain(|volume| volume.data.count_homes() == 1 && !volume.is_shared() && volume.csi.is_none());
        volumes.sort_by(|first, second| {
            (first.spec.is_directory(), &first.name).cmp(&(second.spec.is_directory(), &second.name))
        });
        volumes.dedup_by(|first, second| first.name == second.name);
        let homes = volumes.into_iter();
        homes
            .filter_map(|volume| {
                Some((&*volume.name, self.node(volume.data.list_homes().next()?)?.name.as_str()))
            })
            .collect()
    }
}

/// Returns the obstacle of a task for which the scheduler has rejected all nodes.
pub(super) fn find_obstacle<'a>(state: &'a State, task: &'a Task) -> Option<Obstacle<'a>> {
    if let Some(volume) = find_stranded_volume(state, task) {
        return Some(if excludes_other_nodes(state, task, volume.name) {
            Obstacle::PinnedToAbsentNode(volume)
        } else {
            Obstacle::StrandedVolume(volume)
        });
    }
    if has_busy_volume(state, task) {
        return Some(Obstacle::BusyVolume);
    }
    let vanished = state.volumes_of(task).into_iter().find_map(|name| {
        let volume = state.volume(&name)?;
        volume.data.list_missing().any(|node| volume.data.has_vanished_on(node)).then_some(&*volume.name)
    });
    if let Some(name) = vanished {
        return Some(Obstacle::VanishedVolume(name));
    }
    let homes = state.list_volume_homes(task);
    if homes.windows(2).any(|pair| pair[0].1 != pair[1].1) {
        return Some(Obstacle::PartedVolumes(task));
    }
    find_rule_conflict(state, task, homes.first().copied())
        .or_else(|| state.follows_other_writers(task).then_some(Obstacle::WritersTogether))
}

/// Returns an obstacle if a replica's placement rules exclude the node of its data, or leave only an inactive
/// node. `home` has the names of one of its volumes, and of that volume's node.
fn find_rule_conflict<'a>(
    state: &'a State,
    task: &Task,
    home: Option<(&'a str, &'a str)>,
) -> Option<Obstacle<'a>> {
    let (Some(template), Slot::Replica(_)) = (state.template_of(task), task.slot) else { return None };
    let candidate = Candidate { template, service: task.service, slot: task.slot };
    let fitting = Vec::from_iter(state.nodes().filter(|node| check_placement_rules(candidate, node).is_ok()));
    if let Some((name, node)) = home
        && fitting.iter().all(|other| other.name != node)
    {
        let can_move = state.volume(name).is_some_and(|volume| volume.spec.is_directory());
        let target = fitting.into_iter().find(|other| check_eligibility(state, candidate, other).is_ok());
        let target = target.filter(|_| can_move).map(|other| other.name.as_str());
        return Some(Obstacle::ExcludedVolume { name, node, target });
    }
    let [only] = fitting[..] else { return None };
    let is_inactive = matches!(check_eligibility(state, candidate, only), Err(Reason::Unavailable));
    let data_nodes = state.list_data_nodes(candidate);
    let would_help = is_inactive && (data_nodes.is_empty() || data_nodes.contains(&only.id));
    would_help.then_some(Obstacle::InactiveNode(only.name.as_str()))
}

/// Returns whether there are nodes besides that of the volume `name`, and the task's placement rules exclude
/// them all. The task of a global service belongs to its node, whatever its rules are.
fn excludes_other_nodes(state: &State, task: &Task, name: &str) -> bool {
    let (Some(template), Some(volume), Slot::Replica(_)) =
        (state.template_of(task), state.volume(name), task.slot)
    else {
        return false;
    };
    let candidate = Candidate { template, service: task.service, slot: task.slot };
    let mut others = state.nodes().filter(|node| !volume.data.is_on(node.id)).peekable();
    others.peek().is_some() && others.all(|node| check_placement_rules(candidate, node).is_err())
}

/// Returns whether a volume of the task is being moved, or is reserved (`hold`) for an operation such as a
/// restore.
fn has_busy_volume(state: &State, task: &Task) -> bool {
    let names = state.volumes_of(task);
    let mut volumes = names.iter().filter_map(|name| state.volume(name));
    volumes.any(|volume| volume.hold.is_some() || volume.moving.is_some()) || state.has_held_path(task)
}

/// Returns a volume of a task whose only node is removed, not ready or drained.
fn find_stranded_volume<'a>(state: &'a State, task: &Task) -> Option<StrandedVolume<'a>> {
    let names = state.volumes_of(task);
    let volumes = || names.iter().filter_map(|name| state.volume(name));
    volumes().find_map(|volume| {
        let is_local = volume.data.count_homes() == 1 && !volume.is_shared() && volume.csi.is_none();
        if !is_local {
            return None;
        }
        let (id, recorded_name) = volume.data.list_named_homes().next()?;
        let absence = match state.node(id) {
            None => NodeAbsence::Removed,
            Some(node) if node.status.state != NodeState::Ready => NodeAbsence::Lost,
            Some(node) if node.availability == Availability::Drained => NodeAbsence::Drained,
            Some(_) => return None,
        };
        let candidate =
            Candidate { template: state.template_of(task)?, service: task.service, slot: task.slot };
        let is_usable = |node: &&Arc<Node>| {
            node.status.state == NodeState::Ready
                && node.availability == Availability::Active
                && check_placement_rules(candidate, node).is_ok()
        };
        // Suggest a node for the restore. The task needs all its volumes on one node, so prefer the nodes of
        // its other volumes.
        let homes = volumes().flat_map(|other| other.data.list_homes()).filter_map(|id| state.node(id));
        Some(StrandedVolume {
            name: &volume.name,
            node: state.node(id).map_or(&**recorded_name, |node| node.name.as_str()),
            absence,
            last_backup: volume.backups.last_good.as_ref().map(|backup| backup.at),
            other_node: homes.chain(state.nodes()).find(is_usable).map(|node| node.name.as_str()),
        })
    })
}
