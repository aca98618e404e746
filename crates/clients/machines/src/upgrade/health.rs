//! Guards each restart of an upgrade: the other controllers must be healthy before it, and the machine must
//! be healthy after it.
//!
//! `Facts` are what a machine reports about its programs. A program is *wanted* if systemd runs it or tries
//! to.

use crate::{
    checks,
    client::{Client, into_tasks, list_request},
    facts::{AGENT, CONTROLLER, Facts, Machine, REGISTRY},
    failure::{Failure, Result},
    members::Members,
    output::advise_wharf,
    steps::START_TIMEOUT,
};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use wharf_model::{NodeState, TaskState};
use wharf_proto::v1::{DescribeNode, GetRequest, Kind, Task, interaction::What, server_frame::Frame};

/// Time for which a restarted machine must stay healthy. The leader notices a silent controller within half
/// of this time.
const STABLE_TIME: Duration = Duration::from_secs(3);
/// Time for which a restart waits for the other controllers, which may be electing a leader.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Calls a shell function that restarts programs of a machine, and waits until they work again. Also fails if
/// a task of its node has failed during the restart.
pub(super) async fn restart_guarded(client: &Client, machine: &Machine, call: &[&str]) -> Result<()> {
    let members = wait_for_others(client, &machine.facts).await?;
    let node = members.find_node(&machine.facts).map(|node| node.id.as_str());
    let tasks_before = list_tasks(client, node).await?;
    machine.shell.call(call).await?;
    wait_until_stable(client, machine).await?;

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

/// Waits until the programs of a machine have worked for [`STABLE_TIME`] without a break. Fails at once if
/// one of them crashes or is restarted.
async fn wait_until_stable(client: &Client, Machine { shell, .. }: &Machine) -> Result<()> {
    let started = Facts::read(shell, &[]).await?;
    let deadline = Instant::now() + START_TIMEOUT;
    let mut healthy_since = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let facts = Facts::read(shell, &[]).await?;
        let mut programs = facts.programs.iter().zip(&started.programs);
        if let Some((program, _)) =
            programs.find(|(now, first)| now.is_failing() || now.process != first.process)
        {
            return Err(shell
                .fail_with_log(program.role, &format!("its {} has ended after the restart", program.role))
                .await);
        }
        if let Some((role, trouble)) = find_trouble(client, &facts).await {
            if Instant::now() >= deadline {
                return Err(shell.fail_with_log(role, &trouble).await);
            }
            healthy_since = None;
        } else {
            let since = healthy_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= STABLE_TIME {
                return Ok(());
            }
        }
    }
}

/// Returns the role of a program that does not work yet, and why.
async fn find_trouble(client: &Client, facts: &Facts) -> Option<(&'static str, String)> {
    let members = match Members::fetch(client).await {
        Ok(members) => members,
        Err(failure) => return Some((CONTROLLER, failure.message)),
    };
    if let Some(problem) = checks::check_controllers(&members, /* except */ None).into_iter().next() {
        return Some((CONTROLLER, problem.text));
    }
    // A node counts as ready for some seconds after its agent has stopped, so the new agent has to answer
    // itself.
    if facts.is_wanted(AGENT)
        && let Some(node) = members.find_node(facts)
    {
        let is_working = node.state() == Some(NodeState::Ready)
            && timeout(ANSWER_TIMEOUT, answers(client, &node.id)).await == Ok(true);
        if !is_working {
            return Some((AGENT, "its agent does not answer".to_owned()));
        }
    }
    (facts.is_wanted(REGISTRY) && !facts.has("port", "5000/tcp"))
        .then(|| (REGISTRY, "its registry does not listen".to_owned()))
}

/// Returns whether a node's agent answers a request for its details.
async fn answers(client: &Client, node: &str) -> bool {
    let Ok(mut session) = client.interact(node, What::DescribeNode(DescribeNode::default())).await else {
        return false;
    };
    while let Ok(Some(frame)) = session.frames.next().await {
        if matches!(frame, Frame::NodeDetails(_)) {
            return true;
        }
    }
    false
}
