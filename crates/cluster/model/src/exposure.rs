//! Finds the published ports that lead to databases, and tells users which ports are open to whom.

use crate::model::{
    ALLOW_LABEL, AddressRange, AllowedSources, ContainerSpec, Port, PortMode, PortRange, Protocol,
    ServiceSpec, Subnet, ipv6_of, is_database, keywords::Keyword,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
};

/// Default TCP ports of databases and caches. Many of them accept clients without a password. The state
/// machine uses this list, so a change needs a feature level.
const DATABASES: [u16; 16] = [
    1433,  // SQL Server
    1521,  // Oracle Database
    2379,  // etcd
    3306,  // MySQL
    5432,  // PostgreSQL
    5984,  // CouchDB
    6379,  // Redis
    6432,  // PgBouncer
    7687,  // Neo4j
    8086,  // InfluxDB
    9042,  // Cassandra
    9200,  // Elasticsearch
    11211, // Memcached
    26257, // CockroachDB
    27017, // MongoDB
    28015, // RethinkDB
];

/// Usual ports of web interfaces, which stay open in the container of a database.
const WEB_PORTS: [u16; 4] = [80, 443, 8080, 8443];

/// Variables that set the port of a database's server, in the official images and in Bitnami's. Like
/// [`DATABASES`], this list changes only with a feature level.
const PORT_VARIABLES: [&str; 9] = [
    "MARIADB_PORT_NUMBER",
    "MONGODB_PORT_NUMBER",
    "MSSQL_TCP_PORT",
    "MYSQL_PORT_NUMBER",
    "MYSQL_TCP_PORT",
    "PGPORT",
    "POSTGRESQL_PORT_NUMBER",
    "REDIS_PORT_NUMBER",
    "VALKEY_PORT_NUMBER",
];

/// Signs in a container's settings of a database at another port than the usual one.
#[derive(Clone, Debug)]
pub struct DatabaseHints {
    /// True for the image of a well-known database, which may be configured to listen at any port.
    is_database_image: bool,
    /// Ports that the environment names as a database's.
    named_ports: BTreeSet<u16>,
}

impl DatabaseHints {
    /// Reads the name of a container's image, and its environment.
    #[must_use]
    pub fn new(image: &str, environment: &BTreeMap<String, String>) -> Self {
        let values = PORT_VARIABLES.iter().filter_map(|name| environment.get(*name));
        let named_ports = values.filter_map(|value| value.trim().parse::<u16>().ok()).collect();
        DatabaseHints { is_database_image: is_database(image), named_ports }
    }

    fn of_container(container: &ContainerSpec) -> Self {
        Self::new(container.get_image_name(), &container.environment)
    }

    fn includes(&self, port: u16) -> bool {
        self.named_ports.contains(&port) || (self.is_database_image && !WEB_PORTS.contains(&port))
    }
}

/// Returns whether a port of a container is the usual one of a database or cache.
pub fn is_database_port(port: u16) -> bool {
    DATABASES.contains(&port)
}

impl Port {
    /// Returns whether the port is published at a loopback address, which no other machine reaches.
    pub fn is_loopback(&self) -> bool {
        let address = self.host_ip.as_deref().and_then(|address| address.parse::<IpAddr>().ok());
        address.is_some_and(|address| address.is_loopback())
    }

    /// Returns whether the port lets other machines reach a database.
    fn exposes_database(&self, hints: &DatabaseHints) -> bool {
        let is_of_database = is_database_port(self.target) || hints.includes(self.target);
        self.protocol == Protocol::Tcp && !self.is_loopback() && is_of_database
    }
}

/// Returns the ports of a container that are published, and lead to a database.
pub fn list_database_ports(container: &ContainerSpec) -> BTreeSet<u16> {
    let hints = DatabaseHints::of_container(container);
    container.ports.iter().filter(|port| port.exposes_database(&hints)).map(|port| port.target).collect()
}

impl ServiceSpec {
    /// Returns the ports for which nothing but a firewall says who may connect.
    pub fn list_unlimited_ports(&self) -> Vec<&Port> {
        let ports = self.template.container.ports.iter().filter(|_| self.allowed_sources.is_empty());
        let hints = DatabaseHints::of_container(&self.template.container);
        ports.filter(|port| !port.is_loopback() && !port.exposes_database(&hints)).collect()
    }

