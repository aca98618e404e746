//! Commands about the copies of volumes: records what nodes report, and lets a volume go on with a copy that
//! a person has chosen. `state/volumes/copies.rs` compares the copies.

use super::{backups, find_volume, standbys, volume_data::still_deleting_error};
use crate::{
    event::Event,
    handlers::{
        nodes::find_node,
        rules::{EventsResult, Handler, Rules},
    },
    state::{Rejection, RejectionKind, State},
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    CopyRole, Node, NodeState, Volume, VolumeCopy,
    ids::NodeId,
    level::Level,
    planted_bugs::{self, Bug},
};

/// Replaces the copies that the node `id` has reported, by volume.
pub(crate) fn report(id: NodeId, copies: &BTreeMap<Arc<str>, Vec<VolumeCopy>>) -> Handler<'_> {
    Rules::for_controllers(Level::VOLUME_COPIES).with_effects(move |state| {
        let pending = &find_node(state, id)?.volumes;
        let record = |name: &Arc<str>, copies: &[VolumeCopy]| Event::VolumeCopiesReported {
            name: name.clone(),
            node: id,
            copies: copies.to_vec(),
        };
        let is_believed =
            state.was_restored() || state.node(id).is_some_and(|node| state.may_introduce_volumes(node));
        let mut events = Vec::new();
        for (name, reported) in copies {
            if pending.to_delete.contains_key(name) && !pending.keeps_snapshots.contains(name) {
                continue;
            }
            let is_spare = |copy: &VolumeCopy| matches!(copy.role, CopyRole::Standby | CopyRole::Former);
            match state.volume(name) {
                Some(volume) if volume.data.find_reported(id) != Some(reported.as_slice()) => {
                    events.push(record(name, reported));
                }
                // The volume is younger than a recovered state, and must not start empty.
                None if is_believed && reported.iter().any(is_spare) => {
                    events.extend([
                        Event::VolumeFound { name: name.clone(), node: id },
                        record(name, reported),
                    ]);
                }
                _ => {}
            }
        }
        for volume in state.volumes() {
            let name = &volume.name;
            if volume.data.find_reported(id).is_none() || copies.contains_key(name) {
                continue;
            }
            events.push(record(name, &[]));
            // An unused volume that is known only from reports is deleted with its last copy.
            let is_last = state.list_copies(volume).iter().all(|copy| copy.node.id == id)
                && state.nodes_with_volume_data(name).next().is_none();
            if volume.found
                && !volume.data.has_home()
                && is_last
                && state.services_using_volume(name).is_empty()
            {
                events.push(Event::VolumeRemoved { name: name.clone() });
            }
        }
        Ok(events)
    })
}

/// Makes `id` the only node of a volume, after a job has stopped the volume's tasks, and has made a snapshot
/// of that node its data. The previous nodes keep their data.
pub(crate) fn switch(name: &str, id: NodeId) -> Handler<'_> {
    Rules::for_controllers(Level::VOLUME_COPIES).with_effects(move |state| {
        let volume = find_volume(state, name)?;
        let node = find_node(state, id)?;
        if volume.removing || node.volumes.to_delete.contains_key(name) {
            return Err(still_deleting_error(name, node));
        }
        let others = || volume.data.list_homes().filter(|other| *other != id);
        // A node that does not answer cannot be told to stop its tasks, and they may need no lease.
        let mut homes = others().filter_map(|other| state.node(other));
        if let Some(silent) = homes.find(|home| home.status.state != NodeState::Ready) {
            return Err(RejectionKind::SwitchedFromLostNode.advise(
                state.level(),
                [&["node", "rm", &silent.name]],
                |[command]| {
                    format!(
                        "volume {name} is on {}, whose tasks may still write to it; if that node is lost: \
                         {command}",
                        silent.name
                    )
                },
            ));
        }
        let mut events =
            Vec::from_iter(others().map(|node| Event::VolumeUnplaced { name: volume.name.clone(), node }));
        events.extend(standbys::leave_lost_store(state, volume, id));
        events.push(Event::VolumePlaced { name: volume.name.clone(), node: id });
        // Backups of older data must not replace the good ones.
        events.extend(backups::pause(volume));
        Ok(events)
    })
}

/// Handles a person's choice of a writer whose standby has later data. In a new epoch, the standby puts its
/// copy aside, and accepts the writer's. Returns `None` unless `node` is such a writer.
pub(super) fn accept_outdated_writer(state: &State, volume: &Volume, node: NodeId) -> Option<EventsResult> {
    state.list_copies(volume).iter().find(|copy| copy.node.id == node && copy.is_outdated)?;
    let unit = state.find_standby_unit(&volume.standby.as_ref()?.order.unit)?;
    Some(standbys::accept_older_data(state, &unit))
}

/// Rejects the assignment of a volume to the `successor` of its node, if another node has a copy that would
/// be ignored.
pub(crate) fn check_successor(state: &State, volume: &Volume, successor: &Node) -> Result<(), Rejection> {
    if volume.removing || planted_bugs::is_active(Bug::SuccessorUnchecked) {
        return Ok(());
    }
    standbys::check_no_waiting_copy(state, volume)?;
    let name = &volume.name;
    match state.find_spare_copy(volume).filter(|_| !successor.volumes.has_data_of(name)) {
        None => Ok(()),
        Some(copy) => Err(RejectionKind::EmptySuccessor.advise(
            state.level(),
            [copy.list_arguments(name).as_slice()],
            |[command]| {
                format!(
                    "volume {name} would start empty on {}, although there is a copy on {}; copy the data \
                     first, or leave out --volumes, and then run: {command}",
                    successor.name,
                    copy.describe(state.now())
                )
            },
        )),
    }
}

/// Returns the id and the standby of the unit that `volumes` had before a recovery, if their `writer` still
/// has them in it. The unit then continues, so that no data is copied, and no task restarts.
pub(super) fn find_unit_to_resume(
    state: &State,
    volumes: &[&Volume],
    writer: NodeId,
) -> Option<(Arc<str>, Option<NodeId>)> {
    volumes.iter().find_map(|volume| {
        let order = volume.standby_history.ended_order.as_deref()?;
        let is_in_unit = *volume.find_reported_copy(writer, CopyRole::Live)?.unit == *order.unit;
        let standby = order.standby.filter(|id| order.writer == writer && state.node(*id).is_some());
        (is_in_unit && state.find_standby_unit(&order.unit).is_none()).then(|| (order.unit.clone(), standby))
    })
}
