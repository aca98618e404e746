//! Tests which A and AAAA records the host names of routes get.

use crate::{
    access::permit,
    route_settings::change_settings,
    routes::{apply, change_services, create_stack_of_user},
    world::World,
};
use std::{collections::BTreeSet, net::IpAddr, time::Duration};
use wharf_leader::routing::{
    Routing,
    addresses::{
        FoundRecords, MAX_STACK_NAMES, MAX_USER_NAMES, ManagedHost, NodeAddresses, PUBLIC_ADDRESS_LABEL,
        ProxyReport, RecordPlan, find_mark, list_managed_hosts, list_public_addresses, plan_records,
    },
};
use wharf_model::{
    Author, Availability, HostRecords, NodeDescription, NodeState, ProxyRecord, ProxySettings, RecordStatus,
    ids::NodeId, level::Level,
};
use wharf_replicated::command::Command;

/// Returns a cluster with a route for shop.test. Its nodes have the addresses from 192.0.2.1 on.
fn create_world(nodes: usize) -> World {
    let mut world = World::at_newest_level(nodes);
    for index in 0..nodes {
        set_label(&mut world, index, &format!("192.0.2.{}", index + 1));
    }
    change_settings(&mut world, |settings| settings.record_domains = ["shop.test".to_owned()].into());
    apply(&mut world, "shop", "wharf.route=shop.test");
    world
}

fn set_label(world: &mut World, index: usize, value: &str) {
    let set = [(PUBLIC_ADDRESS_LABEL.to_owned(), value.to_owned())].into();
    world.propose(Command::SetNodeLabels { node: world.node(index), set, remove: Vec::new() }).unwrap();
}

fn create_addresses(numbers: &[u8]) -> BTreeSet<IpAddr> {
    numbers.iter().map(|number| IpAddr::from([192, 0, 2, *number])).collect()
}

/// Returns records by the last numbers of their addresses: those with this cluster's mark, with none, and
/// with another.
fn create_records(world: &World, own: &[u8], unmarked: &[u8], of_others: &[u8]) -> FoundRecords {
    let mut found = FoundRecords::default();
    for (numbers, mark) in
        [(own, Some(find_mark(&world.state))), (unmarked, None), (of_others, Some("other"))]
    {
        let addresses = create_addresses(numbers).into_iter();
        found.addresses.extend(addresses.map(|address| (address, mark.map(str::to_owned))));
    }
    found
}

fn report_ports(_: NodeId) -> Option<ProxyReport> {
    Some(ProxyReport { ports: vec![80, 443], has_problem: false })
}

fn list_hosts(world: &World) -> Vec<ManagedHost> {
    list_managed_hosts(&world.state, &Routing::derive(&world.state))
}

fn plan_with(
    world: &World,
    found: &FoundRecords,
    find_report: impl Fn(NodeId) -> Option<ProxyReport>,
) -> RecordPlan {
    let nodes = NodeAddresses::observe(&world.state, &Routing::derive(&world.state), find_report);
    plan_records(&world.state, &nodes, list_hosts(world).last().unwrap(), found, world.state.now())
}

fn plan(world: &World, own: &[u8], unmarked: &[u8], of_others: &[u8]) -> RecordPlan {
    plan_with(world, &create_records(world, own, unmarked, of_others), report_ports)
}

fn expect(add: &[u8], remove: &[u8], result: &[u8], status: RecordStatus) -> RecordPlan {
    let result = Some(HostRecords { addresses: create_addresses(result), status, owner: None });
    RecordPlan { add: create_addresses(add), remove: create_addresses(remove), result }
}

fn store(host: &str, numbers: &[u8]) -> Command {
    let records =
        HostRecords { addresses: create_addresses(numbers), status: RecordStatus::Kept, owner: None };
    Command::StoreProxyRecord {
        record: ProxyRecord::Addresses { host: host.into(), records: Some(records.into()) },
    }
}

