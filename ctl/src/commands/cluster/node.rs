//! `wharf node`: changes the availability and the labels of nodes, and replaces or removes nodes.

use super::{
    dns_withdrawal::Withdrawal,
    drain::Drain,
    drain_progress::{Outcome, PacedDrain, WaitLimit},
    registry_identity::warn_if_registry_stays,
};
use crate::commands::{confirm, losses, queries::get};
use crate::{
    cli::NodeCommand,
    client::{Client, into_nodes, list_request, request_id},
    failure::{Failure, Result},
    output::{advise_wharf, print_line, print_sentence},
    watch::{Update, Watch},
};
use futures::{StreamExt, future::try_join};
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    time::Duration,
};
use tokio::time::timeout;
use wharf_cluster::{
    model::{NodeState, RUN_STACK},
    trust::TRUST_LABEL,
};
use wharf_proto::v1::{
    DeclareNodesDownRequest, GetRequest, Kind, Object, RemoveNodeRequest, ReplaceNodeRequest, Service,
    SetAvailabilityRequest, SetNodeLabelsRequest, StrandedService, Task, WriteResponse, object,
};

/// Runs a subcommand of `wharf node`.
///
/// # Errors
/// If the cluster rejects the request.
pub(crate) async fn run(client: &Client, command: NodeCommand, limit: WaitLimit) -> Result<()> {
    match command {
        NodeCommand::Ls { output } => get::list(client, &list_request(Kind::Node), output).await,
        NodeCommand::Cordon { node } => {
            set_availability(client, &node, "cordoned", /* is_paced */ false).await?;
            print_line(&format!(
                "{node} is cordoned: it gets no new tasks; to change that: {}",
                advise_wharf(["node", "activate", &node])
            ))
        }
        NodeCommand::Activate { node } => {
            set_availability(client, &node, "active", /* is_paced */ false).await?;
            print_line(&format!(
                "{node} is active: it gets new tasks; to spread running tasks again: {}",
                advise_wharf(["rebalance"])
            ))
        }
        NodeCommand::Drain { node, detach, at_once, live, volumes, dry_run, yes } => {
            let drain = Drain { client, node: &node, live, volumes, at_once, limit };
            if !dry_run {
                return drain_node(&drain, detach, yes).await;
            }
            drain.print_plan().await?;
            let hurried = if detach { Vec::new() } else { drain.describe_hurried_outages().await };
            hurried.iter().try_for_each(|line| print_sentence(line))
        }
        NodeCommand::Down { nodes, yes } => {
            confirm(
                &format!("Declare {} lost, and replace their tasks on other nodes?", nodes.join(", ")),
                yes,
            )
            .await?;
            declare_down(client, nodes).await
        }
        NodeCommand::CheckLoss { switch } => super::node_loss::set_check(client, switch).await,
        NodeCommand::Label { node, labels } => set_labels(client, &node, &labels).await,
        NodeCommand::Replace { node, new_node, volumes, yes } => {
            if !volumes {
                losses::report_node(client, &node).await?;
            }
            confirm(&format!("Remove node {node}, and rename {new_node} to {node}?"), yes).await?;
            let request = ReplaceNodeRequest {
                request_id: request_id(),
                node: node.clone(),
                by: new_node.clone(),
                volumes,
            };
            client.write(request, async |mut api, request| api.replace_node(request).await).await?;
            print_line(&format!("node {new_node} has replaced {node}, and has its name"))
        }
        NodeCommand::Rm { node, force, yes } => {
            let accepted_losses = losses::report_node(client, &node).await?;
            super::trust::warn_of_loss(&into_nodes(client.get(&list_request(Kind::Node)).await?), &node);
            warn_if_registry_stays(client, &node).await;
            confirm(&format!("Remove node {node}?"), yes).await?;
            remove(client, &node, force, accepted_losses).await
        }
    }
}

