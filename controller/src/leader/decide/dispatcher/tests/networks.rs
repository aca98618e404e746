//! Network updates, and tasks that stop only when no node sends to them any more.

use super::{super::networks::NetworkItem, *};
use wharf_model::{
    Canary, DesiredState, Mode, Mount, MountKind, NetworkSpec, NetworkUse, Port, PortMode, StackSpec,
    level::Level,
};
use wharf_proto::v1::{NetworkNews, NetworkNewsFollowed};
use wharf_replicated::command::NewTask;

/// Returns a cluster with `nodes` nodes and a service in a network.
pub(super) fn start_cluster(nodes: usize) -> (TestCluster, Vec<NodeId>) {
    let (mut cluster, nodes) = TestCluster::new(nodes);
    cluster.execute(Command::RaiseLevel { to: Level::NEWEST });
    apply_stack(&mut cluster, NetworkSpec::default());
    nodes.iter().for_each(|node| drop(cluster.take_messages(*node)));
    (cluster, nodes)
}

/// Applies a stack with one service, which has the alias `www` in the network `shop_back`.
pub(super) fn apply_stack(cluster: &mut TestCluster, network: NetworkSpec) {
    // Enough slots for the tasks that the tests create.
    let mode = Mode::Replicated { replicas: 600 };
    let mut web = ServiceSpec { mode, ..ServiceSpec::default() };
    let aliases = NetworkUse { aliases: vec!["www".to_owned()], ..NetworkUse::default() };
    web.template.container.networks.insert("shop_back".to_owned(), aliases);
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), web)].into(),
        networks: [("shop_back".to_owned(), network)].into(),
        ..StackSpec::default()
    };
    cluster.execute(Command::ApplyStack { spec, expected_version: None });
}

/// Places a task on a node and reports that it runs, with an address in the network.
pub(super) fn start_task(cluster: &mut TestCluster, node: NodeId) -> TaskId {
    let task = cluster.place(node);
    report_state(cluster, node, task, "running");
    task
}

/// Reports the state of a task, with an address in the network.
pub(super) fn report_state(cluster: &mut TestCluster, node: NodeId, task: TaskId, state: &str) {
    let network = cluster.state.network("shop_back").unwrap();
    // An address in the node's subnet that no other task has.
    let offset = cluster.state.task_count() as u32 % 200;
    let address = network.nodes[&node].gateway().to_bits() + offset;
    let address = std::net::Ipv4Addr::from_bits(address).to_string();
    let report = v1::TaskReport { addresses: [(network.vni, address)].into(), ..create_report(task, state) };
    cluster.send_report(node, 1, report);
    cluster.apply_proposals();
}

pub(super) fn find_network_update(messages: &[Message]) -> Option<&NetworkNews> {
    messages.iter().find_map(|message| match message {
        Message::NetworkNews(update) => Some(update),
        _ => None,
    })
}

/// Returns whether a task that has to stop must keep running until it is released, according to the last
/// message about it.
fn awaits_release(messages: &[Message], id: TaskId) -> Option<bool> {
    let tasks = messages.iter().flat_map(|message| match message {
        Message::Full(full) => full.tasks.as_slice(),
        Message::Difference(difference) => difference.tasks.as_slice(),
        _ => &[],
    });
    tasks.filter(|task| task.id == id.to_string()).map(|task| task.awaits_release).last()
}

/// Returns the tasks that are released by these messages.
fn list_released_tasks(messages: &[Message]) -> Vec<String> {
    let released = messages.iter().filter_map(|message| match message {
        Message::TasksReleased(released) => Some(released.tasks.clone()),
        _ => None,
    });
    released.flatten().collect()
}

/// Confirms the network update in `messages`.
fn confirm(cluster: &mut TestCluster, node: NodeId, messages: &[Message]) {
    let sequence = find_network_update(messages).expect("a network update").sequence;
    let followed = agent_message::Message::NetworkNewsFollowed(NetworkNewsFollowed { sequence });
    cluster.send(node, followed);
}