#[test]
fn records_follow_the_nodes_and_the_last_address_stays() {
    let mut world = create_world(3);
    assert_eq!(plan(&world, &[], &[], &[]), expect(&[1, 2, 3], &[], &[1, 2, 3], RecordStatus::Kept));
    world.lose_node(world.node(0));
    assert_eq!(plan(&world, &[1, 2, 3], &[], &[]), expect(&[], &[1], &[2, 3], RecordStatus::Kept));
    for (index, availability) in [(1, Availability::Drained), (2, Availability::Cordoned)] {
        world.propose(Command::SetAvailability { node: world.node(index), availability }).unwrap();
    }
    assert_eq!(plan(&world, &[2, 3], &[], &[]), expect(&[], &[2], &[3], RecordStatus::Kept));
    world.lose_node(world.node(2));
    assert_eq!(plan(&world, &[3], &[], &[]), expect(&[], &[], &[3], RecordStatus::NoServingNode));
    world.return_node(world.node(0));
    assert_eq!(plan(&world, &[3], &[], &[]), expect(&[1], &[3], &[1], RecordStatus::Kept));
    (0..3).for_each(|index| set_label(&mut world, index, "none"));
    world.propose(store("shop.test", &[1])).unwrap();
    assert_eq!(plan(&world, &[1], &[], &[]), expect(&[], &[], &[1], RecordStatus::NoPublicAddress));
}

#[test]
fn only_a_report_adds_or_removes_the_address_of_a_ready_node() {
    let mut world = create_world(3);
    let found = create_records(&world, &[1, 2], &[], &[]);
    let unchanged = expect(&[], &[], &[1, 2], RecordStatus::Kept);
    assert_eq!(plan_with(&world, &found, |_| None), unchanged, "a new leader has no reports");
    let failing = world.node(0);
    let report = |node| {
        Some(ProxyReport { ports: if node == failing { vec![80] } else { vec![80, 443] }, has_problem: true })
    };
    assert_eq!(plan_with(&world, &found, report), expect(&[3], &[1], &[2, 3], RecordStatus::Kept));
    (1..3).for_each(|index| world.set_node(world.node(index), NodeState::Unknown));
    assert_eq!(plan_with(&world, &found, report_ports), unchanged);
}

#[test]
fn a_name_gets_eight_addresses_and_keeps_them() {
    let world = create_world(10);
    assert_eq!(plan(&world, &[], &[], &[]).add.len(), 8);
    let present = [3, 4, 5, 6, 7, 8, 9, 10];
    assert_eq!(plan(&world, &present, &[], &[]), expect(&[], &[], &present, RecordStatus::Kept));
}

#[test]
fn records_of_others_change_only_by_a_takeover() {
    let mut world = create_world(2);
    let alias = FoundRecords { alias: Some("cdn.test".to_owned()), ..FoundRecords::default() };
    assert_eq!(plan(&world, &[], &[1, 77], &[]), expect(&[], &[], &[], RecordStatus::Foreign));
    assert_eq!(plan(&world, &[], &[], &[77]), expect(&[], &[], &[], RecordStatus::OtherCluster));
    assert_eq!(plan(&world, &[1], &[2, 77], &[]), expect(&[], &[], &[1], RecordStatus::Kept));
    assert_eq!(plan(&world, &[1], &[], &[77]), expect(&[2], &[], &[1, 2], RecordStatus::OtherCluster));
    // A copy of this cluster has made this record, unless the address is the address of a removed node.
    assert_eq!(plan(&world, &[77], &[], &[]), expect(&[], &[], &[], RecordStatus::OtherCluster));
    world.propose(store("shop.test", &[77])).unwrap();
    assert_eq!(plan(&world, &[77], &[], &[]), expect(&[1, 2], &[77], &[1, 2], RecordStatus::Kept));

    change_settings(&mut world, |settings| settings.takeovers = ["shop.test".to_owned()].into());
    assert_eq!(plan(&world, &[], &[1, 77], &[78]), expect(&[1, 2], &[77, 78], &[1, 2], RecordStatus::Kept));
    let expected = expect(&[], &[], &[], RecordStatus::Alias("cdn.test".to_owned()));
    assert_eq!(plan_with(&world, &alias, report_ports), expected);
    (0..2).for_each(|index| world.lose_node(world.node(index)));
    assert_eq!(plan(&world, &[], &[77], &[]), expect(&[], &[], &[], RecordStatus::NoServingNode));
}

