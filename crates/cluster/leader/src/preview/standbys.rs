//! The part of previews that concerns volumes with a standby, that is, a replica on a second node (see
//! [`crate::standby`]): simulates failovers, and writes the notes about them.
//!
//! The *writer* is the node whose tasks use a volume. The record of a standby unit has its *order*, which
//! names the writer, the standby and the phase. The record also has a `delay` while the standby's copy is too
//! old.
//!
//! The writer changes in two steps:
//!
//! 1. The phase leaves `Steady`. `TakeOver` begins an unplanned change, and `HandOver` a planned one.
//! 2. `Promote` makes the standby the writer.
//!
//! A volume has two fields named `standby`: `spec.standby` is the user's request for one, and `standby` is
//! the record of the unit, which exists once the cluster has acted on that request.

use super::simulation::execute;
use crate::standby::{
    find_failover_obstacle, find_lasting_user, list_limits, list_uncopied_writes, loses_quorum,
};
use std::collections::BTreeSet;
use wharf_model::{
    NodeState, Service, ServiceName, StandbyOrder, StandbyPhase, StandbyStep, Volume,
    fencing::LEASE,
    ids::{Millis, NodeId},
};
use wharf_replicated::{
    command::Command,
    state::{Rejection, State},
};

/// In the simulated state of a preview, makes the standby the writer of each unit whose writer `is_leaving`,
/// or whose change of the writer has begun. Units that could not fail over, or whose copy is too old, stay as
/// they are.
pub(super) fn promote_standbys(
    simulated: &mut State,
    is_leaving: impl Fn(NodeId) -> bool,
) -> Result<(), Rejection> {
    let mut due_units = Vec::new();
    for unit in simulated.list_standby_units() {
        let StandbyOrder { unit: unit_id, writer, phase, .. } = &unit.record.order;
        let is_due = *phase != StandbyPhase::Steady || is_leaving(*writer);
        let is_lost = simulated.node(*writer).is_none_or(|node| node.status.state == NodeState::Down);
        let waits = is_lost && !unit.record.is_forced && find_failover_obstacle(simulated, &unit).is_some();
        if is_due && !waits && unit.record.delay.is_none() && unit.check_promotable(simulated).is_ok() {
            due_units.push((unit_id.clone(), *phase));
        }
    }
    let now = simulated.now();
    for (unit_id, phase) in due_units {
        // `Promote` is accepted only after a change of the writer has begun.
        if phase == StandbyPhase::Steady {
            take_step(simulated, &unit_id, StandbyStep::TakeOver)?;
        }
        // The time of the last copy and the span of lost writes only go into the volumes' history. A preview
        // cannot know them, so it assumes a current copy.
        take_step(simulated, &unit_id, StandbyStep::Promote { copied: now, loss: Millis::ZERO })?;
    }
    Ok(())
}

fn take_step(simulated: &mut State, unit_id: &str, step: StandbyStep) -> Result<(), Rejection> {
    let Some(change) = simulated.find_standby_unit(unit_id).map(|unit| unit.create_change(step)) else {
        return Ok(());
    };
    execute(simulated, simulated.now(), Command::Standby { change })
}

/// Returns what the loss of some nodes means for each volume that has its writer or its standby there.
#[must_use]
pub fn describe_standby_losses(state: &State, nodes: &BTreeSet<NodeId>) -> Vec<String> {
    let mut notes = Vec::new();
    let has_no_leader = loses_quorum(state, nodes);
    for unit in state.list_standby_units() {
        let order = &unit.record.order;
        let Some(standby_id) = order.standby else { continue };
        let standby = state.node_name(standby_id);
        let loses_writer = nodes.contains(&order.writer);
        let loses_standby = nodes.contains(&standby_id);
        let keeps_lease = unit.find_active_arbiter().is_some_and(|id| !nodes.contains(&id));
        let lost_arbiter = unit.find_arbiter(state).filter(|id| nodes.contains(id));
        let obstacle = || unit.check_promotable(state).err().or_else(|| find_failover_obstacle(state, &unit));
        let effect = match (loses_writer, loses_standby) {
            (false, false) => continue,
            (false, true) if has_no_leader && !keeps_lease => format!(
                "would lose its standby {standby} and the controllers, so its tasks would be killed after {} s",
                LEASE.as_secs()
            ),
            (false, true) => format!("would lose its standby {standby}"),
            (true, true) => format!("would be lost together with its standby {standby}"),
            (true, false) if has_no_leader => {
                "could not fail over: the controllers would be lost, too".to_owned()
            }
            (true, false) if lost_arbiter.is_some() => format!(
                "could not fail over: {}, which renews its lease, would be lost, too",
                lost_arbiter.map(|id| state.node_name(id)).unwrap_or_default()
            ),
            (true, false) => match (obstacle(), &unit.record.delay) {
                (Some(obstacle), _) => format!("could not fail over: {obstacle}"),
                (None, Some(delay)) => {
                    format!("may not fail over, because its copy is old: {}", delay.reason)
                }
                (None, None) => format!("would fail over to {standby}, and lose its last writes"),
            },
        };
        notes.extend(unit.volumes.iter().map(|volume| format!("volume {} {effect}", volume.name)));
    }
    notes
}

