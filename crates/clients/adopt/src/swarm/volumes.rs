//! Translates the mounts of a service, and finds the data of its volumes.
//!
//! Swarm creates a volume on each node where a task has run, so one name can stand for different data. Wharf
//! has one volume of a name. If several nodes have data, the user chooses, except for a global service, which
//! keeps the data of each node.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde_json::{Value, json};
use wharf_model::format_slot_volume_name;
use wharf_units::{format_bytes, format_duration};

use super::{Draft, Service, Task, placement::list_absent_nodes, prune, settings::keep_nonzero};
use crate::{
    Host, VolumeCopy,
    api::{self, Container, Mount, find_value},
    docker::find_volume,
};

const SLOT: &str = "{{.Task.Slot}}";
/// Placeholder for the name of a node in Wharf.
const NODE: &str = "{{.Node.Hostname}}";
/// Sources of bind mounts that each node has, and that hold no data of the service.
const SYSTEM_PATHS: [&str; 6] =
    ["/var/run/docker.sock", "/run/docker.sock", "/etc/localtime", "/etc/timezone", "/proc", "/sys"];

/// Mounts of a service.
#[derive(Default)]
pub(super) struct Mounts {
    /// Its key `volumes`.
    pub(super) entries: Vec<Value>,
    /// True if it uses files of its nodes.
    pub(super) has_binds: bool,
    /// Nodes with volumes that all its tasks need.
    pub(super) homes: BTreeSet<String>,
    /// Nodes with the volumes of single slots.
    slot_homes: BTreeSet<String>,
}

pub(super) fn translate(draft: &mut Draft<'_>, service: &Service<'_>) -> Mounts {
    let mut mounts = Mounts::default();
    let declared = &service.container().mounts;
    for mount in declared {
        let (source, target) = (mount.source.as_str(), mount.target.as_str());
        let mut entry = json!({"type": mount.kind, "target": target, "read_only": mount.read_only});
        match mount.kind.as_str() {
            "" | "bind" => {
                add_bind(draft, service, mount, &mut entry);
                mounts.has_binds |= !SYSTEM_PATHS.contains(&source);
            }
            "tmpfs" => {
                let options = &mount.tmpfs_options;
                let size = keep_nonzero(options.size_bytes);
                entry["tmpfs"] = prune(json!({"size": size, "mode": options.format_mode()}));
            }
            "volume" => {
                let options = &mount.volume_options;
                entry["volume"] = prune(json!({"nocopy": options.no_copy, "subpath": options.subpath}));
                entry["source"] = if source.is_empty() {
                    take_anonymous(draft, service, target).into()
                } else {
                    take_named(draft, service, mount, &mut mounts).into()
                };
            }
            other => draft.refuse(format!(
                "{} has a mount of the type {other} at {target}; move it by hand",
                service.full_name()
            )),
        }
        mounts.entries.push(prune(entry));
    }
    // The volumes of the image are not in the spec.
    for mount in service.tasks.first().map(|task| task.container.mounts.as_slice()).unwrap_or_default() {
        let target = mount.destination.as_str();
        if mount.is_volume() && !declared.iter().any(|other| is_at(&other.target, target)) {
            let source = take_anonymous(draft, service, target);
            mounts.entries.push(json!({"type": "volume", "source": source, "target": target}));
        }
    }
    mounts
}

/// Lets the service that was added last return to the node from which its volumes are copied. Swarm can bind
/// only a whole service to a node, and elsewhere a task would start on empty or old data.
pub(super) fn check_way_back(draft: &mut Draft<'_>, service: &Service<'_>, mounts: &Mounts) {
    let (survey, name) = (draft.survey, service.full_name());
    let mut nodes = BTreeSet::from_iter(mounts.homes.union(&mounts.slot_homes).map(String::as_str));
    let of_tasks = BTreeSet::from_iter(service.tasks.iter().map(|task| task.host.node.as_str()));
    if !list_anonymous(service).is_empty() || (mounts.has_binds && !nodes.is_empty()) {
        nodes.extend(of_tasks.iter().copied());
    }
    match Vec::from_iter(nodes).as_slice() {
        [] if mounts.has_binds && of_tasks.len() > 1 && service.replicas().is_some() => {
            if let Some(other) = super::placement::find_unused_node(draft, service) {
                draft.refuse(format!(
                    "{name} uses files of its nodes, and after a return Swarm could start a task on {other}, \
                     with other files; give it a constraint that allows only the nodes of its tasks"
                ));
            }
        }
        [] => {}
        [only] => {
            let host = survey.hosts.iter().find(|host| host.node == *only);
            if let (Some(host), Some(added)) = (host, draft.stack.swarm_services.last_mut()) {
                added.home.clone_from(&host.info.swarm.node_id);
            }
        }
        several => draft.refuse(format!(
            "{name} has data on {}, and after a return Swarm could start its tasks on the wrong nodes; bring the \
             data to one node, or give each node a service of its own",
            several.join(" and ")
        )),
    }
}