    /// Returns the published database ports of the container, unless the service names its clients.
    #[must_use]
    pub fn list_unlimited_database_ports(&self) -> BTreeSet<u16> {
        if self.allowed_sources.is_empty() {
            list_database_ports(&self.template.container)
        } else {
            BTreeSet::new()
        }
    }
}

/// Published port, or consecutive ports with the same settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exposure {
    /// Ports of the container.
    targets: PortRange,
    /// Ports of the node; `None` if a free port is chosen later.
    published: Option<PortRange>,
    protocol: Protocol,
    mode: PortMode,
    /// Address of the node; `None` for all.
    address: Option<IpAddr>,
    /// Addresses that may connect; `None` for all.
    limit: Option<Vec<AddressRange>>,
    /// True if it has no limit, but only the cluster's machines may connect, because it leads to a database.
    is_private: bool,
}

impl Exposure {
    fn new(
        port: &Port,
        hints: &DatabaseHints,
        allowed: &AllowedSources,
        open_databases: &BTreeSet<u16>,
    ) -> Self {
        let address = port.host_ip.as_deref().and_then(|address| address.parse::<IpAddr>().ok());
        Exposure {
            targets: port.target.into(),
            published: port.published.map(PortRange::from),
            protocol: port.protocol,
            mode: port.mode,
            address: address.filter(|address| port.mode == PortMode::Host && !address.is_unspecified()),
            limit: allowed.find_limit(port.target),
            is_private: allowed.is_empty()
                && port.exposes_database(hints)
                && !open_databases.contains(&port.target),
        }
    }

    fn is_local(&self) -> bool {
        self.address.is_some_and(|address| address.is_loopback())
    }

    /// Returns whether the service admits all IPv4 or all IPv6 addresses, or names no clients.
    fn is_public(&self) -> bool {
        // A range with the prefix length 0, such as `0.0.0.0/0`, contains all addresses of its family.
        let has_all = |ranges: &Vec<AddressRange>| ranges.iter().any(|range| range.prefix_length() == 0);
        !self.is_local() && self.limit.as_ref().is_none_or(has_all)
    }

    /// Extends this range by `next`, if `next` directly follows it and has the same settings. Returns whether
    /// it did.
    fn append(&mut self, next: &Exposure) -> bool {
        let follows = |own: PortRange, next: PortRange| own.last.checked_add(1) == Some(next.first);
        let has_next_published = match (self.published, next.published) {
            (Some(own), Some(next)) => follows(own, next),
            (own, next) => own == next,
        };
        // Compares all fields except the port numbers.
        let has_same_settings =
            || *self == Exposure { targets: self.targets, published: self.published, ..next.clone() };
        let is_next = follows(self.targets, next.targets) && has_next_published && has_same_settings();
        if is_next {
            self.targets.last = next.targets.last;
            if let (Some(own), Some(next)) = (&mut self.published, next.published) {
                own.last = next.last;
            }
        }
        is_next
    }

    /// Returns the numbers and the protocol: `port 8080/tcp (to 80)`.
    fn format_ports(&self) -> String {
        let targets = self.targets;
        let protocol = self.protocol.keyword();
        match self.published {
            Some(published) if published == targets => format!("port {targets}/{protocol}"),
            Some(published) => format!("port {published}/{protocol} (to {targets})"),
            None => format!("a free port (to {targets}/{protocol})"),
        }
    }
}

impl fmt::Display for Exposure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.format_ports())?;
        if let Some(address) = self.address {
            write!(f, " at {address}")?;
        }
        let nodes = if self.mode == PortMode::Ingress { "every node" } else { "each task's node" };
        write!(f, " of {nodes} is open to ")?;
        match &self.limit {
            None if self.is_private => write!(
                f,
                "the cluster's machines only; name other clients with x-wharf-allow or the label {ALLOW_LABEL}"
            ),
            None if !self.is_local() => f.write_str("everybody"),
            Some(ranges) if !ranges.is_empty() && !self.is_local() => {
                let ranges = Vec::from_iter(ranges.iter().map(AddressRange::to_string)).join(", ");
                if self.is_public() { write!(f, "everybody ({ranges})") } else { f.write_str(&ranges) }
            }
            _ => f.write_str("that node only"),
        }
    }
}

