//! Tests which nodes may have the floating address.

use super::*;
use wharf_model::{Availability, ProxyRecord, ProxySettings};

const ADDRESS: &str = "192.168.1.50";

fn describe(cluster: &mut TestCluster, node: NodeId, addresses: &[&str]) {
    let mut description = NodeDescription::clone(&cluster.state.node(node).unwrap().description);
    description.addresses = addresses.iter().map(ToString::to_string).collect();
    cluster.execute(Command::DescribeNode { node, description });
}

/// Returns the part that each node is sent: its rank, with `!` if it takes over, `none`, or `-` if it gets no
/// message.
fn take_parts(cluster: &mut TestCluster, nodes: &[NodeId]) -> String {
    let format = |message| match message {
        Message::FloatingAddress(part) if part.address.is_empty() => Some("none".to_owned()),
        Message::FloatingAddress(part) => {
            Some(format!("{}{}", part.rank, if part.takes_over { "!" } else { "" }))
        }
        _ => None,
    };
    let take =
        |node: &NodeId| cluster.take_messages(*node).into_iter().find_map(format).unwrap_or("-".to_owned());
    nodes.iter().map(take).collect::<Vec<_>>().join(" ")
}

#[test]
fn three_healthy_nodes_near_the_address_may_have_it() {
    let (mut cluster, nodes) = TestCluster::new(5);
    for (node, own) in
        nodes.iter().zip(["10.0.0.1", "192.168.1.1", "192.168.1.2", "192.168.1.3", "192.168.1.4"])
    {
        describe(&mut cluster, *node, &[own]);
    }
    let settings = ProxySettings { floating_address: ADDRESS.parse().ok(), ..ProxySettings::default() };
    cluster.execute(Command::StoreProxyRecord { record: ProxyRecord::Settings(settings.into()) });
    // Another machine may have the address, so nobody takes it without asking.
    assert_eq!(take_parts(&mut cluster, &nodes), "- 0 1 2 -");
    describe(&mut cluster, nodes[2], &["192.168.1.2", ADDRESS]);
    assert_eq!(take_parts(&mut cluster, &nodes), "- 1 0 - -");

    cluster.execute(Command::SetAvailability { node: nodes[2], availability: Availability::Drained });
    assert_eq!(take_parts(&mut cluster, &nodes), "- 0! none 1 2");
    describe(&mut cluster, nodes[1], &["192.168.1.1", ADDRESS]);
    cluster.execute(Command::SetAvailability { node: nodes[2], availability: Availability::Active });
    describe(&mut cluster, nodes[2], &["192.168.1.2"]);
    assert_eq!(take_parts(&mut cluster, &nodes), "- 0 1 2 none");

    // The holder no longer reaches the controllers, but may still answer in its network.
    let others = [nodes[0], nodes[2], nodes[3], nodes[4]];
    cluster.advance(Duration::from_secs(6), &others);
    assert_eq!(take_parts(&mut cluster, &others), "- 0! 1 2");
}
