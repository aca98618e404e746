//! Runs the agent, or another action, until it ends or a signal stops it.

use std::io::Write as _;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use wharf_identity::{CredentialsCell, Dialer, IdentityDirectory, spawn_renewal};
use wharf_proto::v1::NodeDescription;
use wharf_runtime::api::ContainerRuntime;

use crate::adoption::Adoptions;
use crate::controllers::address::NodeAddress;
use crate::controllers::description::{self, describe_node};
use crate::controllers::session::Session;
use crate::controllers::streams::Streams;
use crate::controllers::{disk_stamp, limitations};
use crate::engine::{self, Sockets};
use crate::history::History;
use crate::host::local_address::{find_address, find_inner_address};
use crate::host::{directories, machine};
use crate::local_api::LocalObjects;
use crate::metrics_port::{MeasuredNode, MetricsPort};
use crate::network::floating::FloatingAddress;
use crate::network::machine_routes::RouteWatcher;
use crate::network::router;
use crate::program::node::{self, LocalState, Node};
use crate::program::node_identity::{self, load_or_join};
use crate::program::reset::reset;
use crate::proxy::{self, Proxy, ProxyPaths};
use crate::rootless::Namespaces;
use crate::settings::{Action, Settings};
use crate::worker::Worker;

impl Action {
    /// Runs the action until it ends, or SIGTERM or SIGINT stops it. `namespaces` are the namespaces that a
    /// rootless agent has entered.
    ///
    /// # Errors
    /// If the action fails. The agent itself fails only while it starts.
    //
    // This is a method because the compiler adds every `pub async fn` outside of an `impl` to the unit tests.
    // With this one, which needs most of the crate, they would take twice as long to build.
    pub async fn run(self, settings: &Settings, namespaces: Option<&Namespaces>) -> Result<()> {
        ensure!(
            nix::unistd::geteuid().is_root(),
            "wharf-agent creates namespaces, mounts and network links: run it as root, or with --rootless"
        );
        let stop_signal = listen_for_stop()?;
        let worker = OnceLock::new();
        let floating_address = Arc::new(FloatingAddress::load(&settings.run_dir));
        let action = async {
            match self {
                Action::Run => run_agent(settings, namespaces, &worker, floating_address.clone()).await,
                Action::PrintNetworkPlan => print_network_plan(settings).await,
                Action::Reset { yes, delete_volumes } => {
                    reset(settings, namespaces, yes, delete_volumes).await
                }
            }
        };
        // `action` keeps running while this future stops the containers, so the session still sends the
        // status of each stopped container to the controllers.
        let stop = async {
            stop_signal.await;
            stop_containers_on_shutdown(worker.get(), settings.shutdown_timeout).await;
            // Keeps the cluster's floating address on this node while the agent restarts.
            floating_address.hold_for_restart().await;
        };
        tokio::select! {
            result = action => result,
            () = stop => Ok(()),
        }
    }
}