/// Describes ports, with one sentence for all that are open at the same place to the same clients.
#[must_use]
pub fn describe_together(ports: &[Exposure]) -> Vec<String> {
    let mut groups: Vec<(&Exposure, Vec<String>)> = Vec::new();
    for port in ports {
        let group = groups.iter_mut().find(|(first, _)| {
            (first.mode, first.address, &first.limit, first.is_private)
                == (port.mode, port.address, &port.limit, port.is_private)
        });
        match group {
            Some((_, others)) => others.push(port.format_ports()),
            None => groups.push((port, Vec::new())),
        }
    }
    let sentences = groups.into_iter().map(|(first, others)| {
        if others.is_empty() { first.to_string() } else { format!("{first}; also {}", others.join(", ")) }
    });
    sentences.collect()
}

fn merge_consecutive(ports: impl Iterator<Item = Exposure>) -> Vec<Exposure> {
    let mut merged: Vec<Exposure> = Vec::new();
    for port in ports {
        let is_appended = merged.last_mut().is_some_and(|last| last.append(&port));
        if !is_appended {
            merged.push(port);
        }
    }
    merged
}

/// Returns the published ports of a service. `open_databases` are its inherited ports.
#[must_use]
pub fn list_exposures(
    ports: &[Port],
    hints: &DatabaseHints,
    allowed: &AllowedSources,
    open_databases: &BTreeSet<u16>,
) -> Vec<Exposure> {
    merge_consecutive(ports.iter().map(|port| Exposure::new(port, hints, allowed, open_databases)))
}

/// Returns the ports that a change opens without a limit of its own. `before` is `None` for a new service.
#[must_use]
pub fn list_opened_ports(
    before: Option<&ServiceSpec>,
    after: &ServiceSpec,
    open_databases: &BTreeSet<u16>,
) -> Vec<Exposure> {
    let list_public = |spec: &ServiceSpec| -> Vec<Exposure> {
        let ports = spec.template.container.ports.iter();
        let hints = DatabaseHints::of_container(&spec.template.container);
        ports
            .map(|port| Exposure::new(port, &hints, &spec.allowed_sources, open_databases))
            .filter(Exposure::is_public)
            .collect()
    };
    let known = before.map(list_public).unwrap_or_default();
    let is_new = |new: &Exposure| {
        // A new port without a number matches an old port with any number, because a service keeps the number
        // that the cluster has chosen.
        !known.iter().any(|old| {
            (old.targets, old.protocol, old.mode, old.address)
                == (new.targets, new.protocol, new.mode, new.address)
                && (new.is_private || !old.is_private)
                && (new.published.is_none() || new.published == old.published)
        })
    };
    merge_consecutive(list_public(after).into_iter().filter(is_new))
}

/// Returns a warning if the ports of a service are limited to a range that overlaps `pool`, from which
/// containers get their addresses.
#[must_use]
pub fn warn_of_allowed_containers(spec: &ServiceSpec, pool: Subnet) -> Option<String> {
    let overlaps = |range: &AddressRange| match range.first() {
        IpAddr::V4(first) => pool.overlaps(Subnet::new(first, range.prefix_length())),
        IpAddr::V6(_) => range.contains(ipv6_of(pool.network_address()).into()),
    };
    let ports = spec.template.container.ports.iter();
    let mut ranges = ports.filter_map(|port| spec.allowed_sources.find_limit(port.target)).flatten();
    // Whoever allows all addresses also means containers.
    let range = ranges.find(|range| range.prefix_length() > 0 && overlaps(range))?;
    let is_address = range == AddressRange::from(range.first());
    let advice = if is_address {
        "if it belongs to a machine, choose another pool with wharf network pool"
    } else {
        "name a narrower range"
    };
    Some(format!(
        "the allowed range {range} overlaps the addresses of containers ({pool}), so containers of other stacks \
         can connect to its ports: {advice}"
    ))
}
