//! Reconciles the records of volumes with the data that nodes actually have.
//!
//! Agents report the volumes that they have data of (`held`). The two can differ: a node may have data of an
//! unknown volume, or a stale copy of a volume that is on another node now. After the cluster was restored
//! from a backup, the records are outdated, and each node is marked with `awaits_report` until it has
//! reported.
//!
//! The commands here record the reports, delete stale copies, and let a user choose the node whose data is
//! used.

use super::{backups, find_volume, project_directories};
use crate::{
    access::{Subject, User},
    event::Event,
    handlers::{
        nodes::find_node,
        rules::{Handler, Rules},
        volumes,
    },
    ids::NodeId,
    level::Level,
    model::{AuditEntry, DesiredState, Node, NodeState, StandbyPhase, Task, Volume, VolumeSpec},
    state::{Rejection, State, volumes::check_not_moved_or_held},
};
use std::{collections::BTreeSet, sync::Arc};

/// Returns the effects of a node's report of the volumes that it has data of. `held` is `None` if its agent
/// does not report them. Returns nothing if the state already matches.
pub(crate) fn report(id: NodeId, held: Option<&[String]>) -> Handler<'_> {
    Rules::for_controllers(Level::FOURTH).with_events(move |state| derive_report(state, id, held))
}

pub(super) fn derive_report(state: &State, id: NodeId, held: Option<&[String]>) -> Vec<Event> {
    let Some(node) = state.node(id) else { return Vec::new() };
    let held: Option<BTreeSet<Arc<str>>> =
        held.map(|names| names.iter().map(|name| name.as_str().into()).collect());
    if node.volumes.held.as_deref() == held.as_ref() && !node.volumes.awaits_report {
        return Vec::new();
    }
    let mut events = vec![Event::VolumesReported { node: id, held: held.clone().map(Arc::new) }];
    let Some(held) = held else { return events };
    if node.volumes.awaits_report {
        events.extend(handle_missing_volumes(state, id, &held));
    }
    events.extend(handle_held_volumes(state, node, &held));
    events.extend(handle_vanished_volumes(state, node, &held));
    events
}

/// Records unknown volumes, and assigns volumes to the node if its data is the data to use or to delete.
fn handle_held_volumes(state: &State, node: &Node, held: &BTreeSet<Arc<str>>) -> Vec<Event> {
    let id = node.id;
    let mut events = Vec::new();
    for name in held.iter().filter(|name| !node.volumes.to_delete.contains_key(*name)) {
        let Some(volume) = state.volume(name) else {
            events.push(Event::VolumeFound { name: name.clone(), node: id });
            continue;
        };
        // The node's data has nothing to do with a CSI volume of the same name.
        if volume.nodes.contains_key(&id) || volume.csi.is_some() {
            continue;
        }
        // This node may be a former writer, whose successor has not reported yet.
        if !volume.removing && state.list_possible_writers(volume).iter().any(|other| other.id != id) {
            continue;
        }
        // The volume's node has left, and probably joined again under a new id.
        let is_back = state.is_volume_lost(volume) && state.nodes_with_volume_data(name).next().is_none();
        if is_back {
            let old_ids = volume.nodes.keys();
            events.extend(old_ids.map(|node| Event::VolumeUnplaced { name: name.clone(), node: *node }));
        }
        // All nodes of a volume that is being removed delete its data, so this node is added too.
        if is_back || volume.removing || project_directories::follows_data(state, volume, id) {
            events.push(Event::VolumePlaced { name: name.clone(), node: id });
        }
    }
    events
}

/// Handles the volumes that were in the node's previous report, and are not in `held`.
fn handle_vanished_volumes(state: &State, node: &Node, held: &BTreeSet<Arc<str>>) -> Vec<Event> {
    let id = node.id;
    let last_report = node.volumes.held.as_deref();
    let mut events = Vec::new();
    for name in last_report.into_iter().flatten().filter(|name| !held.contains(*name)) {
        // The data was deleted on the node, so the next task starts with an empty volume.
        let emptied =
            state.volume(name).filter(|volume| volume.nodes.contains_key(&id) && !node.volumes.awaits_report);
        events.extend(emptied.and_then(|volume| backups::pause(state, volume)));
        // A volume that is known only from reports is deleted when no node has data of it.
        let is_elsewhere = || state.nodes_with_volume_data(name).any(|node| node.id != id);
        let is_unused = |volume: &&Arc<Volume>| volume.found && volume.nodes.is_empty();
        if state.volume(name).filter(is_unused).is_some()
            && !is_elsewhere()
            && state.services_using_volume(name).is_empty()
        {
            events.push(Event::VolumeRemoved { name: name.clone() });
        }
    }
    events
}

