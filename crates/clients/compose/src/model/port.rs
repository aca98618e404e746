//! Ports of a service.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use wharf_model::{PortMode, PortRange, Protocol};

/// Largest number of ports in a range.
const MAX_PORTS: usize = 1_000;

/// Port of a service. Each port of a range has its own entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    /// Descriptive name, from the long syntax.
    pub name: Option<String>,
    /// Nodes on which the port is published.
    pub mode: PortMode,
    /// Address of the node on which the port is published. The default is all addresses.
    pub host_ip: Option<IpAddr>,
    /// Port of the container.
    pub target: u16,
    /// Published port, or the range from which a free one is chosen. If absent, any free port.
    pub published: Option<PortRange>,
    /// Transport protocol.
    pub protocol: Protocol,
}

/// Parses a port such as `80`, or a range such as `8000-8010`.
pub(crate) fn parse_port_range(text: &str) -> Result<PortRange> {
    let port = |text: &str| {
        // `parse` alone would accept a sign.
        let has_only_digits = text.bytes().all(|byte| byte.is_ascii_digit());
        let number = if has_only_digits { text.parse::<u16>().ok() } else { None };
        number.with_context(|| format!("{text:?} is not a port number from 0 to 65535"))
    };
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = port(first)?;
    let last = port(last)?;
    ensure!(first <= last, "the port range {first}-{last} is reversed");
    let range = PortRange { first, last };
    ensure!(range.numbers().len() <= MAX_PORTS, "the port range {range} has more than {MAX_PORTS} ports");
    Ok(range)
}
