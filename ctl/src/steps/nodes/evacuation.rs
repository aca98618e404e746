//! Drains a node, and waits until its tasks have left.

use super::{
    dns_withdrawal::Withdrawal,
    drain::Drain,
    drain_progress::{Outcome, PacedDrain},
};
use crate::{
    client::{Client, list_request, request_id},
    failure::{Failure, Result},
    operations::shortfalls::{count_tasks, join_shortfalls},
    output::{advise_wharf, print_line},
    watch::{Update, Watch},
};
use futures::{StreamExt, future::try_join};
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    time::Duration,
};
use tokio::time::timeout;
use wharf_model::{NodeState, RUN_STACK};
use wharf_proto::v1::{
    GetRequest, Kind, Object, Service, SetAvailabilityRequest, StrandedService, Task, WriteResponse, object,
};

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

/// Describes the tasks of a service that the drain of a node stops without a replacement.
fn describe_impact(service: &StrandedService) -> String {
    let StrandedService { service, tasks, running, reason, is_idle } = service;
    match running {
        _ if *is_idle => format!("{service}: {reason}"),
        0 => format!("{service} has no running tasks: {reason}"),
        _ => format!("{service} lost {tasks} of {} tasks: {reason}", tasks + running),
    }
}

pub(crate) async fn set_availability(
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
        } else if !crate::steps::follow::is_final(&task) {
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
        let lost =
            StrandedService { service: "shop/db".to_owned(), tasks: 1, running: 0, reason, is_idle: false };
        assert_eq!(
            describe_impact(&lost),
            "shop/db has no running tasks: 1 of 2 nodes: volume shop_data is on a1"
        );
        let stopped = StrandedService { is_idle: true, reason: "it is stopped".to_owned(), ..lost.clone() };
        assert_eq!(describe_impact(&stopped), "shop/db: it is stopped");
        let fewer = StrandedService { running: 2, reason: "no room".to_owned(), ..lost };
        assert_eq!(describe_impact(&fewer), "shop/db lost 1 of 3 tasks: no room");
    }
}
