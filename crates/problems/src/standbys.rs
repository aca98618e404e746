//! Problems of volumes with a standby: an asynchronous copy on another node, which takes over when the
//! volume's node (the writer) is lost.
//!
//! * The standby is missing or lags behind, while the writer is up.
//! * The writer is lost, but the failover waits, for example because it would lose more writes than
//!   `max_loss` allows.
//! * A failover has happened recently, and may have lost writes.
//!
//! Volumes that fail over together form a *unit*, and share one replicated record. The record's `order` names
//! the writer and the standby. Its `delay` is only present while the copy is too old, and `delay.loss` only
//! if a failover would exceed `max_loss`. `Unit::check_promotable` returns the standby's node if that could
//! take over, and otherwise the obstacle.

use std::time::Duration;

use wharf_cluster::{
    access::quote,
    ids::{Millis, NodeId, Timestamp},
    model::{Failover, NodeState, StandbyPhase, Volume},
    standby::{LEASE, Unit},
    state::State,
};
use wharf_proto::v1::Problem;

use crate::{
    Kind, Severity,
    problem::{advise, create_problem, format_span},
};

/// Time for which a failover is listed.
const FAILOVER_TIME: Duration = Duration::from_secs(3600);

/// Returns the problems of a volume's standby.
#[must_use]
pub fn find_standby_problems(state: &State, volume: &Volume, now: Timestamp) -> Vec<Problem> {
    let recent =
        volume.standby_history.failovers.iter().filter(|failover| now < failover.at.plus(FAILOVER_TIME));
    // A volume has no writer before its first use. A writer that was removed from the cluster is lost, too.
    let writer = volume.nodes.keys().next();
    let is_writer_lost =
        writer.is_some_and(|id| state.node(*id).is_none_or(|node| node.status.state == NodeState::Down));
    let current_problem =
        if is_writer_lost { find_waiting_failover(state, volume) } else { find_delay(state, volume, now) };
    let problems = recent.map(|failover| describe_failover(state, volume, failover)).chain(current_problem);
    let stack = volume.stack.as_deref().unwrap_or_default();
    problems.map(|problem| Problem { stack: stack.to_owned(), ..problem }).collect()
}

/// Formats the time span of lost writes. It is rounded up, so that it never looks shorter than it is.
fn format_loss(loss: Millis) -> String {
    format!("{} s", loss.0.div_ceil(1000))
}

fn describe_failover(state: &State, volume: &Volume, failover: &Failover) -> Problem {
    let name = &volume.name;
    let Failover { from, to, snapshot, .. } = failover;
    let (place, remedy) = if let Some(former) = state.node_named(from) {
        let subject = match former.status.state {
            NodeState::Ready => format!("{from} has returned, and"),
            NodeState::Unknown | NodeState::Down => format!("When {from} returns, it"),
        };
        let remove = format!("wharf volume rm {name} --snapshot {snapshot} --node {}", quote(from));
        (
            format!("{subject} keeps its data as the snapshot {snapshot}, in volumes/{name}/snapshots"),
            advise(&format!("If {from} has returned, and its data is not needed:"), remove),
        )
    } else {
        (
            format!(
                "{from} was removed from the cluster, so its machine keeps its data in volumes/{name}/_data"
            ),
            advise("See the present nodes of the volume:", "wharf volume ls"),
        )
    };
    let reason = format!(
        "The writes of the last {} s before {from} failed may be lost. If its machine kept running without a \
         network, its tasks wrote for up to {} s more. {place} of its agent.",
        failover.count_lost_seconds(),
        LEASE.as_secs()
    );
    let title = format!("Volume {name} has failed over from {from} to {to}");
    // The snapshot's name makes the problem's id unique, so that each failover causes its own notification.
    let subject = format!("{name}/{snapshot}");
    let problem = create_problem(Kind::FailedOver, &subject, Severity::Warning, title, &reason, vec![remedy]);
    Problem { since: failover.at.0, ..problem }
}

