//! Translates the networks of a service. A network that only its stack uses stays the stack's own.

use serde_json::{Value, json};

use super::{Draft, NAMESPACE, Service, list_attachments, name_stack, prune};
use crate::docker::{text, texts};

fn find_network<'a>(draft: &Draft<'a>, attachment: &Value) -> Option<&'a Value> {
    let target = text(&attachment["Target"]);
    draft.manager.networks.iter().find(|network| network["Id"] == target || network["Name"] == target)
}

fn is_predefined(name: &str) -> bool {
    matches!(name, "host" | "bridge" | "none" | "ingress")
}

/// Records the networks that a service uses in Docker.
pub(super) fn note_used(draft: &mut Draft<'_>, service: &Service<'_>) {
    for attachment in list_attachments(service.json) {
        let name = find_network(draft, attachment).map(|network| text(&network["Name"]));
        draft.stack.used_networks.extend(name.filter(|name| !is_predefined(name)).map(str::to_owned));
    }
}

/// Adds the networks of a service to its definition, and declares them.
pub(super) fn attach(draft: &mut Draft<'_>, service: &Service<'_>, definition: &mut Value) {
    note_used(draft, service);
    for attachment in list_attachments(service.json) {
        let network = find_network(draft, attachment);
        // Docker does not list the ids under which a swarm knows `host` and `bridge`.
        let mode = service.tasks.first().map(|task| text(&task.container["HostConfig"]["NetworkMode"]));
        match (network, network.map(|network| text(&network["Name"])).or(mode)) {
            (_, Some("host")) => definition["network_mode"] = "host".into(),
            (_, Some(name)) if is_predefined(name) => {}
            (Some(network), _) => {
                let mut aliases = texts(&attachment["Aliases"]);
                aliases.push(service.full_name());
                aliases.retain(|alias| *alias != service.name);
                aliases.dedup();
                let key = declare(draft, network);
                definition["networks"][&key] = prune(json!({"aliases": aliases}));
            }
            (None, _) => draft.refuse(format!(
                "{} uses the network {}, which Docker does not list; start a task of the service",
                service.full_name(),
                text(&attachment["Target"])
            )),
        }
    }
}

fn declare(draft: &mut Draft<'_>, network: &Value) -> String {
    let name = text(&network["Name"]);
    if network["Driver"] != "overlay" && network["Driver"] != "bridge" {
        draft.refuse(format!(
            "the network {name} has the driver {}; move its services by hand",
            text(&network["Driver"])
        ));
    }
    let is_shared = draft.has_other_user(
        |service| list_attachments(service).iter().any(|entry| entry["Target"] == network["Id"]),
        |container| container["NetworkSettings"]["Networks"].get(name).is_some(),
    );
    let is_encrypted = network["Options"].get("encrypted").is_some_and(|value| *value != "false");
    if is_shared || name_stack(text(&network["Labels"][NAMESPACE])) != draft.stack.name {
        if is_encrypted {
            draft.note(format!(
                "the network {name} is encrypted only if you first create it so, with wharf network create"
            ));
        }
        draft.stack.external_networks.insert(name.to_owned());
        return draft.declare("networks", name, json!({"name": name, "external": true}));
    }
    let declaration = json!({
        "name": name,
        "driver": network["Driver"],
        "internal": network["Internal"],
        "attachable": network["Attachable"],
        "enable_ipv6": network["EnableIPv6"],
        "driver_opts": is_encrypted.then(|| json!({"encrypted": "true"})),
    });
    draft.declare("networks", name, prune(declaration))
}