fn stop(cluster: &mut TestCluster, task: TaskId) {
    cluster.execute(Command::SetDesired { tasks: vec![(task, DesiredState::Shutdown)] });
}

#[test]
fn a_node_gets_a_network_before_its_first_task_in_it() {
    let (mut cluster, nodes) = start_cluster(3);
    cluster.place(nodes[0]);
    let messages = cluster.take_messages(nodes[0]);
    assert!(matches!(messages[..], [Message::NetworkNews(_), Message::Difference(_)]), "{messages:?}");
    let update = find_network_update(&messages).unwrap();
    // The subnets of the nodes start at 10.64.4.0. The addresses before it are for services.
    assert_eq!((update.full, update.networks[0].own.as_str()), (false, "10.64.4.0/24"));
    assert_eq!((update.networks[0].name.as_str(), update.networks[0].peers.len()), ("shop_back", 0));
    let web = &update.services[0];
    assert_eq!(
        (web.stack.as_str(), web.name.as_str(), web.networks[0].address.as_str()),
        ("shop", "web", "10.64.0.2")
    );
    assert_eq!(web.networks[0].aliases, ["www"]);
    // Other nodes are not informed until they are in the network.
    assert_eq!(cluster.take_messages(nodes[1]), []);
    cluster.place(nodes[1]);
    let messages = cluster.take_messages(nodes[0]);
    let Some(NetworkNews { peer_changes, services, .. }) = find_network_update(&messages) else {
        panic!("{messages:?}")
    };
    assert_eq!((peer_changes[0].peers[0].subnet.as_str(), services.len()), ("10.64.5.0/24", 0));
    assert_eq!(cluster.take_messages(nodes[2]), []);
}

#[test]
fn within_a_vpn_a_nodes_key_is_sent_only_for_encrypted_networks() {
    let (mut cluster, nodes) = start_cluster(2);
    let description = v1::NodeDescription { is_in_vpn: true, ..cluster.describe(nodes[0]) };
    cluster.send(nodes[0], agent_message::Message::Description(description));
    cluster.apply_proposals();
    for node in &nodes {
        cluster.place(*node);
    }
    cluster.take_messages(nodes[0]);
    let describe = |cluster: &mut TestCluster, key: &str| {
        let message = v1::NodeDescription {
            wireguard_key: key.to_owned(),
            is_in_vpn: true,
            ..cluster.describe(nodes[1])
        };
        let message = agent_message::Message::Description(message);
        cluster.send(nodes[1], message);
        cluster.apply_proposals();
        cluster.take_messages(nodes[0]);
        cluster.peers[&nodes[0]][0].wireguard_key.clone()
    };
    assert_eq!(describe(&mut cluster, "one"), "");
    let spec = NetworkSpec { encrypted: true, ..NetworkSpec::default() };
    apply_stack(&mut cluster, spec);
    assert_eq!(describe(&mut cluster, "two"), "two");
}

#[test]
fn tasks_are_announced_in_their_networks_while_they_can_be_reached() {
    let (mut cluster, nodes) = start_cluster(3);
    cluster.place(nodes[1]);
    let task = start_task(&mut cluster, nodes[0]);
    for node in &nodes[..2] {
        let messages = cluster.take_messages(*node);
        let tasks = &find_network_update(&messages).unwrap().tasks;
        assert_eq!((tasks[0].id.clone(), tasks[0].hostname.as_str()), (task.to_string(), "web-2"));
        // 4096 is the VNI of the first network.
        assert!(tasks[0].addresses[&4096].starts_with("10.64.5."), "{tasks:?}");
    }
    assert_eq!(cluster.take_messages(nodes[2]), []);
    // A new session starts with a full update.
    cluster.open_session(nodes[1]).unwrap();
    let messages = cluster.take_messages(nodes[1]);
    let all = find_network_update(&messages).unwrap();
    assert_eq!((all.full, all.networks.len(), all.services.len(), all.tasks.len()), (true, 1, 1, 1));

    // An agent can report only addresses of its own node.
    let foreign = v1::TaskReport {
        addresses: [(4096, "10.64.4.7".to_owned())].into(),
        ..create_report(task, "running")
    };
    cluster.send_report(nodes[0], 2, foreign);
    cluster.apply_proposals();
    assert_eq!(find_network_update(&cluster.take_messages(nodes[1])).unwrap().gone_tasks, [task.to_string()]);
}

