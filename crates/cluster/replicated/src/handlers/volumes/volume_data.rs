//! Reconciles the records of volumes with the data that nodes actually have.
//!
//! Agents report the volumes that they have data of (`held`). Records and data can differ: a node may have
//! data of an unknown volume, or a stale copy of a volume that is on another node now. After the cluster was
//! restored from a backup, the records are outdated, and each node is marked with `awaits_report` until it
//! has reported.
//!
//! A volume with a standby is copied from its *writer*, the node whose tasks use it, to a second node. After
//! a failover, that node is the writer. A restored state may not know of the failover.
//!
//! The commands here record the reports, delete stale copies, and let a user choose the node whose data is
//! used.

use super::{backups, find_volume, project_directories, stand_ins, standbys};
use crate::{
    access::{Subject, User, check_volume},
    audit::entry_for_volume,
    event::Event,
    handlers::{
        data::accept_present,
        nodes::find_node,
        rules::{EventsResult, Handler, Rules},
        volumes,
    },
    state::{
        Rejection, RejectionKind, State,
        volumes::{check_not_moved_or_held, check_users_start_again},
    },
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    DataId, DesiredState, Node, NodeState, RUN_STACK, Slot, StandbyPhase, Task, Volume, VolumeSpec,
    ids::NodeId, level::Level,
};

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

