//! Guards each restart of an upgrade: the other controllers must be healthy before it, and the machine must
//! be healthy after it.
//!
//! `Facts` are what a machine reports about its programs. A program is *wanted* if systemd runs it or tries
//! to.

use crate::{
    checks,
    client::{Client, into_tasks, list_request},
    facts::{CONTROLLER, Facts, Machine},
    failure::{Failure, Result},
    members::Members,
    output::advise_wharf,
    stability::{CHECK_INTERVAL, Controllers, wait_until_stable},
};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wharf_model::TaskState;
use wharf_proto::v1::{GetRequest, Kind, Task};

/// Time for which a restart waits for the other controllers, which may be electing a leader.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Calls a shell function that restarts programs of a machine, and waits until they work again. Also fails if
/// a task of its node has failed during the restart.
pub(super) async fn restart_guarded(client: &Client, machine: &Machine, call: &[&str]) -> Result<()> {
    let members = wait_for_others(client, &machine.facts).await?;
    let node = members.find_node(&machine.facts).map(|node| node.id.as_str());
    let tasks_before = list_tasks(client, node).await?;
    machine.shell.call(call).await?;
    wait_until_stable(client, &machine.shell, Controllers::All).await?;

    let was_running = |task: &Task| {
        tasks_before.iter().any(|old| old.id == task.id && old.state() == Some(TaskState::Running))
    };
    match list_tasks(client, node)
        .await?
        .iter()
        .find(|task| task.state() == Some(TaskState::Failed) && was_running(task))
    {
        Some(task) => Err(Failure::failed(format!(
            "{}: task {} has failed during the restart ({}); see: {}",
            machine.shell.name,
            task.name,
            task.message,
            advise_wharf(["logs", &task.name])
        ))),
        None => Ok(()),
    }
}

/// Waits until all controllers are healthy. This machine's own controller is exempt if it is wanted, because
/// the restart may repair it.
pub(super) async fn wait_for_others(client: &Client, facts: &Facts) -> Result<Members> {
    let except = if facts.is_wanted(CONTROLLER) { facts.find_id(CONTROLLER) } else { None };
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        let members = Members::fetch(client).await?;
        match checks::check_controllers(&members, except).first() {
            None => return Ok(members),
            Some(_) if Instant::now() < deadline => sleep(CHECK_INTERVAL).await,
            Some(problem) => {
                return Err(Failure::failed(format!(
                    "an upgrade needs healthy controllers: {}",
                    problem.text
                )));
            }
        }
    }
}

async fn list_tasks(client: &Client, node: Option<&str>) -> Result<Vec<Task>> {
    let Some(node) = node else { return Ok(Vec::new()) };
    Ok(into_tasks(
        client.get(&GetRequest { node: node.to_owned(), all: true, ..list_request(Kind::Task) }).await?,
    ))
}
