//! Allocates the node's published ports. The packet filter forwards their traffic, so no socket is needed for
//! that. Each port is bound to a socket all the same, so that no other process of the node can use it.
//!
//! There are two kinds:
//!
//! * *Host ports* (`mode: host`) belong to one task on this node. The task fails to start if the port is in
//!   use.
//! * *Ingress ports* are published by every node. If another process of this node listens on one, the port is
//!   *taken*: this node leaves it to that process, and does not publish it.

mod listeners;
mod socket_table;
mod taken;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Instant;

use nix::errno::Errno;
use nix::sys::socket::sockopt::{ReuseAddr, ReusePort};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, bind, setsockopt, socket};
use wharf_model::{Port, PortMode, PortRange, Protocol, ids::TaskId};
use wharf_runtime::host::is_rootless;

use super::loopback::LoopbackListener;
use super::{NetworkError, PublishedPort};
pub(super) use listeners::list_listening_ports;
pub(crate) use listeners::list_process_ports;
pub(crate) use socket_table::Socket;
pub(crate) use taken::MAX_ABSENCE;
use taken::TakenPorts;

/// Range for published ports whose number the user has not chosen. Above it, the controllers assign ports for
/// all nodes (30000 to 32767), and the kernel assigns ports of outgoing connections (from 32768).
const DEFAULT_RANGE: PortRange = PortRange { first: 28_000, last: 29_999 };

/// Port of DNS servers.
pub(crate) const DNS_PORT: u16 = 53;
/// Port to which the packet filter leads the DNS queries of containers, so that port 53 stays free for other
/// name servers.
pub(crate) const OWN_DNS_PORT: u16 = 7453;
/// Default port at which nodes get images from each other.
pub(crate) const DEFAULT_IMAGE_PORT: u16 = 7483;

/// Port on all addresses of the node.
pub type NodePort = (Protocol, u16);

/// Reserves ports of the node.
pub trait PortBinder: Send + Sync + 'static {
    /// Reservation that ends when it is dropped.
    type Binding: Send + 'static;

    /// Reserves a port.
    ///
    /// # Errors
    /// If another program uses the port.
    fn bind_port(
        &self,
        host_ip: Option<Ipv4Addr>,
        protocol: Protocol,
        port: u16,
    ) -> Result<Self::Binding, Errno>;
}

/// Reserves ports by binding sockets that never listen: the packet filter redirects packets to the containers
/// before they reach a socket.
#[derive(Debug, Clone, Copy, Default)]
pub struct SocketBinder;

/// Reservation of a port by a socket.
#[derive(Debug)]
pub struct BoundPort {
    _socket: OwnedFd,
    /// Listener for connections to the node's `::1`, if the port needs one.
    _loopback: Option<LoopbackListener>,
}

impl PortBinder for SocketBinder {
    type Binding = BoundPort;

    fn bind_port(
        &self,
        host_ip: Option<Ipv4Addr>,
        protocol: Protocol,
        port: u16,
    ) -> Result<BoundPort, Errno> {
        let kind = match protocol {
            Protocol::Tcp => SockType::Stream,
            Protocol::Udp => SockType::Datagram,
        };
        let socket = socket(AddressFamily::Inet, kind, SockFlag::SOCK_CLOEXEC, None)?;
        // `SO_REUSEPORT` lets these processes share the port:
        // * The node's DNS server shares the DNS ports.
        // * With a rootless agent, the process that holds the agent's namespaces shares every published port.
        //   It binds the port to forward connections from the machine's network.
        let is_rootless = is_rootless();
        setsockopt(&socket, ReusePort, &(is_rootless || [DNS_PORT, OWN_DNS_PORT].contains(&port)))?;
        let address = std::net::SocketAddrV4::new(host_ip.unwrap_or(Ipv4Addr::UNSPECIFIED), port);
        match bind(socket.as_raw_fd(), &SockaddrIn::from(address)) {
            // Connections that a former listener has left behind, such as the proxy's, must not block the
            // port, so try again with `SO_REUSEADDR`. Afterwards the option is cleared, because it would let
            // other sockets bind the port too.
            Err(Errno::EADDRINUSE) if protocol == Protocol::Tcp => {
                setsockopt(&socket, ReuseAddr, &true)?;
                bind(socket.as_raw_fd(), &SockaddrIn::from(address))?;
                setsockopt(&socket, ReuseAddr, &false)?;
            }
            result => result?,
        }
        // The packet filter cannot forward packets to `::1`, so a listener accepts them for a port on all
        // addresses. A rootless agent starts no listener, because the machine's `::1` is not in its network
        // namespace.
        let serves_loopback = host_ip.is_none() && !is_rootless;
        Ok(BoundPort {
            _socket: socket,
            _loopback: if serves_loopback { LoopbackListener::start(protocol, port) } else { None },
        })
    }
}

