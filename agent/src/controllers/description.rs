//! Describes this node to the controllers, and keeps the description up to date while the agent runs.
//!
//! The description is the value of a `watch` channel. Each `update_*` function is a background loop that
//! maintains some of its fields, and `session/connected.rs` sends every change to the leader.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use wharf_image::Platform;
use wharf_model::{FIREWALL_TOPIC, ids::NodeId};
use wharf_proto::v1::{self, NodeDescription};
use wharf_runtime::host::HostFacts;

use crate::controllers::csi_plugins::update_csi_plugins;
use crate::controllers::limitations::set_limitation;
use crate::controllers::trouble::update_trouble;
use crate::host::cdi;
use crate::network::cni::PluginLists;
use crate::network::floating::FloatingAddress;
use crate::network::ports::{NodePort, protocol_name};
use crate::network::router::Router;
use crate::settings::Settings;
use crate::store::Store;
use crate::volumes::plugins::PluginList;
use crate::worker::Worker;

/// Interval at which the node's addresses, CNI configurations and devices are read.
const READ_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which volume plugins are looked for. Users create volumes right after they have started a
/// plugin.
const PLUGIN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of addresses of the machine that are reported.
const MAX_ADDRESSES: usize = 32;
/// Maximum number of ports of other programs that are reported.
const MAX_TAKEN_PORTS: usize = 100;
/// Maximum number of ranges of ports that are reported as closed by the firewall.
const MAX_CLOSED_RANGES: usize = 512;
/// Maximum number of nodes that are reported as out of reach.
const MAX_UNREACHED_NODES: usize = 20;
/// Memory that is kept for the system, unless that is more than a quarter of the machine's.
const DEFAULT_SYSTEM_MEMORY: u64 = 256 << 20;

/// Describes this node as far as it is known before the agent's components run.
pub fn describe_node(
    settings: &Settings,
    host: &HostFacts,
    address: Option<IpAddr>,
    runtimes: Vec<String>,
) -> NodeDescription {
    let platform = Platform::host();
    let kernel = nix::sys::utsname::uname().map(|names| names.release().to_string_lossy().into_owned());
    NodeDescription {
        hostname: settings.node_name.clone(),
        address: address.map(|address| address.to_string()).unwrap_or_default(),
        platform: Some(v1::Platform { os: platform.os, architecture: platform.architecture }),
        kernel: kernel.unwrap_or_default(),
        nano_cpus: u64::from(host.cpus) * 1_000_000_000,
        memory: host.memory,
        system_reserve: Some(v1::Reservation {
            nano_cpus: settings.system_cpus,
            memory: settings.system_memory.unwrap_or(DEFAULT_SYSTEM_MEMORY.min(host.memory / 4)),
        }),
        cgroups: host.cgroup_mode.to_string(),
        runtimes,
        labels: settings.labels.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        // The state machine gives a node no task that needs a flag which it lacks.
        has_project_files: true,
        limits_sources: true,
        has_directories: true,
        runs_pre_start: true,
        keeps_points: true,
        keeps_standbys: can_keep_standbys(host),
        boot_id: wharf_proto::project::read_boot_id().unwrap_or_default(),
        // The background updates that `spawn_updates` starts set the other fields.
        ..NodeDescription::default()
    }
}

/// Returns whether the node can take part in volumes with a standby, that is a copy on a second node. Such
/// volumes use btrfs, which only the machine's root user can mount, so a rootless agent cannot.
fn can_keep_standbys(host: &HostFacts) -> bool {
    host.user_namespace.is_none() && crate::volumes::standby::is_supported()
}

/// Starts background updates of the description, which run until the process ends.
pub(crate) fn spawn_updates(
    settings: &Settings,
    data_dir: PathBuf,
    store: Store,
    router: Option<&Arc<Router>>,
    worker: &Arc<Worker>,
    floating_address: &FloatingAddress,
    description: &watch::Sender<NodeDescription>,
) {
    tokio::spawn(update_trouble(data_dir, store, worker.clone(), router.cloned(), description.clone()));
    tokio::spawn(update_volume_plugins(PluginList::new(settings.plugin_dirs.clone()), description.clone()));
    tokio::spawn(update_csi_plugins(worker.clone(), description.clone()));
    tokio::spawn(worker.clone().keep_room());
    tokio::spawn(retry_plugin_unmounts(worker.clone()));
    tokio::spawn(update_taken_ports(worker.clone(), description.clone()));
    tokio::spawn(update_devices(settings.cdi_specs.clone(), description.clone()));
    // The router configures the node's container networks. Without it, the node runs only containers with the
    // network mode "host" or "none".
    set_field(description, |description| &mut description.host_network_only, router.is_none());
    set_field(description, |description| &mut description.takes_host_routes, router.is_some());
    if let Some(router) = router {
        tokio::spawn(update_wireguard_key(router.clone(), description.clone()));
        tokio::spawn(update_firewall(router.clone(), description.clone()));
        tokio::spawn(update_unreached_nodes(router.clone(), description.clone()));
        tokio::spawn(update_working_tunnels(router.clone(), description.clone()));
        tokio::spawn(update_addresses(router.clone(), floating_address.watch(), description.clone()));
        tokio::spawn(update_conf_lists(PluginLists::new(settings.cni_lists.clone()), description.clone()));
    }
}

/// Sets the field of the description that `field` selects. Receivers are notified only if its value changes.
pub(super) fn set_field<T: PartialEq>(
    description: &watch::Sender<NodeDescription>,
    field: fn(&mut NodeDescription) -> &mut T,
    value: T,
) {
    description.send_if_modified(|description| {
        let field = field(description);
        let is_new = *field != value;
        *field = value;
        is_new
    });
}

