//! Tests of the planned changes. `filter/tests.rs` checks what the kernel makes of them.

use wharf_model::{
    INGRESS_NETWORK,
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_proto::v1::{self, NetworkNews};

use super::*;
use crate::network::attachment::{Attachment, PublishedPort};
use crate::network::view::ComposeTask;

/// Returns the rules of node 1 for a service without tasks. Its published port prefers local tasks.
pub(in crate::network) fn create_rules() -> Rules {
    let network = |vni, name: &str, prefix: &str| v1::NodeNetwork {
        vni,
        name: name.to_owned(),
        subnet: format!("{prefix}.0.0/16"),
        own: format!("{prefix}.9.0/24"),
        ..Default::default()
    };
    let web = v1::ServiceEndpoint {
        id: "5".to_owned(),
        networks: vec![v1::ServiceNetwork {
            vni: 4096,
            address: "10.64.0.5".to_owned(),
            aliases: Vec::new(),
        }],
        ports: vec![v1::IngressPort { published: 80, target: 8080, protocol: "tcp".to_owned() }],
        local: true,
        ..Default::default()
    };
    let networks = vec![network(4096, "shop_default", "10.64"), network(4097, INGRESS_NETWORK, "10.65")];
    let mut view = ClusterView::default();
    view.apply_update(NetworkNews { full: true, networks, services: vec![web], ..Default::default() });
    let subnet = "10.201.0.0/20".parse().unwrap();
    Rules::new(Inputs {
        node: Some(NodeId(1)),
        subnet,
        view,
        attached: imbl::OrdMap::new(),
        redirects: Vec::new(),
    })
}

pub(in crate::network) fn create_task(id: u16, node: u64) -> v1::TaskEndpoint {
    let [high, low] = id.to_be_bytes();
    v1::TaskEndpoint {
        id: TaskId(id.into()).to_string(),
        service: "5".to_owned(),
        node: NodeId(node).to_string(),
        addresses: [(4096, format!("10.64.{high}.{low}")), (4097, format!("10.65.{high}.{low}"))].into(),
        ..Default::default()
    }
}

/// Adds and removes tasks, and describes the changes.
fn change_tasks(rules: &mut Rules, tasks: Vec<v1::TaskEndpoint>, gone: &[u64]) -> Vec<String> {
    let mut inputs = rules.inputs().clone();
    let gone_tasks = gone.iter().map(|id| TaskId(*id).to_string()).collect();
    inputs.view.apply_update(NetworkNews { tasks, gone_tasks, ..Default::default() });
    rules.update(inputs).changes.iter().map(describe_change).collect()
}

fn describe_change(change: &Change) -> String {
    match change {
        Change::DeleteElement(key) => format!("- {} {}", key.set, format_element(key, &Value::Member)),
        Change::AddElement(key, value) => format!("+ {} {}", key.set, format_element(key, value)),
        Change::AddChain(chain) => format!("+ {chain}"),
        Change::DeleteChain(chain) => format!("- {chain}"),
        Change::SetRules(chain, selections) => {
            let counts = Vec::from_iter(selections.iter().map(|selection| selection.count.to_string()));
            format!("{chain}: {} targets", counts.join(", then "))
        }
    }
}

#[test]
fn a_published_port_prefers_local_tasks_and_is_idle_without_any() {
    let mut rules = create_rules();
    let first = [
        "- idle_ports 80",
        "+ service-4096-5",
        "service-4096-5: 1 targets",
        "+ port-5-tcp-8080",
        "port-5-tcp-8080: 1 targets",
        "+ ingress tcp . 80 : goto port-5-tcp-8080",
        "+ services 10.64.0.5 : goto service-4096-5",
        "+ targets 0 : 10.64.0.20",
        "+ targets 65536 : 10.65.0.20",
    ];
    assert_eq!(change_tasks(&mut rules, vec![create_task(20, 2)], &[]), first);
    assert_eq!(change_tasks(&mut rules, vec![create_task(20, 2)], &[]), [""; 0]);
    // Connections to the virtual IP are still distributed to all tasks.
    let local = [
        "- ingress tcp . 80",
        "service-4096-5: 2 targets",
        "+ port-5-tcp-8080-local",
        "port-5-tcp-8080-local: 1 targets",
        "+ ingress tcp . 80 : goto port-5-tcp-8080-local",
        "+ targets 1 : 10.64.0.21",
        "+ targets 131072 : 10.65.0.21",
    ];
    assert_eq!(change_tasks(&mut rules, vec![create_task(21, 1)], &[]), local);
    let ended = change_tasks(&mut rules, Vec::new(), &[21]);
    assert!(ended.contains(&"+ ingress tcp . 80 : goto port-5-tcp-8080".to_owned()), "{ended:?}");
    assert!(change_tasks(&mut rules, Vec::new(), &[20]).contains(&"+ idle_ports 80".to_owned()));
    assert!(rules.is_equivalent_to(&create_rules()) && rules.blocks.is_empty());
}

/// Tells node 1 whether another node is in another site, and describes the changes.
fn locate_peer(rules: &mut Rules, node: u64, is_in_other_site: bool) -> Vec<String> {
    let peer = v1::NetworkPeer {
        node: NodeId(node).to_string(),
        address: format!("192.168.7.{node}"),
        subnet: format!("10.64.{node}.0/24"),
        is_in_other_site,
        ..Default::default()
    };
    let peer_changes = vec![v1::PeerChanges { vni: 4096, peers: vec![peer], gone_nodes: Vec::new() }];
    let mut inputs = rules.inputs().clone();
    inputs.view.apply_update(NetworkNews { peer_changes, ..Default::default() });
    rules.update(inputs).changes.iter().map(describe_change).collect()
}

#[test]
fn near_connections_stay_on_the_node_and_then_in_the_site() {
    let mut inputs = create_rules().inputs().clone();
    inputs.view.node = inputs.node;
    let web = inputs.view.services.get_mut(&ServiceId(5)).unwrap();
    (web.local, web.near) = (false, true);
    let mut rules = Rules::new(inputs);
    locate_peer(&mut rules, 2, /* is_in_other_site */ false);
    locate_peer(&mut rules, 3, /* is_in_other_site */ true);
    let expect_chains = |changes: Vec<String>, suffix: &str| {
        let virtual_ip = format!("+ services 10.64.0.5 : goto service-4096-5{suffix}");
        let port = format!("+ ingress tcp . 80 : goto port-5-tcp-8080{suffix}");
        expect_changes(&changes, &[&virtual_ip, &port]);
    };
    let starting = v1::TaskEndpoint { is_fallback: true, ..create_task(21, 1) };
    expect_chains(add_starting_task(&mut rules, starting), "-starting-local");
    // Health counts before distance.
    expect_chains(change_tasks(&mut rules, vec![create_task(23, 3)], &[]), "");
    expect_chains(change_tasks(&mut rules, vec![create_task(22, 2)], &[]), "-site");
    expect_chains(change_tasks(&mut rules, vec![create_task(21, 1)], &[]), "-local");
    expect_chains(change_tasks(&mut rules, Vec::new(), &[21]), "-site");
    let changes = locate_peer(&mut rules, 2, /* is_in_other_site */ true);
    expect_changes(&changes, &["service-4096-5: 2 targets"]);
    expect_chains(changes, "");
}

#[test]
fn the_change_of_one_task_does_not_grow_with_the_service() {
    let mut rules = create_rules();
    let added = change_tasks(&mut rules, (100..3100).map(|id| create_task(id, 2)).collect(), &[]);
    // The counts differ by 3 %, which limits the difference between the shares of the tasks.
    assert!(added.contains(&"service-4096-5: 3046, then 2954 targets".to_owned()));
    let before = rules.inputs().clone();
    let replaced =
        ["- targets 7", "- targets 65543", "+ targets 7 : 10.64.0.20", "+ targets 65543 : 10.65.0.20"];
    assert_eq!(change_tasks(&mut rules, vec![create_task(20, 2)], &[107]), replaced);
    assert_eq!(
        before.list_changed_owners(rules.inputs()),
        [20, 107].map(|id| Owner::Task(TaskId(id))).into()
    );
    // In each of the two chains, the last target takes the free position. The rules stay.
    assert_eq!(change_tasks(&mut rules, Vec::new(), &[200]).len(), 6);
    assert_eq!(change_tasks(&mut rules, vec![create_task(21, 2)], &[]).len(), 2);
}

#[test]
fn a_canary_gets_its_share_until_it_is_gone() {
    let mut rules = create_rules();
    change_tasks(&mut rules, vec![create_task(20, 2)], &[]);
    let canary =
        v1::TaskEndpoint { canary: Some(v1::CanaryShare { update: 1, percent: 20 }), ..create_task(21, 2) };
    let mut inputs = rules.inputs().clone();
    inputs.view.apply_update(NetworkNews { starting_tasks: vec![canary], ..Default::default() });
    let changes: Vec<String> = rules.update(inputs).changes.iter().map(describe_change).collect();
    for (chain, address) in [("service-4096-5", "10.64.0.21"), ("port-5-tcp-8080", "10.65.0.21")] {
        assert!(changes.contains(&format!("{chain}: 125 targets")), "{changes:?}");
        assert_eq!(changes.iter().filter(|change| change.ends_with(address)).count(), 25);
    }
    assert!(change_tasks(&mut rules, Vec::new(), &[21]).contains(&"service-4096-5: 1 targets".to_owned()));
}

/// Adds a starting task, and describes the changes.
fn add_starting_task(rules: &mut Rules, task: v1::TaskEndpoint) -> Vec<String> {
    let mut inputs = rules.inputs().clone();
    inputs.view.apply_update(NetworkNews { starting_tasks: vec![task], ..Default::default() });
    rules.update(inputs).changes.iter().map(describe_change).collect()
}

#[track_caller]
fn expect_changes(changes: &[String], expected: &[&str]) {
    for line in expected {
        assert!(changes.iter().any(|change| change == line), "{line} is not in {changes:#?}");
    }
}

#[test]
fn a_task_whose_clients_are_held_gets_only_the_connections_of_other_tasks() {
    let mut rules = create_rules();
    let held = v1::TaskEndpoint { holds_clients: true, ..create_task(21, 2) };
    let changes = change_tasks(&mut rules, vec![held], &[]);
    expect_changes(&changes, &["+ services 10.64.0.5 : goto service-4096-5"]);
    assert!(!changes.iter().any(|change| change.contains("ingress")), "{changes:#?}");
    let changes = change_tasks(&mut rules, vec![create_task(21, 2)], &[]);
    expect_changes(&changes, &["+ ingress tcp . 80 : goto port-5-tcp-8080"]);
}

#[test]
fn other_nodes_do_not_reach_the_addresses_of_a_task_that_awaits_its_clients() {
    let mut rules = create_rules();
    let mut attached = Attachment::new("/n".into(), Ipv4Addr::new(10, 64, 0, 20));
    attached.addresses = [(4096, attached.address), (4097, Ipv4Addr::new(10, 65, 0, 20))].into();
    for (awaits_admission, sign) in [(true, '+'), (false, '-')] {
        let mut inputs = rules.inputs().clone();
        inputs.attached.insert(TaskId(20), Attachment { awaits_admission, ..attached.clone() });
        let changes: Vec<String> = rules.update(inputs).changes.iter().map(describe_change).collect();
        let expected = [format!("{sign} held_targets 10.64.0.20"), format!("{sign} held_ingress 10.65.0.20")];
        expect_changes(&changes, &[&expected[0], &expected[1]]);
    }
}

#[test]
fn fallbacks_get_connections_only_while_no_task_is_healthy() {
    let mut rules = create_rules();
    assert_eq!(add_starting_task(&mut rules, create_task(19, 2)), [""; 0]);
    let to_fallback = [
        "+ services 10.64.0.5 : goto service-4096-5-starting",
        "+ ingress tcp . 80 : goto port-5-tcp-8080-starting-local",
    ];
    let changes = add_starting_task(&mut rules, v1::TaskEndpoint { is_fallback: true, ..create_task(20, 1) });
    expect_changes(&changes, &to_fallback);
    expect_changes(&changes, &["- idle_ports 80"]);
    // A healthy task of another node is better than a starting task of this node.
    let to_healthy = [
        "+ services 10.64.0.5 : goto service-4096-5",
        "service-4096-5: 1 targets",
        "+ ingress tcp . 80 : goto port-5-tcp-8080",
    ];
    expect_changes(&change_tasks(&mut rules, vec![create_task(21, 2)], &[]), &to_healthy);
    expect_changes(&change_tasks(&mut rules, Vec::new(), &[21]), &to_fallback);
    change_tasks(&mut rules, Vec::new(), &[19, 20]);
    assert!(rules.is_equivalent_to(&create_rules()) && rules.blocks.is_empty());
}

#[test]
fn ports_and_proxies_lead_to_the_main_address_of_a_container_of_compose() {
    let mut rules = create_rules();
    let mut attached = Attachment::new("/n".into(), Ipv4Addr::new(10, 66, 0, 20));
    attached.addresses = [
        (4096, Ipv4Addr::new(10, 64, 0, 20)),
        (4097, Ipv4Addr::new(10, 65, 0, 20)),
        (4098, attached.address),
    ]
    .into();
    attached.compose = Some(ComposeTask { service: ServiceId(5), slot: 1, has_health_check: false });
    let mut inputs = rules.inputs().clone();
    inputs.attached.insert(TaskId(20), attached);
    let changes: Vec<String> = rules.update(inputs).changes.iter().map(describe_change).collect();
    let translations = [
        "+ route_targets 10.64.0.20 : 10.66.0.20",
        "+ route_targets 10.65.0.20 : 10.66.0.20",
        "+ tcp_addresses 10.65.0.20 : 10.66.0.20",
    ];
    assert_eq!(changes, translations);

    // The server may listen at an alias that only the other network has.
    let mut inputs = rules.inputs().clone();
    let service = inputs.view.services.get_mut(&ServiceId(5)).unwrap();
    service.networks.get_mut(&4096).unwrap().aliases.push("private".to_owned());
    let changes: Vec<String> = rules.update(inputs).changes.iter().map(describe_change).collect();
    assert_eq!(changes, ["- route_targets 10.64.0.20"]);

    let changes = change_tasks(&mut rules, vec![create_task(20, 1)], &[]);
    expect_changes(&changes, &["+ targets 0 : 10.64.0.20", "+ targets 65536 : 10.66.0.20"]);
}

#[test]
fn a_fixed_address_is_the_source_of_a_task_from_before_its_start() {
    let mut rules = create_rules();
    let mut inputs = rules.inputs().clone();
    inputs.view.services.get_mut(&ServiceId(5)).unwrap().fixed_networks = vec![4096];
    rules.update(inputs);
    let is_awaited = |rules: &Rules| rules.inputs().view.lacks_fixed_source(ServiceId(5), TaskId(20));
    assert!(is_awaited(&rules));
    assert_eq!(add_starting_task(&mut rules, create_task(20, 2)), ["+ fixed_sources 10.64.0.20 : 10.64.0.5"]);
    assert!(!is_awaited(&rules));
    let changes = change_tasks(&mut rules, vec![create_task(20, 2)], &[]);
    assert!(!changes.iter().any(|change| change.contains("fixed_sources")), "{changes:?}");
    expect_changes(&change_tasks(&mut rules, Vec::new(), &[20]), &["- fixed_sources 10.64.0.20"]);
}

#[test]
fn old_versions_of_nft_get_swapped_keys() {
    let mut rules = create_rules();
    change_tasks(&mut rules, vec![create_task(20, 2)], &[]);
    let bridge = BridgeConfig {
        name: "t".to_owned(),
        subnet: rules.inputs.subnet,
        dns_port: 53,
        group: 8,
        guarded_ports: Vec::new(),
    };
    let swapped = rules.render(&bridge, ByteOrder::Correct).replace("65536 : 10.65.0.20", "256 : 10.65.0.20");
    assert!(swapped.contains("256 : ") && rules.render(&bridge, ByteOrder::Swapped) == swapped);
}

#[test]
fn each_metadata_service_has_a_rule() {
    let rules = create_rules();
    let subnet = rules.inputs.subnet;
    let bridge =
        BridgeConfig { name: "t".to_owned(), subnet, dns_port: 53, group: 8, guarded_ports: Vec::new() };
    let script = rules.render(&bridge, ByteOrder::Correct);
    let count = script.lines().filter(|line| line.contains("saddr @no_metadata")).count();
    assert_eq!(count, wharf_replicated::access::list_metadata_services().count());
    for rule in [
        "ip daddr 169.254.0.0/16 ip saddr @no_metadata drop",
        "ip daddr 100.100.100.200 ip saddr @no_metadata drop",
        "ip daddr 168.63.129.16 meta l4proto { tcp, udp } th dport != 53 ip saddr @no_metadata drop",
        "ip6 daddr fd00:ec2::254 ip6 saddr @no_metadata6 drop",
    ] {
        assert!(script.contains(rule), "{rule} is missing: {script}");
    }
}

#[test]
fn containers_without_published_ports_need_no_rules() {
    let mut rules = create_rules();
    let mut attach = |attached: &Attachment| {
        let mut inputs = rules.inputs().clone();
        inputs.attached.insert(TaskId(1), attached.clone());
        rules.update(inputs).changes.iter().map(describe_change).collect::<Vec<_>>()
    };
    let mut attached = Attachment::new("/n".into(), "10.201.0.2".parse().unwrap());
    assert_eq!(attach(&attached), [""; 0]);
    attached.ports.push(PublishedPort {
        host_ip: None,
        protocol: Protocol::Udp,
        published: 53,
        target: 5353,
    });
    assert_eq!(attach(&attached), ["+ published udp . 53 : 10.201.0.2 . 5353"]);
}

#[test]
fn a_published_port_leads_to_the_target_of_the_version_that_is_healthy() {
    let mut rules = create_rules();
    let mut inputs = rules.inputs().clone();
    inputs.view.services.get_mut(&ServiceId(5)).unwrap().version_ports =
        [((1, 80, Protocol::Tcp), 81)].into();
    rules.update(inputs);
    let old = v1::TaskEndpoint { version: 1, ..create_task(20, 2) };
    expect_changes(&change_tasks(&mut rules, vec![old], &[]), &["+ ingress tcp . 80 : goto port-5-tcp-81"]);
    let new = v1::TaskEndpoint { version: 2, ..create_task(21, 2) };
    let changes = add_starting_task(&mut rules, v1::TaskEndpoint { is_fallback: true, ..new.clone() });
    assert!(!changes.iter().any(|change| change.contains("ingress")), "{changes:?}");
    expect_changes(
        &change_tasks(&mut rules, vec![new], &[20]),
        &["+ ingress tcp . 80 : goto port-5-tcp-8080"],
    );
}

#[test]
fn the_address_of_a_former_task_leads_to_its_successor_until_it_is_used_again() {
    let attach = |last: u8| {
        let main = Ipv4Addr::new(10, 64, 9, last);
        let addresses = BTreeMap::from([(4096, main), (4097, Ipv4Addr::new(10, 65, 9, last))]);
        Attachment { addresses, ..Attachment::new("netns".into(), main) }
    };
    let (old, new) = (0x0902_u16, 0x0903_u16);
    let mut rules = create_rules();
    change_tasks(&mut rules, vec![create_task(old, 1), create_task(new, 1)], &[]);
    let mut former = FormerAddresses::default();
    former.add(TaskId(old.into()), &rules.inputs().view.tasks[&TaskId(old.into())]);
    change_tasks(&mut rules, Vec::new(), &[old.into()]);
    let mut run = |containers: &[(u16, u8)]| -> Vec<String> {
        let mut inputs = rules.inputs().clone();
        inputs.attached = containers.iter().map(|(id, last)| (TaskId((*id).into()), attach(*last))).collect();
        inputs.redirects = former.list_redirects(&inputs.view, &inputs.attached);
        let changes = rules.update(inputs).changes;
        changes.iter().map(describe_change).filter(|change| change.contains("tcp_addresses")).collect()
    };
    assert_eq!(run(&[(old, 2), (new, 3)]), [""; 0], "the old task still runs");
    let added = ["+ tcp_addresses 10.64.9.2 : 10.64.9.3", "+ tcp_addresses 10.65.9.2 : 10.65.9.3"];
    assert_eq!(run(&[(new, 3)]), added);
    assert_eq!(run(&[(7, 2), (new, 3)]), ["- tcp_addresses 10.64.9.2", "- tcp_addresses 10.65.9.2"]);
    assert_eq!(run(&[(new, 3)]), [""; 0]);
}

#[test]
fn a_former_address_leads_nowhere_after_a_change_of_who_may_reach_the_service() {
    let (old, new) = (0x0902_u16, 0x0903_u16);
    let mut rules = create_rules();
    change_tasks(&mut rules, vec![create_task(old, 1), create_task(new, 1)], &[]);
    let before = rules.inputs().view.clone();
    let main = Ipv4Addr::new(10, 64, 9, 3);
    let addresses = BTreeMap::from([(4096, main)]);
    let attachment = Attachment { addresses, ..Attachment::new("netns".into(), main) };
    let attached = imbl::OrdMap::unit(TaskId(new.into()), attachment);
    let old = TaskId(old.into());
    // The task can be gone before or after the change.
    let count_redirects = |change: fn(&mut crate::network::view::Service)| {
        let mut after = before.clone();
        change(after.services.get_mut(&ServiceId(5)).unwrap());
        let mut former = FormerAddresses::default();
        former.add(old, &before.tasks[&old]);
        former.follow_access(&before, &after);
        former.add(old, &before.tasks[&old]);
        former.list_redirects(&after, &attached).len()
    };
    assert_eq!(count_redirects(|web| web.local = false), 1);
    assert_eq!(count_redirects(|web| web.ports.clear()), 0);
    assert_eq!(count_redirects(|web| web.limited_ports = std::mem::take(&mut web.ports)), 0);
    assert_eq!(count_redirects(|web| web.route_digest = 1), 0);
}