/// Protocol, port and address on the node. `None` stands for all addresses.
type PortKey = (Protocol, u16, Option<Ipv4Addr>);

/// Allocates published ports.
#[derive(Debug)]
pub struct PortAllocator<B: PortBinder> {
    binder: B,
    /// Task and reservation of each host port. The reservation is missing if another process bound the port
    /// while no agent was running. The container keeps the port anyway.
    allocated: BTreeMap<PortKey, (TaskId, Option<B::Binding>)>,
    /// Ports that every node publishes. The reservation is missing while another socket has the port.
    ingress_ports: BTreeMap<NodePort, Option<B::Binding>>,
    /// Ingress ports that other processes occupy.
    taken: TakenPorts,
    /// Port of the default range at which the next search for a free one starts.
    next_port: u16,
}

impl<B: PortBinder> PortAllocator<B> {
    /// Creates an allocator without any ports.
    pub fn new(binder: B) -> Self {
        PortAllocator {
            binder,
            allocated: BTreeMap::new(),
            ingress_ports: BTreeMap::new(),
            taken: TakenPorts::default(),
            next_port: DEFAULT_RANGE.first,
        }
    }

    /// Restores the ports that a previous agent process published.
    pub fn restore(&mut self, task: TaskId, ports: &[PublishedPort]) {
        for port in ports {
            let binding = self.binder.bind_port(port.host_ip, port.protocol, port.published);
            if let Err(error) = &binding {
                tracing::warn!(%task, port = port.published, %error, "another program uses a published port");
            }
            self.allocated.insert((port.protocol, port.published, port.host_ip), (task, binding.ok()));
        }
    }

    /// Marks the ports as taken that a previous agent process had found to be taken.
    pub fn restore_taken_ports(&mut self, ports: &BTreeSet<NodePort>) {
        self.taken = TakenPorts::restore(ports, Instant::now());
    }

    /// Makes `wanted` the set of ingress ports: releases the others, and reserves the new ones unless they
    /// are taken. `list_listening` returns the ports on which processes of the node listen.
    pub fn set_ingress_ports(
        &mut self,
        wanted: &BTreeSet<NodePort>,
        list_listening: impl FnOnce() -> BTreeSet<NodePort>,
    ) {
        self.ingress_ports.retain(|port, _| wanted.contains(port));
        self.taken.retain(wanted);
        let added = wanted.iter().filter(|port| !self.ingress_ports.contains_key(port)).copied().collect();
        self.reserve_ingress_ports(added, list_listening);
    }

    /// Tries again to reserve the ingress ports that have no reservation.
    pub fn retry_ingress_ports(&mut self, list_listening: impl FnOnce() -> BTreeSet<NodePort>) {
        let missing = self.ingress_ports.iter().filter(|(_, binding)| binding.is_none());
        self.reserve_ingress_ports(missing.map(|(port, _)| *port).collect(), list_listening);
    }

    /// Records which of these ingress ports are taken, and binds the others.
    ///
    /// A port that is not taken is published even if it cannot be bound. The socket in the way is then an
    /// outgoing connection, or listens on an address that published ports do not cover, so no listener loses
    /// its traffic.
    fn reserve_ingress_ports(
        &mut self,
        ports: Vec<NodePort>,
        list_listening: impl FnOnce() -> BTreeSet<NodePort>,
    ) {
        if ports.is_empty() {
            return;
        }
        let listening = list_listening();
        let now = Instant::now();
        for port @ (protocol, number) in ports {
            // If a task of this node still has the port as a host port, the listening socket is this agent's
            // own, and does not make the port taken.
            let is_host_port = self.find_conflicting_task(/* host_ip */ None, protocol, number).is_some();
            let has_foreign_listener = listening.contains(&port) && !is_host_port;
            // A port stays taken for a grace period after its listener has gone.
            let is_taken = self.taken.observe(port, has_foreign_listener, now);
            let binding = if is_taken {
                None
            } else {
                self.binder.bind_port(/* host_ip */ None, protocol, number).ok()
            };
            self.ingress_ports.insert(port, binding);
        }
    }

