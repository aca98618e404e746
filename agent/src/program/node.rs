//! Assembles the components of a node: storage, images, networks, builds and the worker that runs the tasks.

use std::fs::File;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::fcntl::Flock;
use tokio::sync::watch;
use wharf_build::exec::Builder;
use wharf_identity::{Credentials, CredentialsCell, Identity};
use wharf_image::registry::{ClientIdentity, RegistryClient};
use wharf_image::rootfs::mounts::{AutoMounter, Mounter, UserNamespace};
use wharf_image::{Images, ImagesOptions, RegistryOptions};
use wharf_model::ids::NodeId;
use wharf_runtime::client::{Shims, ShimsConfig};
use wharf_runtime::host::HostFacts;
use wharf_runtime::runtimes::Runtimes;
use wharf_units::{MAX_TEXT_BYTES, read_text};

use crate::build::NodeContainers;
use crate::engine;
use crate::host::directories;
use crate::host::users::{UsernsRemap, allow_traversal};
use crate::images::{NodeImages, NodeNeighbours, collect_garbage};
use crate::network::cni::CniOptions;
use crate::network::router::{Router, RouterOptions};
use crate::network::{Network, NetworkError};
use crate::registries::RegistryAccess;
use crate::rootless::Namespaces;
use crate::rootless::network::HostNetworkOnly;
use crate::settings::{Settings, Snapshotter};
use crate::store::Store;
use crate::tasks::reports::Reports;
use crate::tasks::secrets::Secrets;
use crate::worker::{Components, NodeConfig, Worker};

/// Time without a session after which the node starts ended tasks again by itself. The election of a leader
/// and the next session take a few seconds, or longer if some controllers do not respond.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(30);

/// Directories, database and runtimes of the node. They exist before the node has an identity.
pub(crate) struct LocalState {
    pub(crate) data_dir: PathBuf,
    pub(crate) run_dir: PathBuf,
    pub(crate) host: HostFacts,
    pub(crate) shims: Shims,
    pub(crate) store: Store,
    /// User namespace of containers; `None` without `--userns-remap`.
    user_namespace: Option<UserNamespace>,
    /// Lock of the data directory, which is held while this value exists.
    _lock: Flock<File>,
}

impl LocalState {
    /// Opens the node's local state, creating what is missing, and locks it for this process.
    pub(crate) fn open(settings: &Settings) -> Result<Self> {
        ensure!(
            settings.shim.is_file(),
            "{} does not exist: install wharf-shim there, or give its path with --shim",
            settings.shim.display()
        );
        let data_dir = directories::create(&settings.data_dir)?;
        let run_dir = directories::create(&settings.run_dir)?;
        let lock = directories::lock(&data_dir)?;
        let host = HostFacts::detect().context("cannot read the properties of this machine")?;
        let shims = Shims::new(ShimsConfig {
            shim: settings.shim.clone(),
            run_dir: directories::containers(&run_dir),
            log_dir: data_dir.join("logs"),
            runtimes: read_runtimes(settings)?,
            host: host.clone(),
        })
        .context("cannot prepare the runtime's directories")?;
        let store = Store::open(&data_dir)?;
        let user_namespace =
            settings.userns_remap.as_ref().map(UsernsRemap::create_user_namespace).transpose()?;
        if let Some(user_namespace) = &user_namespace {
            tracing::info!(
                first = user_namespace.first_host_id(),
                count = user_namespace.count(),
                "mapping users of containers to these ids of the node"
            );
            allow_traversal(user_namespace, &[&data_dir, &run_dir, &directories::containers(&run_dir)])?;
        }
        Ok(LocalState { data_dir, run_dir, host, shims, store, user_namespace, _lock: lock })
    }
}

fn read_runtimes(settings: &Settings) -> Result<Runtimes> {
    let mut runtimes = Runtimes::default();
    for runtime in &settings.runtimes {
        runtimes.add(runtime).context("--runtime")?;
    }
    if let Some(default) = &settings.default_runtime {
        runtimes.set_default(default).context("--default-runtime")?;
    }
    Ok(runtimes)
}

/// Returns the parent cgroup of the node's containers. It is unique among agents on one machine, also if they
/// belong to clusters that use the same node ids.
pub(crate) fn build_cgroup_parent(identity: &Identity) -> String {
    format!("/wharf/{}.{}", identity.cluster, identity.id)
}

/// Running components of a node.
pub(crate) struct Node {
    pub(crate) worker: Arc<Worker>,
    /// Absent if containers can only use the machine's own network.
    pub(crate) router: Option<Arc<Router>>,
    pub(crate) builder: Builder,
}