async fn update_wireguard_key(router: Arc<Router>, description: watch::Sender<NodeDescription>) {
    // A node without a known address cannot be in encrypted networks, and has no keys.
    let Some(mut keys) = router.public_keys() else { return };
    loop {
        let key = keys.borrow_and_update().map(|keys| keys.to_string()).unwrap_or_default();
        set_field(&description, |description| &mut description.wireguard_key, key);
        if keys.changed().await.is_err() {
            return;
        }
    }
}

/// Reports the nodes that the router's periodic checks do not reach from this node.
async fn update_unreached_nodes(router: Arc<Router>, description: watch::Sender<NodeDescription>) {
    let report = |nodes: BTreeSet<NodeId>| {
        let ids = nodes.iter().take(MAX_UNREACHED_NODES).map(ToString::to_string).collect();
        set_field(&description, |description| &mut description.unreached_nodes, ids);
    };
    router.watch_paths(report).await;
}

/// Reports the nodes that await encryption, and that an encrypted packet of this node has reached.
async fn update_working_tunnels(router: Arc<Router>, description: watch::Sender<NodeDescription>) {
    let report = |nodes: Vec<NodeId>| {
        let ids = nodes.iter().map(ToString::to_string).collect();
        set_field(&description, |description| &mut description.working_tunnels, ids);
    };
    router.try_encrypted_tunnels(report).await;
}

/// Reports the ports that this node should publish, but that other processes on it occupy, such as `22/tcp`.
async fn update_taken_ports(worker: Arc<Worker>, description: watch::Sender<NodeDescription>) {
    let Some(mut taken) = worker.watch_taken_ports() else { return };
    loop {
        let format = |(protocol, port): &NodePort| format!("{port}/{}", protocol_name(*protocol));
        let ports = taken.borrow_and_update().iter().take(MAX_TAKEN_PORTS).map(format).collect();
        set_field(&description, |description| &mut description.taken_ports, ports);
        if taken.changed().await.is_err() {
            return;
        }
    }
}

/// Reports the ports that the machine's firewall does not admit, and those of them that are open.
async fn update_firewall(router: Arc<Router>, description: watch::Sender<NodeDescription>) {
    let mut reports = router.watch_firewall();
    loop {
        let report = reports.borrow_and_update().clone();
        let closed = report.closed.iter().take(MAX_CLOSED_RANGES).map(Into::into).collect();
        set_field(&description, |description| &mut description.closed_ports, closed);
        let format = |(protocol, port): &NodePort| format!("{port}/{}", protocol_name(*protocol));
        let ports = Vec::from_iter(report.undecided.iter().take(MAX_TAKEN_PORTS).map(format)).join(", ");
        let text = match report.failure {
            Some(cause) => Some(format!("changes of its firewall do not reach published ports: {cause}")),
            None if ports.is_empty() => None,
            None => Some(format!(
                "its firewall does not admit these published ports, which stay open until you decide: {ports}. \
                 Allow each in the firewall, or stop publishing it. For a port that no rule denies, you can \
                 instead name its clients with x-wharf-allow or the label wharf.allow"
            )),
        };
        set_limitation(&description, FIREWALL_TOPIC, text.as_deref());
        if reports.changed().await.is_err() {
            return;
        }
    }
}

/// Reports the addresses that the machine may use as the source of connections. The floating address (an IP
/// address that fails over between nodes) is one of them, so they are also read when the node gains or loses
/// it.
async fn update_addresses(
    router: Arc<Router>,
    mut has_floating_address: watch::Receiver<bool>,
    description: watch::Sender<NodeDescription>,
) {
    loop {
        match router.source_addresses().await {
            Ok(addresses) => {
                let addresses = addresses.iter().take(MAX_ADDRESSES).map(ToString::to_string).collect();
                set_field(&description, |description| &mut description.addresses, addresses);
            }
            Err(error) => tracing::debug!(%error, "cannot read this machine's addresses"),
        }
        tokio::select! {
            () = sleep(READ_INTERVAL) => {}
            Ok(()) = has_floating_address.changed() => {}
        }
    }
}

/// Reports the names of the CNI plugin lists that are available on this node.
async fn update_conf_lists(mut lists: PluginLists, description: watch::Sender<NodeDescription>) {
    loop {
        set_field(&description, |description| &mut description.conf_lists, lists.names());
        sleep(READ_INTERVAL).await;
    }
}

async fn update_volume_plugins(mut plugins: PluginList, description: watch::Sender<NodeDescription>) {
    loop {
        let scopes =
            plugins.read().await.into_iter().map(|(name, scope)| (name, scope.to_string())).collect();
        set_field(&description, |description| &mut description.volume_plugins, scopes);
        sleep(PLUGIN_INTERVAL).await;
    }
}

/// Periodically repeats the unmounts that volume plugins have not answered. Does not change the description.
async fn retry_plugin_unmounts(worker: Arc<Worker>) {
    loop {
        worker.retry_plugin_unmounts().await;
        sleep(READ_INTERVAL).await;
    }
}

/// Reports the devices that the CDI (Container Device Interface) files in `directories` offer. The files are
/// parsed again only when they have changed.
async fn update_devices(directories: Vec<PathBuf>, description: watch::Sender<NodeDescription>) {
    let mut known_versions = None;
    loop {
        let versions = cdi::read_file_versions(&directories);
        if known_versions.as_ref() != Some(&versions) {
            let devices = cdi::DeviceCatalogue::read(&directories).offered_devices();
            set_field(&description, |description| &mut description.devices, devices);
            known_versions = Some(versions);
        }
        sleep(READ_INTERVAL).await;
    }
}
