//! Recognition of Docker's sockets in bind mounts, and the nodes on which containers get the socket of the
//! cluster.

use crate::world::{
    World,
    spec::{global, modify, replicated},
};
use std::{collections::BTreeSet, path::Path};
use wharf_model::{
    Availability, Mount, MountKind, ServiceSpec, Submounts,
    docker_socket::{CLUSTER_SOCKET, is_cluster_socket, is_docker_socket},
    ids::NodeId,
};
use wharf_replicated::command::Command;

#[test]
fn sockets_are_recognized_in_every_spelling() {
    for same in [
        CLUSTER_SOCKET,
        "/run/wharf/./cluster.sock",
        "//run//wharf/cluster.sock/",
        "/run/x/../wharf/cluster.sock",
        "/../var/run/wharf/cluster.sock",
    ] {
        assert!(is_cluster_socket(Path::new(same)), "{same}");
    }
    for other in [
        "/run",
        "/run/wharf",
        "/run/wharf/docker.sock",
        "run/wharf/cluster.sock",
        "/run/wharf/cluster.sock/x",
    ] {
        assert!(!is_cluster_socket(Path::new(other)), "{other}");
    }
    assert!(
        ["/var/run/docker.sock", "/run//docker.sock"].iter().all(|path| is_docker_socket(Path::new(path)))
    );
    assert!(!is_docker_socket(Path::new("/run/wharf/docker.sock")));
}

pub fn with_socket(spec: ServiceSpec) -> ServiceSpec {
    let source = CLUSTER_SOCKET.to_owned();
    let kind = MountKind::Bind {
        source,
        create_host_path: false,
        propagation: None,
        submounts: Submounts::Included,
    };
    let mount = Mount { kind, target: "/var/run/docker.sock".to_owned(), read_only: true };
    modify(spec, |spec| spec.template.container.mounts.push(mount))
}

fn label_node(world: &mut World, node: NodeId, value: &str) {
    let set = [("wharf.cluster-socket".to_owned(), value.to_owned())].into();
    world.propose(Command::SetNodeLabels { node, set, remove: Vec::new() }).unwrap();
    world.run_until_idle();
}

pub fn list_nodes(world: &World, service: &str) -> BTreeSet<NodeId> {
    world.running(service).iter().filter_map(|task| task.node).collect()
}

#[test]
fn new_tasks_get_the_socket_only_on_the_nodes_that_an_admin_has_chosen() {
    let mut world = World::at_newest_level(3);
    let chosen = world.node(0);
    let other = world.node(1);
    // A label that an agent reports has no effect.
    let mut description = (*world.state.node(other).unwrap().description).clone();
    description.labels.insert("wharf.cluster-socket".to_owned(), "allow".to_owned());
    world.propose(Command::DescribeNode { node: other, description }).unwrap();
    let services = || vec![("one", with_socket(replicated("a:1", 3))), ("all", with_socket(global("a:1")))];
    world.apply("old", services()).unwrap();
    world.run_until_idle();
    let before = [world.running("old/one"), world.running("old/all")];
    assert_eq!((list_nodes(&world, "old/one").len(), list_nodes(&world, "old/all").len()), (3, 3));

    label_node(&mut world, chosen, "allow");
    world.recreate_replica();
    let viewer = modify(with_socket(global("a:1")), |spec| {
        spec.template.container.labels.insert("wharf.role".to_owned(), "view".to_owned());
    });
    world.apply("new", [services(), vec![("viewer", viewer), ("plain", global("a:1"))]].concat()).unwrap();
    world.run_until_idle();
    assert_eq!([world.running("old/one"), world.running("old/all")], before);
    assert_eq!(
        [list_nodes(&world, "new/one"), list_nodes(&world, "new/all")],
        [[chosen].into(), [chosen].into()]
    );
    assert_eq!(world.tasks("new/all").len(), 1, "no task waits for the other nodes");
    assert_eq!((list_nodes(&world, "new/viewer").len(), list_nodes(&world, "new/plain").len()), (3, 3));

    world.propose(Command::SetAvailability { node: chosen, availability: Availability::Cordoned }).unwrap();
    world.apply("late", services()).unwrap();
    world.run_until_idle();
    let reason = world.unplaced_reason("late/one");
    assert!(reason.contains("2 of 3 nodes: no label wharf.cluster-socket=allow"), "{reason}");
    label_node(&mut world, chosen, "no");
    assert_eq!((world.running("late/one").len(), list_nodes(&world, "new/all").len()), (3, 3));
}

#[test]
fn the_label_has_no_effect_before_all_controllers_know_it() {
    let mut world = World::with_nodes(2);
    let chosen = world.node(0);
    label_node(&mut world, chosen, "allow");
    world.apply("shop", vec![("all", with_socket(global("a:1")))]).unwrap();
    world.run_until_idle();
    assert_eq!(list_nodes(&world, "shop/all").len(), 2);
}
