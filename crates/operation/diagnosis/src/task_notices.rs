//! Notices about tasks that do not work, although nothing has failed. A pause is a person's choice, like a
//! stop, but everything else shows such a task as running. After a boot, a start may take a minute before it
//! is a problem. A new image that waits is no problem either, but may be the fix that a user expects.

use std::sync::Arc;

use wharf_leader::image_updates::assess;
use wharf_model::{Service, StopReason, Task, strip_digest, update_stage::Stage};
use wharf_problems::{BOOT_NOTICE, PAUSE_NOTICE, advise};
use wharf_proto::v1::Notice;
use wharf_replicated::{
    access::{Action, Rights},
    state::State,
};

/// Largest number of tasks that one notice names.
const MAX_TASKS: usize = 20;

/// Returns the notices of all services. `stack` limits them to one stack, unless it is empty.
pub(crate) fn list_task_notices(state: &State, rights: &Rights, stack: &str) -> Vec<Notice> {
    let mut notices = Vec::new();
    for service in state.services().filter(|service| !service.is_run()) {
        let owner = &*service.name.stack;
        if (stack.is_empty() || owner == stack) && rights.allows(Action::Read, owner) {
            notices.extend(find_pause(state, rights, service).or_else(|| find_open_boot(state, service)));
            notices.extend(find_waiting_image(state, service));
        }
    }
    notices
}

fn find_pause(state: &State, rights: &Rights, service: &Service) -> Option<Notice> {
    let paused = state.tasks_of(service.id).filter(|task| task.status.paused && !task.is_final());
    let names = Vec::from_iter(paused.take(MAX_TASKS).map(|task| state.task_name(task)));
    if names.is_empty() {
        return None;
    }
    let words = Vec::from_iter(["unpause"].into_iter().chain(names.iter().map(String::as_str)));
    let remedy = rights.allows(Action::Restart, &service.name.stack).then(|| advise("To resume:", &words));
    Some(Notice {
        kind: PAUSE_NOTICE.to_owned(),
        stack: service.name.stack.to_string(),
        text: format!("{} has paused tasks, which answer no requests", service.name),
        remedies: Vec::from_iter(remedy),
        ..Notice::default()
    })
}

fn find_open_boot(state: &State, service: &Service) -> Option<Notice> {
    let is_open =
        !service.spec.mode.is_job() && state.slots_of(service.id).any(|(_, tasks)| awaits_start(&tasks));
    is_open.then(|| Notice {
        kind: BOOT_NOTICE.to_owned(),
        stack: service.name.stack.to_string(),
        text: format!("{} has tasks that ended with their machine, and do not run again yet", service.name),
        remedies: vec![advise("For details:", &["describe", &service.name.to_string()])],
        ..Notice::default()
    })
}

fn find_waiting_image(state: &State, service: &Service) -> Option<Notice> {
    let update = assess(state, service, state.now()).filter(|update| update.stage == Stage::Waiting)?;
    let name = service.name.to_string();
    Some(Notice {
        kind: "image-waiting".to_owned(),
        stack: service.name.stack.to_string(),
        text: format!(
            "{name} has yet to get the new image {}: {}",
            strip_digest(&update.image),
            update.message
        ),
        remedies: vec![advise("For details:", &["describe", &name])],
        ..Notice::default()
    })
}

/// Returns whether the last task that ran in a slot has ended with its machine, and awaits its successor.
fn awaits_start(tasks: &[&Arc<Task>]) -> bool {
    let last_run = tasks.iter().rfind(|task| task.status.running.is_some());
    let is_interrupted = last_run.is_some_and(|task| {
        task.status.hindrances.ended_with_machine || task.stop_reason == Some(StopReason::NodeShutDown)
    });
    is_interrupted && tasks.last().is_some_and(|task| task.is_wanted() && task.status.running.is_none())
}