/// Returns Swarm's id of the node that has all tasks of a replicated service, if they have data there.
pub(super) fn find_home<'a>(service: &Service<'a>) -> Option<&'a str> {
    let first = service.tasks.first().filter(|_| service.replicas().is_some())?;
    let has_data = first.container.mounts.iter().any(|mount| {
        mount.is_volume() || (mount.is_bind() && !SYSTEM_PATHS.contains(&mount.source.as_str()))
    });
    let is_only_node = service.tasks.iter().all(|task| task.host.node == first.host.node);
    (has_data && is_only_node).then_some(first.host.info.swarm.node_id.as_str())
}

/// Returns the anonymous volumes of a service with one task, by their paths.
pub(super) fn list_anonymous(service: &Service<'_>) -> BTreeMap<String, String> {
    let ([task], Some(1)) = (service.tasks.as_slice(), service.replicas()) else { return BTreeMap::new() };
    let declared = &service.container().mounts;
    let mut volumes = BTreeMap::new();
    for mount in task.container.mounts.iter().filter(|mount| mount.is_volume()) {
        let path = mount.destination.as_str();
        if !declared.iter().any(|other| is_at(&other.target, path) && !other.source.is_empty()) {
            volumes.insert(path.to_owned(), mount.name.clone());
        }
    }
    volumes
}

fn is_at(path: &str, target: &str) -> bool {
    path.trim_end_matches('/') == target.trim_end_matches('/')
}

fn add_bind(draft: &mut Draft<'_>, service: &Service<'_>, mount: &Mount, entry: &mut Value) {
    let source = mount.source.as_str();
    let options = &mount.bind_options;
    entry["type"] = "bind".into();
    entry["source"] = source.into();
    entry["x-wharf-from"] = "node".into();
    entry["bind"] = prune(json!({
        "propagation": options.propagation,
        "recursive": options.non_recursive.then_some("disabled"),
    }));
    let root = draft.manager.info.docker_root_dir.as_str();
    if source.ends_with("/docker.sock") {
        draft.warn(format!("{} reaches the cluster through {source}, with your permissions", service.name));
    } else if !root.is_empty() && source.starts_with(&format!("{root}/volumes/")) {
        draft.refuse(format!(
            "{} mounts {source}, which would stay Docker's copy; mount the volume by its name",
            service.full_name()
        ));
    } else if !SYSTEM_PATHS.contains(&source) {
        keep_in_place(draft, source);
    }
}

fn keep_in_place(draft: &mut Draft<'_>, place: &str) {
    if !draft.stack.in_place.iter().any(|other| other == place) {
        draft.stack.in_place.push(place.to_owned());
    }
}

/// Returns the name of the volume that a task has at a path.
fn find_mounted<'a>(task: &Task<'a>, target: &str) -> Option<&'a str> {
    let mount = task.container.mounts.iter().find(|mount| is_at(&mount.destination, target))?;
    mount.is_volume().then_some(mount.name.as_str())
}

fn mounts_volume(container: &Container, name: &str) -> bool {
    container.mounts.iter().any(|mount| mount.name == name)
}

fn is_in_use(host: &Host, name: &str) -> bool {
    host.containers.iter().any(|container| container.is_running() && mounts_volume(container, name))
}

fn count_bytes(host: &Host, name: &str) -> u64 {
    host.volume_usage.get(name).map_or(0, |usage| usage.bytes)
}

fn copy(draft: &mut Draft<'_>, host: &Host, source: &str, name: String, is_external: bool) {
    let bytes = count_bytes(host, source);
    let copy = VolumeCopy { node: host.node.clone(), source: source.to_owned(), name, bytes, is_external };
    draft.stack.used_volumes.insert(source.to_owned());
    if !draft.stack.volumes.contains(&copy) {
        draft.stack.volumes.push(copy);
    }
}

