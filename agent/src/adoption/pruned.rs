//! Restores the networks, images and containers that a prune has removed from Docker since their adoption.

use anyhow::{Context, Result};
use serde_json::{Map, Value, json};
use wharf_adopt::{items, text};
use wharf_image::Images;

use super::docker::{Docker, container_name, set};
use super::images;

/// Returns whether a name refers to a network that every Docker has.
pub(super) fn is_builtin_network(name: &str) -> bool {
    matches!(name, "bridge" | "host" | "none" | "ingress")
}

/// Creates a network unless it exists, and returns its present inspection.
pub(super) async fn restore_network(docker: &Docker, recorded: &Value) -> Result<Value> {
    let name = text(&recorded["Name"]);
    let path = format!("/networks/{name}");
    if let Some(network) = docker.inspect(&path).await? {
        return Ok(network);
    }
    let keys = ["Name", "Driver", "Internal", "Attachable", "EnableIPv6", "IPAM", "Options", "Labels"];
    let mut request = select(recorded, &keys);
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
    recorded: &Value,
    all: &[Vec<Value>],
) -> Result<String> {
    let name = container_name(recorded);
    let mut current = docker.inspect_container(text(&recorded["Id"])).await?;
    if current.is_none() {
        current = docker.inspect_container(name).await?;
    }
    let current = if let Some(current) = current {
        current
    } else {
        let request = create_request(recorded, &restore_image(docker, store, recorded).await?, all);
        docker.post(&format!("/containers/create?name={name}"), &request).await?;
        docker.get(&format!("/containers/{name}/json")).await?
    };
    reconnect(docker, recorded, &current).await?;
    Ok(text(&current["Id"]).to_owned())
}

/// Gives Docker the image that [`restore_container`] will need, if it has to create the container.
pub(super) async fn prepare_image(docker: &Docker, store: &Images, recorded: &Value) -> Result<()> {
    for name in [text(&recorded["Id"]), container_name(recorded)] {
        if docker.inspect_container(name).await?.is_some() {
            return Ok(());
        }
    }
    restore_image(docker, store, recorded).await.map(drop)
}

/// Returns the name of a container's image, or its id if the name refers to another image by now.
async fn restore_image(docker: &Docker, store: &Images, container: &Value) -> Result<String> {
    let (id, name) = (text(&container["Image"]), text(&container["Config"]["Image"]));
    if docker.inspect(&format!("/images/{id}/json")).await?.is_none() {
        let restored = Box::pin(images::restore(docker, store, id)).await;
        return restored.with_context(|| {
            format!(
                "Docker has lost the image {name} with the id {id}: pull or load it, or create the container \
                 {} yourself, without starting it",
                container_name(container)
            )
        });
    }
    let named = docker.inspect(&format!("/images/{name}/json")).await?.unwrap_or_default();
    Ok(if text(&named["Id"]) == id { name } else { id }.to_owned())
}

/// Connects a container to the recorded networks that it lacks, or that were created again.
async fn reconnect(docker: &Docker, recorded: &Value, current: &Value) -> Result<()> {
    let Some(networks) = recorded["NetworkSettings"]["Networks"].as_object() else { return Ok(()) };
    for (name, endpoint) in networks {
        if is_builtin_network(name) {
            continue;
        }
        let path = format!("/networks/{name}");
        // A worker of Swarm knows an overlay network only while a container uses it.
        let Some(network) = docker.inspect(&path).await? else { continue };
        let present = &current["NetworkSettings"]["Networks"][name.as_str()];
        if !present.is_null() {
            // The id is empty until the first start.
            if text(&present["NetworkID"]).is_empty() || present["NetworkID"] == network["Id"] {
                continue;
            }
            let request = json!({ "Container": current["Id"], "Force": true });
            docker.post(&format!("{path}/disconnect"), &request).await?;
        }
        let request = json!({ "Container": current["Id"], "EndpointConfig": select_endpoint(endpoint) });
        docker.post(&format!("{path}/connect"), &request).await?;
    }
    Ok(())
}

/// Returns the request that creates a container like a recorded one, with the same volumes.
fn create_request(recorded: &Value, image: &str, all: &[Vec<Value>]) -> Value {
    let mut host = recorded["HostConfig"].clone();
    for key in ["NetworkMode", "PidMode", "IpcMode"] {
        let shared = text(&recorded["HostConfig"][key]).strip_prefix("container:");
        if let Some(owner) = all.iter().flatten().find(|other| Some(text(&other["Id"])) == shared) {
            set(&mut host, &[key], json!(format!("container:{}", container_name(owner))));
        }
    }
    // Anonymous volumes, and those of other containers, are mounted by name.
    let mut binds = items(&host["Binds"]).to_vec();
    let mut mounts = items(&host["Mounts"]).to_vec();
    mounts.retain(|mount| mount["Type"] != "volume" || !text(&mount["Source"]).is_empty());
    for mount in items(&recorded["Mounts"]) {
        let path = text(&mount["Destination"]);
        let is_path = |other: &str| other.trim_end_matches('/') == path;
        let is_declared = binds.iter().any(|bind| text(bind).split(':').nth(1).is_some_and(is_path))
            || mounts.iter().any(|other| is_path(text(&other["Target"])));
        let source = text(&mount[if mount["Type"] == "volume" { "Name" } else { "Source" }]);
        if !is_declared && !source.is_empty() {
            binds.push(json!(format!("{source}:{path}:{}", if mount["RW"] == false { "ro" } else { "rw" })));
        }
    }
    set(&mut host, &["Binds"], binds.into());
    set(&mut host, &["Mounts"], mounts.into());
    set(&mut host, &["VolumesFrom"], Value::Null);

    let mut request = recorded["Config"].clone();
    let mode = text(&recorded["HostConfig"]["NetworkMode"]);
    let endpoint = &recorded["NetworkSettings"]["Networks"][mode];
    if !endpoint.is_null() && !is_builtin_network(mode) {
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
fn select_endpoint(endpoint: &Value) -> Value {
    select(endpoint, &["Aliases", "IPAMConfig", "Links", "DriverOpts"])
}

fn select(object: &Value, keys: &[&str]) -> Value {
    Value::Object(keys.iter().map(|key| ((*key).to_owned(), object[*key].clone())).collect::<Map<_, _>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recreated_container_gets_its_anonymous_volumes() {
        let recorded = json!({
            "Config": { "Image": "postgres" },
            "HostConfig": { "Binds": ["named:/named/:rw"], "Mounts": [{ "Type": "volume", "Target": "/own" }] },
            "Mounts": [
                { "Type": "volume", "Name": "named", "Destination": "/named", "RW": true },
                { "Type": "volume", "Name": "abc", "Destination": "/own", "RW": true },
                { "Type": "volume", "Name": "def", "Destination": "/image", "RW": false },
            ],
        });
        let host = &create_request(&recorded, "sha256:1", &[])["HostConfig"];
        assert_eq!(host["Binds"], json!(["named:/named/:rw", "abc:/own:rw", "def:/image:ro"]));
        assert_eq!(host["Mounts"], json!([]));
    }
}
