//! Stops Docker's containers so that nothing starts them again, and starts them on the way back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::sleep;
use wharf_adopt::api::{Container, ListedContainer, RestartPolicy, Service};
use wharf_model::Protocol;
use wharf_proto::v1::AdoptionRecord;

use super::docker::{Docker, Inspection, if_found, parse, send};
use super::swarm::SERVICE_LABEL;
use crate::error::format_error;
use crate::network::ports::NodePort;

/// Label of the containers that never run, and only hold anonymous volumes, or a name.
pub(super) const HOLDER_LABEL: &str = "wharf.holds-volumes";
const PROJECT_LABEL: &str = "com.docker.compose.project";
const COMPOSE_SERVICE_LABEL: &str = "com.docker.compose.service";
/// Unlike the two above, images that Compose has built do not pass this label on to other containers.
const HASH_LABEL: &str = "com.docker.compose.config-hash";

/// Longest time for a stop. The container's own grace period normally ends it much earlier.
const STOP_TIMEOUT: Duration = Duration::from_secs(3600);
/// Longest wait for a port that Wharf still publishes, or for the health of a dependency.
const START_TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the recorded inspections, in groups in the order of their stop.
pub(super) fn list_in_order(records: &[AdoptionRecord]) -> Result<Vec<Vec<Inspection>>> {
    let mut groups: BTreeMap<u32, Vec<Inspection>> = BTreeMap::new();
    for container in records.iter().flat_map(|record| &record.containers) {
        groups.entry(container.stop_order).or_default().push(parse(&container.inspection)?);
    }
    Ok(groups.into_values().collect())
}

/// Returns whether Swarm starts and stops a container.
pub(super) fn is_task(container: &Container) -> bool {
    container.config.labels.contains_key(SERVICE_LABEL)
}

/// Returns whether an entry of Docker's list is the recorded container, or one that has replaced it.
pub(super) fn is_successor(listed: &ListedContainer, recorded: &Container) -> bool {
    let (labels, known) = (&listed.labels, &recorded.config.labels);
    let is_same = |label: &str| labels.contains_key(label) && labels.get(label) == known.get(label);
    let is_of_compose = labels.contains_key(HASH_LABEL) && known.contains_key(HASH_LABEL);
    listed.id == recorded.id
        || listed.names.contains(&recorded.full_name)
        || (is_of_compose && is_same(PROJECT_LABEL) && is_same(COMPOSE_SERVICE_LABEL))
        || is_same(SERVICE_LABEL)
}

/// Returns the ports of the machine that the containers and services of a record have published.
pub(super) fn list_ports(record: &AdoptionRecord) -> Result<BTreeSet<NodePort>> {
    let find_protocol = |name: &str| if name.ends_with("udp") { Protocol::Udp } else { Protocol::Tcp };
    let mut ports = BTreeSet::new();
    for container in &record.containers {
        let inspection: Container = parse(&container.inspection)?;
        for (target, bindings) in &inspection.network_settings.ports {
            let numbers = bindings.iter().filter_map(|it| it.host_port.parse::<u16>().ok());
            ports.extend(numbers.map(|number| (find_protocol(target), number)));
        }
    }
    for service in &record.services {
        let inspection: Service = parse(&service.inspection)?;
        for port in &inspection.endpoint.ports {
            let number = u16::try_from(port.published_port).ok().filter(|number| *number != 0);
            ports.extend(number.map(|number| (find_protocol(&port.protocol), number)));
        }
    }
    Ok(ports)
}

fn format_holder_name(container: &Container) -> String {
    format!("wharf-hold-{:.12}", container.id)
}

/// Keeps the volumes of a container that Docker deletes at its stop, with its anonymous volumes.
pub(super) async fn hold_volumes(docker: &Docker, container: &Container) -> Result<()> {
    let mut mounts = Vec::new();
    for mount in &container.mounts {
        if mount.is_volume() {
            let (source, target) = (&mount.name, &mount.destination);
            let options = json!({ "NoCopy": true });
            mounts.push(
                json!({ "Type": "volume", "Source": source, "Target": target, "VolumeOptions": options }),
            );
        }
    }
    let is_deleted = is_task(container) || container.host_config.auto_remove;
    let name = format_holder_name(container);
    if mounts.is_empty() || !is_deleted || !container.is_running() {
        return Ok(());
    }
    if docker.inspect_container(&name).await?.is_none() {
        let holder = json!({
            "Image": container.image,
            "Entrypoint": ["/never-started"],
            "Labels": { HOLDER_LABEL: container.name() },
            "HostConfig": { "NetworkMode": "none", "Mounts": mounts },
        });
        let created = docker.post(&format!("/containers/create?name={name}"), &holder).await;
        created.with_context(|| format!("cannot hold the volumes of {}", container.name()))?;
    }
    Ok(())
}

