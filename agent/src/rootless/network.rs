//! Networks for the tasks of a rootless agent. Tasks use a bridge in the agent's own network namespace, and
//! the [holder](super::holder) process forwards published ports of the machine to them. If neither `pasta`
//! nor `slirp4netns` connects this namespace to the machine's network, tasks get no network.
//!
//! A *forward* is one port that the holder forwards. Its *limit* has the source addresses that may connect,
//! or is `None` for all. *Ingress ports* are the ports that every node publishes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::{Mutex, watch};
use wharf_model::{AllowedSources, Port, Protocol, ids::TaskId};
use wharf_proto::v1::NetworkNews;

use super::Namespaces;
use super::holder_client::HolderClient;
use crate::network::forward::{PortForward, SourceLimit};
use crate::network::ports::{MAX_ABSENCE, NodePort, protocol_name};
use crate::network::{AttachOptions, Attachment, Network, NetworkError, RequestedNetwork};

/// Maximum number of attempts to find a free port for a task: the bridge doesn't know which ports the
/// machine's programs use.
const MAX_ATTEMPTS: usize = 20;

impl Namespaces {
    /// Returns whether the agent can create a bridge.
    #[must_use]
    pub fn has_bridge(&self) -> bool {
        self.has_own_network
    }

    /// Returns a network that forwards ports of the machine to the bridge.
    ///
    /// # Errors
    /// If the holder doesn't respond.
    pub async fn forward_ports(&self, bridge: Arc<dyn Network>) -> Result<Arc<dyn Network>, NetworkError> {
        let network = Arc::new(ForwardingNetwork::new(bridge, self.holder.clone()));
        network.recover().await.map_err(request_failed(&self.holder))?;
        tokio::spawn(network.clone().retry_taken_ports());
        Ok(network)
    }
}

/// Wrapper around the router (`bridge`) that also makes the holder forward each published port from the
/// machine's network.
struct ForwardingNetwork {
    bridge: Arc<dyn Network>,
    holder: HolderClient,
    /// Ingress ports, each with the result of the last attempt to open it.
    ingress_ports: Mutex<BTreeMap<PortForward, ForwardState>>,
    /// Ingress ports that other processes on the machine occupy.
    taken_ports: watch::Sender<BTreeSet<NodePort>>,
    /// Tasks whose main address has changed, and whose ports still have to be forwarded to the new address.
    outdated_tasks: Mutex<BTreeSet<TaskId>>,
}

/// Result of the last attempt to open an ingress port.
enum ForwardState {
    /// The port is open, with this limit.
    Open(SourceLimit),
    Failed,
}

impl ForwardingNetwork {
    fn new(bridge: Arc<dyn Network>, holder: HolderClient) -> Self {
        let ingress_ports = Mutex::default();
        let outdated_tasks = Mutex::default();
        ForwardingNetwork {
            bridge,
            holder,
            ingress_ports,
            taken_ports: watch::Sender::default(),
            outdated_tasks,
        }
    }

    /// Opens ports that programs of the machine have given up, also if no update arrives. Never returns.
    async fn retry_taken_ports(self: Arc<Self>) {
        loop {
            tokio::time::sleep(MAX_ABSENCE).await;
            if let Err(error) = self.update_ingress_forwards().await {
                tracing::warn!(%error, "cannot update the ports that all nodes publish");
            }
        }
    }

    /// Completes or reverts what a previous agent process may have left unfinished.
    async fn recover(&self) -> io::Result<()> {
        let wanted: BTreeMap<PortForward, SourceLimit> =
            self.bridge.attachments().values().flat_map(list_port_forwards).collect();
        let open_forwards = self.holder.list_forwards().await?;
        let ingress_forwards = self.desired_ingress_forwards();
        for forward in open_forwards {
            if !wanted.contains_key(&forward) && !ingress_forwards.contains_key(&forward) {
                self.holder.remove_forward(forward).await?;
            }
        }
        // Open ports are added again too, because they may still have an earlier limit.
        for (forward, limit) in wanted {
            if let Err(error) = self.holder.add_forward(forward, limit).await {
                tracing::warn!(port = forward.from.port(), %error, "cannot open a published port again");
            }
        }
        self.update_ingress_forwards().await
    }