/// Handles volumes that are missing on their node after a restore. They were moved after the restored state
/// was written, and so were their tasks. The tasks that the state still has there are stopped, because they
/// would start with empty volumes.
fn handle_missing_volumes(state: &State, id: NodeId, held: &BTreeSet<Arc<str>>) -> Vec<Event> {
    let on_node = state.volumes().filter(|volume| volume.nodes.contains_key(&id) && !volume.removing);
    // The data of a volume with mount options or a plugin is elsewhere, so it is not missing.
    let missing = on_node.filter(|volume| !held.contains(&volume.name) && volume.spec.is_directory());
    let mut events = Vec::new();
    let mut tasks = BTreeSet::new();
    for volume in missing {
        events.extend(backups::pause(state, volume));
        events.push(Event::VolumeUnplaced { name: volume.name.clone(), node: id });
        let tasks_here =
            state.tasks_using_volume(&volume.name).filter(|task| task.node == Some(id) && task.is_wanted());
        tasks.extend(tasks_here.map(|task| task.id));
    }
    events.extend(tasks.into_iter().map(|id| Event::TaskDesired { id, desired: DesiredState::Shutdown }));
    events
}

/// Returns the events for the deletion of a node's data under the name of a volume that is on another node.
pub(crate) fn remove(name: &str, id: NodeId) -> Handler<'_> {
    let check = move |user: User| Subject::Volume(name).check_change(user.state, user.rights);
    let audit = move |state: &State| {
        AuditEntry::for_volume(state, "volume.remove-copy", name).with_detail(state.node_name(id))
    };
    Rules::for_users(Level::FOURTH, check, audit).with_effects(move |state| {
        let volume = find_volume(state, name)?;
        let node = find_node(state, id)?;
        if volume.nodes.contains_key(&id) {
            return Err(Rejection::Precondition(format!(
                "volume {name} is on {}; to delete its data everywhere: wharf volume rm {name}; to move it: wharf volume move \
                 {name} --to NODE",
                node.name
            )));
        }
        if volume.nodes.is_empty() && state.nodes_with_copies(volume).all(|copy| copy.id == id) {
            return Err(Rejection::Precondition(format!(
                "no other node has data of volume {name}; to delete its only copy: wharf volume rm {name}"
            )));
        }
        if !volume.spec.driver.is_empty() {
            return Err(Rejection::Precondition(format!(
                "volume {name} belongs to the plugin {}, which may keep the same data for all nodes; to delete its data \
                 everywhere: wharf volume rm {name}",
                volume.spec.driver
            )));
        }
        if !node.volumes.holds(name) {
            return Err(Rejection::not_found(format!("node {} has no data of volume {name}", node.name)));
        }
        Ok(vec![Event::VolumeDeletionRequested { name: volume.name.clone(), node: id, copied_by_move: None }])
    })
}