/// Gives the anonymous volumes of all tasks at a path a name, and returns its key.
fn take_anonymous(draft: &mut Draft<'_>, service: &Service<'_>, target: &str) -> String {
    let stack = draft.stack.name.clone();
    let name = |slot: &str| format_slot_volume_name(&stack, &service.name, target, slot);
    let replicas = service.replicas();
    if replicas != Some(1) && !service.tasks.is_empty() {
        draft.warn(format!(
            "after a return to Swarm, the new tasks of {} find {target} empty, as after each of its updates",
            service.name
        ));
    }
    // Swarm's slots can have gaps, but Wharf's begin with 1.
    for (task, slot) in service.tasks.iter().zip(1_u64..) {
        let Some(source) = find_mounted(task, target) else { continue };
        let slot = if replicas.is_some() { slot.to_string() } else { task.host.node.clone() };
        copy(draft, task.host, source, name(&slot), /* is_external */ false);
    }
    let name = name(if replicas.is_some() { SLOT } else { NODE });
    // The name may be too long for a key.
    let key = format!("{}_{}", service.name, target.rsplit('/').find(|part| !part.is_empty()).unwrap_or(""));
    draft.declare("volumes", &key, json!({"name": name}))
}

/// Declares the volume of a mount, and returns its key.
fn take_named(draft: &mut Draft<'_>, service: &Service<'_>, mount: &Mount, mounts: &mut Mounts) -> String {
    let name = mount.source.replace("{{ ", "{{").replace(" }}", "}}");
    let name = name.replace("{{.Service.Name}}", service.full_name());
    if name.contains("{{") {
        return take_of_slots(draft, service, mount, &name, mounts);
    }
    draft.stack.used_volumes.insert(name.clone());
    let survey = draft.survey;
    // Docker ignores the options of a mount if the volume exists.
    let of_tasks = service.tasks.iter().find_map(|task| find_volume(task.host, &name));
    let existing = of_tasks.or_else(|| survey.hosts.iter().find_map(|host| find_volume(host, &name)));
    let config = &mount.volume_options.driver_config;
    let (driver, options) = match existing {
        Some(volume) => (volume.driver.as_str(), &volume.options),
        None => (config.name.as_str(), &config.options),
    };
    let is_plugin = !matches!(driver, "" | "local");
    let names_volume = |other: &api::Service| {
        other.spec.task_template.container_spec.mounts.iter().any(|mount| mount.source == name)
    };
    let is_shared = draft.has_other_user(names_volume, |container| mounts_volume(container, &name));
    if is_plugin || options.contains_key("device") {
        let driver = driver.trim_end_matches(":latest");
        let lacking = service.tasks.iter().find(|task| is_plugin && !task.host.plugins.contains(driver));
        if let Some(task) = lacking {
            draft.refuse(format!(
                "the volume {name} needs the plugin {driver}, which the agent of {} lacks; install it there",
                task.host.node
            ));
        }
        // A directory or a disk exists only on its node, unlike a share.
        let device = find_value(options, "device");
        mounts.has_binds |= !is_plugin && device.starts_with('/') && !device.starts_with("//");
        keep_in_place(draft, options.get("device").unwrap_or(&name));
        // The name is the plugin's handle. For a device it means nothing, and two stacks cannot own one name.
        let own_name =
            if is_shared && !is_plugin { format!("{}_{name}", draft.stack.name) } else { name.clone() };
        let declaration =
            json!({"name": own_name, "driver": is_plugin.then_some(driver), "driver_opts": options});
        return draft.declare("volumes", &name, prune(declaration));
    }
    let holders = list_holders(draft, &name);
    let mut users = draft.manager.services.iter().filter(|other| names_volume(other));
    let is_per_node = !is_shared && users.all(|other| other.spec.mode.global.is_some());
    if is_per_node && holders.len() > 1 {
        for host in holders {
            copy(draft, host, &name, format!("{name}-{}", host.node), /* is_external */ false);
        }
        return draft.declare("volumes", &name, json!({"name": format!("{name}-{NODE}")}));
    }
    let home = take_chosen(draft, &name, is_shared);
    // An external volume must exist, and only a copy creates it.
    let declaration = json!({"name": name, "external": is_shared && home.is_some()});
    mounts.homes.extend(home.filter(|_| service.replicas().is_some()));
    draft.declare("volumes", &name, prune(declaration))
}