#[test]
fn tasks_that_are_not_healthy_yet_are_announced_separately() {
    let (mut cluster, nodes) = start_cluster(2);
    cluster.place(nodes[1]);
    let task = cluster.place(nodes[0]);
    let mut announce = |state: &str| {
        report_state(&mut cluster, nodes[0], task, state);
        let messages = cluster.take_messages(nodes[1]);
        let update = find_network_update(&messages).unwrap();
        let all = update.starting_tasks.iter().chain(&update.tasks);
        (update.starting_tasks.len(), update.tasks.len(), all.filter(|task| task.is_fallback).count())
    };
    assert_eq!(announce("starting"), (1, 0, 1));
    assert_eq!(announce("running"), (0, 1, 0));
}

/// Applies the stack `shop`, whose only service `web` joins its network.
fn apply_in_network(cluster: &mut TestCluster, mut web: ServiceSpec) {
    web.template.container.networks.insert("shop_back".to_owned(), NetworkUse::default());
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), web)].into(),
        networks: [("shop_back".to_owned(), NetworkSpec::default())].into(),
        ..StackSpec::default()
    };
    cluster.execute(Command::ApplyStack { spec, expected_version: None });
}

#[test]
fn a_starting_task_of_swarm_is_no_fallback() {
    let (mut cluster, nodes) = start_cluster(1);
    let web = ServiceSpec { docker_settings: "{}".to_owned(), ..ServiceSpec::default() };
    apply_in_network(&mut cluster, web);
    let task = cluster.place(nodes[0]);
    cluster.take_messages(nodes[0]);
    report_state(&mut cluster, nodes[0], task, "starting");
    let messages = cluster.take_messages(nodes[0]);
    assert!(!find_network_update(&messages).unwrap().starting_tasks[0].is_fallback);
}

#[test]
fn a_canary_with_data_serves_as_an_ordinary_task_while_no_slot_has_an_old_one() {
    let (mut cluster, nodes) = start_cluster(1);
    let apply = |cluster: &mut TestCluster, image: &str| {
        let mode = Mode::Replicated { replicas: 2 };
        let mut web = ServiceSpec { mode, canary: Some(Canary::default()), ..ServiceSpec::default() };
        let name = Some("shop_data-{{.Task.Slot}}".to_owned());
        let kind = MountKind::Volume { name, nocopy: false, subpath: None };
        let container = &mut web.template.container;
        image.clone_into(&mut container.image);
        container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
        apply_in_network(cluster, web);
    };
    let start = |cluster: &mut TestCluster, number: u32, template_version: u64| {
        let service = cluster.state.service_named(&ServiceName::new("shop", "web")).unwrap().id;
        let (slot, desired) = (Slot::Replica(number), DesiredState::Running);
        let tasks = vec![NewTask { service, slot, template_version, desired, hold_until: None }];
        cluster.execute(Command::CreateTasks { tasks });
        let id = cluster.state.tasks_newest_first().next().unwrap().id;
        cluster.execute(Command::PlaceTasks { placements: vec![(id, nodes[0])] });
        report_state(cluster, nodes[0], id, "running");
        id
    };
    apply(&mut cluster, "web:1");
    let old = start(&mut cluster, 2, 2);
    apply(&mut cluster, "web:2");
    let canary = start(&mut cluster, 1, 3);
    let read_marks = |cluster: &TestCluster| {
        let row = cluster.dispatcher.networks.endpoint(canary).unwrap();
        (row.is_starting, row.common.canary.is_some())
    };
    assert_eq!(read_marks(&cluster), (true, true));
    cluster.execute(Command::SetDesired { tasks: vec![(old, DesiredState::Remove)] });
    assert_eq!(read_marks(&cluster), (false, false));
    start(&mut cluster, 2, 2);
    assert_eq!(read_marks(&cluster), (true, true));
}

