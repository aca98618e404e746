//! Tests which answers each container gets. The services, tasks and addresses come from `dns_data`.

use std::sync::Arc;

use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::Record;

use super::super::answer::answer;
use super::super::index::NameIndex;
use super::*;
use crate::network::view::{ClientTask, ComposeTask};

/// Address of the node that runs the DNS server.
const NODE: [u8; 4] = [10, 64, 1, 1];
/// Container in the networks `back` and `front`.
const SHOP: [u8; 4] = [10, 64, 1, 9];
/// Container in the network `blog_default`.
const BLOG: [u8; 4] = [10, 66, 1, 9];
/// Container without networks.
const ALONE: [u8; 4] = [172, 17, 0, 2];

fn index() -> NameIndex {
    let networks: [(IpAddr, &[u32]); 3] =
        [(SHOP.into(), &[BACK, FRONT]), (BLOG.into(), &[BLOG_DEFAULT]), (ALONE.into(), &[])];
    let mut data = dns_data(&networks);
    data.client_stacks.insert(SHOP.into(), "shop".to_owned());
    NameIndex::new(Arc::new(data))
}

/// Returns an answer as one line: its records, or the response code if it has none.
fn describe_answer(index: &NameIndex, client: [u8; 4], kind: RecordType, name: &str) -> String {
    let Some(answer) = answer(index, &[NODE.into()], client.into(), &query(name, kind)) else {
        return "forwarded".to_owned();
    };
    let format_data = |records: &[Record]| {
        let mut data: Vec<String> = records.iter().map(|record| record.data.to_string()).collect();
        data.sort();
        data.join(", ")
    };
    match (answer.code, answer.answers.is_empty(), answer.additionals.is_empty()) {
        (ResponseCode::NoError, true, _) => "no records".to_owned(),
        (ResponseCode::NoError, false, true) => format_data(&answer.answers),
        (ResponseCode::NoError, false, false) => {
            format!("{} at {}", format_data(&answer.answers), format_data(&answer.additionals))
        }
        (code, ..) => format!("{code:?}"),
    }
}

/// Reverse lookup of a task in a network with IPv6.
const BLOG_DB: &str = "2.0.1.0.2.4.a.0.0.0.0.0.0.0.0.0.1.0.0.0.6.6.2.7.1.6.8.6.7.7.d.f.ip6.arpa";

