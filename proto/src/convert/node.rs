//! Converts the descriptions of nodes that agents send, and checks their lengths.

use super::keywords::parse_keyword;
use super::{Invalid, check_labels, device};
use crate::{limits, v1};
use wharf_model::{
    ClosedPorts, NodeDescription, Platform, PortRange, Protocol, Reservation, keywords::Keyword,
};

impl From<&ClosedPorts> for v1::ClosedPorts {
    fn from(closed: &ClosedPorts) -> Self {
        let ports = v1::PortRange { first: closed.ports.first.into(), last: closed.ports.last.into() };
        v1::ClosedPorts {
            ports: Some(ports),
            is_udp: closed.protocol == Protocol::Udp,
            is_denied: closed.is_denied,
        }
    }
}

fn read_closed_ports(message: &v1::ClosedPorts) -> Option<ClosedPorts> {
    let range = message.ports.as_ref()?;
    let ports = PortRange { first: range.first.try_into().ok()?, last: range.last.try_into().ok()? };
    let protocol = if message.is_udp { Protocol::Udp } else { Protocol::Tcp };
    Some(ClosedPorts { protocol, ports, is_denied: message.is_denied })
}

impl TryFrom<v1::NodeDescription> for NodeDescription {
    type Error = Invalid;

    fn try_from(message: v1::NodeDescription) -> Result<Self, Invalid> {
        let platform = message.platform.map(Platform::from).unwrap_or_default();
        for (field, value) in [
            ("platform.os", &platform.os),
            ("platform.architecture", &platform.architecture),
            ("hostname", &message.hostname),
            ("address", &message.address),
            ("kernel", &message.kernel),
            ("version", &message.version),
            ("wireguard_key", &message.wireguard_key),
        ] {
            if value.len() > 255 {
                return Err(Invalid::new(field, "is longer than 255 characters"));
            }
        }
        // `trouble` is the reason why the node cannot run new tasks at present, such as a full disk.
        limits::check_text("trouble", &message.trouble)?;
        limits::check_text("translated_address", &message.translated_address)?;
        limits::check_text("boot_id", &message.boot_id)?;
        limits::check_texts("runtimes", message.runtimes.iter())?;
        limits::check_texts("conf_lists", message.conf_lists.iter())?;
        limits::check_texts("addresses", message.addresses.iter())?;
        limits::check_texts("taken_ports", message.taken_ports.iter())?;
        limits::check_texts("unreached_nodes", message.unreached_nodes.iter())?;
        limits::check_texts("routed_subnets", message.routed_subnets.iter())?;
        limits::check_texts("limitations", message.limitations.keys())?;
        limits::check_texts("limitations", message.limitations.values())?;
        limits::check_texts("missing_programs", message.missing_programs.iter())?;
        limits::check_texts("working_tunnels", message.working_tunnels.iter())?;
        limits::check_count("closed_ports", message.closed_ports.len())?;
        check_labels(&message.labels)?;
        limits::check_texts("volume_plugins", message.volume_plugins.keys())?;
        limits::check_count("csi_plugins", message.csi_plugins.len())?;
        let plugins = message.volume_plugins.into_iter();
        let plugins = plugins.map(|(name, scope)| Ok((name, parse_keyword("volume_plugins", &scope)?)));
        Ok(NodeDescription {
            cgroups: parse_keyword("cgroups", &message.cgroups)?,
            hostname: message.hostname,
            address: message.address,
            platform,
            kernel: message.kernel,
            nano_cpus: message.nano_cpus,
            memory: message.memory,
            system_reserve: message.system_reserve.unwrap_or_default().into(),
            runtimes: message.runtimes,
            labels: message.labels,
            version: message.version,
            wireguard_key: message.wireguard_key,
            conf_lists: message.conf_lists,
            trouble: message.trouble,
            // An unknown cause becomes `None`. Likewise, unparsable entries of `unreached_nodes` and
            // `routed_subnets` are dropped, and do not invalidate the description.
            trouble_cause: Keyword::from_keyword(&message.trouble_cause),
            addresses: message.addresses,
            devices: device::convert_node_devices(message.devices)?,
            host_network_only: message.host_network_only,
            shutting_down: message.shutting_down,
            taken_ports: message.taken_ports,
            address_lost: message.address_lost,
            translated_address: message.translated_address,
            unreached_nodes: message.unreached_nodes.iter().filter_map(|id| id.parse().ok()).collect(),
            has_project_files: message.has_project_files,
            runs_pre_start: message.runs_pre_start,
            keeps_points: message.keeps_points,
            limits_sources: message.limits_sources,
            has_directories: message.has_directories,
            keeps_standbys: message.keeps_standbys,
            boot_id: message.boot_id,
            routed_subnets: message.routed_subnets.iter().filter_map(|text| text.parse().ok()).collect(),
            limitations: message.limitations,
            missing_programs: message.missing_programs,
            disk_stamp: message.disk_stamp,
            is_in_vpn: message.is_in_vpn,
            takes_host_routes: message.takes_host_routes,
            working_tunnels: message.working_tunnels.iter().filter_map(|id| id.parse().ok()).collect(),
            closed_ports: message.closed_ports.iter().filter_map(read_closed_ports).collect(),
            csi_plugins: message.csi_plugins.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            volume_plugins: plugins.collect::<Result<_, Invalid>>()?,
        })
    }
}

