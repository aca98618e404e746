//! Reads Docker's JSON. Engines differ in which fields they omit, so an absent field is an empty one.

use serde_json::{Map, Value};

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

/// Returns a string of Docker's JSON, or an empty one for other types.
#[must_use]
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the items of a list in Docker's JSON. Docker writes an empty list as null.
#[must_use]
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

pub(crate) fn texts(value: &Value) -> Vec<&str> {
    items(value).iter().map(text).collect()
}

pub(crate) fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Returns whether a value is neither absent, false, 0 nor empty.
pub(crate) fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_i64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(entries) => !entries.is_empty(),
    }
}

/// Adds an entry if its value [is set](is_set).
pub(crate) fn put(map: &mut Map<String, Value>, key: &str, value: impl Into<Value>) {
    let value = value.into();
    if is_set(&value) {
        map.insert(key.to_owned(), value);
    }
}

pub(crate) fn label<'a>(container: &'a Value, key: &str) -> &'a str {
    text(&container["Config"]["Labels"][key])
}

/// Returns the labels without those that Docker's own tools add.
pub(crate) fn list_own_labels(labels: &Value) -> Map<String, Value> {
    let prefixes = ["com.docker.compose.", "com.docker.volume.anonymous", "desktop.docker.io/"];
    entries(labels)
        .filter(|(key, _)| !prefixes.iter().any(|prefix| key.starts_with(prefix)))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

pub(crate) fn name(container: &Value) -> &str {
    text(&container["Name"]).trim_start_matches('/')
}

/// Returns whether the inspection of a container says that it runs.
#[must_use]
pub fn is_running(container: &Value) -> bool {
    is_set(&container["State"]["Running"])
}

/// Returns whether a text is an id that Docker has generated, with this number of digits.
pub(crate) fn is_id(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the name of the tool if the image is one that manages Docker.
pub(crate) fn find_manager(image_name: &str) -> Option<&'static str> {
    MANAGERS.iter().find(|(part, _)| image_name.contains(part)).map(|(_, tool)| *tool)
}

/// Finds a volume or a network. The result is null if there is none.
pub(crate) fn find_named<'a>(objects: &'a [Value], name: &str) -> &'a Value {
    objects.iter().find(|object| text(&object["Name"]) == name).unwrap_or(&Value::Null)
}

/// Finds the image of a container by its id, because the tag may have moved. The result is null if there is
/// none.
pub(crate) fn find_image<'a>(host: &'a Host, container: &Value) -> &'a Value {
    host.images.iter().find(|image| image["Id"] == container["Image"]).unwrap_or(&Value::Null)
}

/// Finds the container that a namespace's mode such as `container:ID` names.
pub(crate) fn find_namespace_owner<'a>(host: &'a Host, mode: &Value) -> Option<&'a Value> {
    let reference = text(mode).strip_prefix("container:")?.trim_start_matches('/');
    let by_name = host.containers.iter().find(|other| name(other) == reference);
    by_name.or_else(|| host.containers.iter().find(|other| text(&other["Id"]).starts_with(reference)))
}

/// Returns the containers whose namespaces a container uses.
pub(crate) fn list_namespace_owners<'a>(host: &'a Host, container: &Value) -> Vec<&'a Value> {
    let modes = ["NetworkMode", "IpcMode", "PidMode"];
    modes.into_iter().filter_map(|key| find_namespace_owner(host, &container["HostConfig"][key])).collect()
}

/// Returns the names of the volumes that a container mounts.
pub(crate) fn list_volumes(container: &Value) -> Vec<&str> {
    let mounts = items(&container["Mounts"]).iter();
    mounts.filter(|mount| text(&mount["Type"]) == "volume").map(|mount| text(&mount["Name"])).collect()
}

/// Returns a container's endpoints by the name of the network, except in Docker's predefined networks.
pub(crate) fn list_endpoints(container: &Value) -> Vec<(&str, &Value)> {
    entries(&container["NetworkSettings"]["Networks"])
        .map(|(name, endpoint)| (name.as_str(), endpoint))
        .filter(|(name, _)| !["bridge", "host", "none", "ingress"].contains(name))
        .collect()
}

/// Returns the IPv4 subnet of a network.
pub(crate) fn find_subnet(network: &Value) -> Option<&str> {
    let mut subnets = items(&network["IPAM"]["Config"]).iter().map(|config| text(&config["Subnet"]));
    subnets.find(|subnet| subnet.contains('.'))
}

/// Returns whether a container has a fixed address in a network. Other subnets are Docker's choice.
pub(crate) fn has_fixed_address(host: &Host, network: &str) -> bool {
    host.containers.iter().any(|container| {
        is_set(&container["NetworkSettings"]["Networks"][network]["IPAMConfig"]["IPv4Address"])
    })
}

pub(crate) fn is_socket(source: &str) -> bool {
    ["/var/run/docker.sock", "/run/docker.sock"].contains(&source)
}

/// Returns the cgroup namespace that Docker fills in for a container without a choice.
pub(crate) fn find_default_cgroup_mode(host: &Host) -> &'static str {
    if text(&host.info["CgroupVersion"]) == "2" { "private" } else { "host" }
}