#[test]
fn a_task_stops_when_no_node_sends_to_it_any_more() {
    let (mut cluster, nodes) = start_cluster(3);
    // Nodes join the network with their first task in it, and can then send to other tasks.
    let others = [cluster.place(nodes[1]), cluster.place(nodes[2])];
    assert_ne!(others[0], others[1]);
    let task = start_task(&mut cluster, nodes[0]);
    nodes.iter().for_each(|node| drop(cluster.take_messages(*node)));
    stop(&mut cluster, task);
    let messages: Vec<Vec<Message>> = nodes.iter().map(|node| cluster.take_messages(*node)).collect();
    assert_eq!(awaits_release(&messages[0], task), Some(true));
    assert!(
        messages
            .iter()
            .all(|messages| find_network_update(messages).unwrap().gone_tasks == [task.to_string()])
    );
    confirm(&mut cluster, nodes[0], &messages[0]);
    confirm(&mut cluster, nodes[1], &messages[1]);
    // `[""; 0]` is an empty list.
    assert_eq!(list_released_tasks(&cluster.take_messages(nodes[0])), [""; 0]);
    // The task's agent reconnects, and still has to wait for the third node.
    cluster.open_session(nodes[0]).unwrap();
    assert_eq!(awaits_release(&cluster.take_messages(nodes[0]), task), Some(true));
    confirm(&mut cluster, nodes[2], &messages[2]);
    assert_eq!(list_released_tasks(&cluster.take_messages(nodes[0])), [task.to_string()]);
    cluster.open_session(nodes[0]).unwrap();
    assert_eq!(awaits_release(&cluster.take_messages(nodes[0]), task), Some(false));
}

#[test]
fn tasks_wait_for_disconnected_nodes_until_these_are_down() {
    let (mut cluster, nodes) = start_cluster(3);
    cluster.place(nodes[1]);
    let first = start_task(&mut cluster, nodes[0]);
    let second = start_task(&mut cluster, nodes[0]);
    nodes.iter().for_each(|node| drop(cluster.take_messages(*node)));
    stop(&mut cluster, first);
    let messages = cluster.take_messages(nodes[0]);
    confirm(&mut cluster, nodes[0], &messages);
    // The node still forwards connections to the first task, and also to the second one, which has to stop
    // meanwhile.
    let disconnected = cluster.key(nodes[1]);
    cluster.dispatcher.close_session(disconnected);
    stop(&mut cluster, second);
    let messages = cluster.take_messages(nodes[0]);
    assert_eq!(awaits_release(&messages, second), Some(true));
    assert_eq!(list_released_tasks(&messages), [""; 0]);
    confirm(&mut cluster, nodes[0], &messages);
    assert_eq!(list_released_tasks(&cluster.take_messages(nodes[0])), [""; 0]);
    cluster.advance(seconds(6), &[nodes[0], nodes[2]]);
    assert!(cluster.has_state(nodes[1], NodeState::Down));
    assert_eq!(
        list_released_tasks(&cluster.take_messages(nodes[0])),
        [first.to_string(), second.to_string()]
    );
}

#[test]
fn tasks_of_removed_services_stop_at_once() {
    let (mut cluster, nodes) = start_cluster(2);
    cluster.place(nodes[1]);
    let task = start_task(&mut cluster, nodes[0]);
    cluster.take_messages(nodes[0]);
    cluster.execute(Command::RemoveStack { stack: "shop".to_owned() });
    stop(&mut cluster, task);
    assert_eq!(awaits_release(&cluster.take_messages(nodes[0]), task), Some(false));
}