impl Node {
    /// Starts the components. The worker takes over the containers of an earlier agent. `namespaces` is set
    /// for a rootless agent. `address` is the local address at which the packets of other nodes arrive.
    pub(crate) async fn start(
        settings: &Settings,
        namespaces: Option<&Namespaces>,
        local: &LocalState,
        credentials_cell: &CredentialsCell,
        address: Option<IpAddr>,
    ) -> Result<Self> {
        let renewals = credentials_cell.subscribe();
        let credentials = &credentials_cell.get();
        let images = open_images(settings, &local.data_dir, credentials).await?;
        tokio::spawn(update_client_certificate(images.registry().clone(), renewals));
        if let Some(user_namespace) = &local.user_namespace {
            // Root filesystems are below the directory of the images.
            allow_traversal(user_namespace, &[&local.data_dir, &local.data_dir.join("images")])?;
        }
        let (network, router) = start_network(settings, namespaces, &local.run_dir, credentials, address)
            .await
            .context("cannot set up the node's networks")?;
        let dns_server = match &router {
            Some(router) => Some(router.start_dns_server(settings.resolv_conf.clone()).await),
            None => None,
        };
        let node_config = NodeConfig {
            data_dir: local.data_dir.clone(),
            volumes_dir: local.data_dir.join("volumes"),
            controller_timeout: CONTROLLER_TIMEOUT,
            tasks_dir: local.run_dir.join("tasks"),
            resolv_conf: settings.resolv_conf.clone(),
            hosts_file: PathBuf::from("/etc/hosts"),
            dns_server,
            cgroup_parent: build_cgroup_parent(credentials.identity()),
            name: settings.node_name.clone(),
            id: credentials.identity().id.clone(),
            log_driver: settings.log_driver,
            user_namespace: local.user_namespace.clone(),
            cdi_dirs: settings.cdi_specs.clone(),
            cluster_socket: engine::cluster_socket(&local.run_dir),
            shared_dirs: settings.shared_dirs.clone(),
            plugin_dirs: settings.plugin_dirs.clone(),
        };
        let builder = start_builder(local, images.clone(), network.clone(), node_config.clone()).await?;
        if let Some(thresholds) = settings.image_gc {
            tokio::spawn(collect_garbage(builder.clone(), thresholds));
        }
        // Nodes can pull images from each other. They do not reach a port in the namespaces of a rootless
        // agent, so such an agent passes 0, which opens no port.
        let image_port = if namespaces.is_some() { 0 } else { settings.image_port };
        let neighbours = NodeNeighbours::start(images.clone(), credentials_cell.clone(), image_port)?;
        let secrets_dir = directories::secrets(&local.run_dir);
        let secrets = Arc::new(Secrets::open_in_memory(&secrets_dir)?);
        let components = Components {
            runtime: Arc::new(local.shims.clone()),
            registries: RegistryAccess::open(
                images.registry().clone(),
                settings.registries.clone(),
                &secrets_dir,
            ),
            images: Arc::new(NodeImages::new(images).with_neighbours(neighbours)),
            network,
            secrets,
            reports: Arc::new(Reports::new(local.store.statuses()?)),
            store: local.store.clone(),
            node_config,
        };
        Ok(Node { worker: Worker::start(components).await?, router, builder })
    }
}

/// Opens the node's images, and configures the access to registries.
async fn open_images(settings: &Settings, data_dir: &Path, credentials: &Credentials) -> Result<Images> {
    let mut extra_roots = Vec::new();
    for path in &settings.registry_cas {
        let pem = std::fs::File::open(path).and_then(|file| read_text(file, MAX_TEXT_BYTES));
        extra_roots.push(pem.with_context(|| format!("--registry-ca {}", path.display()))?.into_bytes());
    }
    let plain_http = settings.plain_http_registries.clone();
    let identity = Some(build_client_identity(credentials));
    let registry = RegistryOptions { extra_roots, identity, plain_http, ..RegistryOptions::default() };
    let root = directories::create(&data_dir.join("images"))?;
    let mounter = choose_mounter(settings.snapshotter, &root);
    let max_downloads = settings.image_downloads;
    let options = ImagesOptions { registry, mounter, max_downloads, ..ImagesOptions::for_agent(root) };
    let opened = tokio::task::spawn_blocking(move || Images::open(options)).await;
    opened.context("cannot open the node's images")?.context("cannot open the node's images")
}

