//! Check that a returning node keeps its healthy tasks. A node returns when its agent connects again after
//! the node was declared down.

use super::{Check, Checked, ensure};
use wharf_model::{DesiredState, TaskState, ids::TaskId};
use wharf_replicated::{
    event::Event,
    feasibility::{Candidate, check_eligibility},
    state::State,
};

/// Checks the events of a command, which led to `state`.
///
/// # Errors
/// If it stopped a healthy task on a returning node for a successor that had not started.
pub fn check_returning_tasks(state: &State, events: &[Event]) -> Checked {
    let stopped = events.iter().filter_map(|event| match event {
        Event::TaskDesired { id, desired: DesiredState::Shutdown } => Some(*id),
        _ => None,
    });
    stopped.into_iter().try_for_each(|id| {
        ensure(!was_stopped_too_early(state, id), Check::HealthyTaskStopped, || {
            format!("task {id} was stopped on a returning node although it had no running successor")
        })
    })
}

/// Returns whether a stopped task was healthy and had no replacement: its node had returned and could still
/// run it, and no other task of its slot had started or had another template.
fn was_stopped_too_early(state: &State, id: TaskId) -> bool {
    // `lost` is true if the node of the task went down while the task should run.
    let Some(task) = state.task(id).filter(|task| task.lost && task.status.state == TaskState::Running)
    else {
        return false;
    };
    let (Some(node), Some(template)) = (task.node.and_then(|node| state.node(node)), state.template_of(task))
    else {
        return false;
    };
    let candidate = Candidate { template, service: task.service, slot: task.slot };
    let mut others = state.slot_tasks(task.service, task.slot).filter(|other| other.id != id);
    let is_replaced = others.any(|other| {
        other.template_version != task.template_version || other.status.state >= TaskState::Starting
    });
    check_eligibility(state, candidate, node).is_ok() && !is_replaced
}