#[test]
fn a_new_leader_waits_for_all_nodes_before_a_task_stops() {
    let (mut cluster, nodes) = start_cluster(2);
    cluster.place(nodes[1]);
    let task = start_task(&mut cluster, nodes[0]);
    stop(&mut cluster, task);
    // 2 is the new leader's term.
    cluster.replace_leader(2);
    for node in &nodes {
        cluster.open_session(*node).unwrap();
    }
    let messages: Vec<Vec<Message>> = nodes.iter().map(|node| cluster.take_messages(*node)).collect();
    assert_eq!(awaits_release(&messages[0], task), Some(true));
    assert!(messages.iter().all(|messages| find_network_update(messages).unwrap().tasks.is_empty()));
    confirm(&mut cluster, nodes[1], &messages[1]);
    assert_eq!(list_released_tasks(&cluster.take_messages(nodes[0])), [""; 0]);
    confirm(&mut cluster, nodes[0], &messages[0]);
    assert_eq!(list_released_tasks(&cluster.take_messages(nodes[0])), [task.to_string()]);
}

/// Creates a service that publishes a port on all nodes.
fn apply_publishing_stack(cluster: &mut TestCluster) {
    let mut web = ServiceSpec::default();
    let port = Port { target: 80, published: Some(8080), mode: PortMode::Ingress, ..Port::default() };
    web.template.container.ports.push(port);
    let services = [("web".to_owned(), web)].into();
    let spec = StackSpec { name: "blog".to_owned(), services, ..StackSpec::default() };
    cluster.execute(Command::ApplyStack { spec, expected_version: None });
}

#[test]
fn ingress_ports_are_sent_to_all_nodes() {
    let (mut cluster, nodes) = start_cluster(2);
    apply_publishing_stack(&mut cluster);
    for node in nodes {
        let messages = cluster.take_messages(node);
        let update = find_network_update(&messages).unwrap();
        assert_eq!((update.networks[0].name.as_str(), update.networks[0].peers.len()), ("ingress", 1));
        let port = &update.services[0].ports[0];
        assert_eq!((port.published, port.target, port.protocol.as_str()), (8080, 80, "tcp"));
    }
}

#[test]
fn limited_ports_are_sent_in_fields_of_their_own() {
    use wharf_model::{AllowedSources, SourceRule};
    let (mut cluster, nodes) = TestCluster::new(1);
    cluster.execute(Command::RaiseLevel { to: Level::NEWEST });
    let description = wharf_model::NodeDescription::clone(&cluster.state.node(nodes[0]).unwrap().description);
    let description = wharf_model::NodeDescription { limits_sources: true, ..description };
    cluster.execute(Command::DescribeNode { node: nodes[0], description });
    let rule = SourceRule::new(SourceRule::ALL_PORTS, ["10.0.0.0/8".parse().unwrap()].into());
    cluster.take_messages(nodes[0]);
    let mut web =
        ServiceSpec { allowed_sources: AllowedSources::new(vec![rule]).unwrap(), ..ServiceSpec::default() };
    let port = |published, mode| Port { target: 80, published: Some(published), mode, ..Port::default() };
    web.template.container.ports = vec![port(8080, PortMode::Ingress), port(8081, PortMode::Host)];
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), web)].into(),
        ..StackSpec::default()
    };
    cluster.execute(Command::ApplyStack { spec, expected_version: None });
    let id = cluster.place(nodes[0]).to_string();
    let messages = cluster.take_messages(nodes[0]);
    let service = &find_network_update(&messages).unwrap().services[0];
    assert_eq!((service.ports.len(), service.limited_ports[0].published), (0, 8080));
    let Some(Message::Difference(difference)) = messages.last() else { panic!("{messages:?}") };
    let task = difference.tasks.iter().find(|task| task.id == id).unwrap();
    let list_numbers = |ports: &[v1::Port]| Vec::from_iter(ports.iter().filter_map(|port| port.published));
    assert_eq!(list_numbers(&task.container.as_ref().unwrap().ports), [8080]);
    assert_eq!(list_numbers(&task.limited_ports), [8081]);
}

