//! Tests the issuers and times of certificates, the nodes and ports of proxies, and their ways to tasks.

use crate::{
    routes::{apply, change_services, create_stack},
    world::{World, spec::host_port},
};
use std::{sync::Arc, time::Duration};
use wharf_leader::routing::{
    Routing,
    certificates::{
        FALLBACK_NAME, is_served, list_obsolete, list_private_hosts, list_wanted, record_failure,
    },
    find_drain_time, needs_ingress,
};
use wharf_model::{
    Blob, DesiredState, IssuedCertificate, Issuer, LETS_ENCRYPT, NetworkDriver, NetworkSpec, NetworkUse,
    ProxyRecord, ProxySettings, SiteCertificate, ids::Timestamp,
};
use wharf_replicated::command::Command;
use wharf_routes::table::Reach;

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;

fn store(world: &mut World, record: ProxyRecord) {
    world.propose(Command::StoreProxyRecord { record }).unwrap();
}

pub fn change_settings(world: &mut World, change: impl FnOnce(&mut ProxySettings)) {
    let mut settings = world.state.proxy_settings().clone();
    change(&mut settings);
    store(world, ProxyRecord::Settings(settings.into()));
}

/// Stores a certificate that expires on day 90.
fn store_certificate(world: &mut World, issuer: Issuer, names: &[&str]) -> Arc<SiteCertificate> {
    let issued = IssuedCertificate {
        names: names.iter().map(ToString::to_string).collect(),
        chain: String::new(),
        key: Blob::from(vec![1]),
        fingerprint: String::new(),
        expires: Timestamp(90 * DAY),
        directory: LETS_ENCRYPT.to_owned(),
    };
    let certificate = Arc::new(SiteCertificate {
        issuer,
        name: names[0].into(),
        issued: Some(issued),
        due: Timestamp(60 * DAY),
        failures: 0,
        postponements: 0,
        problem: String::new(),
    });
    store(world, ProxyRecord::Certificate(certificate.clone()));
    certificate
}

/// Returns the names of the certificates that routes need from an issuer on a day.
fn list_names(world: &World, issuer: Issuer, day: u64) -> String {
    let wanted = list_wanted(&world.state, &Routing::derive(&world.state), Timestamp(day * DAY)).into_keys();
    let names = wanted.filter(|(from, name)| *from == issuer && name != FALLBACK_NAME);
    Vec::from_iter(names.map(|(_, name)| name)).join(" ")
}

#[test]
fn failed_requests_are_repeated_at_growing_intervals_and_then_daily() {
    let mut world = World::at_newest_level(1);
    let delays = [(); 6].map(|()| {
        let failed = record_failure(&world.state, Issuer::Acme, "shop.org", "no", None, Timestamp(0));
        let delay = failed.due.0;
        store(&mut world, ProxyRecord::Certificate(Arc::new(failed)));
        delay
    });
    assert_eq!(delays, [10_000, MINUTE, 10 * MINUTE, 100 * MINUTE, DAY, DAY]);
}

#[test]
fn a_pause_of_the_authority_ends_before_the_old_certificate() {
    let mut world = World::at_newest_level(1);
    store_certificate(&mut world, Issuer::Acme, &["shop.org"]);
    let week = Some(Duration::from_millis(7 * DAY));
    let failed = record_failure(&world.state, Issuer::Acme, "shop.org", "no", week, Timestamp(88 * DAY));
    assert!(failed.due < Timestamp(90 * DAY) && failed.issued.is_some(), "{failed:?}");
}

#[test]
fn internal_names_go_only_to_a_private_authority() {
    let mut world = World::at_newest_level(1);
    let endings = "corp example example.com example.net example.org home home.arpa internal intranet invalid \
                   lan local localdomain test";
    let mut names = Vec::from_iter(endings.split(' ').map(|ending| format!("a.{ending}")));
    names.extend(["a_b.shop.org", "nas", "shop.org"].map(str::to_owned));
    apply(&mut world, "shop", &format!("wharf.route=192.0.2.1,a.localhost,{}", names.join(",")));
    assert_eq!(list_names(&world, Issuer::Acme, 0), "shop.org");
    change_settings(&mut world, |settings| {
        settings.acme.directory = "https://ca.internal/directory".to_owned();
        settings.acme.ca_pem = "its certificate".to_owned();
    });
    assert_eq!(list_names(&world, Issuer::Acme, 0), names.join(" "));
    assert_eq!(list_names(&world, Issuer::Cluster, 0), "192.0.2.1 a.localhost");
}