    /// Returns the forwards of the ports that every node publishes. Their target is the loopback address of
    /// the agent's own network, where the packet filter distributes connections to the tasks of all nodes.
    fn desired_ingress_forwards(&self) -> BTreeMap<PortForward, SourceLimit> {
        let ports = self.bridge.ingress_ports().into_iter();
        // The limits are read second, so that a port which was just added is never seen without its limit.
        let mut limits = self.bridge.ingress_limits();
        let forward = |(protocol, port)| PortForward {
            protocol,
            from: SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port),
            to: SocketAddrV4::new(Ipv4Addr::LOCALHOST, port),
        };
        ports.map(|port| (forward(port), limits.remove(&port))).collect()
    }

    /// Opens the ports that every node publishes, and closes ports that are no longer published. If a port is
    /// in use, every update tries to open it again, but only the first failure is logged. The holder accepts
    /// ports that are already open, such as the ports of a previous agent process.
    async fn update_ingress_forwards(&self) -> io::Result<()> {
        let mut ingress_ports = self.ingress_ports.lock().await;
        let wanted = self.desired_ingress_forwards();
        let unwanted = ingress_ports.keys().filter(|forward| !wanted.contains_key(forward)).copied();
        for forward in unwanted.collect::<Vec<_>>() {
            self.holder.remove_forward(forward).await?;
            ingress_ports.remove(&forward);
        }
        let mut taken = BTreeSet::new();
        for (forward, limit) in wanted {
            let has_failed_before = match ingress_ports.get(&forward) {
                Some(ForwardState::Open(open_limit)) if *open_limit == limit => continue,
                Some(ForwardState::Failed) => true,
                Some(ForwardState::Open(_)) | None => false,
            };
            let opened = self.holder.add_forward(forward, limit.clone()).await;
            if let Err(error) = &opened
                && !has_failed_before
            {
                let error = port_error(&forward, error);
                tracing::warn!(%error, "cannot open a port that all nodes publish");
            }
            let state = if opened.is_ok() { ForwardState::Open(limit) } else { ForwardState::Failed };
            ingress_ports.insert(forward, state);
            if opened.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
                taken.insert((forward.protocol, forward.from.port()));
            }
        }
        self.taken_ports.send_replace(taken);
        Ok(())
    }

    /// Closes a task's ports, including ports that are still forwarded to an earlier address of the task.
    async fn close_ports(&self, attached: &Attachment) -> Result<(), NetworkError> {
        let ports: BTreeSet<_> =
            list_port_forwards(attached).map(|(forward, _)| (forward.protocol, forward.from)).collect();
        if ports.is_empty() {
            return Ok(());
        }
        let forwards = self.holder.list_forwards().await.map_err(request_failed(&self.holder))?;
        for forward in
            forwards.into_iter().filter(|forward| ports.contains(&(forward.protocol, forward.from)))
        {
            let closed = self.holder.remove_forward(forward).await;
            closed.map_err(request_failed(&self.holder))?;
        }
        Ok(())
    }

    /// Opens a task's ports, or updates their limits. Returns the first error.
    async fn open_ports(&self, attached: &Attachment) -> Result<(), NetworkError> {
        if attached.are_ports_closed {
            return Ok(());
        }
        // Continue after a failure, so that the remaining ports do not keep an earlier limit.
        let mut result = Ok(());
        for (forward, limit) in list_port_forwards(attached) {
            let opened = self.holder.add_forward(forward, limit).await;
            result = result.and(opened.map_err(|error| port_error(&forward, &error)));
        }
        result
    }
}

fn request_failed(holder: &HolderClient) -> impl FnOnce(io::Error) -> NetworkError {
    NetworkError::io("send a request to the process in", holder.directory())
}

fn list_port_forwards(attached: &Attachment) -> impl Iterator<Item = (PortForward, SourceLimit)> {
    attached.ports.iter().map(|port| {
        let forward = PortForward {
            protocol: port.protocol,
            from: SocketAddrV4::new(port.host_ip.unwrap_or(Ipv4Addr::UNSPECIFIED), port.published),
            to: SocketAddrV4::new(attached.address, port.target),
        };
        (forward, attached.allowed_sources.find_limit(port.target))
    })
}