/// Returns a future that completes at the first signal that stops the agent.
fn listen_for_stop() -> Result<impl Future<Output = ()>> {
    let listen = |kind| signal(kind).context("cannot listen for signals");
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Stops the containers if the machine shuts down and `timeout` is not 0. Otherwise they keep running.
/// `worker` is absent until the agent has started it, and during other actions.
async fn stop_containers_on_shutdown(worker: Option<&Arc<Worker>>, timeout: Duration) {
    let is_shutdown = worker.is_some() && machine::is_shutting_down().await;
    let worker = worker.filter(|_| is_shutdown);
    if let Some(worker) = worker
        && !timeout.is_zero()
    {
        let start = std::time::Instant::now();
        worker.shut_down(timeout).await;
        // Gives the leader the remaining time to switch replicated volumes to their standby nodes.
        worker.wait_for_handovers(timeout.saturating_sub(start.elapsed())).await;
    } else {
        tracing::info!("stopping; containers keep running");
    }
    // This comes last, because a handover makes this node a standby.
    if let Some(worker) = worker {
        worker.standbys().release_writers().await;
    }
}

/// Joins the cluster if necessary, starts the node's components, and keeps a session with the leading
/// controller.
async fn run_agent(
    settings: &Settings,
    namespaces: Option<&Namespaces>,
    started_worker: &OnceLock<Arc<Worker>>,
    floating_address: Arc<FloatingAddress>,
) -> Result<()> {
    let local = LocalState::open(settings)?;
    // The floating address, which fails over between nodes, expires unless the agent renews it. Start that
    // now, because examining many containers can take longer than the lease that the previous agent has left.
    let renewed = floating_address.clone();
    tokio::spawn(async move { renewed.run().await });
    // Open the sockets of Docker's API early, so that clients wait for the agent instead of failing to
    // connect.
    let sockets = Sockets::open(settings, &local.run_dir, namespaces.is_some());
    let metrics_port = match &settings.metrics {
        Some((address, token_file)) => Some(MetricsPort::open(*address, token_file).await?),
        None => None,
    };

    // Join the cluster or load the identity, and collect the addresses of the controllers.
    let stored_controllers = local.store.controllers()?;
    let known_controllers: Vec<String> =
        settings.join_addresses.iter().chain(&stored_controllers).cloned().collect();
    let MachineDescription { description, tunnel_address, tracked_address } =
        describe_machine(settings, namespaces, &local, &known_controllers);
    let identity = load_or_join(
        &local.data_dir,
        &settings.join_addresses,
        settings.join_token.as_ref(),
        description.clone(),
    )
    .await?;
    tracing::info!(
        identity = %identity.credentials.identity(),
        name = settings.node_name,
        data_dir = %local.data_dir.display(),
        "agent started"
    );
    // The addresses of `--join` are stored, so that later starts without the option still know them.
    let join_addresses = if settings.join_addresses.is_empty() {
        local.store.join_addresses()?
    } else {
        local.store.set_join_addresses(&settings.join_addresses)?;
        settings.join_addresses.clone()
    };
    let controllers = merge_addresses([identity.controllers, stored_controllers, join_addresses.clone()]);
    local.store.set_controllers(&controllers)?;
    let credentials = CredentialsCell::new(identity.credentials.clone());
    let dialer = Dialer::new(controllers, credentials.clone()).with_own_addresses(settings.advertise_address);

    // Start the networks and the worker, which take over the containers of the previous agent.
    // A rootless agent does not see the machine's routes, and changes none.
    let routes = if namespaces.is_none() { Some(RouteWatcher::open(&settings.bridge).await?) } else { None };
    let Node { worker, router, builder } =
        Node::start(settings, namespaces, &local, &credentials, tunnel_address).await?;
    // This cannot fail, because the value is set only here.
    let _ = started_worker.set(worker.clone());
    // Starts the replication of volumes to and from other nodes.
    worker.start_standbys();

    // Start the background tasks and the servers.
    let (description_sender, description) = watch::channel(description);
    disk_stamp::spawn_updates(&local.store, &worker, &description_sender)?;
    description::spawn_updates(
        settings,
        local.data_dir.clone(),
        local.store.clone(),
        router.as_ref(),
        &worker,
        &floating_address,
        &description_sender,
    );
    limitations::spawn_updates(&local.host, &worker, routes, &floating_address, &description_sender);
    let adoptions = Adoptions::start(worker.clone(), builder.images().clone(), &local.data_dir).await;
    tokio::spawn(limitations::update_adoptions(adoptions.clone(), description_sender.clone()));
    // The session reports the source address that the controller sees, which reveals a NAT gateway.
    let (seen_address, seen_address_receiver) = watch::channel(None);
    if let Some(address) = tracked_address {
        tokio::spawn(address.follow(
            dialer.clone(),
            router.clone(),
            seen_address_receiver,
            description_sender,
        ));
    }
    let proxy = router
        .as_ref()
        .map(|router| Proxy::start(choose_proxy_paths(settings, &local), router.dns_data(), dialer.clone()));
    if let Some(router) = router {
        tokio::spawn(async move { router.run_maintenance().await });
    }
    if let Some(port) = metrics_port {
        let id =
            identity.credentials.identity().id.parse().ok().context("the certificate has no id of a node")?;
        tokio::spawn(port.serve(MeasuredNode {
            id,
            worker: worker.clone(),
            description: description.clone(),
        }));
    }
    let local_objects = LocalObjects {
        node_id: identity.credentials.identity().id.clone(),
        store: local.store.clone(),
        description: description.clone(),
    };
    engine::serve(sockets, &worker, builder.clone(), &dialer, local_objects);
    spawn_renewal(credentials, identity.directory, dialer.clone());
    let history = History::start(worker.clone(), proxy.clone(), &local.data_dir);

    // Run the session with the leader until the agent stops.
    let session = Session {
        reports: worker.reports(),
        streams: Streams::new(worker.clone(), Some(builder), proxy.clone())
            .with_history(history)
            .with_adoptions(adoptions),
        proxy,
        floating_address,
        worker,
        dialer,
        store: local.store.clone(),
        join_addresses,
        description,
        seen_address,
    };
    // The session runs on a worker thread. The main thread does not poll sockets, so another thread would
    // have to wake it for each message.
    let session = AbortOnDropHandle::new(tokio::spawn(async move { session.run().await }));
    // The session never returns a value (its result is an empty type), so it can only end by a panic or
    // cancellation.
    match session.await.context("the session with the controllers has failed")? {}
}

/// What the agent finds out about its machine at the start.
struct MachineDescription {
    /// Description for the controllers.
    description: NodeDescription,
    /// Local address of the tunnels to other nodes.
    tunnel_address: Option<IpAddr>,
    /// The node's address, if the agent can follow changes of it.
    tracked_address: Option<NodeAddress>,
}

/// Describes the machine. Unless the user has given an address, the node's address is the one from which it
/// reaches `controllers`.
fn describe_machine(
    settings: &Settings,
    namespaces: Option<&Namespaces>,
    local: &LocalState,
    controllers: &[String],
) -> MachineDescription {
    let describe = |address| describe_node(settings, &local.host, address, local.shims.runtime_names());
    // A rootless agent does not see the machine's addresses from its namespaces, so it cannot follow changes.
    if let Some(namespaces) = namespaces {
        let address = settings.advertise_address.or(namespaces.address).or_else(|| find_address(controllers));
        return MachineDescription {
            description: describe(address),
            tunnel_address: address.and_then(find_inner_address),
            tracked_address: None,
        };
    }
    let Some(address) = NodeAddress::find(settings.advertise_address, controllers, &local.data_dir) else {
        return MachineDescription {
            description: describe(/* address */ None),
            tunnel_address: None,
            tracked_address: None,
        };
    };
    let mut description = describe(Some(address.address()));
    address.describe(&mut description);
    MachineDescription {
        description,
        tunnel_address: address.tunnel_address(),
        tracked_address: Some(address),
    }
}

fn choose_proxy_paths(settings: &Settings, local: &LocalState) -> ProxyPaths {
    ProxyPaths {
        program: settings.shim.with_file_name("wharf-proxy"),
        sockets: local.run_dir.join(proxy::DIRECTORY),
        log: local.data_dir.join(proxy::DIRECTORY),
        config: directories::secrets(&local.run_dir).join(proxy::DIRECTORY),
    }
}

/// Returns all addresses in order, without duplicates.
fn merge_addresses(lists: [Vec<String>; 3]) -> Vec<String> {
    let mut merged = Vec::new();
    for address in lists.into_iter().flatten() {
        if !merged.contains(&address) {
            merged.push(address);
        }
    }
    merged
}

/// Prints the node's network configuration. Without an identity, the script lacks the parts that depend on
/// the node's id.
async fn print_network_plan(settings: &Settings) -> Result<()> {
    let identity = IdentityDirectory::new(node_identity::identity_dir(&settings.data_dir)).load()?;
    let node = identity.and_then(|credentials| credentials.identity().id.parse().ok());
    let address = settings.advertise_address.or_else(|| find_address(&settings.join_addresses));
    // A rootless agent cannot print its plan, so there are no namespaces.
    let script = router::create_network_script(node::build_router_options(
        settings,
        /* namespaces */ None,
        &settings.run_dir,
        node,
        address.and_then(find_inner_address),
    ))
    .await?;
    std::io::stdout().write_all(script.as_bytes()).context("cannot print the plan")
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use wharf_runtime::host::HostFacts;

    use super::*;
    use crate::program::cli::Cli;

    #[test]
    fn controllers_accept_the_description() {
        let args = ["wharf-agent", "--name", "n1", "--label", "disk=ssd"];
        let settings = Cli::try_parse_from(args).unwrap().settings().unwrap();
        let host = HostFacts::detect().unwrap();
        let address = find_address(&["127.0.0.1:7400".into()]);
        let sent = describe_node(&settings, &host, address, vec!["wharf".into()]);
        let accepted = wharf_model::NodeDescription::try_from(sent).unwrap();
        assert_eq!((accepted.hostname.as_str(), accepted.address.as_str()), ("n1", "127.0.0.1"));
        assert_eq!(accepted.platform.os, "linux");
        assert!(accepted.nano_cpus > 0 && accepted.memory > 0 && !accepted.kernel.is_empty());

        let find_reserve = |options: &[&str], memory: u64| {
            let args = [&["wharf-agent", "--name", "n1"], options].concat();
            let settings = Cli::try_parse_from(args).unwrap().settings().unwrap();
            let mut host = HostFacts::detect().unwrap();
            host.memory = memory;
            let reserve = describe_node(&settings, &host, address, Vec::new()).system_reserve.unwrap();
            (reserve.nano_cpus, reserve.memory)
        };
        assert_eq!(find_reserve(&[], 8 << 30), (100_000_000, 256 << 20));
        assert_eq!(find_reserve(&[], 512 << 20), (100_000_000, 128 << 20));
        assert_eq!(find_reserve(&["--system-memory", "1G", "--system-cpus", "0"], 2 << 30), (0, 1 << 30));
    }
}
