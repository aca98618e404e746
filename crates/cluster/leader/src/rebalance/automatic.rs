//! Automatic rebalancing: the leader calls `Rebalancer::decide` at intervals, and gets at most one move.
//!
//! It uses the same `Planner` as a user's rebalancing, but narrows its choices, so that tasks do not flap:
//! both nodes must have been schedulable for the *stable time* that an admin has set, a shortage of memory
//! must have lasted, and the previous move must be complete. The observations are only in the leader's
//! memory.

use super::{NodeReport, planner::Planner};
use std::{collections::BTreeMap, time::Duration};
use wharf_model::{
    StopReason, Task, TaskState,
    ids::{NodeId, Timestamp},
};
use wharf_replicated::{command::Command, feasibility::is_moving, state::State};

/// The time between two decisions is the stable time divided by this number, within these limits.
const DECISIONS_PER_STABLE_TIME: u64 = 10;
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// Number of these intervals for which a node has to be short of memory.
const SHORTAGE_INTERVALS: u32 = 2;
/// Time for which a node gets no moved tasks after it was short of memory. Its tasks may use little memory
/// only because they are new, and grow again.
const SHORTAGE_COOLDOWN: Duration = Duration::from_secs(3600);
/// Time for which a node gets no task of a service after one has failed there within [`EARLY_FAILURE`] of its
/// start.
const FAILURE_COOLDOWN: Duration = Duration::from_secs(24 * 3600);
const EARLY_FAILURE: Duration = Duration::from_secs(60);

/// Observations of the nodes by one leader. The next leader waits for the whole stable time again.
#[derive(Debug, Default)]
pub struct Rebalancer {
    /// Nodes that accept tasks.
    nodes: BTreeMap<NodeId, Observation>,
    next_decision: Timestamp,
}

/// What the leader has seen of one node.
#[derive(Clone, Copy, Debug)]
struct Observation {
    /// Time since which the node has been schedulable without interruption.
    stable_since: Timestamp,
    /// Beginning of the current shortage of memory, but not before the last move.
    short_since: Option<Timestamp>,
    /// Last time at which the node was seen to be short of memory.
    last_shortage: Option<Timestamp>,
}

impl Rebalancer {
    /// Returns whether [`Rebalancer::decide`] should be called now.
    pub fn is_due(&mut self, state: &State, now: Timestamp) -> bool {
        if state.balance_settings().stable_time.is_none() {
            // Automatic rebalancing is off, so nobody watches the nodes, and the observations would become
            // stale.
            *self = Rebalancer::default();
            return false;
        }
        self.next_decision <= now
    }

    /// Returns the next move. `reports` lacks the nodes that have sent none.
    pub fn decide(
        &mut self,
        state: &State,
        reports: &BTreeMap<NodeId, NodeReport>,
        now: Timestamp,
    ) -> Option<Command> {
        let stable_millis = state.balance_settings().stable_time?;
        let stable_time = stable_millis.to_duration();
        let interval = Duration::from_millis(stable_millis.0 / DECISIONS_PER_STABLE_TIME)
            .clamp(MIN_INTERVAL, MAX_INTERVAL);
        self.next_decision = now.plus(interval);
        self.observe(state, reports, now);
        // The next move waits until the previous one is complete, and the measurements show its effect. A
        // shortage of memory then has to last anew.
        let is_fresh =
            |task: &Task| task.status.running.is_some_and(|running| now.duration_since(running) < interval);
        let is_awaited =
            |task: &Task| is_moving(state, task, now) && !task.status.has_missed_health_deadline(now);
        if state.tasks().any(|task| task.rebalances && (is_fresh(task) || is_awaited(task))) {
            for observation in self.nodes.values_mut() {
                observation.short_since = None;
            }
            return None;
        }
        let max_moves = 1;
        let is_live = false;
        let mut planner = Planner::new(state, reports, max_moves, is_live);
        self.narrow_nodes(&mut planner, stable_time, interval, now);
        narrow_services(&mut planner, state, stable_time, now);
        planner.plan();
        planner.moves.pop().map(|(step, _)| Command::RebalanceTask { step })
    }

    /// Restricts the planner to nodes that have been stable. A node gets tasks only if it has not been short
    /// of memory recently, and counts as short only if the shortage has lasted.
    fn narrow_nodes(&self, planner: &mut Planner, stable_time: Duration, interval: Duration, now: Timestamp) {
        let has_lasted = |since: Timestamp, time: Duration| now.duration_since(since) >= time;
        let find_stable = |node: &NodeId| {
            self.nodes.get(node).filter(|observation| has_lasted(observation.stable_since, stable_time))
        };
        planner.sources.retain(|node| find_stable(node).is_some());
        planner.targets.retain(|node| {
            find_stable(node).is_some_and(|observation| {
                observation.last_shortage.is_none_or(|time| has_lasted(time, SHORTAGE_COOLDOWN))
            })
        });
        planner.short.retain(|node| {
            let since = find_stable(node).and_then(|observation| observation.short_since);
            since.is_some_and(|since| has_lasted(since, SHORTAGE_INTERVALS * interval))
        });
    }

    /// Updates the observations. Nodes that are not schedulable are forgotten, so their stable time begins
    /// anew.
    fn observe(&mut self, state: &State, reports: &BTreeMap<NodeId, NodeReport>, now: Timestamp) {
        let earlier = std::mem::take(&mut self.nodes);
        for node in state.nodes().filter(|node| node.is_schedulable()) {
            let new = Observation { stable_since: now, short_since: None, last_shortage: None };
            let mut observation = earlier.get(&node.id).copied().unwrap_or(new);
            // The node may have been down between two decisions, which the time of its last status change
            // shows.
            observation.stable_since = observation.stable_since.max(node.status.since);
            let is_short = reports.get(&node.id).is_some_and(NodeReport::is_short);
            observation.short_since = is_short.then(|| observation.short_since.unwrap_or(now));
            if is_short {
                observation.last_shortage = Some(now);
            }
            self.nodes.insert(node.id, observation);
        }
    }
}

/// Restricts the moves of each service. Only a shortage of memory moves its tasks (`is_spread` is cleared)
/// if:
///
/// * a move would interrupt the service, or
/// * it has a new task that no rebalancing has created. A service that is being scaled or restarted may soon
///   be even without help.
///
/// A service also avoids the nodes on which one of its tasks has recently failed early.
fn narrow_services(planner: &mut Planner, state: &State, stable_time: Duration, now: Timestamp) {
    for (id, movable) in &mut planner.services {
        if movable.is_interrupted() {
            movable.is_spread = false;
        }
        for task in state.tasks_of(*id) {
            if !task.rebalances && now.duration_since(task.created) < stable_time {
                movable.is_spread = false;
            }
            if has_failed_early(task) && now.duration_since(task.status.since) < FAILURE_COOLDOWN {
                movable.avoided.extend(task.node);
            }
        }
    }
}

/// Returns whether the end of a task suggests that its service does not work on its node.
fn has_failed_early(task: &Task) -> bool {
    let status = &task.status;
    let has_failed = matches!(status.state, TaskState::Failed | TaskState::Rejected) && !status.node_trouble;
    // The task was the successor in a move, and was stopped because it did not take over the slot.
    let was_given_up = task.rebalances && task.stop_reason == Some(StopReason::Surplus);
    ((has_failed && !task.lost) || was_given_up)
        && status.running.is_none_or(|running| status.since.duration_since(running) < EARLY_FAILURE)
}