#[test]
fn ingress_networks_include_the_addresses_of_each_node() {
    let (mut cluster, nodes) = TestCluster::new(2);
    apply_publishing_stack(&mut cluster);
    cluster.open_session(nodes[0]).unwrap();
    let addresses = vec!["198.51.100.1".to_owned()];
    let description = v1::NodeDescription { addresses: addresses.clone(), ..cluster.describe(nodes[1]) };
    cluster
        .open_session_with(nodes[1], Hello { description: Some(description), ..Hello::default() })
        .unwrap();
    cluster.apply_proposals();
    let sent_addresses = |cluster: &mut TestCluster| {
        cluster.take_messages(nodes[0]);
        cluster.peers[&nodes[0]][0].addresses.clone()
    };
    assert_eq!(sent_addresses(&mut cluster), addresses);
}

#[test]
fn a_task_that_joins_a_network_is_announced_after_its_agent_reports_the_address() {
    let (mut cluster, nodes) = start_cluster(2);
    // With this task, the second node joins the network `shop_back`.
    let other_task = cluster.place(nodes[1]);
    let task = start_task(&mut cluster, nodes[0]);
    let spec = NetworkSpec { attachable: true, ..NetworkSpec::default() };
    cluster.execute(Command::CreateNetwork { name: "lab".to_owned(), spec });
    nodes.iter().for_each(|node| drop(cluster.take_messages(*node)));

    let aliases = vec!["store".to_owned()];
    cluster.execute(Command::ConnectTask { task, network: "lab".to_owned(), aliases, address: None });
    let messages = cluster.take_messages(nodes[0]);
    let [Message::NetworkNews(update), Message::Difference(difference)] = messages.as_slice() else {
        panic!("the network comes before the task: {messages:?}")
    };
    let lab = update.networks.iter().find(|network| network.name == "lab").unwrap();
    assert!(update.services[0].networks.iter().any(|network| network.vni == lab.vni), "{update:?}");
    let networks = |difference: &v1::AssignmentDifference| -> Vec<String> {
        difference.tasks[0].container.as_ref().unwrap().networks.keys().cloned().collect()
    };
    assert_eq!(networks(difference), ["lab", "shop_back"]);
    // Other nodes are not informed of the task in this network before its agent has reported the address.
    let own_subnet = lab.own.parse::<wharf_model::Subnet>().unwrap();
    let back = cluster.state.network("shop_back").unwrap();
    let addresses = [
        (back.vni, cluster.state.task(task).unwrap().status.addresses[0].1.to_string()),
        (lab.vni, own_subnet.gateway().to_string()),
    ];
    let report = v1::TaskReport { addresses: addresses.into(), ..create_report(task, "running") };
    cluster.send_report(nodes[0], 2, report);
    cluster.apply_proposals();
    let messages = cluster.take_messages(nodes[0]);
    let endpoint = &find_network_update(&messages).unwrap().tasks[0];
    assert_eq!((endpoint.addresses.len(), endpoint.aliases[0].name.as_str()), (2, "store"));
    // The other node is in only one of the networks.
    let messages = cluster.take_messages(nodes[1]);
    assert!(
        find_network_update(&messages)
            .is_none_or(|update| update.tasks.iter().all(|task| task.addresses.len() == 1))
    );

    cluster.execute(Command::DisconnectTask { task, network: "lab".to_owned() });
    let messages = cluster.take_messages(nodes[0]);
    assert_eq!(find_network_update(&messages).unwrap().tasks[0].addresses.len(), 1);
    let difference = messages.iter().find_map(|message| match message {
        Message::Difference(difference) => Some(difference),
        _ => None,
    });
    assert_eq!(networks(difference.unwrap()), ["shop_back"]);
    assert_ne!(other_task, task);
}

