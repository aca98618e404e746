//! Directories that agents report for the bind mounts of their tasks. The reports need feature level 5.

use super::*;
use crate::base::test_commands::apply_shop;
use wharf_model::{Mount, MountKind, Submounts, level::Level};
use wharf_proto::v1::{UsedDirectories, UsedDirectory};

#[test]
fn reported_directories_are_recorded_once() {
    let (mut cluster, nodes) = TestCluster::new(1);
    let mut service = ServiceSpec::default();
    let kind = MountKind::Bind {
        source: "/srv/db".to_owned(),
        create_host_path: true,
        propagation: None,
        submounts: Submounts::Included,
    };
    service.template.container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
    cluster.execute(apply_shop([("web", service)]));
    let task = cluster.place(nodes[0]);

    let directory =
        |task: &str| UsedDirectory { task: task.to_owned(), path: "/srv/db".to_owned(), local: true };
    let directories = vec![directory("no id!"), directory(&task.to_string())];
    let message = agent_message::Message::UsedDirectories(UsedDirectories { directories });
    cluster.send(nodes[0], message.clone());
    assert!(cluster.dispatcher.take_effects().has_commands);
    cluster.apply_proposals();
    assert_eq!(cluster.state.directories_on(nodes[0]).count(), 1);

    // Repeating the same report changes nothing.
    cluster.send(nodes[0], message);
    assert_eq!(cluster.dispatcher.take_proposals(&cluster.state, cluster.now), []);
}

#[test]
fn an_untrusted_node_reports_neither_requests_nor_conflicts_of_others() {
    let (mut cluster, nodes) = TestCluster::new(2);
    cluster.execute(Command::RaiseLevel { to: Level::NEWEST });
    let set = [("wharf.trusted".to_owned(), "false".to_owned())].into();
    cluster.execute(Command::SetNodeLabels { node: nodes[1], set, remove: Vec::new() });
    let usage = v1::RecentUsage { routes: vec![v1::RecentRoute::default()], ..Default::default() };
    let volumes = [("shop_dir.html".to_owned(), v1::StringList::default())].into();
    for (sent, confined) in [
        (
            agent_message::Message::RecentUsage(usage),
            agent_message::Message::RecentUsage(v1::RecentUsage::default()),
        ),
        (
            agent_message::Message::DirectoryConflicts(v1::DirectoryConflicts { volumes }),
            agent_message::Message::DirectoryConflicts(v1::DirectoryConflicts::default()),
        ),
    ] {
        for (node, expected) in [(nodes[0], &sent), (nodes[1], &confined)] {
            let mut message = sent.clone();
            confine_message(&cluster.state, node, &mut message);
            assert_eq!(&message, expected);
        }
    }
}