fn port_error(forward: &PortForward, error: &io::Error) -> NetworkError {
    let owner = match error.kind() {
        io::ErrorKind::Unsupported => {
            return NetworkError::Other(format!("port {} is closed, because {error}", forward.from.port()));
        }
        io::ErrorKind::AddrInUse => "another program of the node".to_owned(),
        io::ErrorKind::PermissionDenied => {
            "root (low ports are reserved unless net.ipv4.ip_unprivileged_port_start is lower)".to_owned()
        }
        _ => format!("an unknown program ({error})"),
    };
    NetworkError::PortInUse { port: forward.from.port(), protocol: protocol_name(forward.protocol), owner }
}

/// Prepares the requested ports for another attempt, after the port `used` was found in use on the machine. A
/// range that contains this port is cut to begin after it. Returns `false` if another attempt is pointless,
/// because the user has requested exactly this port, or its range has no more ports.
fn skip_port(ports: &mut [Port], used: u16, protocol: &str) -> bool {
    for port in ports.iter_mut().filter(|port| protocol_name(port.protocol) == protocol) {
        match (port.published, &mut port.published_range) {
            (Some(fixed), _) if fixed == used => return false,
            (None, Some(range)) if range.numbers().contains(&used) => {
                range.first = used.saturating_add(1);
                if used == range.last {
                    return false;
                }
            }
            // The port is not affected, or it has no range. Without a range, the bridge chooses another
            // number in the next attempt.
            _ => {}
        }
    }
    true
}

/// Rejects host addresses that don't exist in the agent's own network.
fn check_host_address(port: &Port) -> Result<(), NetworkError> {
    let address = port.host_ip.as_deref().and_then(|text| text.parse::<Ipv4Addr>().ok());
    match address.filter(|address| !address.is_unspecified() && !address.is_loopback()) {
        None => Ok(()),
        Some(address) => Err(NetworkError::UnsupportedAddress(format!(
            "{address} (a rootless agent publishes ports on all addresses or on 127.0.0.1)"
        ))),
    }
}

#[async_trait]
impl Network for ForwardingNetwork {
    async fn attach(&self, task: TaskId, options: AttachOptions<'_>) -> Result<Attachment, NetworkError> {
        options.ports.iter().try_for_each(check_host_address)?;
        let mut ports = options.ports.to_vec();
        let mut attempts = 0;
        loop {
            attempts += 1;
            // The bridge chooses the port numbers without knowing which ports are in use on the machine.
            let attached = self.bridge.attach(task, AttachOptions { ports: &ports, ..options }).await?;
            let Err(error) = self.open_ports(&attached).await else { return Ok(attached) };
            self.detach(task).await?;
            let NetworkError::PortInUse { port, protocol, .. } = error else { return Err(error) };
            let can_retry = attempts < MAX_ATTEMPTS && skip_port(&mut ports, port, protocol);
            if !can_retry {
                return Err(error);
            }
        }
    }

    async fn apply_update(&self, update: NetworkNews) -> Result<(), NetworkError> {
        self.bridge.apply_update(update).await?;
        self.update_ingress_forwards().await.map_err(request_failed(&self.holder))
    }

    fn set_connected(&self, is_connected: bool) {
        self.bridge.set_connected(is_connected);
    }

    fn watch_taken_ports(&self) -> Option<watch::Receiver<BTreeSet<NodePort>>> {
        Some(self.taken_ports.subscribe())
    }

    fn node_addresses(&self) -> BTreeSet<Ipv4Addr> {
        self.bridge.node_addresses()
    }

    fn ingress_ports(&self) -> BTreeSet<(Protocol, u16)> {
        self.bridge.ingress_ports()
    }

