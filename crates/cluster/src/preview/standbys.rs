//! The part of previews that concerns volumes with a standby, that is, a replica on a second node (see
//! [`crate::standby`]): simulates failovers, and writes the notes about them.
//!
//! The *writer* is the node whose tasks use a volume. Volumes that fail over together form a *unit*. Its
//! *order* names the writer, the standby and the phase, which is `Steady` unless the writer is being changed.
//! A unit has a `delay` while its copy is too old.

use super::simulation::execute;
use crate::{
    command::Command,
    ids::{Millis, NodeId},
    model::{Service, StandbyPhase, StandbyStep},
    state::{Rejection, State},
};
use std::collections::BTreeSet;

/// Makes the standby the writer of each unit whose writer is `leaving`, or whose change of the writer has
/// begun. Units that could not fail over, or whose copy is too old, stay as they are.
pub(super) fn promote_standbys(copy: &mut State, leaving: impl Fn(NodeId) -> bool) -> Result<(), Rejection> {
    let units = copy.list_standby_units().into_iter().filter(|unit| {
        let is_due = unit.record.order.phase != StandbyPhase::Steady || leaving(unit.record.order.writer);
        is_due && unit.record.delay.is_none() && unit.check_switch(copy).is_ok()
    });
    let due: Vec<_> = units.map(|unit| (unit.record.order.unit.clone(), unit.record.order.phase)).collect();
    let now = copy.now();
    for (id, phase) in due {
        if phase == StandbyPhase::Steady {
            take_step(copy, &id, StandbyStep::TakeOver)?;
        }
        take_step(copy, &id, StandbyStep::Promote { copied: now, loss: Millis::ZERO })?;
    }
    Ok(())
}

fn take_step(copy: &mut State, unit: &str, step: StandbyStep) -> Result<(), Rejection> {
    let Some(change) = copy.find_standby_unit(unit).map(|unit| unit.create_change(step)) else {
        return Ok(());
    };
    execute(copy, copy.now(), Command::Standby { change })
}

/// Returns what the loss of some nodes means for each volume that has its writer or its standby there.
#[must_use]
pub fn describe_standby_losses(state: &State, nodes: &BTreeSet<NodeId>) -> Vec<String> {
    let mut notes = Vec::new();
    for unit in state.list_standby_units() {
        let Some(id) = unit.record.order.standby else { continue };
        let standby = state.node_name(id);
        let effect = match (nodes.contains(&unit.record.order.writer), nodes.contains(&id)) {
            (false, false) => continue,
            (false, true) => format!("would lose its standby {standby}"),
            (true, true) => format!("would be lost together with its standby {standby}"),
            (true, false) => match (unit.check_switch(state), &unit.record.delay) {
                (Err(obstacle), _) => format!("could not fail over: {}", obstacle.0),
                (Ok(_), Some(delay)) => {
                    format!("may not fail over, because its copy is old: {}", delay.reason)
                }
                (Ok(_), None) => format!("would fail over to {standby}, and lose its last writes"),
            },
        };
        notes.extend(unit.volumes.iter().map(|volume| format!("volume {} {effect}", volume.name)));
    }
    notes
}

/// Returns notes about the volumes of a service that get a standby, lose it, or cannot have one.
pub(super) fn write_notes(before: &State, after: &State, service: &Service) -> Vec<String> {
    let volumes = service.spec.template.container.volume_names().filter_map(|name| after.volume(name));
    let notes = volumes.filter_map(|volume| {
        let name = &volume.name;
        if let Some(obstacle) = after.explain_missing_standby(volume) {
            return Some(format!("volume {name} has no standby: {}", obstacle.0));
        }
        let previous = before.volume(name).filter(|previous| !previous.nodes.is_empty())?;
        let change = match (previous.spec.standby, volume.spec.standby) {
            (None, Some(_)) => "gets a standby",
            (Some(_), None) if previous.standby.is_some() => "loses its standby",
            _ => return None,
        };
        Some(format!("volume {name} {change}: its node copies the data, and then restarts the tasks"))
    });
    notes.collect()
}