#[test]
fn names_resolve_to_services_and_tasks_in_the_networks_of_the_client() {
    use RecordType::{A, AAAA, MX, PTR, SRV};
    let index = index();
    let table = [
        // Services by each of their names.
        (SHOP, A, "db", "10.64.0.2"),
        (SHOP, A, "DB", "10.64.0.2"),
        (SHOP, A, "db.shop", "10.64.0.2"),
        (SHOP, A, "shop_db", "10.64.0.2"),
        (SHOP, A, "postgres", "10.64.0.2"),
        (SHOP, A, "db.example.com", "10.64.0.2"),
        (SHOP, A, "cache", "10.64.1.4, 10.64.2.4"),
        // The first network that has a name determines its address. Later networks provide names that the
        // first one lacks.
        (SHOP, A, "web", "10.64.0.3"),
        (SHOP, A, "web.blog", "10.65.0.9"),
        // Tasks: all of a service, one by its slot, or those with a host name or alias.
        (SHOP, A, "tasks.web", "10.64.1.3, 10.64.2.3"),
        (SHOP, A, "tasks.web.shop", "10.64.1.3, 10.64.2.3"),
        (SHOP, A, "web.2", "10.64.2.3"),
        (SHOP, A, "web.shop.2", "10.64.2.3"),
        (SHOP, A, "redis", "10.64.1.4, 10.64.2.4"),
        (SHOP, A, "canary", "10.65.2.3"),
        // A task that is still starting has only its own names, unless a ready one has them, too.
        (SHOP, A, "web-4", "10.64.3.3"),
        (SHOP, A, "web.4", "10.64.3.3"),
        (SHOP, A, "cache.1", "10.64.1.4"),
        (SHOP, PTR, "3.3.64.10.in-addr.arpa", "web-4."),
        // A name can end in the name of a network.
        (SHOP, A, "db.shop_back", "10.64.0.2"),
        (SHOP, A, "Postgres.Shop_Back", "10.64.0.2"),
        (SHOP, A, "web.front", "10.65.0.3"),
        (SHOP, A, "db.front", "forwarded"),
        (SHOP, A, "db.blog_default", "forwarded"),
        (SHOP, A, "cache.2", "10.64.2.4"),
        // Names without reachable tasks, or without records of the requested type, still exist. `idle-vip`
        // has a virtual IP, which doesn't depend on its tasks.
        (SHOP, A, "idle-dnsrr", "no records"),
        (SHOP, A, "idle-vip", "10.64.0.6"),
        (SHOP, A, "tasks.idle-vip", "no records"),
        (SHOP, A, "web.3", "no records"),
        (SHOP, A, "web-3", "no records"),
        (SHOP, A, "shop-web-3", "no records"),
        (SHOP, A, "shop-web-2", "10.64.2.3"),
        (SHOP, A, "other-3", "forwarded"),
        // As under Compose, other stacks in a common network know these names, too.
        (SHOP, A, "blog-web-7", "no records"),
        (SHOP, A, "blog-db-1", "forwarded"),
        (SHOP, AAAA, "db", "no records"),
        (SHOP, MX, "db", "no records"),
        // SRV queries name the published port or the container port, and the answer contains the container
        // port. `web` publishes port 80 as 8080/tcp and port 5353 as 53/udp. Ports that aren't published are
        // returned unchanged. A query without a port finds all published ones. Names of ports, such as
        // `_http`, are unknown to the cluster.
        (SHOP, SRV, "_8080._tcp.web", "0 0 80 web. at 10.64.0.3"),
        (SHOP, SRV, "_80._tcp.web", "0 0 80 web. at 10.64.0.3"),
        (SHOP, SRV, "_53._udp.web.1", "0 0 5353 web.1. at 10.64.1.3"),
        (SHOP, SRV, "_5432._tcp.tasks.db", "0 0 5432 db.1. at 10.64.1.2"),
        (SHOP, SRV, "_6379._tcp.cache", "0 0 6379 cache.1., 0 0 6379 cache.2. at 10.64.1.4, 10.64.2.4"),
        (SHOP, SRV, "web.1", "0 0 5353 web.1., 0 0 80 web.1. at 10.64.1.3"),
        (SHOP, A, "_80._tcp.web", "no records"),
        (SHOP, SRV, "_http._tcp.web", "forwarded"),
        // Reverse lookups. Unknown addresses in the cluster's networks don't exist. Other addresses, and
        // names that stand for a range of addresses, are forwarded.
        (SHOP, PTR, "3.1.64.10.in-addr.arpa", "web.1."),
        (SHOP, PTR, "2.0.64.10.in-addr.arpa", "db."),
        (SHOP, PTR, "1.1.64.10.in-addr.arpa", "host.wharf.internal."),
        (SHOP, PTR, "77.1.64.10.in-addr.arpa", "NXDomain"),
        (SHOP, PTR, "2.1.66.10.in-addr.arpa", "NXDomain"),
        (SHOP, PTR, "8.8.8.8.in-addr.arpa", "forwarded"),
        (SHOP, PTR, "1.64.10.in-addr.arpa", "forwarded"),
        // Names of the node.
        (SHOP, A, "host.docker.internal", "10.64.1.1"),
        (ALONE, A, "host.wharf.internal", "10.64.1.1"),
        (SHOP, AAAA, "host.wharf.internal", "no records"),
        // Containers only see names of their own networks.
        (BLOG, A, "db", "10.66.0.2"),
        (BLOG, A, "blog-db", "10.66.1.2"),
        (BLOG, AAAA, "db", "fd77:6861:7266:1::a42:2"),
        (BLOG, AAAA, "blog-db", "fd77:6861:7266:1::a42:102"),
        (BLOG, SRV, "_1._tcp.db", "0 0 1 db. at 10.66.0.2, fd77:6861:7266:1::a42:2"),
        (BLOG, PTR, BLOG_DB, "blog-db."),
        (SHOP, PTR, BLOG_DB, "NXDomain"),
        (BLOG, A, "cache", "forwarded"),
        (BLOG, A, "db.shop", "forwarded"),
        (BLOG, PTR, "3.1.64.10.in-addr.arpa", "NXDomain"),
        (ALONE, A, "db", "forwarded"),
        // Clients that aren't containers of this node are refused.
        ([10, 64, 1, 77], A, "db", "Refused"),
        // External names.
        (SHOP, A, "example.com", "forwarded"),
        (SHOP, A, "tasks.example.com", "forwarded"),
        (SHOP, A, ".", "forwarded"),
    ];
    for (client, kind, name, expected) in table {
        assert_eq!(describe_answer(&index, client, kind, name), expected, "{kind} {name} for {client:?}");
    }
}

