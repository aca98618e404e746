//! Commands that start and end the move of a volume to another node.
//!
//! The leader copies most data before `start`, while tasks still run, and the last changes between `start`
//! and `finish` (`controller/src/features/volume_jobs/moves.rs`). No task may use the volume between the two
//! commands. The volume stays on its old node until the copy is complete and checked.

use super::{
    find_volume,
    volume_data::{check_not_busy, still_deleting_error},
    volume_holds::find_tasks_to_stop,
};
use crate::{
    access::{Subject, User},
    audit::entry_for_volume,
    event::Event,
    feasibility::{Candidate, MAX_NAMED_NODES, check_placement_rules, check_port_addresses},
    handlers::{
        nodes::find_node,
        rules::{Handler, Rules},
    },
    state::{Rejection, RejectionKind, State, advise_client_upgrade, volumes::check_users_start_again},
};
use std::sync::Arc;
use wharf_model::{DesiredState, Node, NodeState, Slot, Volume, VolumeMove, ids::NodeId, level::Level};

/// Starts the move of a volume to the node `to`. A volume without data is placed there at once.
pub(crate) fn start(name: &str, to: NodeId) -> Handler<'_> {
    let check = move |user: User| Subject::Volume(name).check_change(user.state, user.rights);
    let audit = move |state: &State| {
        entry_for_volume(state, "volume.move", name).with_detail(format!("to {}", state.node_name(to)))
    };
    Rules::for_users(Level::FOURTH, check, audit).with_effects(move |state| {
        let volume = find_volume(state, name)?;
        let to = find_node(state, to)?;
        // A volume with a standby (a node that keeps a copy for failover) moves by a handover to that node.
        if let Some(result) = crate::handlers::volumes::standbys::start_move(state, volume, to.id) {
            return result;
        }
        let Some(from) = check_movable(state, volume, to)? else {
            // There is no data to copy, so the volume would start empty.
            if state.level() >= Level::GUARDED_FIRST_MOVES {
                state.check_empty_start(volume).map_err(|obstacle| Rejection::Precondition(obstacle.0))?;
            }
            return Ok(vec![Event::VolumePlaced { name: volume.name.clone(), node: to.id }]);
        };
        check_users(state, volume, to)?;
        let moving = VolumeMove { number: state.next_id(), from: from.id, to: to.id };
        let mut events = Vec::new();
        // The volume has no node yet, but `from` has reported data of it.
        if !volume.data.is_on(from.id) {
            events.push(Event::VolumePlaced { name: volume.name.clone(), node: from.id });
        }
        events.push(Event::VolumeMoving { name: volume.name.clone(), moving: Some(moving) });
        let running = find_tasks_to_stop(state, name);
        events.extend(running.map(|id| Event::TaskDesired { id, desired: DesiredState::Shutdown }));
        Ok(events)
    })
}

/// Checks that the data of a volume can be copied to the node `to`. Returns the node with the data, if there
/// is any.
pub(crate) fn check_movable<'a>(
    state: &'a State,
    volume: &'a Volume,
    to: &Node,
) -> Result<Option<&'a Arc<Node>>, Rejection> {
    let name = &*volume.name;
    check_not_busy(state, volume)?;
    let reject = |reason: String| Err(Rejection::Precondition(format!("volume {name} {reason}")));
    if volume.standby.is_some() {
        return reject(format!(
            "has a standby, so its tasks cannot move with their memory; use: wharf volume move {name} --to NODE"
        ));
    }
    if state.is_csi_volume(volume) {
        return reject(format!(
            "belongs to CSI driver {}, and follows tasks that start on another node",
            volume.spec.driver
        ));
    }
    if volume.is_shared() {
        return reject("is the same on every node".to_owned());
    }
    if !volume.spec.driver.is_empty() {
        return Err(RejectionKind::MovedPluginVolume.advise(
            state.level(),
            [&["volume", "use", name, "--node", &to.name]],
            |[command]| {
                format!(
                    "volume {name} belongs to the plugin {}; if that has the same data on {}, stop the \
                     volume's services and run: {command}",
                    volume.spec.driver, to.name
                )
            },
        ));
    }
    // The volume mounts an existing directory of its node in place.
    if volume.find_origin().is_some() {
        return Err(RejectionKind::MovedDirectory.advise(
            state.level(),
            [&["volume", "use", name, "--node", &to.name]],
            |[command]| {
                format!(
                    "volume {name} is a directory that its node has had before; copy it to the same path on \
                     {}, stop its services, and run: {command}",
                    to.name
                )
            },
        ));
    }
    if !volume.spec.is_directory() {
        return reject("is a mount (driver_opts); its data is on the device and cannot be moved".to_owned());
    }
    let Some(from) = find_node_with_data(state, volume)? else { return Ok(None) };
    if from.id == to.id {
        return reject(format!("is already on {}", to.name));
    }
    if volume.data.is_missing_on(from.id) {
        return reject(format!("has lost its data on {}; to see what you can do: wharf status", from.name));
    }
    check_node(from)?;
    check_node(to)?;
    if to.volumes.to_delete.contains_key(name) {
        return Err(still_deleting_error(name, to));
    }
    if volume.spec.directory.is_some() && !to.description.has_directories {
        return reject(format!(
            "is a path of a project, for which the agent of {} is too old: upgrade it",
            to.name
        ));
    }
    if to.volumes.has_data_of(name) {
        let upgrade = advise_client_upgrade(state.level());
        return Err(RejectionKind::OtherDataOnTarget.advise(
            state.level(),
            [
                &["volume", "rm", name, "--node", &to.name],
                &["volume", "use", name, "--node", &to.name, "--force"],
            ],
            |[remove_command, use_command]| {
                format!(
                    "volume {name} already has other data on {}; to delete that: {remove_command}; to use it \
                     instead: {use_command}{upgrade}",
                    to.name
                )
            },
        ));
    }
    Ok(Some(from))
}