#[test]
fn long_lists_are_packed() {
    let (mut cluster, nodes) = start_cluster(2);
    for node in nodes.iter().cycle().take(9) {
        start_task(&mut cluster, *node);
    }
    let key = cluster.key(nodes[0]);
    let messages = cluster.dispatcher.take_messages(key, &cluster.state);
    let mut update = find_network_update(&messages).unwrap().clone();
    assert_eq!(update.tasks.len(), 0);
    wharf_proto::network_packing::unpack(&mut update).unwrap();
    assert_eq!((update.tasks.len(), update.networks[0].peers.len()), (9, 1));
}

#[test]
fn a_stopping_task_waits_longer_for_each_node_of_its_network() {
    let (mut cluster, nodes) = start_cluster(4);
    let tasks: Vec<TaskId> = nodes.iter().map(|node| start_task(&mut cluster, *node)).collect();
    cluster.take_messages(nodes[0]);
    stop(&mut cluster, tasks[0]);
    let timeout = cluster.take_messages(nodes[0]).into_iter().find_map(|message| match message {
        Message::Difference(difference) => Some(difference.tasks[0].release_timeout),
        _ => None,
    });
    assert_eq!(timeout, Some(4 * 3));
}

#[test]
fn a_changed_node_is_sent_as_a_difference_unless_its_peers_need_more() {
    let (mut cluster, nodes) = start_cluster(4);
    nodes[..3].iter().for_each(|node| _ = cluster.place(*node));
    // Returns the numbers of peers in whole networks, of changed peers, and of peers that are gone.
    let count_peers = |cluster: &mut TestCluster| {
        let messages = cluster.take_messages(nodes[0]);
        let update = find_network_update(&messages).cloned().unwrap_or_default();
        let changes = update.peer_changes.first().cloned().unwrap_or_default();
        (
            update.networks.first().map(|network| network.peers.len()),
            changes.peers.len(),
            changes.gone_nodes.len(),
        )
    };
    assert_eq!(count_peers(&mut cluster), (Some(2), 0, 0));
    cluster.place(nodes[3]);
    assert_eq!(count_peers(&mut cluster), (None, 1, 0));
    let describe = |cluster: &mut TestCluster, node, change: fn(&mut v1::NodeDescription)| {
        let mut description = cluster.describe(node);
        change(&mut description);
        cluster.send(node, agent_message::Message::Description(description));
        cluster.apply_proposals();
        count_peers(cluster)
    };
    assert_eq!(describe(&mut cluster, nodes[1], |own| own.trouble = "a full disk".to_owned()), (None, 0, 0));
    assert_eq!(describe(&mut cluster, nodes[1], |own| own.address = "10.0.0.1".to_owned()), (None, 1, 0));
    assert_eq!(describe(&mut cluster, nodes[0], |own| own.address = "10.0.0.2".to_owned()), (Some(3), 0, 0));
    // A rootless node has the network encrypted, so all keys are needed.
    let make_rootless =
        |own: &mut v1::NodeDescription| own.labels = [("rootless".into(), "true".into())].into();
    assert_eq!(describe(&mut cluster, nodes[2], make_rootless), (Some(3), 0, 0));
    cluster.remove_node(nodes[3]);
    assert_eq!(count_peers(&mut cluster), (None, 0, 1));
    cluster.remove_node(nodes[2]);
    assert_eq!(count_peers(&mut cluster), (Some(1), 0, 0));
}

