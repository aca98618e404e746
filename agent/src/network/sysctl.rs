//! Reads and sets the kernel's network parameters below `/proc/sys/net`.

use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use super::NetworkError;

const DIRECTORY: &str = "/proc/sys/net";
const IPV6_FORWARDING: &str = "ipv6/conf/all/forwarding";

/// Kernel parameter below `net`, with the value that the node's networks need.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sysctl {
    name: String,
    pub(super) value: &'static str,
}

impl Sysctl {
    pub(super) fn forward_ipv4() -> Self {
        Sysctl { name: "ipv4/ip_forward".to_owned(), value: "1" }
    }

    pub(super) fn forward_ipv6() -> Self {
        Sysctl { name: IPV6_FORWARDING.to_owned(), value: "1" }
    }

    /// Forwards the IPv4 packets that arrive on a link. [`Sysctl::forward_ipv4`] sets this for all links.
    pub(super) fn forward_from(link: &str) -> Self {
        Sysctl { name: format!("ipv4/conf/{link}/forwarding"), value: "1" }
    }

    /// Makes the reverse path filter of a link loose. Connections that other nodes have accepted on a
    /// published port arrive through a tunnel with the client's address, which a strict filter would drop.
    pub(super) fn accept_any_source(link: &str) -> Self {
        Sysctl { name: format!("ipv4/conf/{link}/rp_filter"), value: "2" }
    }

    /// Lets connections from the node's loopback addresses to published ports use a link. The packet filter
    /// prevents containers from reaching these addresses.
    pub(super) fn route_localnet(link: &str) -> Self {
        Sysctl { name: format!("ipv4/conf/{link}/route_localnet"), value: "1" }
    }

    pub(super) fn enable_ipv6(link: &str) -> Self {
        Sysctl { name: format!("ipv6/conf/{link}/disable_ipv6"), value: "0" }
    }

    pub(super) fn is_set(&self) -> bool {
        has_value(&Path::new(DIRECTORY).join(&self.name), self.value)
    }

    /// Sets the parameter. Before it turns on IPv6 forwarding, it makes sure that the machine keeps its own
    /// IPv6 routes.
    pub(super) fn set(&self) -> Result<(), NetworkError> {
        if self.is_set() {
            return Ok(());
        }
        if self.name == IPV6_FORWARDING {
            keep_router_advertisements()?;
        }
        write_sysctl(&self.name, self.value)
    }
}

impl fmt::Display for Sysctl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "net.{}", self.name.replace('/', "."))
    }
}

/// Sets a kernel parameter of a new link. Reading it first would double the cost, which grows with the number
/// of network namespaces.
pub(super) fn write_sysctl(name: &str, value: &str) -> Result<(), NetworkError> {
    let path = Path::new(DIRECTORY).join(name);
    std::fs::write(&path, value).map_err(NetworkError::io("write to", &path))
}

fn has_value(path: &Path, value: &str) -> bool {
    std::fs::read_to_string(path).is_ok_and(|current| current.trim() == value)
}

/// Returns whether the kernel supports IPv6.
pub(super) fn supports_ipv6() -> bool {
    // The kernel's module may be loaded later, but cannot be unloaded.
    static IS_LOADED: AtomicBool = AtomicBool::new(false);
    if !IS_LOADED.load(Ordering::Relaxed) && Path::new(DIRECTORY).join("ipv6").exists() {
        IS_LOADED.store(true, Ordering::Relaxed);
    }
    IS_LOADED.load(Ordering::Relaxed)
}

/// Disables IPv6 on a link. A link whose MTU is below 1280 has no IPv6, and no parameters for it.
pub(super) fn disable_ipv6(link: &str) -> Result<(), NetworkError> {
    match write_sysctl(&format!("ipv6/conf/{link}/disable_ipv6"), "1") {
        Err(NetworkError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Enables IPv6 on a link.
pub(super) fn enable_ipv6(link: &str) -> Result<(), NetworkError> {
    Sysctl::enable_ipv6(link).set()
}

/// Prepares for IPv6 forwarding. By default, a host that forwards ignores router advertisements, and would
/// lose its own routes; `accept_ra=2` makes it accept them anyway.
fn keep_router_advertisements() -> Result<(), NetworkError> {
    let links = Path::new(DIRECTORY).join("ipv6/conf");
    for link in std::fs::read_dir(&links).map_err(NetworkError::io("read", &links))?.flatten() {
        let accept_ra = link.path().join("accept_ra");
        if has_value(&accept_ra, "1") {
            // The link may have been deleted meanwhile.
            let _ = std::fs::write(&accept_ra, "2");
        }
    }
    Ok(())
}
