//! Applies the events about the standbys of volumes.
//!
//! A volume with a standby is used on one node, its *writer*, which sends copies to a second node, the
//! *standby*. The standby becomes the writer by a planned *handover*, or by a *failover* after the writer was
//! lost. The *order* of a standby unit tells both nodes their roles. Copies are marked with the *epoch* of
//! their order. Epochs are taken from the sequence of the state's ids.

use crate::{
    event::Event,
    state::{
        ReconcileQueue, State,
        domain::{self, Domain, advance_next_id},
        history::Content,
    },
};
use std::sync::Arc;
use wharf_model::{
    Failover, LeftData, StandbyPhase, find_volume_owner, format_kept_snapshot_name, ids::NodeId,
};

/// Largest number of failovers that a volume records.
const MAX_FAILOVERS: usize = 10;

/// Removes a volume from its unit if `node`, which the volume is leaving, is its writer. The standby then
/// keeps its copy as a former one.
pub(super) fn abandon_copies(state: &mut State, name: &Arc<str>, node: NodeId) {
    domain::change(&mut state.volumes, name, |volume| {
        let ended_record = volume.standby.take_if(|record| record.order.writer == node);
        let history = &mut volume.standby_history;
        if !history.failovers.is_empty() {
            let snapshot = ended_record.as_ref().map(|record| format_kept_snapshot_name(record.order.epoch));
            history.left_last = Some(Arc::new(LeftData { node, snapshot: snapshot.unwrap_or_default() }));
        }
        history.former_nodes.extend(ended_record.and_then(|record| record.order.standby));
    });
}

/// Ends all units of a *recovered* state, such as one from a backup, whose roles may be out of date. The
/// reports of the nodes show where the volumes are, and the leader then resumes or replaces the units.
pub(crate) fn forget_units(state: &mut State) {
    let in_units = state
        .volumes()
        .filter_map(|volume| Some((volume.name.clone(), volume.standby.as_ref()?.order.clone())));
    for (name, order) in in_units.collect::<Vec<_>>() {
        domain::change(&mut state.volumes, &name, |volume| {
            volume.standby = None;
            volume.standby_history.expects_data = true;
            volume.standby_history.former_nodes.extend(order.standby);
            volume.standby_history.ended_order = Some(Arc::new(order.clone()));
        });
        // These nodes may have swapped their roles since, so their reports are needed even if they were down.
        for id in order.standby.into_iter().chain([order.writer]) {
            if let Some(node) = state.nodes.get_mut(&id) {
                Arc::make_mut(node).volumes.awaits_report = true;
            }
        }
    }
}

/// Events about standbys.
pub(crate) struct Standbys;

impl Domain for Standbys {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::StandbyChanged { name, standby } => {
                if let Some(standby) = standby {
                    advance_next_id(state, standby.order.version);
                }
                let next = standby.as_ref().and_then(|record| record.order.standby);
                domain::change(&mut state.volumes, name, |volume| {
                    // A replaced standby keeps its copy.
                    let previous = volume.standby.as_ref().and_then(|record| record.order.standby);
                    if previous != next {
                        volume.standby_history.former_nodes.extend(previous);
                    }
                    volume.standby.clone_from(standby);
                    volume.standby_history.expects_data = false;
                    volume.standby_history.ended_order = None;
                });
            }
            Event::StandbyPromoted { name, from, failover } => {
                domain::change(&mut state.volumes, name, |volume| {
                    volume.standby_history.former_nodes.insert(*from);
                    // A handover leaves no data behind.
                    volume.standby_history.left_last = failover.as_ref().map(|failover| {
                        Arc::new(LeftData { node: *from, snapshot: failover.snapshot.clone() })
                    });
                    let failovers = &mut volume.standby_history.failovers;
                    // A handover has no `failover`.
                    if let Some(failover) = failover {
                        failovers.push(failover.clone());
                    }
                    if failovers.len() > MAX_FAILOVERS {
                        failovers.remove(0);
                    }
                });
            }
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        match event {
            Event::StandbyPromoted { name, from, failover: None } => {
                Some(Content::new("volume", name, "handed over", &format!("from {}", state.node_name(*from))))
            }
            Event::StandbyPromoted { name, failover: Some(failover), .. } => {
                let Failover { from, to, snapshot, .. } = &**failover;
                let seconds = failover.count_lost_seconds();
                let effect = if failover.was_outdated {
                    format!("{from} had older data")
                } else {
                    format!("{seconds} s of writes may be lost")
                };
                let message = format!("from {from} to {to}; {effect}; snapshot {snapshot} on {from}");
                Some(Content::new("volume", name, "failed over", &message))
            }
            Event::StandbyChanged { name, standby: Some(next) } => {
                let previous = state.volume(name)?.standby.as_ref()?;
                let standby = state.node_name(next.order.standby?);
                if next.has_copy && !previous.has_copy {
                    return Some(Content::new("volume", name, "copied to standby", &standby));
                }
                let action = match (previous.order.phase, next.order.phase) {
                    (before, after) if before == after => return None,
                    (_, StandbyPhase::Handover) => "handing over",
                    (_, StandbyPhase::Takeover) => "failing over",
                    (_, StandbyPhase::Steady) => "stays on its node",
                };
                Some(Content::new("volume", name, action, &standby))
            }
            _ => None,
        }
    }

    fn find_owner<'a>(&self, state: &'a State, _: &Event, name: &str) -> Option<&'a str> {
        state.volume(name).map(|volume| find_volume_owner(volume))
    }

    fn wake(&self, queue: &mut ReconcileQueue, _: &State, _: &Event) {
        queue.needs_scheduling = true;
    }
}
