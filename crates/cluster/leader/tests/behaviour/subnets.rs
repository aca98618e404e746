//! Subnets, and how networks divide them.

use wharf_model::{NetworkDriver, Subnet};

fn parse_subnet(text: &str) -> Subnet {
    text.parse().unwrap()
}

#[test]
fn subnets_have_a_gateway_and_can_overlap() {
    assert_eq!(parse_subnet("10.1.2.9/24").to_string(), "10.1.2.0/24");
    assert_eq!(parse_subnet("10.1.2.0/24").gateway().to_string(), "10.1.2.1");
    assert!(parse_subnet("10.0.0.0/8").overlaps(parse_subnet("10.1.2.0/24")));
    assert!(!parse_subnet("10.1.2.0/24").overlaps(parse_subnet("10.1.3.0/24")));
    assert!(parse_subnet("10.1.2.0/24").contains("10.1.2.255".parse().unwrap()));
    assert!(!parse_subnet("10.1.2.0/24").contains("10.1.3.0".parse().unwrap()));
    for invalid in ["", "10.1.2.0", "10.1.2.0/31", "10.1.2.0/x", "127.0.0.0/24", "300.0.0.0/24"] {
        assert!(invalid.parse::<Subnet>().is_err(), "{invalid}");
    }
}

#[test]
fn a_subnet_is_split_completely() {
    let parts: Vec<String> = parse_subnet("10.1.0.0/22").split(24).map(|part| part.to_string()).collect();
    assert_eq!(parts, ["10.1.0.0/24", "10.1.1.0/24", "10.1.2.0/24", "10.1.3.0/24"]);
    assert_eq!(parse_subnet("10.1.0.0/24").split(24).count(), 1);
    assert_eq!(parse_subnet("10.1.0.0/24").split(23).count(), 0);
    assert_eq!(parse_subnet("255.0.0.0/8").split(29).count(), 1 << 21);
}

#[test]
fn subnets_of_a_network_have_no_gaps() {
    // The first sixteenth of an overlay network is for services, and the rest is divided among the nodes.
    let overlay = NetworkDriver::Overlay;
    let bridge = NetworkDriver::Bridge;
    // Returns the subnet of the node with this number, or "" if the network has no space for it.
    let part = |driver: NetworkDriver, text, number| {
        driver.node_subnet(parse_subnet(text), number).map(|part| part.to_string()).unwrap_or_default()
    };
    assert_eq!(overlay.service_subnet(parse_subnet("10.64.0.0/18")).to_string(), "10.64.0.0/22");
    assert_eq!(part(overlay, "10.64.0.0/18", 0), "10.64.4.0/24");
    assert_eq!(overlay.max_nodes(parse_subnet("10.64.0.0/18")), 60);
    assert_eq!(part(overlay, "10.64.0.0/18", 59), "10.64.63.0/24");
    assert_eq!(part(overlay, "10.64.0.0/18", 60), "");
    // A smaller network has smaller node subnets.
    assert_eq!(part(overlay, "10.1.2.0/24", 0), "10.1.2.16/28");
    assert_eq!(overlay.max_nodes(parse_subnet("10.1.2.0/24")), 15);
    assert_eq!(part(overlay, "10.1.2.0/25", 14), "10.1.2.120/29");
    // A /8 has 65,536 subnets, of which 61,440 are for nodes. This is the last one.
    assert_eq!(part(overlay, "0.0.0.0/8", 61_439), "0.255.255.0/24");
    // A bridge network has the same subnet on each node.
    assert_eq!(part(bridge, "172.28.0.0/16", 7), "172.28.0.0/17");
    assert_eq!(bridge.service_subnet(parse_subnet("172.28.0.0/16")).to_string(), "172.28.240.0/20");
}