/// Returns the events for the volumes that `node` has data of. An unknown volume gets a record, as `found`,
/// if the node is believed. A known volume is assigned to the node in three cases:
///
/// * All nodes of the volume have left the cluster, and no other node has data or a later copy of it.
/// * The volume is being removed, so this node has to delete its data too.
/// * The volume holds a directory of a Compose project, and belongs to the node that has written to it.
///
/// In all other cases, the node's data remains an unused copy. So does that of a node that is not credible.
fn handle_held_volumes(state: &State, node: &Node, held: &BTreeSet<Arc<str>>) -> Vec<Event> {
    let id = node.id;
    let mut events = Vec::new();
    for name in held.iter().filter(|name| !node.volumes.to_delete.contains_key(*name)) {
        let Some(volume) = state.volume(name) else {
            if state.may_introduce_volumes(node) || state.may_have_forgotten(node, name) {
                events.push(Event::VolumeFound { name: name.clone(), node: id });
            }
            continue;
        };
        if volume.data.has_vanished_on(id) {
            events.push(Event::VolumeMissing { name: name.clone(), node: id, is_missing: false });
        }
        // Nothing else changes if the volume is on this node already. A CSI volume has its data in the
        // driver, so the node's data under the same name is unrelated.
        if volume.data.is_on(id) || volume.csi.is_some() {
            continue;
        }
        // After a restore, a node that has not reported yet may be the latest writer. This node's data may
        // then be outdated, so the volume is not assigned.
        if !volume.removing && state.list_possible_writers(volume).iter().any(|other| other.id != id) {
            continue;
        }
        if !volume.removing && !state.is_credible_about_volume(node, name) {
            continue;
        }
        // The volume's node has left, and probably joined again under a new id.
        let has_node_rejoined = state.is_volume_lost(volume)
            && state.nodes_with_relevant_data(name).next().is_none()
            && !state.has_superseded_data(volume, id);
        if has_node_rejoined {
            let old_ids = volume.data.list_homes();
            events.extend(old_ids.map(|node| Event::VolumeUnplaced { name: name.clone(), node }));
        }
        if has_node_rejoined || volume.removing || project_directories::follows_data(state, volume, id) {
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
        let Some(volume) = state.volume(name) else { continue };
        // The data was deleted on the volume's node, so it may go on as an empty volume, whose backups must
        // not replace the good ones. After a restore, `handle_missing_volumes` covers this case.
        if volume.data.is_on(id) && !node.volumes.awaits_report {
            events.extend(backups::pause(volume));
            if state.expects_data_on(volume, id) {
                events.push(Event::VolumeMissing { name: name.clone(), node: id, is_missing: true });
            }
        }
        // An unused volume that is known only from reports is deleted when no node has data of it.
        let is_only_reported = volume.found && !volume.data.has_home();
        let has_data_elsewhere = || state.nodes_with_volume_data(name).any(|other| other.id != id);
        if is_only_reported && !has_data_elsewhere() && state.services_using_volume(name).is_empty() {
            events.push(Event::VolumeRemoved { name: name.clone() });
        }
    }
    events
}

/// Handles a node's first report after a restore. If the state has a volume on the node but the node has no
/// data of it, the volume was moved after the backup was made, and so were its tasks. The volume leaves the
/// node. The tasks that the state still has there are stopped, because they would start with an empty volume.
fn handle_missing_volumes(state: &State, id: NodeId, held: &BTreeSet<Arc<str>>) -> Vec<Event> {
    let on_node = state.volumes().filter(|volume| volume.data.is_on(id) && !volume.removing);
    // The data of a volume with mount options or a plugin is elsewhere, so it is not missing.
    let missing = on_node.filter(|volume| !held.contains(&volume.name) && volume.spec.is_directory());
    let mut events = Vec::new();
    let mut tasks = BTreeSet::new();
    for volume in missing {
        events.extend(backups::pause(volume));
        events.push(Event::VolumeUnplaced { name: volume.name.clone(), node: id });
        let tasks_here =
            state.tasks_using_volume(&volume.name).filter(|task| task.node == Some(id) && task.is_wanted());
        tasks.extend(tasks_here.map(|task| task.id));
    }
    events.extend(tasks.into_iter().map(|id| Event::TaskDesired { id, desired: DesiredState::Shutdown }));
    events
}

/// Deletes the unused copy of the volume `name` on the node `id`.
pub(crate) fn remove(name: &str, id: NodeId) -> Handler<'_> {
    let check = move |user: User| Subject::Volume(name).check_change(user.state, user.rights);
    let audit = move |state: &State| {
        entry_for_volume(state, "volume.remove-copy", name).with_detail(state.node_name(id))
    };
    Rules::for_users(Level::FOURTH, check, audit).with_effects(move |state| {
        let volume = find_volume(state, name)?;
        let node = find_node(state, id)?;
        if volume.data.is_on(id) {
            return Err(RejectionKind::LiveCopy.advise(
                state.level(),
                [&["volume", "rm", name], &["volume", "move", name, "--to", "NODE"]],
                |[remove_command, move_command]| {
                    format!(
                        "volume {name} is on {}; to delete its data everywhere: {remove_command}; to move \
                         it: {move_command}",
                        node.name
                    )
                },
            ));
        }
        if !volume.data.has_home() && state.nodes_with_copies(volume).all(|copy| copy.id == id) {
            return Err(RejectionKind::OnlyCopy.advise(
                state.level(),
                [&["volume", "rm", name]],
                |[command]| {
                    format!("no other node has data of volume {name}; to delete its only copy: {command}")
                },
            ));
        }
        if !volume.spec.driver.is_empty() {
            return Err(RejectionKind::CopyOfPlugin.advise(
                state.level(),
                [&["volume", "rm", name]],
                |[command]| {
                    format!(
                        "volume {name} belongs to the plugin {}, which may keep the same data for all nodes; \
                         to delete its data everywhere: {command}",
                        volume.spec.driver
                    )
                },
            ));
        }
        if !node.volumes.has_data_of(name) {
            return Err(Rejection::not_found(format!("node {} has no data of volume {name}", node.name)));
        }
        Ok(vec![Event::VolumeDeletionRequested { name: volume.name.clone(), node: id, copied_by_move: None }])
    })
}

