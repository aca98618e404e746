//! Finds things in the state of a host's Docker.

use serde_json::{Map, Value};

use crate::api::{Container, Endpoint, Image, Network, Pairs, Volume};
use crate::document::to_object;
use crate::model::Host;

/// Parts of the names of images that manage Docker, with the name of the tool.
const MANAGERS: [(&str, &str); 10] = [
    ("watchtower", "Watchtower"),
    ("portainer/", "Portainer"),
    ("coollabsio/", "Coolify"),
    ("dokploy/", "Dokploy"),
    ("louislam/dockge", "Dockge"),
    ("moghtech/komodo", "Komodo"),
    ("pyouroboros/", "Ouroboros"),
    ("willfarrell/autoheal", "Autoheal"),
    ("containrrr/shepherd", "Shepherd"),
    ("moby/buildkit", "BuildKit"),
];

/// Returns the labels without those that Docker's own tools add.
pub(crate) fn list_own_labels(labels: &Pairs) -> Map<String, Value> {
    let prefixes = ["com.docker.compose.", "com.docker.volume.anonymous", "desktop.docker.io/"];
    to_object(labels.iter().filter(|(key, _)| !prefixes.iter().any(|prefix| key.starts_with(prefix))))
}

/// Returns whether a text is an id that Docker has generated, with this number of digits.
pub(crate) fn is_id(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the name of the tool if the image is one that manages Docker.
pub(crate) fn find_manager(image_name: &str) -> Option<&'static str> {
    MANAGERS.iter().find(|(part, _)| image_name.contains(part)).map(|(_, tool)| *tool)
}

pub(crate) fn find_volume<'a>(host: &'a Host, name: &str) -> Option<&'a Volume> {
    host.volumes.iter().find(|volume| volume.name == name)
}

pub(crate) fn find_network<'a>(host: &'a Host, name: &str) -> Option<&'a Network> {
    host.networks.iter().find(|network| network.name == name)
}

/// Finds the image of a container by its id, because the tag may have moved.
pub(crate) fn find_image<'a>(host: &'a Host, container: &Container) -> Option<&'a Image> {
    let by_id = host.images.iter().find(|image| image.id == container.image);
    by_id.or_else(|| host.images.iter().find(|image| image.is_run_by(container)))
}

/// Finds the container that a namespace's mode such as `container:ID` names.
pub(crate) fn find_namespace_owner<'a>(host: &'a Host, mode: &str) -> Option<&'a Container> {
    let reference = mode.strip_prefix("container:")?.trim_start_matches('/');
    let by_name = host.containers.iter().find(|other| other.name() == reference);
    by_name.or_else(|| host.containers.iter().find(|other| other.id.starts_with(reference)))
}

/// Returns the containers whose namespaces a container uses.
pub(crate) fn list_namespace_owners<'a>(host: &'a Host, container: &Container) -> Vec<&'a Container> {
    let config = &container.host_config;
    let modes = [&config.network_mode, &config.ipc_mode, &config.pid_mode];
    modes.into_iter().filter_map(|mode| find_namespace_owner(host, mode)).collect()
}

/// Returns the names of the volumes that a container mounts.
pub(crate) fn list_volumes(container: &Container) -> Vec<&str> {
    container.mounts.iter().filter(|mount| mount.is_volume()).map(|mount| mount.name.as_str()).collect()
}

/// Returns a container's endpoints by the name of the network, except in Docker's predefined networks.
pub(crate) fn list_endpoints(container: &Container) -> Vec<(&str, &Endpoint)> {
    (container.network_settings.networks.iter())
        .map(|(name, endpoint)| (name.as_str(), endpoint))
        .filter(|(name, _)| !["bridge", "host", "none", "ingress"].contains(name))
        .collect()
}

/// Returns whether a container has a fixed address in a network. Other subnets are Docker's choice.
pub(crate) fn has_fixed_address(host: &Host, network: &str) -> bool {
    let endpoints = host.containers.iter().filter_map(|found| found.network_settings.networks.get(network));
    endpoints.filter_map(|endpoint| endpoint.fixed.as_ref()).any(|fixed| !fixed.ipv4.is_empty())
}

pub(crate) fn is_socket(source: &str) -> bool {
    ["/var/run/docker.sock", "/run/docker.sock"].contains(&source)
}

/// Returns the cgroup namespace that Docker fills in for a container without a choice.
pub(crate) fn find_default_cgroup_mode(host: &Host) -> &'static str {
    if host.info.cgroup_version == "2" { "private" } else { "host" }
}