/// Declares a volume whose name has a placeholder, and returns its key.
fn take_of_slots(
    draft: &mut Draft<'_>,
    service: &Service<'_>,
    mount: &Mount,
    name: &str,
    mounts: &mut Mounts,
) -> String {
    let replicas = service.replicas().unwrap_or(0);
    let driver = &mount.volume_options.driver_config;
    let has_options = !driver.options.is_empty() || !matches!(driver.name.as_str(), "" | "local");
    let has_gaps = service.tasks.iter().any(|task| task.slot.is_none_or(|slot| slot > replicas));
    if has_options || has_gaps || name.replace(SLOT, "").contains("{{") {
        draft.refuse(format!(
            "the tasks of {} would not find their data in {name}; only local volumes with {SLOT} for the \
             slots 1 to {replicas} can move",
            service.full_name()
        ));
    } else {
        // The volumes of higher slots come along too, for the time when the service grows again.
        let (start, end) = name.split_once(SLOT).unwrap_or((name, ""));
        let survey = draft.survey;
        let all = survey.hosts.iter().flat_map(|host| &host.volumes).map(|volume| volume.name.as_str());
        let is_of_slot = |other: &&str| {
            let slot = other.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
            slot.is_some_and(|slot| slot.parse::<u32>().is_ok())
        };
        for volume in all.filter(is_of_slot).collect::<BTreeSet<_>>() {
            let home = take_chosen(draft, volume, /* is_external */ false);
            let is_used = (1..=replicas).any(|slot| name.replace(SLOT, &slot.to_string()) == volume);
            mounts.slot_homes.extend(home.filter(|_| is_used));
        }
    }
    draft.declare("volumes", &name.replace(SLOT, "slot"), json!({"name": name}))
}

/// Returns the nodes on which a volume has data, or may get some at any time.
fn list_holders<'a>(draft: &Draft<'a>, name: &str) -> Vec<&'a Host> {
    let hosts = draft.survey.hosts.iter().filter(|host| find_volume(host, name).is_some());
    hosts.filter(|host| count_bytes(host, name) > 0 || is_in_use(host, name)).collect()
}

/// Copies a volume from the only node with data, or from the chosen one. Returns that node.
fn take_chosen(draft: &mut Draft<'_>, name: &str, is_external: bool) -> Option<String> {
    let holders = list_holders(draft, name);
    let choice = draft.choices.volumes.get(name).cloned();
    let chosen = match (&choice, holders.as_slice()) {
        (Some(node), _) => holders.iter().copied().find(|host| host.node == *node),
        (None, [only]) => Some(*only),
        (None, _) => None,
    };
    let newest = holders.iter().filter_map(|host| host.volume_usage.get(name)?.last_write).max();
    let describe = |host: &&Host| {
        let written = host.volume_usage.get(name).and_then(|usage| usage.last_write);
        let age = match newest.zip(written).map(|(newest, written)| newest.abs_diff(written)) {
            Some(0) => ", written last".to_owned(),
            Some(age) => format!(", written {} earlier", format_duration(Duration::from_secs(age))),
            None => String::new(),
        };
        let usage = if is_in_use(host, name) { ", in use" } else { "" };
        format!("{} ({}{usage}{age})", host.node, format_bytes(count_bytes(host, name)))
    };
    let places = holders.iter().map(describe).collect::<Vec<_>>().join(" and ");
    let absent = list_absent_nodes(draft);
    let Some(host) = chosen else {
        if !holders.is_empty() {
            draft.refuse(format!("the volume {name} has data on {places}; choose with --volume {name}=NODE"));
        } else if !absent.is_empty() {
            let absent = absent.join(" or ");
            draft.refuse(format!("the data of the volume {name} may be on {absent}; add these machines"));
        }
        return None;
    };
    if holders.len() > 1 {
        draft.warn(format!("the volume {name} has data on {places}; only that of {} moves", host.node));
    }
    if !absent.is_empty() {
        draft.warn(format!("data that the volume {name} has on {} stays there", absent.join(" or ")));
    }
    copy(draft, host, name, name.to_owned(), is_external);
    Some(host.node.clone())
}
