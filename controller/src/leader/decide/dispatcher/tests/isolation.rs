//! Isolation of the containers on nodes that have joined a silent cluster.

use super::networks::find_network_update;
use super::*;
use wharf_model::{ContainerSpec, NetworkMode, level::Level};
use wharf_replicated::state::{OUTSIDE_LABEL, RecoveryController};

/// Returns the allowed addresses in a node's next update, or `None` if it is not isolated.
fn read_isolation(cluster: &mut TestCluster, node: NodeId) -> Option<String> {
    let messages = cluster.take_messages(node);
    let update = find_network_update(&messages).unwrap();
    assert!(update.full);
    update.isolation.as_ref().map(|isolation| isolation.allowed.join(","))
}

#[test]
fn only_new_nodes_are_isolated_until_a_label_or_the_activation_ends_it() {
    let (mut cluster, _) = TestCluster::new(0);
    cluster.execute(Command::InitCluster {
        id: "test".to_owned(),
        ca_cert: String::new(),
        ca_key: String::new(),
        tokens: BTreeMap::new(),
    });
    cluster.execute(Command::RaiseLevel { to: Level::NEWEST });
    let survivor = cluster.register("survivor");
    let controller = RecoveryController::New { name: "c".to_owned(), address: "c:7400".to_owned() };
    cluster.state.recover_with(&controller, Timestamp(1000)).unwrap();
    cluster.now = seconds(2);
    cluster.replace_leader(2);
    let node = cluster.register("drill");
    cluster.open_session(node).unwrap();
    assert_eq!(read_isolation(&mut cluster, node).as_deref(), Some(""));
    assert_eq!(cluster.state.find_isolation(survivor), None);

    let on_host = ContainerSpec { network_mode: NetworkMode::Host, ..ContainerSpec::default() };
    assert!(!cluster.state.would_escape_isolation(node, &ContainerSpec::default()));
    for (label, expected) in
        [("10.1.2.3, 10.0.0.0/8,fd00::1", Some("10.0.0.0/8,fd00::1")), ("all", None), ("mistyped", Some(""))]
    {
        let set = [(OUTSIDE_LABEL.to_owned(), label.to_owned())].into();
        cluster.execute(Command::SetNodeLabels { node, set, remove: Vec::new() });
        assert_eq!(read_isolation(&mut cluster, node).as_deref(), expected, "{label}");
        assert_eq!(cluster.state.would_escape_isolation(node, &on_host), expected.is_some(), "{label}");
    }
    cluster.execute(Command::ActivateCluster);
    assert_eq!(read_isolation(&mut cluster, node), None);
}
