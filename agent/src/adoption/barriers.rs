//! Makes Docker itself refuse to start adopted containers, also while the agent is down. Nothing is deleted.
//!
//! * A stopped container joins a network that does not exist, so `docker start` and `docker compose up` fail.
//! * It gets the name under which Compose would create its replacement, so `up` with a new image fails.
//! * A placeholder takes its name. Compose does not know that one, so `up` also fails after `down`.
//!
//! A prune removes all three. `watch` then creates the placeholders again, which suffice.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use wharf_adopt::api::{Container, ListedContainer};

use super::containers::{HOLDER_LABEL, is_successor, is_task};
use super::docker::{Docker, Inspection, if_found, send};
use crate::error::format_error;

/// Docker names it in its refusal. It is never created.
const MISSING_NETWORK: &str = "adopted-by-wharf";
/// Image without files. Placeholders that have it keep no prune from freeing the space of the real images.
const EMPTY_IMAGE: &str = "adopted-by-wharf";
/// Size of a tar archive without entries, which has only zeros.
const EMPTY_ARCHIVE_SIZE: usize = 1024;
const IMPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of attempts to use the empty image. A prune that is under way can remove it before its first use.
const MAX_IMPORTS: usize = 3;

/// Lets each start of these stopped containers fail.
pub(super) async fn block_starts(docker: &Docker, ids: &[String]) -> Result<()> {
    let mut calls = Vec::new();
    for id in ids {
        calls.push(block_start(docker, id));
    }
    join_all(calls).await.into_iter().collect()
}

async fn block_start(docker: &Docker, id: &str) -> Result<()> {
    let Some(container) = docker.inspect_container(id).await? else { return Ok(()) };
    // It cannot start without the owner of its network, and dockerd panics when it connects such a container.
    if container.host_config.network_mode.starts_with("container:") {
        return Ok(());
    }
    let (path, request) = (format!("/networks/{MISSING_NETWORK}/connect"), json!({ "Container": id }));
    let connected = if_found(docker.post(&path, &request).await);
    connected.map(drop).with_context(|| format!("cannot block {}", container.name()))
}

/// Sets up all barriers for a container that has just stopped. Its end may be what wakes a supervisor.
pub(super) async fn raise(docker: &Docker, recorded: &Container) -> Result<()> {
    let blocked = block_start(docker, &recorded.id).await;
    let occupied = occupy_name(docker, recorded).await;
    blocked.and(occupied.with_context(|| format!("cannot reserve the name {}", recorded.name())))
}

fn format_parked_name(recorded: &Container) -> String {
    format!("{:.12}_{}", recorded.id, recorded.name())
}

/// Gives the name of a container to a placeholder, also if something has removed the container.
async fn occupy_name(docker: &Docker, recorded: &Container) -> Result<()> {
    let (id, name) = (recorded.id.as_str(), recorded.name());
    if docker.inspect_container(id).await?.is_some_and(|current| current.name() == name) {
        let path = format!("/containers/{id}/rename?name={}", format_parked_name(recorded));
        if_found(docker.post(&path, &Value::Null).await)?;
    }
    if docker.inspect_container(name).await?.is_none() {
        // The recorded image saves an import while the site is down. containerd's store drops the id of an
        // image that was built again.
        if !add_placeholder(docker, recorded, &recorded.image).await? {
            add_empty_placeholder(docker, recorded).await?;
        }
    }
    Ok(())
}

/// Gives a placeholder to each name of the recorded containers that none of the `listed` ones has.
pub(super) async fn renew(
    docker: &Docker,
    recorded: &[Inspection],
    listed: &[ListedContainer],
) -> Result<()> {
    let mut result = Ok(());
    for known in recorded {
        if !is_task(known) && !listed.iter().any(|other| other.names.contains(&known.full_name)) {
            let added = add_empty_placeholder(docker, known).await;
            result = result.and(added.with_context(|| format!("cannot reserve the name {}", known.name())));
        }
    }
    result
}