#[test]
fn certificates_of_acme_stay_stored_while_it_is_off() {
    let mut world = World::at_newest_level(1);
    let routing = apply(&mut world, "shop", "wharf.route=shop.org");
    let certificate = store_certificate(&mut world, Issuer::Acme, &["shop.org"]);
    change_settings(&mut world, |settings| settings.acme.directory.clear());
    assert_eq!(list_names(&world, Issuer::Cluster, 0), "shop.org");
    assert!(!is_served(&world.state, &list_private_hosts(&routing), &certificate));
    let now = Timestamp(89 * DAY);
    assert_eq!(list_obsolete(&world.state, &list_wanted(&world.state, &routing, now), now).count(), 0);
    change_settings(&mut world, |settings| settings.acme.directory = LETS_ENCRYPT.to_owned());
    assert!(is_served(&world.state, &list_private_hosts(&routing), &certificate));
}

#[test]
fn an_added_certificate_serves_all_its_names_until_it_expires() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, "shop", "wharf.route=shop.org,eu.shop.org,blog.org");
    store_certificate(&mut world, Issuer::User, &["shop.org", "*.shop.org"]);
    assert_eq!(list_names(&world, Issuer::Acme, 89), "blog.org");
    assert_eq!(list_names(&world, Issuer::Acme, 90), "blog.org eu.shop.org shop.org");
}

#[test]
fn a_rootless_agent_runs_no_proxy() {
    let mut world = World::at_newest_level(2);
    let node = world.node(0);
    let mut description = (*world.state.node(node).unwrap().description).clone();
    description.labels.insert("rootless".to_owned(), "true".to_owned());
    world.request(Command::DescribeNode { node, description }).unwrap();
    let routing = apply(&mut world, "shop", "wharf.route=shop.test");
    let ports = world.state.nodes().map(|node| routing.list_ports(&world.state, node).len());
    assert_eq!(Vec::from_iter(ports), [0, 2]);
}

#[test]
fn the_host_port_of_traefik_is_left_only_on_its_node_if_a_label_selects_the_proxies() {
    let mut world = World::at_newest_level(3);
    apply(&mut world, "shop", "~routers.a.rule=Host(`a`)");
    let own = change_services(create_stack("own", ""), |spec| {
        spec.template.container.image = "traefik:3".to_owned();
        spec.template.container.ports = vec![host_port(80)];
    });
    world.request(own).unwrap();
    world.run_until_idle();
    let list_left = |world: &World| {
        let routing = Routing::derive(&world.state);
        let nodes = world.state.nodes().map(|node| node.id);
        Vec::from_iter(nodes.filter(|node| routing.find_port_owner(80, *node).is_some()))
    };
    assert_eq!(list_left(&world).len(), 3);
    change_settings(&mut world, |settings| settings.node_label = "edge=true".to_owned());
    assert_eq!(list_left(&world), [world.running("own/web")[0].node.unwrap()]);
}

#[test]
fn the_last_running_task_has_five_seconds_for_its_requests() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, "shop", "wharf.route=shop.test");
    let task = world.running("shop/web").remove(0);
    world.propose(Command::SetDesired { tasks: vec![(task.id, DesiredState::Shutdown)] }).unwrap();
    assert_eq!(find_drain_time(&world.state, &task).as_millis(), 5_000);
}

#[test]
fn proxies_prefer_the_named_network_and_then_an_encrypted_one() {
    for (label, expected) in [("", "shop_secret"), ("traefik.swarm.network=default", "shop_default")] {
        let mut world = World::at_newest_level(1);
        let mut command = change_services(create_stack("shop", &format!("wharf.route=a\n{label}")), |spec| {
            spec.template.container.networks.insert("shop_secret".to_owned(), NetworkUse::default());
        });
        if let Command::ApplyStack { spec, .. } = &mut command {
            let encrypted = NetworkSpec { encrypted: true, ..NetworkSpec::default() };
            spec.networks.insert("shop_secret".to_owned(), encrypted);
        }
        world.request(command).unwrap();
        let reaches = Vec::from_iter(Routing::derive(&world.state).table.services.into_values());
        assert_eq!(reaches, [Reach::Network(world.state.network(expected).unwrap().vni)], "{label}");
    }
}

#[test]
fn a_route_needs_ingress_if_its_networks_do_not_span_the_nodes() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, "shop", "wharf.route=shop.test");
    for (driver, expected) in [(NetworkDriver::Overlay, false), (NetworkDriver::Bridge, true)] {
        let declared = [("shop_default".to_owned(), NetworkSpec { driver, ..NetworkSpec::default() })].into();
        assert_eq!(needs_ingress(&world.state, &world.service("shop/web").spec, &declared), expected);
    }
}
