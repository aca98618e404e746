//! Test data for the DNS server: a small cluster as seen by one node.

mod answers;
mod serving;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use hickory_resolver::proto::op::Query;
use hickory_resolver::proto::rr::{Name, RecordType};
use wharf_model::{
    Protocol,
    ids::{NodeId, ServiceId, TaskId},
};

use crate::network::view::{ClusterView, DnsData, NodeNetwork, Service, ServiceNetwork, TaskEndpoint};

// VNIs of the networks.
const BACK: u32 = 300;
const FRONT: u32 = 301;
const BLOG_DEFAULT: u32 = 302;

fn network(name: &str, subnet: &str) -> NodeNetwork {
    NodeNetwork {
        name: name.to_owned(),
        bridge: false,
        subnet: subnet.parse().unwrap(),
        node_subnet: subnet.parse().unwrap(),
        internal: false,
        ipv6: false,
        encrypted: false,
        mtu: None,
        peers: imbl::OrdMap::new(),
        has_encrypted_paths: false,
    }
}

/// Returns a service with a virtual IP in each network.
fn service(stack: &str, name: &str, networks: &[(u32, &str)]) -> Service {
    let member = |&(vni, address): &(u32, &str)| {
        (vni, ServiceNetwork { address: address.parse().unwrap(), aliases: Vec::new() })
    };
    Service {
        stack: stack.to_owned(),
        name: name.to_owned(),
        dnsrr: false,
        networks: networks.iter().map(member).collect(),
        ports: BTreeMap::new(),
        local: false,
        near: false,
        is_preview: false,
        fixed_networks: Vec::new(),
        version_ports: BTreeMap::new(),
        route_digest: 0,
        limited_ports: BTreeMap::new(),
        allowed_sources: wharf_model::AllowedSources::default(),
    }
}

fn task(service: u64, slot: u32, hostname: &str, addresses: &[(u32, Ipv4Addr)]) -> TaskEndpoint {
    TaskEndpoint {
        service: ServiceId(service),
        node: NodeId(1),
        slot,
        hostname: hostname.to_owned(),
        addresses: addresses.iter().copied().collect(),
        aliases: Vec::new(),
        ipv6: false,
        exposed_port: None,
        version: 0,
        canary: None,
        is_fallback: false,
        holds_requests: false,
        holds_clients: false,
    }
}

/// Returns data with the stacks `shop` and `blog`, which share the network `front`. `clients` contains the
/// address of each container that may send queries, with the VNIs of its networks.
fn dns_data(clients: &[(IpAddr, &[u32])]) -> DnsData {
    let mut db = service("shop", "db", &[(BACK, "10.64.0.2")]);
    db.networks.get_mut(&BACK).unwrap().aliases = vec!["Postgres".to_owned(), "db.example.com".to_owned()];
    let mut web = service("shop", "web", &[(BACK, "10.64.0.3"), (FRONT, "10.65.0.3")]);
    // Published port and protocol, then the port of the container.
    web.ports = [((8080, Protocol::Tcp), 80), ((53, Protocol::Udp), 5353)].into();
    let cache = Service { dnsrr: true, ..service("shop", "cache", &[(BACK, "10.64.0.4")]) };
    // The services whose names start with `idle` have no tasks.
    let idle = Service { dnsrr: true, ..service("shop", "idle-dnsrr", &[(BACK, "10.64.0.5")]) };
    // The position in this list, counted from 1, is the id of the service, to which the tasks below refer.
    let services = [
        db,
        web,
        cache,
        idle,
        service("shop", "idle-vip", &[(BACK, "10.64.0.6")]),
        service("blog", "db", &[(BLOG_DEFAULT, "10.66.0.2")]),
        service("blog", "web", &[(FRONT, "10.65.0.9")]),
    ];
    let mut canary =
        task(2, 2, "web.2", &[(BACK, Ipv4Addr::new(10, 64, 2, 3)), (FRONT, Ipv4Addr::new(10, 65, 2, 3))]);
    canary.aliases = vec![(FRONT, "Canary".to_owned())];
    let tasks = [
        task(1, 1, "db.1", &[(BACK, Ipv4Addr::new(10, 64, 1, 2))]),
        task(2, 1, "web.1", &[(BACK, Ipv4Addr::new(10, 64, 1, 3)), (FRONT, Ipv4Addr::new(10, 65, 1, 3))]),
        canary,
        // These host names only differ in case, so both tasks answer.
        task(3, 1, "Redis", &[(BACK, Ipv4Addr::new(10, 64, 1, 4))]),
        task(3, 2, "redis", &[(BACK, Ipv4Addr::new(10, 64, 2, 4))]),
        task(6, 0, "blog-db", &[(BLOG_DEFAULT, Ipv4Addr::new(10, 66, 1, 2))]),
    ];
    let cluster_networks = [
        (BACK, network("shop_back", "10.64.0.0/16")),
        (FRONT, network("front", "10.65.0.0/16")),
        (BLOG_DEFAULT, NodeNetwork { ipv6: true, ..network("blog_default", "10.66.0.0/16") }),
    ];
    let view = ClusterView {
        node: None,
        cni_networks: BTreeMap::new(),
        taken_ports: [].into(),
        relay_partners: [].into(),
        path_faults: [].into(),
        isolation: None,
        host_routes: None,
        networks: cluster_networks.into(),
        services: (1..).map(ServiceId).zip(services).collect(),
        tasks: (1..).map(TaskId).zip(tasks).collect(),
        // These tasks have not passed their health check yet.
        starting_tasks: vec![
            (TaskId(20), task(2, 4, "web-4", &[(BACK, Ipv4Addr::new(10, 64, 3, 3))])),
            (TaskId(21), task(3, 1, "redis", &[(BACK, Ipv4Addr::new(10, 64, 3, 4))])),
        ]
        .into(),
    };
    let client_networks = clients.iter().map(|(address, networks)| (*address, networks.to_vec()));
    DnsData { view, client_networks: client_networks.collect(), ..DnsData::default() }
}

fn query(name: &str, kind: RecordType) -> Query {
    let mut name = Name::from_ascii(name).unwrap();
    name.set_fqdn(true);
    Query::query(name, kind)
}