#[test]
fn links_are_names_of_a_single_container() {
    let mut data = dns_data(&[(SHOP.into(), &[FRONT]), (BLOG.into(), &[FRONT])]);
    let links = [("database".to_owned(), "web".to_owned())].into();
    data.client_links.insert(SHOP.into(), links);
    let index = NameIndex::new(Arc::new(data));
    let web = describe_answer(&index, SHOP, RecordType::A, "web");
    assert_eq!(describe_answer(&index, SHOP, RecordType::A, "Database"), web);
    assert_eq!(describe_answer(&index, BLOG, RecordType::A, "database"), "forwarded");
}

#[test]
fn each_stack_finds_its_own_service_if_two_have_the_same_name() {
    use RecordType::A;
    let index_for = |stack: Option<&str>| {
        let mut data = dns_data(&[(SHOP.into(), &[FRONT, BLOG_DEFAULT])]);
        data.client_stacks.extend(stack.map(|stack| (IpAddr::from(SHOP), stack.to_owned())));
        NameIndex::new(Arc::new(data))
    };
    let without_stack = index_for(None);
    assert_eq!(describe_answer(&without_stack, SHOP, A, "web"), "10.65.0.3, 10.65.0.9");
    assert_eq!(describe_answer(&without_stack, SHOP, A, "web.shop"), "10.65.0.3");
    let shop = index_for(Some("shop"));
    let blog = index_for(Some("blog"));
    assert_eq!(describe_answer(&shop, SHOP, A, "web"), "10.65.0.3");
    assert_eq!(describe_answer(&blog, SHOP, A, "web"), "10.65.0.9");
    // A stack's own service isn't replaced by another stack's, even if it is unreachable now.
    assert_eq!(describe_answer(&blog, SHOP, A, "tasks.web"), "no records");
    assert_eq!(describe_answer(&shop, SHOP, A, "tasks.web"), "10.65.1.3, 10.65.2.3");
    // Services of other stacks are found if the stack has none of this name.
    assert_eq!(describe_answer(&shop, SHOP, A, "web.blog"), "10.65.0.9");
    assert_eq!(describe_answer(&shop, SHOP, A, "db"), "10.66.0.2");
    assert_eq!(describe_answer(&blog, SHOP, A, "canary"), "10.65.2.3");
}

#[test]
fn other_stacks_find_a_preview_only_by_names_with_its_stack() {
    const PREVIEW: [u8; 4] = [10, 65, 1, 8];
    let mut data = dns_data(&[(BLOG.into(), &[FRONT]), (PREVIEW.into(), &[FRONT])]);
    let mut preview =
        Service { is_preview: true, ..service("shop-preview-x", "web", &[(FRONT, "10.65.0.20")]) };
    preview.networks.get_mut(&FRONT).unwrap().aliases = vec!["api.example.com".to_owned()];
    data.view.services.insert(ServiceId(30), preview);
    data.view
        .tasks
        .insert(TaskId(30), task(30, 1, "db.example.com", &[(FRONT, Ipv4Addr::new(10, 65, 1, 20))]));
    data.client_stacks.insert(PREVIEW.into(), "shop-preview-x".to_owned());
    let index = NameIndex::new(Arc::new(data));
    for (client, name, expected) in [
        (BLOG, "web.", "10.65.0.3, 10.65.0.9"),
        (BLOG, "api.example.com.", "forwarded"),
        (BLOG, "db.example.com.", "forwarded"),
        (BLOG, "web.shop-preview-x.", "10.65.0.20"),
        (BLOG, "shop-preview-x_web.", "10.65.0.20"),
        (PREVIEW, "web.", "10.65.0.20"),
        (PREVIEW, "api.example.com.", "10.65.0.20"),
    ] {
        assert_eq!(describe_answer(&index, client, RecordType::A, name), expected, "{name}");
    }
}

#[test]
fn names_resolve_to_fallbacks_only_while_no_task_is_ready() {
    let mut data = dns_data(&[(SHOP.into(), &[BACK])]);
    // Service 3 is `cache`, which has ready tasks, and service 4 is `idle-dnsrr`, which has none.
    for (service, last_byte, is_fallback) in [(3, 1, true), (4, 2, true), (4, 3, false)] {
        let starting = task(service, 7, "late", &[(BACK, Ipv4Addr::new(10, 64, 7, last_byte))]);
        let id = TaskId(40 + u64::from(last_byte));
        data.view.starting_tasks.insert(id, TaskEndpoint { is_fallback, ..starting });
    }
    let index = NameIndex::new(Arc::new(data));
    for (name, expected) in [
        ("idle-dnsrr", "10.64.7.2"),
        ("tasks.idle-dnsrr", "10.64.7.2"),
        ("cache", "10.64.1.4, 10.64.2.4"),
        ("tasks.cache", "10.64.1.4, 10.64.2.4"),
    ] {
        assert_eq!(describe_answer(&index, SHOP, RecordType::A, name), expected, "{name}");
    }
}

