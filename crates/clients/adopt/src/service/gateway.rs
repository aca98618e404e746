//! Keeps the connections that pass the gateway of one of Docker's networks.
//!
//! A port at the gateway of the default bridge keeps that address, because clients have it in files that no
//! plan sees. But `host-gateway` means another address on Wharf, so it is replaced if such ports exist.

use serde_json::{Map, Value};

use super::Service;
use crate::api::Network;
use crate::connections::{HOST_GATEWAY, uses_host_gateway};
use crate::draft::Draft;

/// Changes the `extra_hosts` in a service's `settings`, and checks its ports.
pub(super) fn adapt(draft: &mut Draft<'_>, service: &Service<'_>, settings: &mut Map<String, Value>) {
    let (host, name) = (draft.context.host, service.name);
    for binding in service.container.host_config.port_bindings.values().flatten() {
        let (address, port) = (&binding.host_ip, &binding.host_port);
        let has_address =
            |network: &&Network| network.find_gateway().is_some_and(|it| it.to_string() == *address);
        match host.networks.iter().find(has_address).map(|network| network.name.as_str()) {
            None => {}
            Some("bridge") => draft.warn(format!(
                "{name} publishes {address}:{port}, an address of Docker's bridge: before you remove Docker, \
                 give its clients a network in common with it instead"
            )),
            Some(network) => draft.refuse(format!(
                "{name} publishes {address}:{port}, an address that goes with Docker's network {network}: \
                 publish the port at another address, or give its clients a network in common with it"
            )),
        }
    }
    let bridge = host.networks.iter().find(|network| network.name == "bridge");
    let Some(address) = bridge.and_then(Network::find_gateway) else { return };
    if !uses_host_gateway(service.container) || host.surroundings.gateway_ports.is_empty() {
        return;
    }
    for entry in settings.get_mut("extra_hosts").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(start) = entry.as_str().and_then(|text| text.strip_suffix(HOST_GATEWAY)) {
            *entry = format!("{start}{address}").into();
        }
    }
    draft.tied_services.insert(name.to_owned());
    let ports = Vec::from_iter(host.surroundings.gateway_ports.iter().map(u16::to_string)).join(", ");
    draft.warn(format!(
        "{name} gets {address} in place of host-gateway, which is another address on Wharf, because these \
         ports are open only there: {ports}; the address goes when you remove Docker"
    ));
}
