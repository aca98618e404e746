//! The tasks of a project as Docker Compose would show them: one container for each replica.

use super::Selection;
use crate::{
    client::{Client, into_tasks, list_request},
    failure::{Failure, Result},
    output::advise_wharf,
    steps::follow::is_final,
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_proto::{
    display::UNKNOWN_STATE,
    v1::{GetRequest, Kind, Task},
};

/// Returns the present task of each replica, sorted by service and slot. A task that is out of reach is
/// listed beside its successor.
pub(super) async fn list(client: &Client, selection: &Selection) -> Result<Vec<Task>> {
    if selection.services.is_empty() {
        return Ok(Vec::new());
    }
    let request = GetRequest { stack: selection.stack.clone(), all: true, ..list_request(Kind::Task) };
    let mut tasks = into_tasks(client.get(&request).await?);
    tasks.retain(|task| selection.services.iter().any(|service| service.name == task.service));
    let lost = tasks.iter().filter(|task| task.is_out_of_reach()).map(|task| task.name.clone());
    let lost = BTreeSet::from_iter(lost);
    tasks.retain(|task| !is_final(task) || !lost.contains(&task.name));
    // Of the tasks of a slot, the last one in this order stays in the map.
    tasks.sort_by_key(|task| (task.is_starting_or_running(), !is_final(task), task.created));
    let slots = tasks
        .into_iter()
        .map(|task| ((task.service.clone(), task.slot, task.name.clone(), task.is_out_of_reach()), task));
    let mut present = BTreeMap::new();
    present.extend(slots);
    Ok(present.into_values().collect())
}

/// Returns the tasks that run. `index` selects a replica.
pub(super) async fn list_running(
    client: &Client,
    selection: &Selection,
    index: Option<u32>,
) -> Result<Vec<Task>> {
    let mut tasks = list(client, selection).await?;
    tasks.retain(|task| task.is_up() && index.is_none_or(|index| task.slot == index));
    Ok(tasks)
}

/// Returns the error for a command that needs a running container of `service`.
pub(super) fn reject_idle(service: &str, index: Option<u32>) -> Failure {
    let replica = index.map(|index| format!("replica {index} of ")).unwrap_or_default();
    let command = advise_wharf(["compose", "up", "-d", service]);
    Failure::failed(format!("{replica}service {service} is not running; to start it: {command}"))
}

/// Returns the state that Docker would show for the container of a task.
pub(super) fn find_state(task: &Task) -> &'static str {
    if is_final(task) {
        "exited"
    } else if task.is_out_of_reach() {
        UNKNOWN_STATE
    } else if task.paused {
        "paused"
    } else if task.is_starting_or_running() {
        "running"
    } else if task.restarts > 0 {
        "restarting"
    } else {
        "created"
    }
}