#[test]
fn many_changes_are_sent_in_parts_but_all_before_a_new_task() {
    let (mut cluster, nodes) = start_cluster(3);
    nodes.iter().for_each(|node| _ = cluster.place(*node));
    let task = start_task(&mut cluster, nodes[0]);
    nodes.iter().for_each(|node| drop(cluster.take_messages(*node)));
    let vni = cluster.state.network("shop_back").unwrap().vni;
    cluster.dispatcher.change_networks(|_, notify| {
        (1..=1200).for_each(|number| {
            notify(network_changes::Audience::Network(vni), NetworkItem::Task(TaskId(task.0 + 100 + number)));
        });
    });
    let count_tasks = |cluster: &mut TestCluster, node| {
        find_network_update(&cluster.take_messages(node)).map_or(0, |update| update.gone_tasks.len())
    };
    for expected in [500, 500, 200] {
        assert!(cluster.dispatcher.take_effects().ready_sessions.contains(&cluster.key(nodes[1])));
        assert_eq!(count_tasks(&mut cluster, nodes[1]), expected);
    }
    assert!(!cluster.dispatcher.has_messages(cluster.key(nodes[1])));
    // A later change of a node overtakes them, because some of them may run there.
    let description = v1::NodeDescription { address: "10.0.0.1".to_owned(), ..cluster.describe(nodes[1]) };
    cluster.send(nodes[1], agent_message::Message::Description(description));
    cluster.apply_proposals();
    let messages = cluster.take_messages(nodes[0]);
    let update = find_network_update(&messages).unwrap();
    assert_eq!((update.peer_changes.len(), update.gone_tasks.len()), (1, 500));
    cluster.place(nodes[2]);
    assert_eq!(count_tasks(&mut cluster, nodes[2]), 1200);
}

#[test]
fn a_burst_of_new_tasks_is_announced_together_but_before_any_other_change() {
    let (mut cluster, nodes) = start_cluster(40);
    let mut tasks = Vec::from_iter(nodes.iter().map(|node| (*node, cluster.place(*node))));
    let observer = nodes[0];
    // Returns the numbers of new and of gone tasks that the observer is told now.
    let take_changes = |cluster: &mut TestCluster| {
        find_network_update(&cluster.take_messages(observer))
            .map_or((0, 0), |update| (update.tasks.len(), update.gone_tasks.len()))
    };
    let mut start_next = |cluster: &mut TestCluster| {
        let (node, task) = tasks.pop().unwrap();
        report_state(cluster, node, task, "running");
        (task, take_changes(cluster).0)
    };
    take_changes(&mut cluster);
    cluster.advance(Duration::from_secs(5), &nodes);
    let (started, announced): (Vec<_>, Vec<_>) = (0..12).map(|_| start_next(&mut cluster)).unzip();
    assert_eq!(announced, [1, 1, 1, 1, 1, 1, 1, 1, 0, 0, 0, 0]);

    // The dispatcher's deadline ends the wait, without any other event.
    assert_eq!(cluster.dispatcher.next_deadline(), cluster.now + Duration::from_millis(200));
    cluster.now = cluster.dispatcher.next_deadline();
    cluster.apply_proposals();
    assert!(cluster.dispatcher.take_effects().ready_sessions.contains(&cluster.key(observer)));
    assert_eq!(take_changes(&mut cluster), (4, 0));

    assert_eq!(start_next(&mut cluster).1, 0);
    assert!(cluster.dispatcher.take_effects().has_commands, "the caller must learn the new deadline");
    stop(&mut cluster, started[0]);
    assert_eq!(take_changes(&mut cluster), (1, 1));

    // A new task finds the names of all tasks that have started before it.
    assert_eq!(start_next(&mut cluster).1, 0);
    cluster.place(observer);
    assert_eq!(take_changes(&mut cluster), (1, 0));
}

#[test]
fn the_first_part_of_many_changes_has_the_new_tasks() {
    let (mut cluster, nodes) = start_cluster(4);
    let old_tasks = Vec::from_iter(nodes.iter().cycle().take(500).map(|node| cluster.place(*node)));
    cluster.take_messages(nodes[1]);
    start_task(&mut cluster, nodes[0]);
    let vni = cluster.state.network("shop_back").unwrap().vni;
    cluster.dispatcher.change_networks(|_, notify| {
        for task in old_tasks {
            notify(network_changes::Audience::Network(vni), NetworkItem::Task(task));
        }
    });
    let messages = cluster.take_messages(nodes[1]);
    let update = find_network_update(&messages).unwrap();
    assert_eq!((update.tasks.len(), update.gone_tasks.len()), (1, 499));
}
