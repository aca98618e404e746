//! Restores the networks, images and containers that a prune has removed from Docker since their adoption.

use anyhow::{Context, Result};
use serde_json::{Map, Value, json};
use wharf_adopt::api::{Container, Endpoint, Network, Whole};
use wharf_image::Images;
use wharf_model::ImageParts;
use wharf_proto::v1::AdoptionRecord;

use super::containers::HOLDER_LABEL;
use super::docker::{Docker, Inspection, set};
use super::images;

/// Returns whether a name refers to a network that every Docker has.
pub(super) fn is_builtin_network(name: &str) -> bool {
    matches!(name, "bridge" | "host" | "none" | "ingress")
}

/// Creates a network unless it exists, and returns its present inspection.
pub(super) async fn restore_network(docker: &Docker, recorded: &Whole<Network>) -> Result<Network> {
    let name = &recorded.name;
    let path = format!("/networks/{name}");
    if let Some(network) = docker.inspect(&path).await? {
        return Ok(network);
    }
    let keys = ["Name", "Driver", "Internal", "Attachable", "EnableIPv6", "IPAM", "Options", "Labels"];
    let mut request = select(&recorded.json, &keys);
    if let Err(error) = docker.post("/networks/create", &request).await {
        // Another network may have got the subnet. Only containers with fixed addresses need the same.
        set(&mut request, &["IPAM"], Value::Null);
        let created = docker.post("/networks/create", &request).await;
        created.map_err(|_| error).with_context(|| format!("cannot create network {name} again"))?;
    }
    docker.get(&path).await
}

/// Returns the id of a recorded container, or of the one that has its name now. Creates it if there is none.
/// `all` are the recorded containers, whose namespaces it may share.
pub(super) async fn restore_container(
    docker: &Docker,
    store: &Images,
    recorded: &Inspection,
    all: &[Vec<Inspection>],
) -> Result<String> {
    let name = recorded.name();
    let mut current = docker.inspect_container(&recorded.id).await?;
    if current.is_none() {
        current = docker.inspect_container(name).await?;
    }
    let current = if let Some(current) = current {
        current
    } else {
        let request =
            create_request(recorded, &restore_image(docker, store, recorded, /* digest */ None).await?, all);
        docker.post(&format!("/containers/create?name={name}"), &request).await?;
        docker.get(&format!("/containers/{name}/json")).await?
    };
    reconnect(docker, recorded, &current).await?;
    Ok(current.id.clone())
}

/// Gives Docker the image that [`restore_container`] will need, if it has to create the container. One of the
/// `records` has the container.
pub(super) async fn prepare_image(
    docker: &Docker,
    store: &Images,
    recorded: &Container,
    records: &[AdoptionRecord],
) -> Result<()> {
    for name in [recorded.id.as_str(), recorded.name()] {
        // The way back removes a placeholder.
        let found = docker.inspect_container(name).await?;
        if found.is_some_and(|found| !found.config.labels.contains_key(HOLDER_LABEL)) {
            return Ok(());
        }
    }
    let digest = records.iter().find_map(|record| record.image_digests.get(&recorded.image));
    restore_image(docker, store, recorded, digest.map(String::as_str)).await.map(drop)
}

/// Returns the name of a container's image, or its id if the name refers to another image by now. `digest` is
/// a name under which a registry has had it.
async fn restore_image(
    docker: &Docker,
    store: &Images,
    container: &Container,
    digest: Option<&str>,
) -> Result<String> {
    let name = container.config.image.as_str();
    let mut id = container.image.clone();
    if docker.inspect_image(&id).await?.is_none() {
        // The node has only the manifest of a built image, not the index that is its id.
        let wanted = container.image_manifest_descriptor.as_ref().map_or(&id, |manifest| &manifest.digest);
        let restored = Box::pin(images::restore(docker, store, wanted)).await;
        id = restored.with_context(|| describe_loss(container, digest))?;
    }
    if let Some(named) = docker.inspect_image(name).await? {
        return Ok(if named.id == id { name.to_owned() } else { id });
    }
    // Without its tag, `docker compose up` would pull or build another image.
    let ImageParts { repository, tag, digest: pinned } = ImageParts::split(name);
    let is_tag = pinned.is_none() && !container.image.contains(name);
    if is_tag
        && docker.post(&format!("/images/{id}/tag?repo={repository}&tag={tag}"), &Value::Null).await.is_ok()
    {
        return Ok(name.to_owned());
    }
    Ok(id)
}

fn describe_loss(container: &Container, digest: Option<&str>) -> String {
    // The tag may lead to another image by now.
    let remedy = match digest {
        Some(digest) => format!("run docker pull {digest}"),
        None => "pull or load it".to_owned(),
    };
    format!(
        "Docker has lost the image {} with the id {}: {remedy}, or create the container {} yourself, without \
         starting it",
        container.config.image,
        container.image,
        container.name()
    )
}

