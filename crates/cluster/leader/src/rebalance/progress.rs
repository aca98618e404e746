//! Finds the progress of each move in a rebalancing plan, and which moves may start next.
//!
//! A *move* replaces a running task by a *successor*: a new task of the same slot on another node. The caller
//! keeps the plan, and starts the moves that are `Due`. The progress is derived from the tasks of the slot,
//! so any leader can answer.

use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    FailureAction, RebalanceMove, TaskState,
    ids::{ServiceId, Timestamp},
};
use wharf_replicated::{
    feasibility::{Locations, check_move, count_allowed_moves, is_moving},
    state::State,
};

/// Progress of one move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveProgress {
    /// The move may start now.
    Due,
    /// The move waits for other moves.
    Waiting,
    /// The successor exists, but has not run for long enough yet, or the previous task still runs.
    Moving,
    /// The successor has taken over.
    Done,
    /// The successor has ended too early or has not become healthy, for this reason.
    Failed(String),
    /// The move does not start, for this reason.
    Skipped(String),
}

/// Move whose successor has been created.
struct StartedMove {
    service: ServiceId,
    progress: MoveProgress,
}

/// Returns the progress of each move of a plan, in the order of `moves`.
///
/// A move that has not started is `Due`, except in these cases:
///
/// * `check_move` finds an obstacle: `Waiting` while other moves are unfinished, and then `Skipped`
/// * another move of its service has failed: `Skipped`, unless the service's `failure_action` is `continue`
/// * its service already moves as many tasks at once as it may: `Waiting`
#[must_use]
pub fn follow_moves(state: &State, moves: &[RebalanceMove], now: Timestamp) -> Vec<MoveProgress> {
    let started: Vec<_> = moves.iter().map(|step| follow_successor(state, *step, now)).collect();
    let failed_services: BTreeSet<ServiceId> = started
        .iter()
        .flatten()
        .filter(|started| matches!(started.progress, MoveProgress::Failed(_)))
        .map(|started| started.service)
        .collect();
    let locations = Locations::new(state);
    let mut allowed_by_service = BTreeMap::<ServiceId, usize>::new();
    let mut results = Vec::with_capacity(moves.len());
    let mut blocked_indexes = Vec::new();
    for (index, (step, started)) in moves.iter().zip(started).enumerate() {
        if let Some(started) = started {
            results.push(started.progress);
            continue;
        }
        let service = match check_move(&locations, *step) {
            Ok(checked) => checked.service,
            Err(obstacle) => {
                blocked_indexes.push(index);
                results.push(MoveProgress::Skipped(obstacle.0));
                continue;
            }
        };
        let allowed_moves =
            allowed_by_service.entry(service.id).or_insert_with(|| count_allowed_moves(state, service, now));
        let ignores_failures = service.active_update_config().failure_action == FailureAction::Continue;
        results.push(if failed_services.contains(&service.id) && !ignores_failures {
            MoveProgress::Skipped("another move of its service has failed".to_owned())
        } else if *allowed_moves == 0 {
            MoveProgress::Waiting
        } else {
            *allowed_moves -= 1;
            MoveProgress::Due
        });
    }
    // A blocked move may need the capacity that another move frees, so it is only skipped when all other
    // moves have finished.
    let has_unfinished_move = results
        .iter()
        .any(|progress| matches!(progress, MoveProgress::Due | MoveProgress::Waiting | MoveProgress::Moving));
    if has_unfinished_move {
        for index in blocked_indexes {
            results[index] = MoveProgress::Waiting;
        }
    }
    results
}

/// Returns the service and the progress of a move, or `None` if the move has no successor in the state.
fn follow_successor(state: &State, step: RebalanceMove, now: Timestamp) -> Option<StartedMove> {
    let task = state.task(step.task).or_else(|| state.task(step.newest))?;
    let service = state.service(task.service)?;
    // `step.newest` was the slot's newest task when the plan was made. The move has started if a rebalancing
    // has created the next task of the slot on the planned node.
    let mut later = state.slot_tasks(task.service, task.slot).filter(|other| other.id > step.newest);
    let successor = later.next().filter(|next| next.rebalances && next.node == Some(step.to))?;
    let monitor = service.active_update_config().monitor;
    let has_crashed =
        matches!(successor.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected);
    // As in a rollout, a task that ends after the `monitor` period does not count as a failure of the move.
    let has_worked = successor.status.running.is_some_and(|running| {
        !has_crashed || successor.status.since.duration_since(running) > monitor.to_duration()
    });
    let progress = if is_moving(state, successor, now) && !successor.status.has_missed_health_deadline(now) {
        MoveProgress::Moving
    } else if has_worked {
        MoveProgress::Done
    } else {
        let reason = state.explain_end(successor, &successor.status.message);
        let detail = if reason.is_empty() { reason } else { format!(": {reason}") };
        MoveProgress::Failed(format!("the new task does not run{detail}"))
    };
    Some(StartedMove { service: service.id, progress })
}