    async fn set_networks(
        &self,
        task: TaskId,
        networks: &[RequestedNetwork<'_>],
    ) -> Result<Attachment, NetworkError> {
        let previous_address = self.bridge.attachments().get(&task).map(|attached| attached.address);
        let attached = self.bridge.set_networks(task, networks).await?;
        let mut outdated_tasks = self.outdated_tasks.lock().await;
        // The task stays in the set until its forwards are replaced, so a repeated call finishes that after
        // an error.
        if previous_address != Some(attached.address) {
            outdated_tasks.insert(task);
        }
        if outdated_tasks.contains(&task) {
            self.close_ports(&attached).await?;
            self.open_ports(&attached).await?;
            outdated_tasks.remove(&task);
        }
        Ok(attached)
    }

    async fn set_links(&self, task: TaskId, links: &[(&str, &str)]) -> Result<(), NetworkError> {
        self.bridge.set_links(task, links).await
    }

    async fn set_allowed_sources(&self, task: TaskId, allowed: &AllowedSources) -> Result<(), NetworkError> {
        let Some(before) = self.bridge.attachments().remove(&task) else { return Ok(()) };
        if allowed.is_empty() && before.allowed_sources.is_empty() {
            return Ok(());
        }
        let stored = self.bridge.set_allowed_sources(task, allowed).await;
        // The holder gets the new limits even if the bridge has failed.
        self.open_ports(&Attachment { allowed_sources: allowed.clone(), ..before }).await?;
        stored
    }

    async fn await_admission(&self, task: TaskId) -> Result<(), NetworkError> {
        self.bridge.await_admission(task).await
    }

    async fn set_ports_closed(&self, task: TaskId, are_closed: bool) -> Result<(), NetworkError> {
        let Some(before) = self.bridge.attachments().remove(&task) else { return Ok(()) };
        // The holder comes first, so that the next attempt repeats what it has failed to do.
        if are_closed {
            self.close_ports(&before).await?;
        } else if before.are_ports_closed {
            self.open_ports(&Attachment { are_ports_closed: false, ..before }).await?;
        }
        self.bridge.set_ports_closed(task, are_closed).await
    }

    async fn announce(&self, task: TaskId) -> Result<(), NetworkError> {
        self.bridge.announce(task).await
    }

    async fn restore_after_reboot(&self) -> Result<(), NetworkError> {
        self.bridge.restore_after_reboot().await
    }

    fn awaits_announcement(&self, task: TaskId) -> bool {
        self.bridge.awaits_announcement(task)
    }

    async fn detach(&self, task: TaskId) -> Result<(), NetworkError> {
        if let Some(attached) = self.bridge.attachments().get(&task) {
            self.close_ports(attached).await?;
        }
        self.outdated_tasks.lock().await.remove(&task);
        self.bridge.detach(task).await
    }

    fn attachments(&self) -> BTreeMap<TaskId, Attachment> {
        self.bridge.attachments()
    }

    fn gateway(&self) -> Ipv4Addr {
        self.bridge.gateway()
    }
}

/// Network of an agent whose containers can only use the machine's own network.
pub struct HostNetworkOnly;

#[async_trait]
impl Network for HostNetworkOnly {
    async fn attach(&self, _: TaskId, _: AttachOptions<'_>) -> Result<Attachment, NetworkError> {
        Err(NetworkError::HostNetworkOnly)
    }