/// Connects a container to the recorded networks that it lacks, or that were created again.
async fn reconnect(docker: &Docker, recorded: &Container, current: &Container) -> Result<()> {
    for (name, endpoint) in &recorded.network_settings.networks {
        if is_builtin_network(name) {
            continue;
        }
        let path = format!("/networks/{name}");
        // A worker of Swarm knows an overlay network only while a container uses it.
        let Some(network) = docker.inspect::<Network>(&path).await? else { continue };
        if let Some(present) = current.network_settings.networks.get(name) {
            // The id is empty until the first start.
            if present.network_id.is_empty() || present.network_id == network.id {
                continue;
            }
            let request = json!({ "Container": current.id, "Force": true });
            docker.post(&format!("{path}/disconnect"), &request).await?;
        }
        let request = json!({ "Container": current.id, "EndpointConfig": select_endpoint(endpoint) });
        docker.post(&format!("{path}/connect"), &request).await?;
    }
    Ok(())
}

/// Returns the request that creates a container like a recorded one, with the same volumes.
fn create_request(recorded: &Inspection, image: &str, all: &[Vec<Inspection>]) -> Value {
    let config = &recorded.host_config;
    // The request has the whole settings, also those that the models lack.
    let copy = |path: &str| recorded.json.pointer(path).cloned().unwrap_or_default();
    let mut host = copy("/HostConfig");
    for (key, mode) in
        [("NetworkMode", &config.network_mode), ("PidMode", &config.pid_mode), ("IpcMode", &config.ipc_mode)]
    {
        let shared = mode.strip_prefix("container:");
        if let Some(owner) = all.iter().flatten().find(|other| Some(other.id.as_str()) == shared) {
            set(&mut host, &[key], json!(format!("container:{}", owner.name())));
        }
    }
    // Anonymous volumes, and those of other containers, are mounted by name.
    let mut binds = config.binds.clone();
    let mut requested = Vec::from_iter(config.mounts.iter().enumerate());
    requested.retain(|(_, mount)| mount.kind != "volume" || !mount.source.is_empty());
    for mount in &recorded.mounts {
        let path = mount.destination.as_str();
        let is_path = |other: &str| other.trim_end_matches('/') == path;
        let is_declared = binds.iter().any(|bind| bind.split(':').nth(1).is_some_and(is_path))
            || requested.iter().any(|(_, other)| is_path(&other.target));
        let source = if mount.is_volume() { &mount.name } else { &mount.source };
        if !is_declared && !source.is_empty() {
            binds.push(format!("{source}:{path}:{}", if mount.is_writable { "rw" } else { "ro" }));
        }
    }
    let mounts =
        Vec::from_iter(requested.iter().map(|(index, _)| copy(&format!("/HostConfig/Mounts/{index}"))));
    set(&mut host, &["Binds"], binds.into());
    set(&mut host, &["Mounts"], mounts.into());
    set(&mut host, &["VolumesFrom"], Value::Null);

    let mut request = copy("/Config");
    let mode = config.network_mode.as_str();
    if let Some(endpoint) = recorded.network_settings.networks.get(mode)
        && !is_builtin_network(mode)
    {
        set(&mut request, &["NetworkingConfig", "EndpointsConfig", mode], select_endpoint(endpoint));
    }
    // Docker refuses a host name for a container in the network of another, although it reports one.
    if mode.starts_with("container:") {
        set(&mut request, &["Hostname"], json!(""));
        set(&mut request, &["ExposedPorts"], Value::Null);
    }
    set(&mut request, &["Image"], json!(image));
    set(&mut request, &["HostConfig"], host);
    request
}

/// Returns the settings of a container in a network, without what Docker has assigned.
fn select_endpoint(endpoint: &Endpoint) -> Value {
    let mut settings = json!({ "IPAMConfig": endpoint.fixed });
    for (key, list) in [("Aliases", &endpoint.aliases), ("Links", &endpoint.links)] {
        if !list.is_empty() {
            set(&mut settings, &[key], json!(list));
        }
    }
    if !endpoint.driver_opts.is_empty() {
        set(&mut settings, &["DriverOpts"], json!(endpoint.driver_opts));
    }
    settings
}

fn select(object: &Value, keys: &[&str]) -> Value {
    Value::Object(keys.iter().map(|key| ((*key).to_owned(), object[*key].clone())).collect::<Map<_, _>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_image_is_named_by_the_digest_to_pull() {
        let text = describe_loss(&Container::default(), Some("traefik@sha256:ab"));
        assert!(text.contains("docker pull traefik@sha256:ab,"), "{text}");
    }

    #[test]
    fn a_recreated_container_gets_its_anonymous_volumes() {
        let recorded = json!({
            "Id": "a", "Name": "/db", "Created": "", "Image": "sha256:1", "NetworkSettings": {},
            "State": { "Running": true, "Paused": false, "Restarting": false, "ExitCode": 0 },
            "Config": { "Image": "postgres" },
            "HostConfig": { "Binds": ["named:/named/:rw"], "Mounts": [{ "Type": "volume", "Target": "/own" }] },
            "Mounts": [
                { "Type": "volume", "Name": "named", "Source": "", "Destination": "/named", "RW": true },
                { "Type": "volume", "Name": "abc", "Source": "", "Destination": "/own", "RW": true },
                { "Type": "volume", "Name": "def", "Source": "", "Destination": "/image", "RW": false },
            ],
        });
        let recorded: Inspection = wharf_adopt::api::read(recorded).unwrap();
        let host = &create_request(&recorded, "sha256:1", &[])["HostConfig"];
        assert_eq!(host["Binds"], json!(["named:/named/:rw", "abc:/own:rw", "def:/image:ro"]));
        assert_eq!(host["Mounts"], json!([]));
    }
}
