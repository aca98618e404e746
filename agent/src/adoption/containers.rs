//! Stops Docker's containers so that nothing starts them again, and starts them on the way back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::sleep;
use wharf_adopt::{is_running, items, text};
use wharf_cluster::model::Protocol;
use wharf_proto::v1::AdoptionRecord;

use super::docker::{Docker, container_name, if_found, parse, send};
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
pub(super) fn list_in_order(records: &[AdoptionRecord]) -> Vec<Vec<Value>> {
    let mut groups: BTreeMap<u32, Vec<Value>> = BTreeMap::new();
    for container in records.iter().flat_map(|record| &record.containers) {
        groups.entry(container.stop_order).or_default().push(parse(&container.inspection));
    }
    groups.into_values().collect()
}

/// Returns whether Swarm starts and stops a container.
pub(super) fn is_task(container: &Value) -> bool {
    !container["Config"]["Labels"][SERVICE_LABEL].is_null()
}

/// Returns whether an entry of Docker's list is the recorded container, or one that has replaced it.
pub(super) fn is_successor(listed: &Value, recorded: &Value) -> bool {
    let (labels, known) = (&listed["Labels"], &recorded["Config"]["Labels"]);
    let is_same = |label: &str| !labels[label].is_null() && labels[label] == known[label];
    let is_of_compose = !labels[HASH_LABEL].is_null() && !known[HASH_LABEL].is_null();
    listed["Id"] == recorded["Id"]
        || items(&listed["Names"]).contains(&recorded["Name"])
        || (is_of_compose && is_same(PROJECT_LABEL) && is_same(COMPOSE_SERVICE_LABEL))
        || is_same(SERVICE_LABEL)
}

/// Returns the ports of the machine that the containers and services of a record have published.
pub(super) fn list_ports(record: &AdoptionRecord) -> BTreeSet<NodePort> {
    let find_protocol = |name: &str| if name.ends_with("udp") { Protocol::Udp } else { Protocol::Tcp };
    let mut ports = BTreeSet::new();
    for container in &record.containers {
        let inspection = parse(&container.inspection);
        for (target, bindings) in inspection["NetworkSettings"]["Ports"].as_object().into_iter().flatten() {
            let numbers = items(bindings).iter().filter_map(|it| text(&it["HostPort"]).parse::<u16>().ok());
            ports.extend(numbers.map(|number| (find_protocol(target), number)));
        }
    }
    for service in &record.services {
        let inspection = parse(&service.inspection);
        for port in items(&inspection["Endpoint"]["Ports"]) {
            let number = port["PublishedPort"].as_u64().and_then(|number| u16::try_from(number).ok());
            ports.extend(number.map(|number| (find_protocol(text(&port["Protocol"])), number)));
        }
    }
    ports
}

fn format_holder_name(container: &Value) -> String {
    format!("wharf-hold-{:.12}", text(&container["Id"]))
}

/// Keeps the volumes of a container that Docker deletes at its stop, with its anonymous volumes.
pub(super) async fn hold_volumes(docker: &Docker, container: &Value) -> Result<()> {
    let mut mounts = Vec::new();
    for mount in items(&container["Mounts"]) {
        if mount["Type"] == "volume" {
            let (source, target) = (&mount["Name"], &mount["Destination"]);
            let options = json!({ "NoCopy": true });
            mounts.push(
                json!({ "Type": "volume", "Source": source, "Target": target, "VolumeOptions": options }),
            );
        }
    }
    let is_deleted = is_task(container) || container["HostConfig"]["AutoRemove"] == true;
    let name = format_holder_name(container);
    if mounts.is_empty() || !is_deleted || !is_running(container) {
        return Ok(());
    }
    if docker.inspect_container(&name).await?.is_none() {
        let holder = json!({
            "Image": container["Image"],
            "Entrypoint": ["/never-started"],
            "Labels": { HOLDER_LABEL: container_name(container) },
            "HostConfig": { "NetworkMode": "none", "Mounts": mounts },
        });
        let created = docker.post(&format!("/containers/create?name={name}"), &holder).await;
        created.with_context(|| format!("cannot hold the volumes of {}", container_name(container)))?;
    }
    Ok(())
}

/// Removes the container of [`hold_volumes`], without its volumes.
pub(super) async fn release_volumes(docker: &Docker, container: &Value) -> Result<()> {
    docker.delete(&format!("/containers/{}", format_holder_name(container))).await
}

/// Sets the restart policy of a container, if it exists.
pub(super) async fn set_restart_policy(docker: &Docker, id: &str, policy: &Value) -> Result<()> {
    let Some(container) = docker.inspect_container(id).await? else { return Ok(()) };
    let restarts = |policy: &Value| !matches!(text(&policy["Name"]), "" | "no");
    if restarts(policy) || restarts(&container["HostConfig"]["RestartPolicy"]) {
        let body = json!({ "RestartPolicy": policy });
        let updated = docker.post(&format!("/containers/{id}/update"), &body).await;
        updated
            .with_context(|| format!("cannot set the restart policy of {}", container_name(&container)))?;
    }
    Ok(())
}

/// Keeps dockerd from starting a container again, also after a reboot.
pub(super) async fn disable_restarts(docker: &Docker, id: &str) -> Result<()> {
    set_restart_policy(docker, id, &json!({ "Name": "no" })).await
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
            result => return result.map(drop),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether Compose starts one of the containers `all` only when `container` is healthy.
pub(super) fn is_awaited(container: &Value, all: &[Vec<Value>]) -> bool {
    let labels = &container["Config"]["Labels"];
    let condition = format!("{}:service_healthy", text(&labels[COMPOSE_SERVICE_LABEL]));
    all.iter().flatten().map(|other| &other["Config"]["Labels"]).any(|other| {
        other[PROJECT_LABEL] == labels[PROJECT_LABEL]
            && text(&other["com.docker.compose.depends_on"]).split(',').any(|it| it.starts_with(&condition))
    })
}

/// Waits for the first result of a container's health check, for a limited time.
pub(super) async fn wait_for_health(docker: &Docker, id: &str) -> Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    while Instant::now() < deadline {
        let container = docker.inspect_container(id).await?.unwrap_or_default();
        if container["State"]["Health"]["Status"] != "starting" {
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
        let labels = json!({ PROJECT_LABEL: "shop", COMPOSE_SERVICE_LABEL: "db", HASH_LABEL: "1" });
        let recorded = json!({ "Id": "a", "Name": "/shop-db-1", "Config": { "Labels": labels } });
        let of_image = json!({ PROJECT_LABEL: "shop", COMPOSE_SERVICE_LABEL: "db" });
        let neighbour =
            json!({ PROJECT_LABEL: "shop", COMPOSE_SERVICE_LABEL: "watchtower", HASH_LABEL: "2" });
        for (listed, expected) in [
            (json!({ "Id": "a" }), true),
            (json!({ "Id": "b", "Names": ["/shop-db-1"] }), true),
            (json!({ "Id": "b", "Names": ["/shop-db-2"], "Labels": labels }), true),
            (json!({ "Id": "b", "Names": ["/test"], "Labels": of_image }), false),
            (json!({ "Id": "b", "Names": ["/other"], "Labels": neighbour }), false),
        ] {
            assert_eq!(is_successor(&listed, &recorded), expected, "{listed}");
        }
    }
}