/// Drains a node. Unless `detach` is set, waits until it has left the DNS records and its tasks have moved.
async fn drain_node(drain: &Drain<'_>, detach: bool, yes: bool) -> Result<()> {
    let node = drain.node;
    // `--live` and `--volumes` first move what they can, and refuse the drain if a task could run nowhere
    // else.
    let late = if drain.moves_first() {
        drain.prepare().await?
    } else {
        drain.announce_harm(yes).await?;
        Vec::new()
    };
    let stranded = join_shortfalls(evacuate(drain, detach, /* prints_impact */ true).await?, late);
    let effect = summarize_impact(&stranded);
    if detach {
        return print_line(&format!(
            "draining {node}{effect}; to follow it: {}",
            advise_wharf(["get", "tasks", "--node", node, "-w"])
        ));
    }
    // Activating the node starts only those missing tasks that have no node.
    if !stranded.is_empty() {
        eprintln!("for the remedies of missing tasks, see: {}", advise_wharf(["status"]));
    }
    print_line(&format!(
        "{node} is drained{effect}; to let it run new tasks again: {}",
        advise_wharf(["node", "activate", node])
    ))
}

/// Marks a node as drained, and returns the services that lack replicas. Unless `detach` is set, also waits
/// for the end of the drain.
///
/// # Errors
/// If a request fails, or the drain takes too long.
pub(crate) async fn evacuate(
    drain: &Drain<'_>,
    detach: bool,
    prints_impact: bool,
) -> Result<Vec<StrandedService>> {
    let Drain { client, node, at_once, limit, .. } = *drain;
    let announced = if detach { Vec::new() } else { drain.describe_hurried_outages().await };
    for line in &announced {
        eprintln!("{line}");
    }
    let paced_drain = PacedDrain::begin(client, node, limit);
    report_jobs(client, node).await;
    // The public DNS records that lead to the node must be read now, because the drain removes them.
    let withdrawal = Withdrawal::expect(client, node).await;
    let WriteResponse { stranded, is_paced, .. } =
        set_availability(client, node, "drained", !at_once).await?;
    if !at_once && !is_paced {
        eprintln!(
            "warning: all tasks of {node} go at once; to move them one by one, upgrade all controllers"
        );
    }
    if prints_impact {
        stranded.iter().try_for_each(|service| print_line(&describe_impact(service)))?;
    }
    if detach {
        return Ok(stranded);
    }
    let leave_dns = async {
        match withdrawal {
            Some(withdrawal) => withdrawal.wait(limit.time).await,
            None => Ok(()),
        }
    };
    let follow = async {
        let outcome = if is_paced { paced_drain.follow().await? } else { Outcome::Finished };
        if outcome == Outcome::MustHurry {
            eprintln!("draining {node}: the timeout is near, so the rest goes at once");
            if announced.is_empty() {
                for line in drain.describe_outages_at_once("its remaining tasks go at once").await {
                    eprintln!("{line}");
                }
            }
            set_availability(client, node, "drained", /* is_paced */ false).await?;
        }
        Ok::<_, Failure>(outcome)
    };
    let ((), outcome) = try_join(leave_dns, follow).await?;
    // Tasks that go at once get the whole timeout to stop, however late the drain has begun to hurry.
    wait_until_drained(client, node, limit.time).await?;
    if !is_paced {
        return Ok(stranded);
    }
    let end = paced_drain.finish(outcome).await?;
    for shortfall in &end.shortfalls {
        if prints_impact && stranded.iter().all(|known| known.service != shortfall.service) {
            print_line(&describe_impact(shortfall))?;
        }
    }
    // The prediction remains for the other services, such as global ones and those that sleep.
    let predicted = stranded.into_iter().filter(|service| !end.examined.contains(&service.service)).collect();
    Ok(join_shortfalls(end.shortfalls, predicted))
}

/// Adds the services of `more` that `shortfalls` does not name yet.
pub(crate) fn join_shortfalls(
    mut shortfalls: Vec<StrandedService>,
    more: Vec<StrandedService>,
) -> Vec<StrandedService> {
    for shortfall in more {
        if shortfalls.iter().all(|known| known.service != shortfall.service) {
            shortfalls.push(shortfall);
        }
    }
    shortfalls
}

/// Returns the part of a drain's last line that names the services which lose tasks; empty if none does.
pub(crate) fn summarize_impact(stranded: &[StrandedService]) -> String {
    let effects = Vec::from_iter(stranded.iter().map(
        |StrandedService { service, tasks, running, .. }| match running {
            0 => format!("{service} is down"),
            _ => format!("{service} lacks {}", count_tasks(*tasks as usize)),
        },
    ));
    if effects.is_empty() { String::new() } else { format!(", but {}", effects.join(", ")) }
}