/// Returns the node's certificate in the form that the client of registries needs.
fn build_client_identity(credentials: &Credentials) -> ClientIdentity {
    ClientIdentity {
        authority: credentials.ca_pem().as_bytes().to_vec(),
        chain: credentials.cert_pem().as_bytes().to_vec(),
        key: credentials.key_pem().as_bytes().to_vec(),
    }
}

/// Gives renewed certificates to the client of registries. Ends when the agent stops.
async fn update_client_certificate(client: RegistryClient, mut renewals: watch::Receiver<Arc<Credentials>>) {
    while renewals.changed().await.is_ok() {
        let identity = build_client_identity(&renewals.borrow_and_update());
        if let Err(error) = client.replace_identity(&identity) {
            tracing::error!(%error, "cannot use the renewed certificate for registries");
        }
    }
}

/// Chooses how the root filesystems of new containers are created.
fn choose_mounter(snapshotter: Snapshotter, images_dir: &Path) -> Arc<dyn Mounter> {
    match snapshotter {
        Snapshotter::Overlay => Arc::new(AutoMounter::with_choice(/* has_overlays */ true)),
        Snapshotter::Copy => Arc::new(AutoMounter::with_choice(/* has_overlays */ false)),
        Snapshotter::Auto => Arc::new(AutoMounter::new(images_dir)),
    }
}

/// Starts the network of the node's containers. Without a network namespace of its own, a rootless agent has
/// no router.
async fn start_network(
    settings: &Settings,
    namespaces: Option<&Namespaces>,
    run_dir: &Path,
    credentials: &Credentials,
    address: Option<IpAddr>,
) -> Result<(Arc<dyn Network>, Option<Arc<Router>>), NetworkError> {
    if namespaces.is_some_and(|namespaces| !namespaces.has_bridge()) {
        return Ok((Arc::new(HostNetworkOnly), None));
    }
    let node = credentials.identity().id.parse().ok();
    let options = build_router_options(settings, namespaces, run_dir, node, address);
    let router = Arc::new(Router::open(options).await?);
    tracing::info!(bridge = settings.bridge, subnet = %router.subnet(), "network of containers is ready");
    let network: Arc<dyn Network> = match namespaces {
        Some(namespaces) => namespaces.forward_ports(router.clone()).await?,
        None => router.clone(),
    };
    Ok((network, Some(router)))
}

/// Returns the options of the router for containers. `node` is the node's id; `None` before the node has
/// joined a cluster.
pub(crate) fn build_router_options(
    settings: &Settings,
    namespaces: Option<&Namespaces>,
    run_dir: &Path,
    node: Option<NodeId>,
    address: Option<IpAddr>,
) -> RouterOptions {
    RouterOptions {
        name: settings.bridge.clone(),
        subnet: settings.bridge_subnet,
        run_dir: run_dir.to_owned(),
        node,
        // Networks between nodes need IPv4.
        node_address: address.and_then(|address| match address {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        }),
        mtu: settings.mtu.or(namespaces.and_then(|namespaces| namespaces.mtu)),
        is_rootless: namespaces.is_some(),
        taken_ports_file: Some(settings.data_dir.join("taken-ports.json")),
        firewall_file: Some(settings.data_dir.join("firewall.json")),
        lasting_view_file: Some(settings.data_dir.join("lasting-networks.json")),
        guarded_ports: settings.guarded_ports.clone(),
        cni: CniOptions {
            list_dir: settings.cni_lists.clone(),
            plugin_dirs: settings.cni_plugins.clone(),
            record_dir: settings.data_dir.join("cni"),
        },
        ..RouterOptions::default()
    }
}

/// Starts the image builder, after removing the containers of an earlier agent's builds.
async fn start_builder(
    local: &LocalState,
    images: Images,
    network: Arc<dyn Network>,
    node_config: NodeConfig,
) -> Result<Builder> {
    let containers = NodeContainers::new(Arc::new(local.shims.clone()), network, node_config);
    containers.clean().await.context("cannot remove the containers of an earlier build")?;
    let root = local.data_dir.join("build");
    let scratch = local.run_dir.join("build");
    let opened =
        tokio::task::spawn_blocking(move || Builder::open(images, Arc::new(containers), &root, &scratch));
    let builder = opened.await.context("cannot open the builder")?.context("cannot prepare for builds")?;
    if let Err(error) = builder.remove_leftovers().await {
        tracing::warn!(%error, "cannot remove files of an earlier build; the next agent tries again");
    }
    Ok(builder)
}
