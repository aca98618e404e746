//! Delays the end of an update while a node of its new tasks owes a heartbeat from within `monitor`.
//!
//! A node that is lost in the last seconds of that time still counts as ready. Its task may have crashed, and
//! the update would complete instead of being rolled back. A node whose heartbeats are on time delays
//! nothing.

use std::{collections::BTreeMap, time::Duration};

use wharf_model::{
    NodeState, RolloutState,
    ids::{NodeId, ServiceId, Timestamp},
};
use wharf_replicated::{command::Command, state::State};

/// Returns the service whose update `command` completes, if a node of its new tasks has missed a heartbeat
/// before their `monitor` time ended. `find_silence` returns for how long a node's heartbeat is overdue.
pub(super) fn find_unconfirmed(
    state: &State,
    command: &Command,
    now: Timestamp,
    find_silence: impl Fn(NodeId) -> Option<Duration>,
) -> Option<ServiceId> {
    let Command::SetRollout { service: id, to, state: RolloutState::Completed, .. } = command else {
        return None;
    };
    let service = state.service(*id).filter(|service| !service.spec.mode.is_job())?;
    let monitor = service.spec.update.monitor;
    if monitor.is_zero() {
        return None;
    }
    // The latest start on each node counts.
    let mut starts: BTreeMap<NodeId, Timestamp> = BTreeMap::new();
    for task in state.tasks_of(*id).filter(|task| task.template_version == *to && task.is_wanted()) {
        if let Some((node, running)) = task.node.zip(task.status.running) {
            let latest = starts.entry(node).or_default();
            *latest = running.max(*latest);
        }
    }
    let is_unconfirmed = starts.into_iter().any(|(node, running)| {
        state.node(node).is_some_and(|node| node.status.state == NodeState::Ready)
            && find_silence(node).is_some_and(|silence| silence > now.duration_since(running.plus(monitor)))
    });
    is_unconfirmed.then_some(*id)
}
