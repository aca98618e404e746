//! Reads what works on a node before its reboot, and checks whether that works again. Other services and
//! volumes do not count, so their problems hold no reboot.

use super::{order::Pair, record::Workload};
use crate::{
    client::{Client, list_request},
    failure::Result,
    firewall::needs::REGISTRY_PORT,
    output::advise_wharf,
    registries::Registries,
    stability::describe_node,
};
use std::collections::BTreeSet;
use tokio::time::Instant;
use wharf_model::{RUN_STACK, TaskState};
use wharf_proto::v1::{DescribeNode, GetRequest, Kind, Node, Service, Task, Volume};

/// Returns the volumes whose standby is one of the nodes that `can_take_over`.
pub(super) async fn list_pairs(client: &Client, can_take_over: impl Fn(&str) -> bool) -> Result<Vec<Pair>> {
    let volumes: Vec<Volume> = client.list(&list_request(Kind::Volume)).await?;
    Ok(volumes.iter().filter_map(find_pair).filter(|pair| can_take_over(&pair.standby)).collect())
}

fn find_pair(volume: &Volume) -> Option<Pair> {
    let (writer, standby) = (volume.homes.first()?.node.clone(), volume.standby.as_ref()?.node.clone());
    Some(Pair { volume: volume.name.clone(), writer, standby })
}

/// Returns the services with a running task on a node.
pub(super) async fn list_services(client: &Client, node: &Node) -> Result<Vec<Service>> {
    let request = GetRequest { node: node.id.clone(), ..list_request(Kind::Task) };
    let tasks: Vec<Task> = client.list(&request).await?;
    let running = tasks.iter().filter(|task| task.state() == Some(TaskState::Running) && task.is_up());
    let ids = BTreeSet::from_iter(running.map(|task| &task.service_id));
    let services: Vec<Service> = client.list(&list_request(Kind::Service)).await?;
    Ok(services.into_iter().filter(|service| ids.contains(&service.id)).collect())
}

/// Returns whether a service is meant to run again after a reboot.
fn is_lasting(service: &Service) -> bool {
    let Some(template) = service.spec.as_ref().and_then(|spec| spec.template.as_ref()) else { return false };
    // Only a standalone container has a lifecycle.
    if let Some(lifecycle) = template.container.as_ref().and_then(|container| container.lifecycle.as_ref()) {
        return matches!(lifecycle.restart.as_str(), "always" | "unless-stopped");
    }
    let has_restarts = template.restart.as_ref().is_none_or(|policy| policy.condition != "none");
    has_restarts && !service.is_job() && service.stack != RUN_STACK
}

fn count_running(service: &Service) -> u32 {
    service.running.saturating_sub(service.unconfirmed)
}

/// Returns whether the registry at an address is a primary, or a standby with all images.
async fn has_all_images(client: &Client, address: &String) -> Result<bool> {
    let registries = Registries::fetch(client).await?;
    let mut listed = registries.list();
    Ok(listed.any(|registry| registry.primary == *address || registry.standbys.contains(address)))
}

pub(super) async fn read(client: &Client, node: &Node) -> Result<Workload> {
    let services = list_services(client, node).await?;
    let services = services.iter().filter(|service| is_lasting(service));
    let mut volumes: Vec<Volume> = client.list(&list_request(Kind::Volume)).await?;
    volumes.retain(|volume| volume.standby.as_ref().is_some_and(|standby| standby.state == "ready"));
    let pairs = volumes.iter().filter_map(find_pair);
    let pairs = pairs.filter(|pair| pair.writer == node.name || pair.standby == node.name);
    let host = node.description.as_ref().map_or("", |description| description.address.as_str());
    let address = format!("{host}:{}", REGISTRY_PORT.number);
    Ok(Workload {
        services: services.map(|service| (service.name.clone(), count_running(service))).collect(),
        volumes: pairs.map(|pair| pair.volume).collect(),
        registry: has_all_images(client, &address).await?.then_some(address),
    })
}

/// Returns why a service lacks tasks. It may have been scaled down or stopped since `before` tasks ran.
fn find_shortfall(service: &Service, before: u32) -> Option<String> {
    let (name, running) = (&service.name, count_running(service));
    let expected = before.min(service.desired.saturating_sub(service.finished));
    (running < expected && !service.removing).then(|| {
        let command = advise_wharf(["describe", "service", name]);
        format!("{name} runs {running} of the {expected} tasks that it ran before; see: {command}")
    })
}

/// Returns the first part of a workload that does not work. The copy of a standby must be from after `since`,
/// so that a handover has little to send.
pub(super) async fn find_gap(client: &Client, workload: &Workload, since: Instant) -> Result<Option<String>> {
    let services: Vec<Service> = client.list(&list_request(Kind::Service)).await?;
    let shortfall =
        services.iter().find_map(|service| find_shortfall(service, *workload.services.get(&service.name)?));
    if shortfall.is_some() {
        return Ok(shortfall);
    }
    let volumes: Vec<Volume> = client.list(&list_request(Kind::Volume)).await?;
    for Volume { name, standby, .. } in
        volumes.iter().filter(|volume| workload.volumes.contains(&volume.name))
    {
        let Some(standby) = standby else { continue };
        if standby.state != "ready" {
            let command = advise_wharf(["volume", "ls"]);
            return Ok(Some(format!("the standby of volume {name} is {}; see: {command}", standby.state)));
        }
        let longest_age = since.elapsed().as_millis();
        let request = DescribeNode { known_volume_sizes: true, ..DescribeNode::default() };
        let details = describe_node(client, &standby.node_id, request).await.unwrap_or_default();
        if details.standby_ages.get(name).is_none_or(|age| u128::from(*age) > longest_age) {
            return Ok(Some(format!("{} has no new copy of volume {name} yet", standby.node)));
        }
    }
    if let Some(address) = &workload.registry
        && !has_all_images(client, address).await?
    {
        return Ok(Some(format!("its registry lacks images; see: {}", advise_wharf(["registry", "ls"]))));
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{RestartPolicy, ServiceSpec, TaskTemplate};

    #[test]
    fn a_service_has_to_run_what_it_ran_before_and_still_wants() {
        let is_short = |before, running, desired| {
            find_shortfall(&Service { running, desired, ..Service::default() }, before).is_some()
        };
        assert!(is_short(2, 1, 2));
        assert!(!is_short(1, 1, 2), "a replica was missing before");
        assert!(!is_short(2, 0, 0), "it was stopped meanwhile");
    }

    #[test]
    fn jobs_and_tasks_without_restarts_are_not_awaited() {
        let is_awaited = |mode: &str, condition: &str| {
            let restart = Some(RestartPolicy { condition: condition.to_owned(), ..RestartPolicy::default() });
            let template = Some(TaskTemplate { restart, ..TaskTemplate::default() });
            let spec = Some(ServiceSpec { template, ..ServiceSpec::default() });
            is_lasting(&Service { mode: mode.to_owned(), spec, ..Service::default() })
        };
        assert!(is_awaited("replicated", "any") && is_awaited("global", "on-failure"));
        assert!(!is_awaited("replicated", "none") && !is_awaited("replicated-job", "on-failure"));
    }
}