    /// Forgets that other processes have had these ports, so that the next attempt reserves those that are
    /// free.
    pub fn release_taken_ports(&mut self, ports: &BTreeSet<NodePort>) {
        let others = self.taken.list().difference(ports).copied().collect();
        self.taken.retain(&others);
    }

    /// Returns the ingress ports that this node leaves to other processes.
    pub fn list_taken_ports(&self) -> BTreeSet<NodePort> {
        self.taken.list()
    }

    /// Allocates a task's host ports: all of them or none. Ingress ports in `wanted` are left out, because
    /// [`PortAllocator::set_ingress_ports`] reserves them.
    ///
    /// # Errors
    /// If one of the ports is in use already, a range has no free port, or a `host_ip` is not an IPv4 address
    /// of the node.
    pub fn allocate(&mut self, task: TaskId, wanted: &[Port]) -> Result<Vec<PublishedPort>, NetworkError> {
        let mut published_ports = Vec::new();
        for port in wanted.iter().filter(|port| port.mode == PortMode::Host) {
            match self.allocate_port(task, port) {
                Ok(published) => published_ports.push(published),
                Err(error) => {
                    self.release(task);
                    return Err(error);
                }
            }
        }
        Ok(published_ports)
    }

    fn allocate_port(&mut self, task: TaskId, port: &Port) -> Result<PublishedPort, NetworkError> {
        let host_ip = match port.host_ip.as_deref().map(str::parse::<Ipv4Addr>) {
            None => None,
            Some(Ok(address)) if address.is_unspecified() => None,
            Some(Ok(address)) => Some(address),
            Some(Err(_)) => {
                return Err(NetworkError::UnsupportedAddress(port.host_ip.clone().unwrap_or_default()));
            }
        };
        let number = match port.published {
            Some(number) => self.bind_fixed_port(task, host_ip, port.protocol, number)?,
            None => self.bind_free_port(task, host_ip, port)?,
        };
        Ok(PublishedPort { host_ip, protocol: port.protocol, published: number, target: port.target })
    }

    /// Binds the port that the user has chosen.
    fn bind_fixed_port(
        &mut self,
        task: TaskId,
        host_ip: Option<Ipv4Addr>,
        protocol: Protocol,
        port: u16,
    ) -> Result<u16, NetworkError> {
        let name = protocol_name(protocol);
        let in_use = |owner| NetworkError::PortInUse { port, protocol: name, owner };
        if let Some(task) = self.find_conflicting_task(host_ip, protocol, port) {
            return Err(NetworkError::PortInUseByTask { port, protocol: name, task });
        }
        if self.ingress_ports.contains_key(&(protocol, port)) {
            return Err(in_use("a service that publishes it on all nodes".to_owned()));
        }
        let binding = self.binder.bind_port(host_ip, protocol, port).map_err(|error| match error {
            Errno::EADDRINUSE => in_use("another program of the node".to_owned()),
            Errno::EADDRNOTAVAIL => NetworkError::UnsupportedAddress(format!(
                "{} (which the node does not have)",
                host_ip.unwrap_or(Ipv4Addr::UNSPECIFIED)
            )),
            other => in_use(format!("an unknown program ({})", other.desc())),
        })?;
        self.allocated.insert((protocol, port, host_ip), (task, Some(binding)));
        Ok(port)
    }

    /// Binds the first free port of the requested range, or of the default one.
    fn bind_free_port(
        &mut self,
        task: TaskId,
        host_ip: Option<Ipv4Addr>,
        port: &Port,
    ) -> Result<u16, NetworkError> {
        let range = port.published_range.unwrap_or(DEFAULT_RANGE);
        // In the default range, continue after the last allocated port, because clients may still send
        // requests to a port that was released recently.
        let start = if port.published_range.is_some() { range.first } else { self.next_port };
        for number in (start..=range.last).chain(range.first..start) {
            if self.find_conflicting_task(host_ip, port.protocol, number).is_none()
                && !self.ingress_ports.contains_key(&(port.protocol, number))
                && let Ok(binding) = self.binder.bind_port(host_ip, port.protocol, number)
            {
                self.allocated.insert((port.protocol, number, host_ip), (task, Some(binding)));
                if port.published_range.is_none() {
                    self.next_port =
                        if number == DEFAULT_RANGE.last { DEFAULT_RANGE.first } else { number + 1 };
                }
                return Ok(number);
            }
        }
        Err(NetworkError::NoFreePort { target: port.target, range })
    }

