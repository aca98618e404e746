//! Finds the addresses of this machine. The kernel chooses a route when a UDP socket is connected, without
//! sending a packet.

use std::fs;
use std::net::{IpAddr, ToSocketAddrs, UdpSocket};

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::IpMtu;
use wharf_replicated::peer_paths::is_vpn_interface;

/// Address outside of every network of the cluster, from a range reserved for documentation (RFC 5737). The
/// route to it shows which address the machine uses for connections that leave the cluster. Nothing is sent
/// to it, so any port is suitable.
pub const OUTSIDE_ADDRESS: &str = "192.0.2.1:9";

/// Returns the address that this machine uses for connections to the first of these controllers that has a
/// route. Returns `None` if none has a route.
pub fn find_address(controllers: &[String]) -> Option<IpAddr> {
    find_route(controllers).map(|(own, _)| own)
}

/// Returns the address as [`find_address`] does, and the largest packet size (MTU) of the route.
pub fn find_route(controllers: &[String]) -> Option<(IpAddr, Option<u32>)> {
    let targets = controllers.iter().filter_map(|address| address.to_socket_addrs().ok()).flatten();
    targets.filter_map(|target| find_route_to(target).ok()).find(|(own, _)| !own.is_unspecified())
}

/// Returns the local address at which packets for this node's `address` arrive. The two addresses differ if
/// `address` belongs to a NAT gateway, or to the machine outside of a rootless agent's namespaces.
pub fn find_inner_address(address: IpAddr) -> Option<IpAddr> {
    if is_local(address) { Some(address) } else { find_address(&[OUTSIDE_ADDRESS.to_owned()]) }
}

/// Returns whether an interface of the machine has this address, by binding a socket to it. If that fails for
/// another reason, such as a lack of file descriptors or ports, returns `true`, so that the address does not
/// seem lost.
pub fn is_local(address: IpAddr) -> bool {
    let is_missing = |error: std::io::Error| {
        matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT | libc::EINVAL))
    };
    !UdpSocket::bind((address, 0)).is_err_and(is_missing)
}

/// Returns whether this address is on an interface of WireGuard or Tailscale, or `None` if none has it.
pub fn is_in_vpn(address: IpAddr) -> Option<bool> {
    let interface = getifaddrs().ok()?.find(|interface| {
        let own = interface.address.as_ref().and_then(|own| own.as_sockaddr_in());
        own.is_some_and(|own| IpAddr::V4(own.ip()) == address)
    })?;
    let name = interface.interface_name;
    // An interface of the kernel's WireGuard can have any name.
    let properties = fs::read_to_string(format!("/sys/class/net/{name}/uevent")).unwrap_or_default();
    Some(is_vpn_interface(&name) || properties.lines().any(|line| line == "DEVTYPE=wireguard"))
}

/// Returns the source address and the MTU of the route to `target`.
fn find_route_to(target: std::net::SocketAddr) -> std::io::Result<(IpAddr, Option<u32>)> {
    let unspecified = if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(unspecified)?;
    socket.connect(target)?;
    let mtu = getsockopt(&socket, IpMtu).ok().and_then(|mtu| u32::try_from(mtu).ok());
    Ok((socket.local_addr()?.ip(), mtu))
}