/// Adds a note to the problem of a lost node if its volumes will fail over by themselves, so that nobody
/// removes the node in a hurry.
pub fn announce_failovers(problem: &mut Problem, state: &State, node: NodeId) {
    let is_down = state.node(node).is_some_and(|node| node.status.state == NodeState::Down);
    let can_fail_over =
        |unit: &Unit<'_>| unit.record.order.writer == node && unit.check_promotable(state).is_ok();
    if is_down && state.list_standby_units().iter().any(can_fail_over) {
        let text =
            "Its volumes with a standby fail over by themselves, within their max_loss. To follow that:";
        problem.remedies.insert(0, advise(text, "wharf volume ls"));
    }
}

/// Replaces the reason and the remedies of a service that finds no node, if the standby of its volume `name`
/// is taking over.
pub fn explain_takeover(problem: &mut Problem, state: &State, name: &str) {
    let Some(record) = state.volume(name).and_then(|volume| volume.standby.as_ref()) else { return };
    let Some(unit) = state.find_standby_unit(&record.order.unit) else { return };
    // A user can force the failover, which accepts any loss.
    let is_blocked_by_max_loss =
        !record.is_forced && record.delay.as_ref().is_some_and(|delay| delay.loss.is_some());
    if let Ok(standby) = unit.check_promotable(state)
        && !is_blocked_by_max_loss
    {
        problem.reason = format!(
            "Volume {name} is failing over to {}. The task starts there when the lease of its present node has ended.",
            standby.name
        );
        problem.remedies = vec![advise("No action is needed. To follow it:", "wharf volume ls")];
    }
}

/// Returns a problem if a volume whose writer is lost does not fail over by itself.
fn find_waiting_failover(state: &State, volume: &Volume) -> Option<Problem> {
    let unit = state.find_standby_unit(&volume.standby.as_ref()?.order.unit)?;
    let name = &volume.name;
    let writer = volume.nodes.values().next()?;
    let wait = advise(
        &format!("To lose nothing, bring {writer} back. On its machine, check:"),
        "systemctl status wharf-agent",
    );
    let (reason, remedies) = match unit.check_promotable(state) {
        Ok(standby) => {
            // A user has already accepted the loss of a forced failover.
            if unit.record.is_forced {
                return None;
            }
            let loss = unit.record.delay.as_ref()?.loss?;
            let reason = format!(
                "{writer} is lost, and the copy on {} is {} older than its last sign of life. max_loss allows {}.",
                standby.name,
                format_loss(loss),
                format_loss(unit.find_max_loss())
            );
            let command = format!("wharf volume use {name} --node {}", quote(&standby.name));
            (reason, vec![advise("To accept this loss:", command), wait])
        }
        Err(obstacle) => (format!("{writer} is lost, and {}.", obstacle.0), vec![wait]),
    };
    let title = format!("The failover of {name} waits");
    Some(create_problem(Kind::FailoverWaiting, name, Severity::Critical, title, &reason, remedies))
}

/// Returns a problem if a volume has no standby, or its standby lags behind.
fn find_delay(state: &State, volume: &Volume, now: Timestamp) -> Option<Problem> {
    let name = &volume.name;
    let create = |title, reason: &str| {
        let remedies = vec![advise("See its nodes and the age of its copy:", "wharf volume ls")];
        create_problem(Kind::StandbyBehind, name, Severity::Warning, title, reason, remedies)
    };
    if let Some(obstacle) = state.explain_missing_standby(volume) {
        return Some(create(format!("Volume {name} has no standby"), &obstacle.0));
    }
    // The lag is not reported while the writer is being changed.
    let record = volume.standby.as_ref().filter(|record| record.order.phase == StandbyPhase::Steady)?;
    let delay = record.delay.as_ref()?;
    let age =
        delay.copied.map(|time| format!(". Its copy is {} old.", format_span(now.duration_since(time))));
    let problem = create(
        format!("The standby of {name} is behind"),
        &(delay.reason.clone() + &age.unwrap_or_default()),
    );
    // With `node` set, a problem of the standby's node is recognised as the cause.
    Some(Problem { node: record.order.standby.map(|id| state.node_name(id)).unwrap_or_default(), ..problem })
}