#[test]
fn the_own_names_of_a_task_of_compose_lead_to_itself_first() {
    let resolve = |service, slot, has_health_check, own: [u8; 4], name: &str| {
        let mut data = dns_data(&[(own.into(), &[BACK])]);
        let task = ComposeTask { service: ServiceId(service), slot, has_health_check };
        let addresses = BTreeMap::from([(BACK, vec![IpAddr::from(own)])]);
        data.client_tasks.insert(own.into(), ClientTask { task, addresses });
        data.client_stacks.insert(own.into(), "shop".to_owned());
        let index = NameIndex::new(Arc::new(data));
        let found = answer(&index, &[], own.into(), &query(name, RecordType::A)).unwrap();
        let records: Vec<String> = found.answers.iter().map(|record| record.data.to_string()).collect();
        assert_eq!(found.keeps_first_record, records[0] == IpAddr::from(own).to_string(), "{name}");
        records.join(", ")
    };
    // The controllers have not announced this successor of `web.1` yet.
    let successor = [10, 64, 1, 9];
    for name in ["web", "web.shop", "web.shop_back", "shop-web-1"] {
        assert_eq!(resolve(2, 1, true, successor, name), "10.64.1.9", "{name}");
    }
    assert_eq!(resolve(1, 1, true, successor, "postgres"), "10.64.1.9");
    assert_eq!(resolve(2, 4, true, [10, 64, 3, 3], "web"), "10.64.3.3");
    // The other tasks follow if it is healthy, has no check, or has no virtual IP.
    assert_eq!(resolve(2, 2, true, [10, 64, 2, 3], "web"), "10.64.2.3, 10.64.1.3");
    assert_eq!(resolve(2, 3, false, successor, "web"), "10.64.1.9, 10.64.1.3, 10.64.2.3");
    assert_eq!(resolve(3, 3, true, successor, "cache"), "10.64.1.9, 10.64.1.4, 10.64.2.4");
    // Other names mean what they mean to everybody.
    for (name, expected) in
        [("db", "10.64.0.2"), ("web-2", "10.64.2.3"), ("tasks.web", "10.64.1.3, 10.64.2.3")]
    {
        assert_eq!(resolve(2, 1, true, successor, name), expected, "{name}");
    }
}

#[test]
fn a_near_service_without_a_virtual_ip_resolves_to_its_nearest_ready_tasks() {
    let mut data = dns_data(&[(SHOP.into(), &[BACK])]);
    data.view.services.get_mut(&ServiceId(3)).unwrap().near = true;
    // The ready tasks of `cache` are on the nodes 1 and 2, and a fallback is on node 3.
    data.view.tasks.get_mut(&TaskId(5)).unwrap().node = NodeId(2);
    let starting = data.view.starting_tasks.get_mut(&TaskId(21)).unwrap();
    (starting.node, starting.is_fallback) = (NodeId(3), true);
    let resolve = |data: &DnsData, name: &str| {
        describe_answer(&NameIndex::new(Arc::new(data.clone())), SHOP, RecordType::A, name)
    };
    data.view.node = Some(NodeId(1));
    assert_eq!(resolve(&data, "cache"), "10.64.1.4");
    assert_eq!(resolve(&data, "tasks.cache"), "10.64.1.4, 10.64.2.4");
    data.view.node = Some(NodeId(3));
    assert_eq!(resolve(&data, "cache"), "10.64.1.4, 10.64.2.4");

    let peer = wharf_proto::v1::NetworkPeer {
        node: NodeId(2).to_string(),
        address: "192.168.7.2".to_owned(),
        subnet: "10.64.2.0/24".to_owned(),
        ..Default::default()
    };
    let peer_changes =
        vec![wharf_proto::v1::PeerChanges { vni: BACK, peers: vec![peer], gone_nodes: Vec::new() }];
    data.view.apply_update(wharf_proto::v1::NetworkNews { peer_changes, ..Default::default() });
    assert_eq!(resolve(&data, "cache"), "10.64.2.4");
}