/// Removes the container of [`hold_volumes`], without its volumes.
pub(super) async fn release_volumes(docker: &Docker, container: &Container) -> Result<()> {
    docker.delete(&format!("/containers/{}", format_holder_name(container))).await
}

/// Sets the restart policy of a container, if it exists.
pub(super) async fn set_restart_policy(docker: &Docker, id: &str, policy: &RestartPolicy) -> Result<()> {
    let Some(container) = docker.inspect_container(id).await? else { return Ok(()) };
    if policy.restarts() || container.host_config.restart_policy.restarts() {
        let body = json!({ "RestartPolicy": policy });
        let updated = docker.post(&format!("/containers/{id}/update"), &body).await;
        updated.with_context(|| format!("cannot set the restart policy of {}", container.name()))?;
    }
    Ok(())
}

/// Keeps dockerd from starting a container again, also after a reboot.
pub(super) async fn disable_restarts(docker: &Docker, id: &str) -> Result<()> {
    set_restart_policy(docker, id, &RestartPolicy { name: "no".to_owned(), maximum_retry_count: 0 }).await
}

/// Stops containers at the same time, each with its own signal and grace period.
pub(super) async fn stop_all(docker: &Docker, ids: &[String]) -> Result<()> {
    let mut stops = Vec::new();
    for id in ids {
        stops.push(send(
            docker.request(Method::POST, &format!("/containers/{id}/stop")).timeout(STOP_TIMEOUT),
        ));
    }
    let results = join_all(stops).await;
    for (id, result) in ids.iter().zip(results) {
        if_found(result).with_context(|| format!("cannot stop container {id:.12}"))?;
    }
    Ok(())
}

/// Starts a container. It waits for ports, which the node releases a moment after the removal of a stack.
pub(super) async fn start(docker: &Docker, id: &str) -> Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match docker.post(&format!("/containers/{id}/start"), &Value::Null).await {
            Err(error) if format_error(&error).contains("already in use") && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether Compose starts one of the containers `all` only when `container` is healthy.
pub(super) fn is_awaited(container: &Container, all: &[Vec<Inspection>]) -> bool {
    let condition = format!("{}:service_healthy", container.label(COMPOSE_SERVICE_LABEL));
    all.iter().flatten().any(|other| {
        other.label(PROJECT_LABEL) == container.label(PROJECT_LABEL)
            && other.label("com.docker.compose.depends_on").split(',').any(|it| it.starts_with(&condition))
    })
}

/// Waits for the first result of a container's health check, for a limited time.
pub(super) async fn wait_for_health(docker: &Docker, id: &str) -> Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    while Instant::now() < deadline {
        let container = docker.inspect_container(id).await?;
        if container.is_none_or(|found| found.health() != "starting") {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recreated_container_is_recognised_and_another_one_of_its_image_is_not() {
        let create_labels = |pairs: &[(&str, &str)]| {
            BTreeMap::from_iter(pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())))
        };
        let labels = [(PROJECT_LABEL, "shop"), (COMPOSE_SERVICE_LABEL, "db"), (HASH_LABEL, "1")];
        let neighbour = [(PROJECT_LABEL, "shop"), (COMPOSE_SERVICE_LABEL, "watchtower"), (HASH_LABEL, "2")];
        let mut recorded =
            Container { id: "a".into(), full_name: "/shop-db-1".into(), ..Container::default() };
        recorded.config.labels = create_labels(&labels);
        for (id, name, labels, expected) in [
            ("a", "/renamed", &labels[..0], true),
            ("b", "/shop-db-1", &labels[..0], true),
            ("b", "/shop-db-2", &labels[..], true),
            ("b", "/of-the-image", &labels[..2], false),
            ("b", "/other", &neighbour[..], false),
        ] {
            let (id, names, labels) = (id.to_owned(), vec![name.to_owned()], create_labels(labels));
            let listed = ListedContainer { id, names, labels, ..ListedContainer::default() };
            assert_eq!(is_successor(&listed, &recorded), expected, "{listed:?}");
        }
    }
}