    async fn set_networks(&self, _: TaskId, _: &[RequestedNetwork<'_>]) -> Result<Attachment, NetworkError> {
        Err(NetworkError::HostNetworkOnly)
    }

    async fn apply_update(&self, _: NetworkNews) -> Result<(), NetworkError> {
        Ok(())
    }

    async fn detach(&self, _: TaskId) -> Result<(), NetworkError> {
        Ok(())
    }

    fn attachments(&self) -> BTreeMap<TaskId, Attachment> {
        BTreeMap::new()
    }

    fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::LOCALHOST
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::PublishedPort;
    use crate::rootless::holder_client::{Request, Response, SOCKET};
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixListener;
    use std::path::Path;
    use wharf_model::PortRange;

    /// Network with one task, whose address changes with its networks. Its ports are the requested ones.
    #[derive(Default)]
    struct Bridge {
        task: parking_lot::Mutex<Option<Attachment>>,
        attempts: parking_lot::Mutex<u32>,
    }

    #[async_trait]
    impl Network for Bridge {
        async fn attach(&self, _: TaskId, options: AttachOptions<'_>) -> Result<Attachment, NetworkError> {
            *self.attempts.lock() += 1;
            let mut attached = Attachment::new("/netns".into(), Ipv4Addr::new(10, 0, 0, 1));
            let published = |port: &Port| PublishedPort {
                host_ip: None,
                protocol: port.protocol,
                published: port.published.unwrap_or(28_000),
                target: port.target,
            };
            attached.ports = options.ports.iter().map(published).collect();
            Ok(self.task.lock().insert(attached).clone())
        }

        async fn set_networks(
            &self,
            _: TaskId,
            _: &[RequestedNetwork<'_>],
        ) -> Result<Attachment, NetworkError> {
            let mut task = self.task.lock();
            let attached = task.as_mut().ok_or(NetworkError::NotAttached)?;
            attached.address = Ipv4Addr::new(10, 0, 0, 2);
            Ok(attached.clone())
        }

        async fn detach(&self, _: TaskId) -> Result<(), NetworkError> {
            *self.task.lock() = None;
            Ok(())
        }

        async fn apply_update(&self, _: NetworkNews) -> Result<(), NetworkError> {
            Ok(())
        }

        fn attachments(&self) -> BTreeMap<TaskId, Attachment> {
            self.task.lock().iter().map(|attached| (TaskId(1), attached.clone())).collect()
        }

        fn gateway(&self) -> Ipv4Addr {
            Ipv4Addr::LOCALHOST
        }
    }

    /// Starts a holder that opens no ports. `results` are error numbers for its first ports, or 0. The others
    /// succeed.
    fn start_holder(directory: &Path, results: Vec<i32>) -> HolderClient {
        let listener = UnixListener::bind(directory.join(SOCKET)).unwrap();
        std::thread::spawn(move || {
            let mut forwards = BTreeSet::new();
            let mut results = results.into_iter();
            for stream in listener.incoming() {
                let mut stream = BufReader::new(stream.unwrap());
                let mut line = String::new();
                stream.read_line(&mut line).unwrap();
                let response = match serde_json::from_str(&line) {
                    Ok(Request::ListForwards) => Response::Forwards(forwards.clone()),
                    Ok(Request::AddForward(forward)) => match results.next() {
                        Some(error) if error != 0 => Response::Failed(error),
                        _ => {
                            forwards.insert(forward);
                            Response::Done
                        }
                    },
                    Ok(Request::RemoveForward(forward)) => {
                        forwards.remove(&forward);
                        Response::Done
                    }
                    // `HolderClient::find` connects without a request.
                    Ok(Request::Stop | Request::AddLimitedForward(..)) | Err(_) => continue,
                };
                // The client has closed the connection if it does not wait for the response any more.
                let _ = writeln!(stream.get_mut(), "{}", serde_json::to_string(&response).unwrap());
            }
        });
        HolderClient::find(directory).unwrap()
    }

    #[tokio::test]
    async fn a_fixed_port_that_is_in_use_is_reported_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let bridge = Arc::new(Bridge::default());
        let network = ForwardingNetwork::new(
            bridge.clone(),
            start_holder(directory.path(), vec![libc::EADDRINUSE; 100]),
        );
        let ports = [Port { published: Some(80), ..Port::default() }, Port::default()];
        let options = AttachOptions { ports: &ports, ..AttachOptions::default() };
        let error = network.attach(TaskId(1), options).await.unwrap_err();
        assert!(error.to_string().starts_with("port 80/tcp of the node is in use"), "{error}");
        assert_eq!((*bridge.attempts.lock(), bridge.attachments().len()), (1, 0));
    }

    #[tokio::test]
    async fn a_failed_change_of_ports_is_completed_later() {
        let directory = tempfile::tempdir().unwrap();
        let bridge = Arc::new(Bridge::default());
        let network = ForwardingNetwork::new(bridge, start_holder(directory.path(), vec![0, libc::EAGAIN]));
        let ports = [Port { published: Some(80), ..Port::default() }];
        let options = AttachOptions { ports: &ports, ..AttachOptions::default() };
        network.attach(TaskId(1), options).await.unwrap();
        network.set_networks(TaskId(1), &[]).await.unwrap_err();
        network.set_networks(TaskId(1), &[]).await.unwrap();
        let forwards = network.holder.list_forwards().await.unwrap();
        let targets: Vec<Ipv4Addr> = forwards.iter().map(|forward| *forward.to.ip()).collect();
        assert_eq!(targets, [Ipv4Addr::new(10, 0, 0, 2)]);
    }

    #[test]
    fn only_ports_without_a_fixed_number_are_tried_again() {
        let fixed = Port { published: Some(80), ..Port::default() };
        let any = Port::default();
        let range = Port { published_range: Some(PortRange { first: 8000, last: 8001 }), ..Port::default() };
        let mut ports = [fixed, any, range];
        assert!(!skip_port(&mut ports, 80, "tcp"), "another attempt needs port 80, too");
        assert!(skip_port(&mut ports, 80, "udp") && skip_port(&mut ports, 28_000, "tcp"));
        assert!(skip_port(&mut ports, 8000, "tcp"));
        assert_eq!(ports[2].published_range.map(|range| range.first), Some(8001));
        assert!(!skip_port(&mut ports, 8001, "tcp"), "the range has no more ports");
    }
}