#[test]
fn a_name_without_a_route_follows_until_its_records_are_deleted() {
    let mut world = create_world(2);
    world.propose(store("old.shop.test", &[1])).unwrap();
    assert_eq!(plan(&world, &[1], &[], &[]), expect(&[2], &[], &[1, 2], RecordStatus::Kept));
    assert_eq!(plan(&world, &[], &[], &[]), RecordPlan::default());
    assert_eq!(plan(&world, &[], &[77], &[]), RecordPlan::default());
}

/// Gives a user's stack a route for each of these names below shop.test.
fn route_as_user(world: &mut World, stack: &str, names: &[String]) {
    let hosts = Vec::from_iter(names.iter().map(|name| format!("{name}.shop.test")));
    world.request(create_stack_of_user(stack, &format!("wharf.route={}", hosts.join(",")))).unwrap();
    permit(world, stack, &["host:*.shop.test"]);
}

/// Checks a name as the leader does, some days after the last command, and stores the result.
fn check_name(world: &mut World, name: &str, days: u64) -> RecordPlan {
    let host = list_hosts(world).into_iter().find(|host| host.name == name).unwrap();
    let nodes = NodeAddresses::observe(&world.state, &Routing::derive(&world.state), report_ports);
    let now = world.state.now().plus(Duration::from_secs(days * 24 * 3600));
    let plan = plan_records(&world.state, &nodes, &host, &create_records(world, &[1], &[], &[]), now);
    let record = ProxyRecord::Addresses { host: name.into(), records: plan.result.clone().map(Into::into) };
    world.propose(Command::StoreProxyRecord { record }).unwrap();
    plan
}

#[test]
fn the_records_of_a_user_end_a_week_after_their_route() {
    let mut world = create_world(1);
    route_as_user(&mut world, "blog", &["blog".to_owned()]);
    for name in ["shop.test", "blog.shop.test"] {
        assert!(check_name(&mut world, name, 30).remove.is_empty());
    }
    for stack in ["shop", "blog"] {
        world.request(Command::RemoveStack { stack: stack.to_owned() }).unwrap();
    }
    world.run_until_idle();
    assert!(check_name(&mut world, "blog.shop.test", 6).remove.is_empty());
    let removal = RecordPlan { remove: create_addresses(&[1]), ..RecordPlan::default() };
    assert_eq!(check_name(&mut world, "blog.shop.test", 8), removal);
    assert!(check_name(&mut world, "shop.test", 30).remove.is_empty(), "the name of an admin stays");
}

#[test]
fn a_stack_has_a_limited_number_of_names_including_its_former_ones() {
    let mut world = create_world(1);
    let list_excess = |world: &World| {
        Vec::from_iter(list_hosts(world).into_iter().filter(|host| host.exceeds_limit).map(|host| host.stack))
    };
    route_as_user(&mut world, "blog", &["old".to_owned()]);
    check_name(&mut world, "old.shop.test", 0);
    route_as_user(
        &mut world,
        "blog",
        &Vec::from_iter((0..MAX_STACK_NAMES).map(|number| format!("n{number}"))),
    );
    route_as_user(&mut world, "wiki", &["wiki".to_owned()]);
    assert_eq!(list_excess(&world), [Some("blog".to_owned())]);
    check_name(&mut world, "old.shop.test", 8);
    assert!(list_excess(&world).is_empty());
}

