//! Finds the keys of the user's files that Docker does not record. The running containers cannot confirm
//! them, and an admin applies them, so a container that can write the files could give itself any privilege.

use std::path::Path;

use serde_json::Value;
use wharf_compose::{Loaded, Origin, Project, Service};
use wharf_replicated::access::is_route_label;

use crate::api::{Container, find_value};
use crate::docker;
use crate::document::{entries, is_set};
use crate::draft::Draft;
use crate::model::Host;
use crate::own_files::OwnFiles;
use crate::written;

const HOOKS: [&str; 3] = ["pre_start", "post_start", "pre_stop"];

struct Key {
    /// Its path, such as `web.pre_start`.
    name: String,
    /// True if a written file has it too.
    is_carried: bool,
    /// True if a non-admin user could not add it without a permit.
    needs_permit: bool,
}

/// Returns whether a written file takes a key of a service from the user's files.
pub(crate) fn is_carried(key: &str) -> bool {
    HOOKS.contains(&key) || key.starts_with("x-wharf-")
}

/// Names the keys in the plan, and refuses those that need a permit if a container can have added them.
/// `running` is the written project, whose privileges the stack has already.
pub(crate) fn report(draft: &mut Draft<'_>, own: &OwnFiles, running: &Loaded) {
    let writers = list_writers(draft.context.host, own);
    let confirmed = written::to_document(&running.project).unwrap_or_default();
    let mut keys = Vec::new();
    for (name, service) in &own.loaded.project.services {
        if running.project.services.contains_key(name) {
            // A hook enters its service. A container gains nothing by entering its own.
            let is_entered = draft.stack.privileges.iter().any(|(holder, _)| holder == name)
                && writers
                    .iter()
                    .any(|(writer, _)| draft.project.find_service(writer) != Some(name.as_str()));
            keys.extend(list_service_keys(own, service, &confirmed["services"][name], is_entered));
        }
    }
    keys.extend(list_volume_keys(own, &running.project));

    let guarded = Vec::from_iter(keys.iter().filter(|key| key.needs_permit).map(|key| key.name.as_str()));
    if !guarded.is_empty() {
        let names = guarded.join(", ");
        match writers.first() {
            Some((writer, path)) => draft.refuse(format!(
                "{names} would need a permit, Docker does not confirm it, and the container {} can write {}: \
                 take it out of the files until the project is adopted",
                writer.name(),
                path.display()
            )),
            None => draft.warn(format!("only its files say {names}, which would need a permit: check that")),
        }
    }
    for key in keys {
        if !key.is_carried {
            draft.stack.lost_keys.push(key.name.clone());
        }
        draft.stack.unconfirmed_keys.push(key.name);
    }
}

/// `confirmed` is the service in the written project.
fn list_service_keys(own: &OwnFiles, service: &Service, confirmed: &Value, is_entered: bool) -> Vec<Key> {
    let project = &own.loaded.project;
    let settings = &own.document["services"][&service.name];
    let mut keys = Vec::new();
    let mut add = |key: &str, is_carried: bool, needs_permit: bool| {
        keys.push(Key { name: format!("{}.{key}", service.name), is_carried, needs_permit });
    };
    let hooks = &service.container.hooks;
    for (key, list) in HOOKS.into_iter().zip([&hooks.pre_start, &hooks.post_start, &hooks.pre_stop]) {
        if !list.is_empty() {
            add(key, /* is_carried */ true, is_entered || list.iter().any(|hook| hook.privileged));
        }
    }
    for (key, value) in entries(settings) {
        if key.starts_with("x-wharf-") {
            add(key, /* is_carried */ true, key == "x-wharf-csi");
        } else if ["build", "platform", "pull_policy"].contains(&key.as_str()) && is_set(value) {
            add(key, /* is_carried */ false, /* needs_permit */ false);
        }
    }
    for (key, value) in entries(&settings["deploy"]) {
        let needs_permit = match key.as_str() {
            "replicas" | "resources" | "restart_policy" => continue,
            "labels" => service.deploy.labels.keys().any(|label| is_route_label(label)),
            "placement" => service.deploy.placement.priority > 0,
            _ => false,
        };
        if confirmed["deploy"][key] != *value {
            add(&format!("deploy.{key}"), /* is_carried */ false, needs_permit);
        }
    }
    for (section, uses, declared) in
        [("secrets", &service.secrets, &project.secrets), ("configs", &service.configs, &project.configs)]
    {
        for used in uses {
            // To Docker, one from a file is a bind mount.
            let stored =
                declared.get(&used.source).filter(|stored| !matches!(stored.origin, Origin::File(_)));
            let Some(stored) = stored else { continue };
            let is_external = matches!(stored.origin, Origin::External);
            let is_foreign = !stored.name.starts_with(&format!("{}_", project.name));
            add(&format!("{section}.{}", used.source), !is_external, is_external || is_foreign);
        }
    }
    keys
}

fn list_volume_keys(own: &OwnFiles, running: &Project) -> Vec<Key> {
    let mut keys = Vec::new();
    for (name, volume) in &own.loaded.project.volumes {
        let confirmed = running.volumes.values().find(|other| other.name == volume.name);
        let has_repository = volume.backup.as_ref().is_some_and(|backup| !backup.repository.is_empty());
        for (key, is_present, needs_permit) in [
            ("driver", confirmed.is_some_and(|confirmed| confirmed.plugin() != volume.plugin()), true),
            ("x-cluster-spec", volume.csi.is_some(), true),
            ("x-wharf-backup", volume.backup.is_some(), has_repository),
            ("x-wharf-restore-point", volume.restore_point.is_some(), false),
            ("x-wharf-standby", volume.standby.is_some(), false),
        ] {
            if is_present {
                keys.push(Key { name: format!("volumes.{name}.{key}"), is_carried: false, needs_permit });
            }
        }
    }
    keys
}

/// Returns the containers that can write a file of the project, each with one such file.
fn list_writers<'a>(host: &'a Host, own: &'a OwnFiles) -> Vec<(&'a Container, &'a Path)> {
    let mut writers = Vec::new();
    for container in &host.containers {
        let mut sources = Vec::new();
        for mount in container.mounts.iter().filter(|mount| mount.is_writable) {
            sources.push(mount.source.as_str());
            // A volume can be a directory of the machine.
            sources.extend(
                docker::find_volume(host, &mount.name).map(|found| find_value(&found.options, "device")),
            );
        }
        sources.retain(|source| source.starts_with('/'));
        let written = own.paths.iter().find(|path| sources.iter().any(|source| path.starts_with(source)));
        writers.extend(written.map(|path| (container, path.as_path())));
    }
    writers
}
