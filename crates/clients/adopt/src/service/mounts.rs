//! Translates a service's mounts, and decides which data is copied and which stays in place.

use std::path::Path;

use serde_json::{Map, Value};
use wharf_model::format_slot_volume_name;

use super::Service;
use crate::api::{Container, Mount, MountPoint, find_value};
use crate::docker;
use crate::document::{put, to_object};
use crate::draft::Draft;
use crate::model::VolumeCopy;
use crate::projects::Project;

pub(super) fn add(draft: &mut Draft<'_>, service: &Service<'_>, settings: &mut Map<String, Value>) {
    let config = &service.container.host_config;
    let tmpfs = config.tmpfs.iter().map(|(target, options)| match options.as_str() {
        "" => target.clone(),
        options => format!("{target}:{options}"),
    });
    put(settings, "tmpfs", Vec::from_iter(tmpfs));
    // Docker's order changes from one inspection to the next.
    let mut mounts = Vec::from_iter(&service.container.mounts);
    mounts.sort_by(|a, b| a.destination.cmp(&b.destination));
    let without_options = Mount::default();
    let mut translated = Vec::new();
    for mount in mounts {
        let (kind, target) = (mount.kind.as_str(), mount.destination.as_str());
        if config.tmpfs.contains_key(target) {
            continue;
        }
        // Only the request has the options of the long syntax.
        let request = config.mounts.iter().find(|request| Path::new(&request.target) == Path::new(target));
        let request = request.unwrap_or(&without_options);
        let mut entry = Map::new();
        let mut options = Map::new();
        match kind {
            "bind" => {
                add_bind(draft, service, mount, &mut entry);
                if mount.propagation != "rprivate" {
                    put(&mut options, "propagation", mount.propagation.as_str());
                }
                let bind = &request.bind_options;
                for (applies, mode) in [
                    (bind.non_recursive, "disabled"),
                    (bind.read_only_non_recursive && !mount.is_writable, "writable"),
                    (bind.read_only_force_recursive && !mount.is_writable, "readonly"),
                ] {
                    if applies {
                        put(&mut options, "recursive", mode);
                    }
                }
            }
            "volume" => {
                put(&mut entry, "source", add_volume(draft, service, mount));
                let has_flag = mount.mode.split(',').any(|flag| flag == "nocopy");
                put(&mut options, "nocopy", has_flag || request.volume_options.no_copy);
                put(&mut options, "subpath", request.volume_options.subpath.as_str());
            }
            "tmpfs" => {
                put(&mut options, "size", request.tmpfs_options.size_bytes);
                put(&mut options, "mode", request.tmpfs_options.format_mode());
            }
            _ => {
                let name = service.name;
                draft.refuse(format!("{name} has a mount of type {kind} at {target}: use a volume instead"));
                continue;
            }
        }
        put(&mut entry, "type", kind);
        put(&mut entry, "target", target);
        put(&mut entry, "read_only", !mount.is_writable);
        put(&mut entry, kind, options);
        translated.push(Value::Object(entry));
    }
    put(settings, "volumes", translated);
}

fn add_bind(
    draft: &mut Draft<'_>,
    service: &Service<'_>,
    mount: &MountPoint,
    entry: &mut Map<String, Value>,
) {
    let (name, source) = (service.name, mount.source.as_str());
    put(entry, "source", source);
    if docker::is_socket(source) {
        draft.warn(format!(
            "{name} mounts Docker's socket. It will reach the whole cluster with your permissions, not Docker"
        ));
        return;
    }
    put(entry, "x-wharf-from", "node");
    let host = draft.context.host;
    let root = Path::new(&host.info.docker_root_dir);
    if let Some(rest) = Path::new(source).strip_prefix(root).ok().filter(|_| root.is_absolute()) {
        if rest.starts_with("volumes") && rest != Path::new("volumes") {
            draft.refuse(format!(
                "{name} mounts {source}, which is in a volume: mount the volume by its name"
            ));
        } else {
            draft.note(format!("{name} mounts {source}, which has nothing of Wharf's containers"));
        }
    }
    keep_in_place(draft, source.to_owned());
}

fn keep_in_place(draft: &mut Draft<'_>, place: String) {
    if !draft.stack.in_place.contains(&place) {
        draft.stack.in_place.push(place);
    }
}