/// Makes `id` the node of the volume `name` (`wharf volume use`). No data is copied or deleted.
///
/// * An unknown volume is created on the node.
/// * If the node is the volume's standby and has a complete copy, a failover begins.
/// * If its tasks wait for a missing directory of the node, they get the present one.
/// * Otherwise the volume is assigned to the node, and leaves its other nodes.
pub(crate) fn set_node(name: &str, id: NodeId) -> Handler<'_> {
    let check = move |user: User| match user.state.volume(name) {
        Some(_) => Subject::Volume(name).check_change(user.state, user.rights),
        // The new volume has no label, and its name may be one that another stack needs.
        None => check_volume(user.state, user.rights, RUN_STACK, name, &VolumeSpec::default()),
    };
    let audit =
        move |state: &State| entry_for_volume(state, "volume.use", name).with_detail(state.node_name(id));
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
        if let Some(result) = standbys::force_takeover(state, volume, id) {
            return result;
        }
        check_not_busy(state, volume)?;
        // The agent has not created such a directory, so the waiting tasks only need its consent.
        if volume.data.find_waiting_task(id).is_some() && !volume.spec.is_directory() {
            let accepted = accept_present(state, DataId::Volume(volume.name.clone()), id);
            return Ok([accepted].into_iter().chain(backups::pause(volume)).collect());
        }
        if let Some(result) = super::copies::accept_outdated_writer(state, volume, id) {
            return result;
        }
        if volume.is_shared() || state.is_csi_volume(volume) {
            return Err(Rejection::Precondition(format!("volume {name} is the same on every node")));
        }
        if let Some(result) = standbys::start_empty_writer(state, volume, node) {
            return result;
        }
        if volume.data.is_missing_on(id) {
            // The node may miss a disk that was mounted at the directory, which only consent makes it forget.
            let accepted = volume.data.find_waiting_task(id).map(|_| accept_present(state, DataId::Volume(volume.name.clone()), id));
            return Ok(accepted.into_iter().chain(start_empty(state, volume, id)).collect());
        }
        let mut events = reassign(state, volume, node)?;
        events.extend(stand_ins::bring_services(state, volume, id));
        Ok(events)
    })
}

/// Returns the events that let a volume start empty on a node on which its data is missing. Its tasks there
/// are replaced, because they wait for that data, or write to a deleted directory.
pub(super) fn start_empty(state: &State, volume: &Volume, node: NodeId) -> Vec<Event> {
    let tasks =
        state.tasks_using_volume(&volume.name).filter(|task| task.node == Some(node) && task.is_wanted());
    let stops = tasks.map(|task| Event::TaskDesired { id: task.id, desired: DesiredState::Shutdown });
    stops.chain([Event::VolumePlaced { name: volume.name.clone(), node }]).collect()
}

/// Returns the events that make `node` the only node of a volume.
///
/// Tasks that use the volume on another node prevent this, unless their node is ready and can stop them:
///
/// * Replicas are stopped if `node` has other data of the volume. A move would refuse that node.
/// * After a restore, the state may have the tasks of a volume with a standby on a former writer. They wait
///   for a lease and would never end, so they are stopped if `node` has data of the volume.
/// * Tasks on a node on which the data is missing are stopped.
fn reassign(state: &State, volume: &Volume, node: &Node) -> EventsResult {
    let name = &*volume.name;
    let id = node.id;
    let is_new_node = !volume.data.is_on(id);
    if is_new_node {
        standbys::check_no_waiting_copy(state, volume)?;
    }
    let lost_standby_in_restore = volume.standby_history.expects_data;
    let switches_data =
        state.level() >= Level::VOLUME_COPIES && is_new_node && node.volumes.has_data_of(name);
    // The writer of a new unit may only be late with its report.
    let was_copied = volume.standby.as_ref().is_some_and(|record| record.was_copied);
    let is_stranded = |task: &Task| {
        let lacks_data = task.node.is_some_and(|task_node| {
            volume.data.is_missing_on(task_node) || (was_copied && state.has_lost_store(volume, task_node))
        });
        lacks_data || (lost_standby_in_restore && node.volumes.has_data_of(name))
    };
    let can_stop = |task: &Task| {
        let task_node = task.node.and_then(|task_node| state.node(task_node));
        let follows = switches_data && matches!(task.slot, Slot::Replica(_));
        (follows || is_stranded(task))
            && task_node.is_some_and(|task_node| task_node.status.state == NodeState::Ready)
    };
    let tasks_elsewhere = || state.tasks_using_volume(name).filter(|task| task.node != Some(id));
    if let Some(task) = tasks_elsewhere().find(|task| !can_stop(task)) {
        let user = state.task_name(task);
        let place = task.node.map_or_else(String::new, |node| state.node_name(node));
        let usage = format!("task {user} uses volume {name} on {place}");
        return Err(match task.slot {
            _ if !switches_data => RejectionKind::UsedElsewhere.advise(
                state.level(),
                [&["volume", "move", name, "--to", &node.name]],
                |[command]| format!("{usage}; to move the data: {command}"),
            ),
            Slot::Node(_) => Rejection::Precondition(format!(
                "{usage}; its service is global, so remove the volume from that service first"
            )),
            Slot::Replica(_) => {
                RejectionKind::UsedOnLostNode.advise(state.level(), [&["node", "rm", &place]], |[command]| {
                    format!("{usage}; that node does not answer; if it is lost: {command}")
                })
            }
        });
    }
    if tasks_elsewhere().any(|task| !is_stranded(task)) {
        check_users_start_again(state, volume)?;
    }
    let other_nodes = volume.data.list_homes().filter(|other| *other != id);
    let mut events: Vec<Event> =
        other_nodes.map(|other| Event::VolumeUnplaced { name: volume.name.clone(), node: other }).collect();
    // This event also clears `expects_data`, so it is needed even if the volume is on the node already.
    if is_new_node || lost_standby_in_restore {
        events.push(Event::VolumePlaced { name: volume.name.clone(), node: id });
    }
    // The new node may have other data or none, whose backups must not replace the good ones.
    if is_new_node {
        events.extend(backups::pause(volume));
    }
    let wanted = tasks_elsewhere().filter(|task| task.is_wanted());
    events.extend(wanted.map(|task| Event::TaskDesired { id: task.id, desired: DesiredState::Shutdown }));
    Ok(events)
}