/// Names the tasks of jobs on a node that is being drained, because their work is interrupted.
async fn report_jobs(client: &Client, node: &str) {
    // Errors are ignored, because the request for the drain follows, and reports a missing node or connection
    // itself.
    let request = GetRequest { node: node.to_owned(), ..list_request(Kind::Task) };
    let tasks: Vec<Task> = client.list(&request).await.unwrap_or_default();
    // The stack `RUN_STACK` has the one-off containers of `wharf run` and `docker run`, which are not
    // reported here.
    let running = || tasks.iter().filter(|task| task.is_starting_or_running() && task.stack != RUN_STACK);
    if running().next().is_none() {
        return;
    }
    let services: Vec<Service> = client.list(&list_request(Kind::Service)).await.unwrap_or_default();
    let jobs = BTreeSet::from_iter(services.iter().filter(|service| service.is_job()).map(|job| &job.name));
    for task in running().filter(|task| jobs.contains(&task.service)) {
        eprintln!("the drain stops {} before its job is complete", task.name);
    }
}

/// Removes a node from the cluster. `accepted_losses` names the losses that the user has seen.
///
/// # Errors
/// If the cluster rejects the request.
pub(crate) async fn remove(
    client: &Client,
    node: &str,
    force: bool,
    accepted_losses: Vec<String>,
) -> Result<()> {
    let request =
        RemoveNodeRequest { request_id: request_id(), node: node.to_owned(), force, accepted_losses };
    client.write(request, async |mut api, request| api.remove_node(request).await).await?;
    print_line(&format!("node {node} removed"))
}

async fn declare_down(client: &Client, nodes: Vec<String>) -> Result<()> {
    let request = DeclareNodesDownRequest { request_id: request_id(), nodes: nodes.clone() };
    client.write(request, async |mut api, request| api.declare_nodes_down(request).await).await?;
    nodes.iter().try_for_each(|node| print_line(&format!("node {node} is down")))
}

/// Describes the tasks of a service that the drain of a node stops without a replacement.
fn describe_impact(service: &StrandedService) -> String {
    let StrandedService { service, tasks, running, reason } = service;
    match running {
        0 => format!("{service} has no running tasks: {reason}"),
        _ => format!("{service} lost {tasks} of {} tasks: {reason}", tasks + running),
    }
}

async fn set_availability(
    client: &Client,
    node: &str,
    availability: &str,
    is_paced: bool,
) -> Result<WriteResponse> {
    let request = SetAvailabilityRequest {
        request_id: request_id(),
        node: node.to_owned(),
        availability: availability.to_owned(),
        is_paced,
    };
    client.write(request, async |mut api, request| api.set_availability(request).await).await
}

async fn set_labels(client: &Client, node: &str, labels: &[String]) -> Result<()> {
    let (set, remove) = parse_labels(labels)?;
    let distrusts = set.get(TRUST_LABEL).is_some_and(|value| value != "true");
    let unlabels = !set.contains_key(TRUST_LABEL) && remove.iter().any(|key| key == TRUST_LABEL);
    let nodes = if distrusts || unlabels {
        into_nodes(client.get(&list_request(Kind::Node)).await?)
    } else {
        Vec::new()
    };
    if distrusts {
        super::trust::warn_of_loss(&nodes, node);
        warn_if_registry_stays(client, node).await;
    }
    let request = SetNodeLabelsRequest { request_id: request_id(), node: node.to_owned(), set, remove };
    client.write(request, async |mut api, request| api.set_node_labels(request).await).await?;
    if unlabels {
        super::trust::warn_of_end(&nodes, node);
    }
    print_line(&format!("node {node} labelled"))
}

/// Parses arguments of the forms `KEY=VALUE` and `KEY-`. Returns the labels to set, and the keys to remove.
fn parse_labels(labels: &[String]) -> Result<(BTreeMap<String, String>, Vec<String>)> {
    let mut set = BTreeMap::new();
    let mut remove = Vec::new();
    for label in labels {
        match (label.split_once('='), label.strip_suffix('-')) {
            (Some((key, value)), _) if !key.is_empty() => {
                set.insert(key.to_owned(), value.to_owned());
            }
            (None, Some(key)) if !key.is_empty() => remove.push(key.to_owned()),
            _ => return Err(Failure::usage(format!("\"{label}\" is neither KEY=VALUE nor KEY-"))),
        }
    }
    Ok((set, remove))
}

