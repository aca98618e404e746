//! Takes back the parts of a recovery that older feature levels do not have.

use crate::state::{State, domain::change};
use std::collections::BTreeSet;
use wharf_model::{NodeState, level::Level};

/// Edits a recovered `state`. `before` is the state before the recovery, which has skipped the ids below
/// `first_new_id`.
pub(crate) fn undo_newer_steps(state: &mut State, before: &State, first_new_id: u64) {
    let level = state.level;
    if let (Some(cluster), Some(earlier)) = (&mut state.cluster, &before.cluster) {
        if level < Level::CLUSTER_RESTORE_TIMES {
            cluster.restores.clone_from(&earlier.restores);
        }
        // These controllers could not apply the command that ends the silence.
        if level < Level::SILENT_RESTORES {
            cluster.is_silent = earlier.is_silent;
        }
    }
    if level < Level::VOLUME_COPIES {
        await_fewer_reports(state, before);
        abandon_ended_orders(state, before, first_new_id);
    }
    if level < Level::REGISTRY_GUARDS {
        for registry in before.registries() {
            change(&mut state.registries, &registry.host, |recovered| {
                if let Some(roles) = &mut recovered.roles {
                    roles.guards.may_be_outdated = false;
                }
            });
        }
    }
}

/// Waits for a node that was down only if it was in a standby unit.
fn await_fewer_reports(state: &mut State, before: &State) {
    let orders = before.volumes().filter_map(|volume| Some(&volume.standby.as_ref()?.order));
    let in_units =
        BTreeSet::from_iter(orders.flat_map(|order| order.standby.into_iter().chain([order.writer])));
    for node in before.nodes() {
        let is_awaited = node.volumes.awaits_report
            || in_units.contains(&node.id)
            || (before.level >= Level::VOLUME_REPORTS && node.status.state != NodeState::Down);
        change(&mut state.nodes, &node.id, |node| node.volumes.awaits_report = is_awaited);
    }
}

/// No unit resumes, and no volume waits for its data. The state knows nothing about the epochs after the
/// last one of a unit, so these are abandoned.
fn abandon_ended_orders(state: &mut State, before: &State, first_new_id: u64) {
    for volume in before.volumes() {
        change(&mut state.volumes, &volume.name, |volume| {
            volume.data.set_awaited(false);
            let Some(order) = volume.standby_history.ended_order.take() else { return };
            let epochs = &mut volume.standby_history.abandoned_epochs;
            // A range that exists already is extended.
            let first = if epochs.end == 0 { order.epoch.saturating_add(1) } else { epochs.start };
            *epochs = first..first_new_id;
        });
    }
}
