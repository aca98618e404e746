//! Finds the progress of each move in a rebalancing plan, and which moves may start next.
//!
//! The caller keeps the plan, and starts the moves that are `Due`. A move creates a successor on the new
//! node, so its progress is derived from the tasks of the slot, and any leader can answer.

use crate::{
    feasibility::{Locations, check_move, count_allowed_moves, is_moving},
    ids::{ServiceId, Timestamp},
    model::{FailureAction, RebalanceMove, TaskState},
    state::State,
};
use std::collections::{BTreeMap, BTreeSet};

/// Progress of one move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveProgress {
    /// It may start now.
    Due,
    /// It waits for other moves.
    Waiting,
    /// The successor exists, and has not taken over for long enough yet.
    Moving,
    /// The successor has taken over.
    Done,
    /// The successor has ended too early, for this reason.
    Failed(String),
    /// It does not start, for this reason.
    Skipped(String),
}

/// Returns the progress of each move of a plan.
#[must_use]
pub fn follow_moves(state: &State, moves: &[RebalanceMove], now: Timestamp) -> Vec<MoveProgress> {
    let started: Vec<_> = moves.iter().map(|step| follow_successor(state, *step, now)).collect();
    let has_failed = |(_, progress): &&(ServiceId, MoveProgress)| matches!(progress, MoveProgress::Failed(_));
    let failed: BTreeSet<ServiceId> =
        started.iter().flatten().filter(has_failed).map(|(id, _)| *id).collect();
    let locations = Locations::new(state);
    let mut remaining_moves = BTreeMap::<ServiceId, usize>::new();
    let mut all = Vec::with_capacity(moves.len());
    let mut blocked = Vec::new();
    for (step, started) in moves.iter().zip(started) {
        if let Some((_, progress)) = started {
            all.push(progress);
            continue;
        }
        let service = match check_move(&locations, *step) {
            Ok(checked) => checked.service,
            Err(obstacle) => {
                blocked.push(all.len());
                all.push(MoveProgress::Skipped(obstacle.0));
                continue;
            }
        };
        let free =
            remaining_moves.entry(service.id).or_insert_with(|| count_allowed_moves(state, service, now));
        let ignores_failures = service.active_update_config().failure_action == FailureAction::Continue;
        all.push(if failed.contains(&service.id) && !ignores_failures {
            MoveProgress::Skipped("another move of its service has failed".to_owned())
        } else if *free == 0 {
            MoveProgress::Waiting
        } else {
            *free -= 1;
            MoveProgress::Due
        });
    }
    // A move may need the room that another move frees.
    if all
        .iter()
        .any(|found| matches!(found, MoveProgress::Due | MoveProgress::Waiting | MoveProgress::Moving))
    {
        blocked.into_iter().for_each(|index| all[index] = MoveProgress::Waiting);
    }
    all
}

/// Returns the service and the progress of a move that has started.
fn follow_successor(state: &State, step: RebalanceMove, now: Timestamp) -> Option<(ServiceId, MoveProgress)> {
    let task = state.task(step.task).or_else(|| state.task(step.newest))?;
    let service = state.service(task.service)?;
    let mut later = state.slot_tasks(task.service, task.slot).filter(|other| other.id > step.newest);
    let successor = later.next().filter(|next| next.rebalances && next.node == Some(step.to))?;
    let monitor = service.active_update_config().monitor;
    let has_crashed =
        matches!(successor.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected);
    let has_worked = successor.status.running.is_some_and(|running| {
        !has_crashed || successor.status.since.duration_since(running) > monitor.to_duration()
    });
    let progress = if is_moving(state, successor, now) {
        MoveProgress::Moving
    } else if has_worked {
        MoveProgress::Done
    } else {
        let reason = state.explain_end(successor, &successor.status.message);
        let detail = if reason.is_empty() { reason } else { format!(": {reason}") };
        MoveProgress::Failed(format!("the new task does not run{detail}"))
    };
    Some((service.id, progress))
}