#[test]
fn more_stacks_give_a_user_no_more_names() {
    let mut world = create_world(1);
    let author = Author::User(vec!["deploy:team-*".parse().unwrap()]);
    for stack in 0..=MAX_USER_NAMES / MAX_STACK_NAMES {
        let hosts = Vec::from_iter((0..MAX_STACK_NAMES).map(|number| format!("s{stack}n{number}.shop.test")));
        let create =
            create_stack_of_user(&format!("team-{stack}"), &format!("wharf.route={}", hosts.join(",")));
        world.request(change_services(create, |spec| spec.author = author.clone())).unwrap();
    }
    permit(&mut world, "team-*", &["host:*.shop.test"]);
    route_as_user(&mut world, "wiki", &["wiki".to_owned()]);
    let excess = Vec::from_iter(list_hosts(&world).into_iter().filter(|host| host.exceeds_limit));
    assert_eq!(excess.len(), MAX_STACK_NAMES);
    assert!(excess.iter().all(|host| host.name != "wiki.shop.test"));
}

#[test]
fn names_need_a_domain_of_the_settings_and_a_permit() {
    let mut world = create_world(1);
    let list_names = |world: &World| BTreeSet::from_iter(list_hosts(world).into_iter().map(|host| host.name));
    apply(&mut world, "more", "wharf.route=*.shop.test,myshop.test,_wharf.shop.test,192.0.2.9");
    let labels = "~routers.a.rule=Host(`blog.shop.test`) && Host(`mail.shop.test`)";
    world.request(create_stack_of_user("blog", labels)).unwrap();
    permit(&mut world, "blog", &["host:blog.shop.test"]);
    assert_eq!(list_names(&world), ["*.shop.test", "shop.test"].map(str::to_owned).into());
    permit(&mut world, "blog", &["host:*.shop.test"]);
    assert_eq!(list_names(&world).len(), 4);
    change_settings(&mut world, |settings| settings.record_domains.clear());
    assert_eq!(list_hosts(&world), []);
}

#[test]
fn public_addresses_come_from_the_machine_or_its_label() {
    let mut world = World::at_newest_level(1);
    let node = world.node(0);
    let list = |world: &World| {
        let addresses = list_public_addresses(&world.state, world.state.node(node).unwrap());
        Vec::from_iter(addresses.iter().map(ToString::to_string)).join(" ")
    };
    // The advertised address, the addresses of the interfaces, and the result.
    for (advertised, own, expected) in [
        ("10.0.0.2", "10.0.0.2 203.0.113.5 2001:db8::5 fd00::5", "203.0.113.5 2001:db8::5"),
        ("203.0.113.6", "203.0.113.5 203.0.113.6", "203.0.113.6"),
        ("203.0.113.7", "172.31.0.7", "203.0.113.7"),
        ("100.64.0.2", "100.64.0.2 192.168.1.2 2001:db8::5", ""),
    ] {
        let description = NodeDescription {
            address: advertised.to_owned(),
            addresses: own.split(' ').map(str::to_owned).collect(),
            translated_address: "198.51.100.1".to_owned(),
            ..NodeDescription::clone(&world.state.node(node).unwrap().description)
        };
        world.propose(Command::DescribeNode { node, description }).unwrap();
        assert_eq!(list(&world), expected);
    }
    set_label(&mut world, 0, "192.168.1.2, fd00::5");
    assert_eq!(list(&world), "192.168.1.2 fd00::5");
}

#[test]
fn records_need_the_seventh_level() {
    let settings =
        ProxySettings { record_domains: ["shop.test".to_owned()].into(), ..ProxySettings::default() };
    let command = Command::StoreProxyRecord { record: ProxyRecord::Settings(settings.into()) };
    assert_eq!([command.level(), store("shop.test", &[1]).level()], [Level::SEVENTH; 2]);
}