    /// Returns the task that uses a port. A port on all addresses conflicts with the same port on any single
    /// address.
    fn find_conflicting_task(
        &self,
        host_ip: Option<Ipv4Addr>,
        protocol: Protocol,
        port: u16,
    ) -> Option<TaskId> {
        // The range covers every key of this port: `None` is the lowest address, and 255.255.255.255 the
        // highest.
        let range = (protocol, port, None)..=(protocol, port, Some(Ipv4Addr::BROADCAST));
        let conflicts = |other: Option<Ipv4Addr>| host_ip.is_none() || other.is_none() || host_ip == other;
        self.allocated.range(range).find(|((_, _, other), _)| conflicts(*other)).map(|(_, (task, _))| *task)
    }

    /// Releases all ports of a task.
    pub fn release(&mut self, task: TaskId) {
        self.allocated.retain(|_, (owner, _)| *owner != task);
    }
}

/// Returns the name of a protocol in messages and packet filter rules.
pub(crate) fn protocol_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node where other programs listen on port 80 and on the first port of the default range.
    struct Node;

    impl PortBinder for Node {
        type Binding = ();
        fn bind_port(&self, _: Option<Ipv4Addr>, _: Protocol, port: u16) -> Result<(), Errno> {
            if port == 80 || port == DEFAULT_RANGE.first { Err(Errno::EADDRINUSE) } else { Ok(()) }
        }
    }

    fn port(published: Option<u16>, host_ip: Option<&str>) -> Port {
        Port { target: 8080, published, host_ip: host_ip.map(str::to_owned), ..Port::default() }
    }

    #[test]
    fn a_port_is_published_once() {
        let mut ports = PortAllocator::new(Node);
        ports.allocate(TaskId(1), &[port(Some(8080), None)]).unwrap();
        let error = ports
            .allocate(TaskId(2), &[port(Some(9000), None), port(Some(8080), Some("10.0.0.1"))])
            .unwrap_err();
        assert_eq!(error.to_string(), "port 8080/tcp of the node is in use by task 1");
        ports.release(TaskId(1));
        ports.allocate(TaskId(2), &[port(Some(9000), None), port(Some(8080), Some("10.0.0.1"))]).unwrap();
        ports.allocate(TaskId(3), &[port(Some(8080), Some("10.0.0.2"))]).unwrap();
    }

    #[test]
    fn ports_of_other_programs_are_skipped() {
        let mut ports = PortAllocator::new(Node);
        let error = ports.allocate(TaskId(1), &[port(Some(80), None)]).unwrap_err();
        assert!(error.to_string().contains("another program"), "{error}");
        let published_ports =
            ports.allocate(TaskId(1), &[port(None, None), port(None, Some("0.0.0.0"))]).unwrap();
        assert_eq!(published_ports[0].published, DEFAULT_RANGE.first + 1);
        assert_eq!(
            (published_ports[1].published, published_ports[1].host_ip),
            (DEFAULT_RANGE.first + 2, None)
        );
        // Ports can only be published on IPv4 addresses.
        assert!(ports.allocate(TaskId(1), &[port(Some(1), Some("::1"))]).is_err());
    }

    #[test]
    fn the_lowest_free_port_of_a_range_is_published() {
        let mut ports = PortAllocator::new(Node);
        ports.set_ingress_ports(&[(Protocol::Tcp, 81)].into(), BTreeSet::new);
        // Another program uses port 80, and every node publishes port 81, so only 82 and 83 are free.
        let wanted = [Port { published_range: Some(PortRange { first: 80, last: 83 }), ..port(None, None) }];
        let mut allocate =
            |task| ports.allocate(TaskId(task), &wanted).map(|published_ports| published_ports[0].published);
        assert_eq!((allocate(1).unwrap(), allocate(2).unwrap()), (82, 83));
        assert_eq!(
            allocate(3).unwrap_err().to_string(),
            "no port of the node in the range 80-83 is free to publish container port 8080"
        );
        ports.release(TaskId(1));
        assert_eq!(ports.allocate(TaskId(3), &wanted).unwrap()[0].published, 82);
    }
}
