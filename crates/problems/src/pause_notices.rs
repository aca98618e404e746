//! Notices about paused tasks. A pause is a person's choice, like a stop, and so no problem. But everything
//! else shows such a task as running, so a forgotten pause would be hard to find.

use wharf_cluster::{
    access::{Action, Rights},
    model::Service,
    state::State,
};
use wharf_proto::v1::Notice;

use crate::problem::advise;

/// Kind of these notices.
pub const PAUSE_NOTICE: &str = "paused";
/// Largest number of tasks that one notice names.
const MAX_TASKS: usize = 20;

/// Returns a notice for each service with paused tasks. `stack` limits them to one stack, unless it is empty.
pub(crate) fn list_pause_notices(state: &State, rights: &Rights, stack: &str) -> Vec<Notice> {
    let find_notice = |service: &Service| {
        let owner = &*service.name.stack;
        if service.is_run() || (!stack.is_empty() && owner != stack) || !rights.allows(Action::Read, owner) {
            return None;
        }
        let paused = state.tasks_of(service.id).filter(|task| task.status.paused && !task.is_final());
        let names = Vec::from_iter(paused.take(MAX_TASKS).map(|task| state.task_name(task)));
        if names.is_empty() {
            return None;
        }
        let words = Vec::from_iter(["unpause"].into_iter().chain(names.iter().map(String::as_str)));
        let remedy = rights.allows(Action::Restart, owner).then(|| advise("To resume:", &words));
        Some(Notice {
            kind: PAUSE_NOTICE.to_owned(),
            stack: owner.to_owned(),
            text: format!("{} has paused tasks, which answer no requests", service.name),
            remedies: Vec::from_iter(remedy),
            ..Notice::default()
        })
    };
    state.services().filter_map(|service| find_notice(service)).collect()
}
