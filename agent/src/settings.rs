//! Settings of the agent, as the command line and the environment give them.

use std::collections::{BTreeMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use wharf_identity::JoinToken;
use wharf_image::{DiskThresholds, RegistrySettings};
use wharf_runtime::logs::LogDriver;

use crate::host::users::UsernsRemap;
use crate::network::address::Subnet;

/// Settings of the agent.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Controllers given with `--join`, as `host:port`.
    pub join_addresses: Vec<String>,
    /// Token for joining a cluster. Always absent for other actions than [`Action::Run`].
    pub join_token: Option<JoinToken>,
    /// Directory of the identity, images, volumes, logs and the agent's database.
    pub data_dir: PathBuf,
    /// Directory of the state of running containers. Its content must not survive a restart of the machine.
    pub run_dir: PathBuf,
    /// Name of the node.
    pub node_name: String,
    /// Address at which other nodes reach this one, if given.
    pub advertise_address: Option<IpAddr>,
    /// MTU for packets to other nodes, if given.
    pub mtu: Option<u32>,
    /// Labels of the machine.
    pub labels: BTreeMap<String, String>,
    /// Memory in bytes that is kept for the system, if given.
    pub system_memory: Option<u64>,
    /// Billionths of a CPU that are kept for the system.
    pub system_cpus: u64,
    /// Path of the program `wharf-shim`.
    pub shim: PathBuf,
    /// Additional OCI runtimes, as `NAME=/PATH`.
    pub runtimes: Vec<String>,
    /// Runtime of services that select none; the built-in one if absent.
    pub default_runtime: Option<String>,
    /// Log driver of services that select none.
    pub log_driver: Option<LogDriver>,
    /// Range of the node's ids to which the users of containers are mapped; if absent, containers use the
    /// node's ids.
    pub userns_remap: Option<UsernsRemap>,
    /// Mirrors and credentials of registries.
    pub registries: RegistrySettings,
    /// Registries that are accessed by plain HTTP, besides those on loopback.
    pub plain_http_registries: HashSet<String>,
    /// PEM files of certificates that are trusted for registries, besides the cluster's and the system's.
    pub registry_cas: Vec<PathBuf>,
    /// Way to create root filesystems.
    pub snapshotter: Snapshotter,
    /// Number of image layers that are downloaded at the same time.
    pub image_downloads: usize,
    /// TCP port at which other nodes get images from this one; 0 for none.
    pub image_port: u16,
    /// Disk usage at which the deletion of unused images starts and stops; if absent, unused images are kept.
    pub image_gc: Option<DiskThresholds>,
    /// Subnet of the node's bridge; a free one is chosen if absent.
    pub bridge_subnet: Option<Subnet>,
    /// Name of the node's bridge and of its packet filter table.
    pub bridge: String,
    /// Ports of the node that its containers cannot reach.
    pub guarded_ports: Vec<u16>,
    /// File that lists the node's name servers.
    pub resolv_conf: PathBuf,
    /// Directory of CNI network configurations.
    pub cni_lists: PathBuf,
    /// Directories of CNI plugins.
    pub cni_plugins: Vec<PathBuf>,
    /// Directories of CDI specifications; later ones take precedence.
    pub cdi_specs: Vec<PathBuf>,
    /// Directories with the same files on every node.
    pub shared_dirs: Vec<PathBuf>,
    /// Directories with the sockets or addresses of volume plugins.
    pub plugin_dirs: Vec<PathBuf>,
    /// Socket of the Docker Engine API for the containers of this node; absent if it is not served.
    pub docker_socket: Option<PathBuf>,
    /// Address at which the metrics of this node are served, and the file with the token of their readers.
    pub metrics: Option<(SocketAddr, PathBuf)>,
    /// Time for containers to stop when the machine shuts down; if zero, the agent does not stop them.
    pub shutdown_timeout: Duration,
}

impl Settings {
    /// Resolves relative paths, because the agent leaves the directory in which it was started.
    pub(crate) fn make_paths_absolute(&mut self) -> Result<()> {
        let single = [
            &mut self.data_dir,
            &mut self.run_dir,
            &mut self.shim,
            &mut self.resolv_conf,
            &mut self.cni_lists,
        ];
        let optional = [
            self.registries.docker_config.as_mut(),
            self.docker_socket.as_mut(),
            self.metrics.as_mut().map(|(_, token_file)| token_file),
        ];
        let lists = [
            &mut self.registry_cas,
            &mut self.cni_plugins,
            &mut self.cdi_specs,
            &mut self.shared_dirs,
            &mut self.plugin_dirs,
        ];
        let all = single.into_iter().chain(optional.into_iter().flatten()).chain(lists.into_iter().flatten());
        for path in all.filter(|path| path.is_relative()) {
            *path = std::path::absolute(&*path).with_context(|| {
                format!("cannot find {} from the current directory: give an absolute path", path.display())
            })?;
        }
        Ok(())
    }
}

/// Way to create the root filesystem of a container from the layers of its image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Snapshotter {
    /// Overlay where it can be mounted, else copy
    Auto,
    /// Mount the layers with overlayfs
    Overlay,
    /// Copy the layers: slower, but works on any file system
    Copy,
}

/// Action that this process performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Run the agent.
    Run,
    /// Print the node's network configuration as a shell script.
    PrintNetworkPlan,
    /// Remove everything that agents created on this machine.
    Reset {
        /// Do not ask for confirmation.
        yes: bool,
        /// Also delete volumes with data.
        delete_volumes: bool,
    },
}