impl From<&NodeDescription> for v1::NodeDescription {
    fn from(node: &NodeDescription) -> Self {
        v1::NodeDescription {
            hostname: node.hostname.clone(),
            address: node.address.clone(),
            platform: Some((&node.platform).into()),
            kernel: node.kernel.clone(),
            nano_cpus: node.nano_cpus,
            memory: node.memory,
            system_reserve: (node.system_reserve != Reservation::default())
                .then(|| node.system_reserve.into()),
            cgroups: node.cgroups.keyword().to_owned(),
            runtimes: node.runtimes.clone(),
            labels: node.labels.clone(),
            version: node.version.clone(),
            wireguard_key: node.wireguard_key.clone(),
            conf_lists: node.conf_lists.clone(),
            trouble: node.trouble.clone(),
            trouble_cause: node.trouble_cause.map(|cause| cause.to_string()).unwrap_or_default(),
            addresses: node.addresses.clone(),
            devices: node.devices.iter().map(v1::NodeDevice::from).collect(),
            host_network_only: node.host_network_only,
            shutting_down: node.shutting_down,
            taken_ports: node.taken_ports.clone(),
            address_lost: node.address_lost,
            translated_address: node.translated_address.clone(),
            unreached_nodes: node.unreached_nodes.iter().map(ToString::to_string).collect(),
            has_project_files: node.has_project_files,
            runs_pre_start: node.runs_pre_start,
            keeps_points: node.keeps_points,
            limits_sources: node.limits_sources,
            has_directories: node.has_directories,
            keeps_standbys: node.keeps_standbys,
            boot_id: node.boot_id.clone(),
            routed_subnets: node.routed_subnets.iter().map(ToString::to_string).collect(),
            limitations: node.limitations.clone(),
            missing_programs: node.missing_programs.clone(),
            disk_stamp: node.disk_stamp,
            is_in_vpn: node.is_in_vpn,
            takes_host_routes: node.takes_host_routes,
            working_tunnels: node.working_tunnels.iter().map(ToString::to_string).collect(),
            closed_ports: node.closed_ports.iter().map(Into::into).collect(),
            csi_plugins: node.csi_plugins.iter().map(Into::into).collect(),
            volume_plugins: node
                .volume_plugins
                .iter()
                .map(|(name, scope)| (name.clone(), scope.to_string()))
                .collect(),
        }
    }
}

impl From<v1::Platform> for Platform {
    fn from(message: v1::Platform) -> Self {
        Platform { os: message.os, architecture: message.architecture }
    }
}

impl From<&Platform> for v1::Platform {
    fn from(platform: &Platform) -> Self {
        v1::Platform { os: platform.os.clone(), architecture: platform.architecture.clone() }
    }
}