/// Waits until a drained node has no tasks except standalone containers, and prints the names of these
/// containers.
async fn wait_until_drained(client: &Client, node: &str, wait_timeout: Duration) -> Result<()> {
    let request = GetRequest { node: node.to_owned(), ..list_request(Kind::Task) };
    let mut updates = pin!(Watch::new(client, request).updates());
    let mut tasks = DrainedTasks::default();
    // The watch first sends the existing tasks, and then `Update::Listed`. Until then, `tasks` is incomplete.
    let mut is_listed = false;
    let mut reported_count = None;
    let wait = timeout(wait_timeout, async {
        while let Some(update) = updates.next().await {
            match update? {
                Update::Listed => is_listed = true,
                Update::Set(Object { object: Some(object::Object::Task(task)) }) => tasks.update(task),
                Update::Removed(Object { object: Some(object::Object::Task(task)) }) => {
                    tasks.remove(&task.id);
                }
                Update::Set(_) | Update::Removed(_) => {}
            }
            if is_listed && tasks.leaving.is_empty() {
                return Ok(());
            }
            if is_listed && reported_count != Some(tasks.leaving.len()) {
                reported_count = Some(tasks.leaving.len());
                eprintln!("draining {node}: {} left", count_tasks(tasks.leaving.len()));
            }
        }
        Ok(())
    });
    wait.await.unwrap_or_else(|_timed_out| {
        let left = match tasks.leaving.len() {
            1 => "1 task is".to_owned(),
            count => format!("{count} tasks are"),
        };
        Err(Failure::failed(format!(
            "{left} still on {node}; to list them, use: {}",
            advise_wharf(["get", "tasks", "--node", node])
        )))
    })?;
    if !tasks.lost.is_empty() {
        eprintln!(
            "warning: {node} is down, so {} may still run there until it returns",
            count_tasks(tasks.lost.len())
        );
    }
    if !tasks.staying.is_empty() {
        let containers: Vec<&str> = tasks.staying.values().map(String::as_str).collect();
        print_line(&format!("standalone containers stay on {node}: {}", containers.join(", ")))?;
    }
    Ok(())
}

pub(super) fn count_tasks(tasks: usize) -> String {
    if tasks == 1 { "1 task".to_owned() } else { format!("{tasks} tasks") }
}

/// Tasks on a node that is being drained.
#[derive(Default)]
struct DrainedTasks {
    /// IDs of the tasks that have to end.
    leaving: BTreeSet<String>,
    /// IDs of the tasks whose end cannot be reported, because the node is down.
    lost: BTreeSet<String>,
    /// Names of the standalone containers, by the ID of their task. They stay on the node until a user
    /// removes them.
    staying: BTreeMap<String, String>,
}

impl DrainedTasks {
    /// Adds a new task, or applies a change of a known one.
    fn update(&mut self, task: Task) {
        self.remove(&task.id);
        let is_being_removed = task.must_stop();
        // `container` is set only for standalone containers.
        if task.container.is_some() && !is_being_removed {
            self.staying.insert(task.id, task.service);
        } else if !crate::commands::stacks::follow::is_final(&task) {
            let is_lost = task.node_state() == Some(NodeState::Down);
            let ids = if is_lost { &mut self.lost } else { &mut self.leaving };
            ids.insert(task.id);
        }
    }

    fn remove(&mut self, id: &str) {
        self.leaving.remove(id);
        self.lost.remove(id);
        self.staying.remove(id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_impact_of_a_drain_is_described() {
        let reason = "1 of 2 nodes: volume shop_data is on a1".to_owned();
        let lost = StrandedService { service: "shop/db".to_owned(), tasks: 1, running: 0, reason };
        assert_eq!(
            describe_impact(&lost),
            "shop/db has no running tasks: 1 of 2 nodes: volume shop_data is on a1"
        );
        let fewer = StrandedService { running: 2, reason: "no room".to_owned(), ..lost };
        assert_eq!(describe_impact(&fewer), "shop/db lost 1 of 3 tasks: no room");
    }

    #[test]
    fn labels_are_set_and_removed() {
        let words = |words: &[&str]| parse_labels(&words.iter().map(ToString::to_string).collect::<Vec<_>>());
        let (set, remove) = words(&["disk=ssd", "zone-", "url=a=b-"]).unwrap();
        assert_eq!(set, [("disk", "ssd"), ("url", "a=b-")].map(|(k, v)| (k.to_owned(), v.to_owned())).into());
        assert_eq!(remove, ["zone"]);
        for bad in ["=x", "-", "plain"] {
            assert_eq!(words(&[bad]).unwrap_err().exit_code, crate::failure::USAGE);
        }
    }
}