/// Returns the only node with the volume's data, or `None` if there is no data. Rejects the move if several
/// nodes have different data, or the node has left.
fn find_node_with_data<'a>(state: &'a State, volume: &'a Volume) -> Result<Option<&'a Arc<Node>>, Rejection> {
    let name = &volume.name;
    if state.is_volume_lost(volume) {
        return Err(Rejection::Precondition(format!(
            "volume {name} was on a node that has left the cluster"
        )));
    }
    let nodes: Vec<&Arc<Node>> = if !volume.data.has_home() {
        state.nodes_with_copies(volume).collect()
    } else {
        volume.data.list_homes().filter_map(|node| state.node(node)).collect()
    };
    if nodes.len() > 1 {
        let nodes: Vec<&str> = nodes.iter().take(MAX_NAMED_NODES).map(|node| node.name.as_str()).collect();
        return Err(RejectionKind::SplitData.advise(
            state.level(),
            [&["volume", "use", name, "--node", "NODE"]],
            |[command]| {
                format!(
                    "volume {name} has different data on each of {}; to choose one: {command}",
                    nodes.join(", ")
                )
            },
        ));
    }
    Ok(nodes.first().copied())
}

/// Rejects a node that cannot take part in the move.
fn check_node(node: &Node) -> Result<(), Rejection> {
    if node.status.state != NodeState::Ready {
        return Err(Rejection::Precondition(format!(
            "node {} is {}; both nodes must be ready to copy a volume",
            node.name, node.status.state
        )));
    }
    // An agent that does not report its volumes is too old to copy them.
    if node.volumes.held.is_none() {
        return Err(Rejection::Precondition(format!(
            "the agent of node {} cannot copy volumes: upgrade it",
            node.name
        )));
    }
    Ok(())
}

/// Rejects the move if a service that uses the volume could not run on the new node, or would not start
/// again.
fn check_users(state: &State, volume: &Volume, to: &Node) -> Result<(), Rejection> {
    check_users_start_again(state, volume)?;
    for name in state.services_using_volume(&volume.name) {
        let Some(service) = state.service_named(&name) else { continue };
        let template = &service.spec.template;
        // The number of the slot does not matter for this check.
        let candidate = Candidate { template, service: service.id, slot: Slot::Replica(1) };
        // A container that mounts the cluster's API socket is allowed only on some nodes.
        let checked = check_placement_rules(candidate, to)
            .and_then(|()| check_port_addresses(state, candidate, to))
            .and_then(|()| state.check_socket_node(candidate, to));
        if let Err(reason) = checked {
            return Err(Rejection::Precondition(format!(
                "service {name} uses volume {} and cannot run on {}: {reason}",
                volume.name, to.name
            )));
        }
    }
    Ok(())
}

/// Ends the move with this `number`. `complete` is true if the new node has all data; otherwise the volume
/// stays on its old node.
pub(crate) fn finish(name: &str, number: u64, complete: bool) -> Handler<'_> {
    Rules::for_controllers(Level::FOURTH).with_effects(move |state| {
        let volume = state.volume(name);
        let moving = volume.and_then(|volume| volume.moving).filter(|moving| moving.number == number);
        let (Some(volume), Some(moving)) = (volume, moving) else {
            return Err(Rejection::Conflict(format!("the move of volume {name} has already ended")));
        };
        let name = || volume.name.clone();
        // If the new node has left the cluster, its copy is gone, so the move counts as incomplete.
        let complete = complete && state.node(moving.to).is_some();
        let mut events = vec![Event::VolumeMoving { name: name(), moving: None }];
        if complete {
            events.push(Event::VolumeUnplaced { name: name(), node: moving.from });
            events.push(Event::VolumePlaced { name: name(), node: moving.to });
        }
        // One copy becomes the volume, the other is deleted. After an incomplete move, only what the move
        // copied is deleted.
        let (surplus_node, copied_by_move) =
            if complete { (moving.from, None) } else { (moving.to, Some(number)) };
        if state.node(surplus_node).is_some() {
            events.push(Event::VolumeDeletionRequested { name: name(), node: surplus_node, copied_by_move });
        }
        Ok(events)
    })
}