async fn add_empty_placeholder(docker: &Docker, recorded: &Container) -> Result<()> {
    for _ in 0..MAX_IMPORTS {
        if docker.inspect_image(EMPTY_IMAGE).await?.is_none() {
            let request =
                docker.request(Method::POST, &format!("/images/create?fromSrc=-&repo={EMPTY_IMAGE}"));
            let request = request.body(vec![0_u8; EMPTY_ARCHIVE_SIZE]).timeout(IMPORT_TIMEOUT);
            // The import ends with its answer.
            send(request).await?.text().await?;
        }
        if add_placeholder(docker, recorded, EMPTY_IMAGE).await? {
            return Ok(());
        }
    }
    bail!("Docker does not keep the image {EMPTY_IMAGE}")
}

/// Creates a placeholder that cannot start. Returns false if Docker lacks the image.
async fn add_placeholder(docker: &Docker, recorded: &Container, image: &str) -> Result<bool> {
    let name = recorded.name();
    let path = format!("/containers/create?name={name}");
    if if_found(docker.post(&path, &create_placeholder(recorded, image)).await)?.is_none() {
        return Ok(false);
    }
    block_start(docker, name).await?;
    Ok(true)
}

/// Removes the image of the placeholders, unless those of another project still have it.
pub(super) async fn remove_empty_image(docker: &Docker) {
    if let Err(error) = docker.delete(&format!("/images/{EMPTY_IMAGE}")).await {
        tracing::debug!(error = format_error(&error), "the image of the placeholders stays");
    }
}

fn create_placeholder(recorded: &Container, image: &str) -> Value {
    // Without these mounts, Docker would create a volume for each one that the image declares.
    let paths: BTreeSet<&str> =
        recorded.config.volumes.keys().map(|path| path.trim_end_matches('/')).collect();
    let mounts: Vec<Value> =
        paths.into_iter().map(|path| json!({ "Type": "tmpfs", "Target": path })).collect();
    json!({
        "Image": image,
        "Entrypoint": ["/never-started"],
        "Labels": { HOLDER_LABEL: recorded.name() },
        "HostConfig": { "NetworkMode": "none", "Mounts": mounts },
    })
}

/// Lets the recorded containers and their successors start again, under their own names.
pub(super) async fn lift(docker: &Docker, recorded: &[Inspection]) -> Result<()> {
    let listed = docker.list_containers().await?;
    let mut calls = Vec::new();
    for container in &listed {
        if recorded.iter().any(|known| is_successor(container, known)) {
            calls.push(release(docker, container));
        }
    }
    let mut result: Result<()> = join_all(calls).await.into_iter().collect();
    for known in recorded {
        let (parked, name) = (format_parked_name(known), known.name());
        let listed_name = format!("/{parked}");
        let is_parked = listed.iter().any(|other| other.names.contains(&listed_name));
        if is_parked && docker.inspect_container(name).await?.is_none() {
            let renamed =
                docker.post(&format!("/containers/{parked}/rename?name={name}"), &Value::Null).await;
            result = result.and(renamed.with_context(|| format!("cannot rename {parked}")));
        }
    }
    remove_empty_image(docker).await;
    result
}

/// Removes a placeholder, or takes another entry of Docker's list out of the missing network.
async fn release(docker: &Docker, listed: &ListedContainer) -> Result<()> {
    let id = &listed.id;
    if listed.labels.contains_key(HOLDER_LABEL) {
        return docker.delete(&format!("/containers/{id}")).await;
    }
    if !listed.network_settings.networks.contains_key(MISSING_NETWORK) {
        return Ok(());
    }
    let request = json!({ "Container": id, "Force": true });
    let released = docker.post(&format!("/networks/{MISSING_NETWORK}/disconnect"), &request).await;
    released.with_context(|| format!("cannot let {} start again", listed.name()))
}
