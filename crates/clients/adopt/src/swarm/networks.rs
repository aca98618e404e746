//! Translates the networks of a service. A network that only its stack uses stays the stack's own.

use serde_json::{Value, json};

use super::{Draft, NAMESPACE, Service, name_stack, prune};
use crate::api::{Attachment, Network, find_value};

fn find_network<'a>(draft: &Draft<'a>, attachment: &Attachment) -> Option<&'a Network> {
    let target = attachment.target.as_str();
    draft.manager.networks.iter().find(|network| network.id == target || network.name == target)
}

fn is_predefined(name: &str) -> bool {
    matches!(name, "host" | "bridge" | "none" | "ingress")
}

/// Records the networks that a service uses in Docker.
pub(super) fn note_used(draft: &mut Draft<'_>, service: &Service<'_>) {
    for attachment in service.model.list_attachments() {
        let name = find_network(draft, attachment).map(|network| network.name.as_str());
        draft.stack.used_networks.extend(name.filter(|name| !is_predefined(name)).map(str::to_owned));
    }
}

/// Adds the networks of a service to its definition, and declares them.
pub(super) fn attach(draft: &mut Draft<'_>, service: &Service<'_>, definition: &mut Value) {
    note_used(draft, service);
    for attachment in service.model.list_attachments() {
        let network = find_network(draft, attachment);
        // Docker does not list the ids under which a swarm knows `host` and `bridge`.
        let mode = service.tasks.first().map(|task| task.container.host_config.network_mode.as_str());
        match (network, network.map(|network| network.name.as_str()).or(mode)) {
            (_, Some("host")) => definition["network_mode"] = "host".into(),
            (_, Some(name)) if is_predefined(name) => {}
            (Some(network), _) => {
                let mut aliases = Vec::from_iter(attachment.aliases.iter().map(String::as_str));
                aliases.push(service.full_name());
                aliases.retain(|alias| *alias != service.name);
                aliases.dedup();
                let key = declare(draft, network);
                definition["networks"][&key] = prune(json!({"aliases": aliases}));
            }
            (None, _) => draft.refuse(format!(
                "{} uses the network {}, which Docker does not list; start a task of the service",
                service.full_name(),
                attachment.target
            )),
        }
    }
}

fn declare(draft: &mut Draft<'_>, network: &Network) -> String {
    let name = network.name.as_str();
    if network.driver != "overlay" && network.driver != "bridge" {
        draft.refuse(format!(
            "the network {name} has the driver {}; move its services by hand",
            network.driver
        ));
    }
    let is_shared = draft.has_other_user(
        |service| service.list_attachments().iter().any(|entry| entry.target == network.id),
        |container| container.network_settings.networks.contains_key(name),
    );
    let is_encrypted = network.options.get("encrypted").is_some_and(|value| *value != "false");
    if is_shared || name_stack(find_value(&network.labels, NAMESPACE)) != draft.stack.name {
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
        "driver": network.driver,
        "internal": network.internal,
        "attachable": network.attachable,
        "enable_ipv6": network.enable_ipv6,
        "driver_opts": is_encrypted.then(|| json!({"encrypted": "true"})),
    });
    draft.declare("networks", name, prune(declaration))
}