/// Effect of a plan on the standby of a volume.
enum StandbyEffect {
    /// The volume gets or loses its standby, and its tasks are replaced for that.
    Restart,
    /// Note about a standby that does not come or go now.
    Hindered(String),
}

fn find_effect(before: &State, after: &State, volume: &Volume) -> Option<StandbyEffect> {
    let name = &volume.name;
    if let Some(obstacle) = after.explain_missing_standby(volume) {
        // From the first plan on, it is a problem in `wharf status`.
        let known = before.volume(name).and_then(|previous| before.explain_missing_standby(previous));
        let is_new = known.is_none_or(|known| known.0 != obstacle.0);
        return is_new.then(|| StandbyEffect::Hindered(format!("volume {name} has no standby: {obstacle}")));
    }
    // A volume that is on no node yet has no data to copy, so it needs no note.
    let previous = before.volume(name).filter(|previous| previous.data.has_home())?;
    let change = match (previous.spec.standby, volume.spec.standby) {
        (None, Some(_)) => "gets a standby",
        // If the request never took effect, there is nothing to undo.
        (Some(_), None) if previous.standby.is_some() => "loses its standby",
        _ => return None,
    };
    if let Some(task) = find_lasting_user(before, previous) {
        let task = before.task_name(task);
        return Some(StandbyEffect::Hindered(format!(
            "volume {name} {change} only after {task} has ended, which would not start again"
        )));
    }
    // A volume with a standby lives on a separate btrfs file system of its node. So the node copies the data
    // in both cases: into that file system, or back out of it.
    Some(StandbyEffect::Restart)
}

/// Returns whether the tasks of a service are replaced, because a volume gets or loses its standby.
pub(super) fn restarts_tasks(before: &State, after: &State, service: &Service) -> bool {
    let mut volumes = service.spec.template.container.volume_names().filter_map(|name| after.volume(name));
    volumes.any(|volume| matches!(find_effect(before, after, volume), Some(StandbyEffect::Restart)))
}

/// Returns notes about the volumes of a service whose standby does not come or go now.
pub(super) fn create_notes(before: &State, after: &State, service: &Service) -> Vec<String> {
    let volumes = service.spec.template.container.volume_names().filter_map(|name| after.volume(name));
    let notes = volumes.filter_map(|volume| match find_effect(before, after, volume)? {
        StandbyEffect::Hindered(note) => Some(note),
        StandbyEffect::Restart => None,
    });
    notes.collect()
}

/// Returns warnings about the limits of the standbys of a stack's volumes, once for each volume.
pub(super) fn create_warnings(before: &State, after: &State, stack: &str) -> Vec<(ServiceName, String)> {
    let mut warnings = Vec::new();
    let mut seen = BTreeSet::new();
    for service in after.services_of(stack) {
        for volume in service.spec.template.container.volume_names().filter_map(|name| after.volume(name)) {
            if !seen.insert(&volume.name) {
                continue;
            }
            if volume.spec.standby.is_none() {
                let declared = after.stack(stack).and_then(|known| known.volumes.get(&*volume.name));
                if declared.is_some_and(|wanted| wanted.standby.is_some()) {
                    let text = format!(
                        "x-wharf-standby of volume {} has no effect, because this stack has not created it; with \
                         all controllers upgraded, apply the file without that key, and then with it",
                        volume.name
                    );
                    warnings.push((service.name.clone(), text));
                }
                continue;
            }
            let mut limits = list_limits(after, volume);
            // The simulated tasks write nothing, so the present tasks tell, unless the mounts change.
            let keeps_mounts = before.service(service.id).is_some_and(|previous| {
                previous.spec.template.container.mounts == service.spec.template.container.mounts
            });
            if keeps_mounts {
                limits.extend(list_uncopied_writes(before, volume));
            }
            let describe =
                |limit: String| format!("the standby of volume {} is limited: {limit}", volume.name);
            warnings.extend(limits.into_iter().map(|limit| (service.name.clone(), describe(limit))));
        }
    }
    warnings
}