/// Sets the node of a volume. Data on other nodes stays there.
pub(crate) fn set_node(name: &str, id: NodeId) -> Handler<'_> {
    let check = move |user: User| Subject::Volume(name).check_change(user.state, user.rights);
    let audit = move |state: &State| {
        AuditEntry::for_volume(state, "volume.use", name).with_detail(state.node_name(id))
    };
    Rules::for_users(Level::FOURTH, check, audit).with_effects(move |state| {
        let node = find_node(state, id)?;
        if node.volumes.awaits_report {
            return Err(Rejection::Precondition(format!(
                "node {} has not connected since the cluster was restored: choose another one, or start its agent",
                node.name
            )));
        }
        if node.volumes.to_delete.contains_key(name) {
            return Err(still_deleting_error(name, node));
        }
        let Some(volume) = state.volume(name) else {
            return volumes::create(name, &VolumeSpec::default(), Some(id)).derive_events(state);
        };
        if let Some(result) = crate::handlers::volumes::standbys::force_takeover(state, volume, id) {
            return result;
        }
        check_not_busy(state, volume)?;
        if volume.is_shared() || state.is_csi_volume(volume) {
            return Err(Rejection::Precondition(format!("volume {name} is the same on every node")));
        }
        // In a restored state, tasks can be on a former writer of a volume with a standby. They wait for a
        // lease and would never end, so they are stopped here. Any other task on another node prevents the
        // change.
        let is_recovered = volume.standby_history.expects_data;
        let can_stop = |task: &Task| {
            let home = task.node.and_then(|home| state.node(home));
            is_recovered
                && node.volumes.holds(name)
                && home.is_some_and(|home| home.status.state == NodeState::Ready)
        };
        if !volume.nodes.contains_key(&id) {
            crate::handlers::volumes::standbys::check_no_waiting_copy(state, volume)?;
        }
        let elsewhere = || state.tasks_using_volume(name).filter(|task| task.node != Some(id));
        if let Some(task) = elsewhere().find(|task| !can_stop(task)) {
            return Err(Rejection::Precondition(format!(
                "task {} uses volume {name} on {}; to move the data: wharf volume move {name} --to {}",
                state.task_name(task),
                task.node.map_or_else(String::new, |node| state.node_name(node)),
                node.name
            )));
        }
        let other_nodes = volume.nodes.keys().filter(|other| **other != id);
        let mut events: Vec<Event> =
            other_nodes.map(|other| Event::VolumeUnplaced { name: volume.name.clone(), node: *other }).collect();
        if !volume.nodes.contains_key(&id) || is_recovered {
            events.push(Event::VolumePlaced { name: volume.name.clone(), node: id });
        }
        if !volume.nodes.contains_key(&id) {
            events.extend(backups::pause(state, volume));
        }
        let wanted = elsewhere().filter(|task| task.is_wanted());
        events.extend(wanted.map(|task| Event::TaskDesired { id: task.id, desired: DesiredState::Shutdown }));
        Ok(events)
    })
}

/// Lets the backups of a volume go on with the data on a node. A volume without a node in the cluster is
/// assigned to this node.
pub(crate) fn accept(name: &str, id: NodeId) -> Handler<'_> {
    Rules::for_controllers(Level::SIXTH).with_effects(move |state| {
        let volume = find_volume(state, name)?;
        let node = find_node(state, id)?;
        let mut events = Vec::new();
        if !volume.nodes.contains_key(&id) {
            crate::handlers::volumes::standbys::check_no_waiting_copy(state, volume)?;
            if let Some(other) = volume.nodes.keys().find_map(|other| state.node(*other)) {
                return Err(Rejection::Precondition(format!(
                    "volume {name} is on {0}; if that node is lost: wharf node rm {0}; otherwise leave out --node",
                    other.name
                )));
            }
            if node.volumes.to_delete.contains_key(name) {
                return Err(still_deleting_error(name, node));
            }
            events.extend(
                volume.nodes.keys().map(|old| Event::VolumeUnplaced { name: volume.name.clone(), node: *old }),
            );
            events.push(Event::VolumePlaced { name: volume.name.clone(), node: id });
        }
        if volume.backups.paused {
            events.push(Event::BackupsPaused { name: volume.name.clone(), paused: false });
        }
        Ok(events)
    })
}

/// Rejects a volume that is being removed, moved or held.
pub(super) fn check_not_busy(state: &State, volume: &Volume) -> Result<(), Rejection> {
    if volume.removing {
        return Err(Rejection::Precondition(format!("volume {} is being removed", volume.name)));
    }
    check_not_copied(state, volume)
}

/// Rejects a volume that is being moved, held, or handed over to its standby.
pub(super) fn check_not_copied(state: &State, volume: &Volume) -> Result<(), Rejection> {
    if volume.standby.as_ref().is_some_and(|standby| standby.order.phase == StandbyPhase::Handover) {
        return Err(Rejection::Precondition(format!(
            "volume {} is being handed over to its standby; try again later",
            volume.name
        )));
    }
    check_not_moved_or_held(state, volume)
}

pub(super) fn still_deleting_error(name: &str, node: &Node) -> Rejection {
    Rejection::Precondition(format!(
        "node {} is still deleting older data of volume {name}; try again later",
        node.name
    ))
}