/// Declares that the node `id` has the right data of a volume, so that paused backups resume. If the volume
/// has no node in the cluster, it is assigned to this node.
pub(crate) fn accept(name: &str, id: NodeId) -> Handler<'_> {
    Rules::for_controllers(Level::SIXTH).with_effects(move |state| {
        let volume = find_volume(state, name)?;
        let node = find_node(state, id)?;
        let mut events = Vec::from_iter(standbys::leave_lost_store(state, volume, id));
        if !volume.data.is_on(id) {
            standbys::check_no_waiting_copy(state, volume)?;
            if let Some(other) = volume.data.list_homes().find_map(|other| state.node(other)) {
                return Err(RejectionKind::RestoredElsewhere.advise(
                    state.level(),
                    [&["node", "rm", &other.name]],
                    |[command]| {
                        format!(
                            "volume {name} is on {}; if that node is lost: {command}; otherwise leave out \
                             --node",
                            other.name
                        )
                    },
                ));
            }
            if node.volumes.to_delete.contains_key(name) {
                return Err(still_deleting_error(name, node));
            }
            events.extend(
                volume
                    .data
                    .list_homes()
                    .map(|old| Event::VolumeUnplaced { name: volume.name.clone(), node: old }),
            );
            events.push(Event::VolumePlaced { name: volume.name.clone(), node: id });
        }
        events.extend(stand_ins::bring_services(state, volume, id));
        // A restore has replaced what was missing.
        if volume.data.find_waiting_task(id).is_some() {
            events.push(accept_present(state, DataId::Volume(volume.name.clone()), id));
        }
        if volume.backups.paused {
            events.push(Event::BackupsPaused { name: volume.name.clone(), paused: false });
        }
        Ok(events)
    })
}

/// Rejects a volume that is being removed or copied.
pub(super) fn check_not_busy(state: &State, volume: &Volume) -> Result<(), Rejection> {
    if volume.removing {
        return Err(Rejection::Precondition(format!("volume {} is being removed", volume.name)));
    }
    check_not_being_copied(state, volume)
}

/// Rejects a volume that is being moved, handed over to its standby, or held (closed to tasks while its data
/// is copied or restored).
pub(super) fn check_not_being_copied(state: &State, volume: &Volume) -> Result<(), Rejection> {
    if state.is_being_replaced(volume) {
        return Err(Rejection::Precondition(format!(
            "volume {} is getting the data of a restore point back; try again later",
            volume.name
        )));
    }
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