/// Declares a volume, and returns its key. That of an anonymous volume is empty.
fn add_volume(draft: &mut Draft<'_>, service: &Service<'_>, mount: &MountPoint) -> String {
    let context = draft.context;
    let host = context.host;
    let source = mount.name.as_str();
    let Some(volume) = docker::find_volume(host, source) else {
        draft.refuse(format!("Docker does not list the volume {source} of {}: try again", service.name));
        return String::new();
    };
    let is_local = volume.driver == "local";
    let has_data = volume.is_directory();
    let uses = |container: &Container| {
        !context.is_replaced(container) && docker::list_volumes(container).contains(&source)
    };
    let count_users =
        |project: &Project<'_>| project.services.values().flatten().filter(|found| uses(found)).count();
    let is_anonymous = docker::is_id(source, 64);
    if is_anonymous && has_data && context.projects.iter().map(count_users).sum::<usize>() == 1 {
        add_slot_volumes(draft, service, &mount.destination);
        return String::new();
    }
    if is_anonymous && service.replicas.iter().any(|replica| !uses(replica)) {
        draft.refuse(format!(
            "the replicas of {} have different volumes that others use: name them",
            service.name
        ));
    }
    draft.stack.used_volumes.insert(source.to_owned());
    let name = if is_anonymous { format!("anonymous-{source:.12}") } else { source.to_owned() };
    let key = draft.choose_key(&name, "com.docker.compose.volume", |name| {
        docker::find_volume(host, name).map(|found| &found.labels)
    });
    // The project that has created the volume owns it, or else the first one that uses it.
    let users = Vec::from_iter(context.projects.iter().filter(|project| count_users(project) > 0));
    let creator = find_value(&volume.labels, "com.docker.compose.project");
    let owner = users.iter().find(|project| project.name == creator).or(users.first());
    let is_owner = owner.is_some_and(|owner| owner.name == draft.project.name);
    // Nothing creates an external volume that has no data to copy, so the stack has to declare it.
    let is_external = !is_owner || (has_data && draft.find_own_volume(&name).is_some_and(|own| own.external));
    let mut settings = Map::new();
    put(&mut settings, "name", name.as_str());
    put(&mut settings, "external", is_external);
    if !is_external {
        put(&mut settings, "labels", docker::list_own_labels(&volume.labels));
    }
    if is_owner && has_data {
        if !volume.options.is_empty() {
            draft.note(format!("the volume {name} loses its options {:?}", volume.options));
        }
        copy(draft, source, name, is_external);
    } else if is_owner {
        put(&mut settings, "driver_opts", to_object(&volume.options));
        if !is_local {
            let driver = volume.driver.trim_end_matches(":latest");
            put(&mut settings, "driver", driver);
            if !host.plugins.contains(driver) {
                let node = &host.node;
                draft.refuse(format!(
                    "the volume {name} needs the plugin {driver}, which the agent of {node} lacks: run the \
                     plugin as a service of the machine"
                ));
            }
        }
        keep_in_place(draft, format!("the volume {name}"));
    }
    draft.declare("volumes", &key, settings);
    key
}

/// Gives the anonymous volume of each replica the name under which the replica's slot looks for it.
fn add_slot_volumes(draft: &mut Draft<'_>, service: &Service<'_>, target: &str) {
    for (index, replica) in service.replicas.iter().enumerate() {
        for mount in replica.mounts.iter().filter(|mount| mount.destination == target && mount.is_volume()) {
            let slot = (index + 1).to_string();
            let name = format_slot_volume_name(&draft.project.name, service.name, target, &slot);
            draft.stack.used_volumes.insert(mount.name.clone());
            copy(draft, &mount.name, name, /* is_external */ false);
        }
    }
}

fn copy(draft: &mut Draft<'_>, source: &str, name: String, is_external: bool) {
    let host = draft.context.host;
    if draft.stack.volumes.iter().all(|other| other.name != name) {
        let bytes = host.volume_usage.get(source).map_or(0, |usage| usage.bytes);
        let (node, source) = (host.node.clone(), source.to_owned());
        draft.stack.volumes.push(VolumeCopy { node, source, name, bytes, is_external });
    }
}
