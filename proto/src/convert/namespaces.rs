//! Namespaces that a container shares with another service, as in `network_mode: service:db`.
//!
//! The model has separate fields for these references. Messages keep them in the mode fields, as Compose
//! does. So an agent that does not support shared namespaces finds an unknown mode and rejects the container,
//! instead of starting it with its own namespaces.

use super::Invalid;
use crate::{limits, v1};
use std::collections::BTreeMap;
use wharf_model::{Condition, Dependency, NetworkMode, ServiceSpec, SharedNamespaces, keywords::Keyword};

const SERVICE_PREFIX: &str = "service:";

/// Returns the references to services in the container's modes, and removes them: the modes that remain are
/// keywords, which are parsed separately.
pub(super) fn take_service_references(message: &mut v1::ContainerSpec) -> Result<SharedNamespaces, Invalid> {
    let take_service = |field: &str, mode: &mut String| {
        let Some(name) = mode.strip_prefix(SERVICE_PREFIX).map(str::to_owned) else { return Ok(None) };
        limits::check_stored_name(field, &name)?;
        mode.clear();
        Ok(Some(name))
    };
    let network = take_service("network_mode", &mut message.network_mode)?;
    if network.is_some() {
        if !message.networks.is_empty() || !message.ports.is_empty() {
            let reason =
                "a container that uses another one's network cannot have networks or ports of its own";
            return Err(Invalid::new("network_mode", reason));
        }
        // The container gets no network of its own.
        NetworkMode::None.keyword().clone_into(&mut message.network_mode);
    }
    let mut ipc = None;
    let mut pid = None;
    if let Some(isolation) = &mut message.isolation {
        ipc = take_service("ipc", &mut isolation.ipc)?;
        pid = take_service("pid", &mut isolation.pid)?;
        // `pid` can only be a reference to a service, because `pid: host` is sent in the field `host_pid`.
        if !isolation.pid.is_empty() {
            return Err(Invalid::new("pid", format!("{:?} is not {SERVICE_PREFIX}NAME", isolation.pid)));
        }
    }
    Ok(SharedNamespaces { network, ipc, pid })
}

/// Writes the references back where [`take_service_references`] finds them.
pub(super) fn add_service_references(shares: &SharedNamespaces, message: &mut v1::ContainerSpec) {
    let to_mode = |name: &String| format!("{SERVICE_PREFIX}{name}");
    if let Some(name) = &shares.network {
        message.network_mode = to_mode(name);
    }
    if shares.ipc.is_some() || shares.pid.is_some() {
        let isolation = message.isolation.get_or_insert_default();
        if let Some(name) = &shares.ipc {
            isolation.ipc = to_mode(name);
        }
        isolation.pid = shares.pid.as_ref().map(to_mode).unwrap_or_default();
    }
}

/// Makes each service depend on the services whose namespaces it uses. Rejects a service if only one of the
/// two is global, because their tasks would have different slots.
pub(super) fn check_namespaces(services: &mut BTreeMap<String, ServiceSpec>) -> Result<(), Invalid> {
    let is_global: BTreeMap<String, bool> =
        services.iter().map(|(name, service)| (name.clone(), service.mode.is_global())).collect();
    for (name, service) in services {
        // `owner` is a service whose namespace this service joins.
        for owner in service.template.container.shared_namespaces.services() {
            let reject = |reason: String| Err(Invalid::new(format!("services.{name}"), reason));
            match is_global.get(owner) {
                None => {
                    return reject(format!(
                        "uses the namespaces of {owner}, which is not a service of this stack"
                    ));
                }
                Some(is_owner_global) if *is_owner_global != service.mode.is_global() => {
                    return reject(format!("uses the namespaces of {owner}: both or neither must be global"));
                }
                Some(_) => {}
            }
            let started = Dependency { condition: Condition::Started, required: true, restart: false };
            service.depends_on.entry(owner.to_owned()).or_insert(started);
        }
    }
    Ok(())
}
