//! What the agent learns about its machine: the cloud, and the routes of other programs.

use std::fs;

use wharf_agent::host::cloud::find_routed_cloud;
use wharf_agent::network::address::Subnet;
use wharf_agent::network::machine_routes::{MachineRoute, RouteTable};

#[test]
fn the_firmware_names_the_cloud() {
    for (file, text, expected) in [
        ("sys_vendor", "Amazon EC2\n", Some("AWS")),
        ("sys_vendor", "Hetzner\n", Some("Hetzner Cloud")),
        ("chassis_asset_tag", "OracleCloud.com\n", Some("Oracle Cloud")),
        ("sys_vendor", "QEMU\n", None),
        // Hyper-V has the same vendor as Azure.
        ("sys_vendor", "Microsoft Corporation\n", None),
    ] {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(file), text).unwrap();
        assert_eq!(find_routed_cloud(directory.path()), expected, "{text}");
    }
}

fn list_routes(own: &[&str], foreign: &[&str]) -> Vec<MachineRoute> {
    let create_route = |text: &str, is_own| {
        let (address, prefix) = text.split_once('/').unwrap();
        let subnet = Subnet::new(address.parse().unwrap(), prefix.parse().unwrap());
        MachineRoute { subnet, is_own, is_replaceable: true }
    };
    let own = own.iter().map(|text| create_route(text, true));
    own.chain(foreign.iter().map(|text| create_route(text, false))).collect()
}

#[test]
fn foreign_routes_are_summarised() {
    let mut table = RouteTable::default();
    let foreign = [
        "128.0.0.0/1",
        "10.0.0.0/8",
        "8.8.8.8/32",
        "10.70.0.0/16",
        "10.70.3.0/24",
        "10.9.0.1/32",
        "10.9.0.2/32",
    ];
    table.update(list_routes(&["10.64.0.0/18"], &foreign));
    let subnets = Vec::from_iter(table.list_foreign_subnets().iter().map(ToString::to_string));
    assert_eq!(subnets, ["10.9.0.0/24", "10.70.0.0/16", "8.8.8.0/24"]);
    assert_eq!(table.describe_conflict(), None);
}

#[test]
fn a_replaced_route_is_a_conflict_until_the_network_is_gone() {
    let mut table = RouteTable::default();
    table.update(list_routes(&[], &["10.64.5.0/24"]));
    table.update(list_routes(&["10.64.0.0/18", "10.64.5.0/24"], &[]));
    let conflict = table.describe_conflict().unwrap();
    assert!(
        conflict.contains("routes 10.64.5.0/24 elsewhere, but containers use 10.64.0.0/18"),
        "{conflict}"
    );
    table.update(Vec::new());
    assert_eq!((table.describe_conflict(), table.list_foreign_subnets()), (None, Vec::new()));
}
