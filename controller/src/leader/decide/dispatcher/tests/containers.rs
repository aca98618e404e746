//! Standalone containers, whose names change and which publish their ports only while they run.

use super::*;
use wharf_model::{Lifecycle, Mode, Port, PortMode, Run, ids::ServiceId, level::Level};

/// Creates a container that publishes port 8080 on all nodes, and returns it with its task. A standalone
/// container is a service with one task, a `run` and a `lifecycle`.
fn create(cluster: &mut TestCluster, node: NodeId) -> (ServiceId, TaskId) {
    let mode = Mode::ReplicatedJob { completions: 1, concurrent: 1 };
    let mut spec = ServiceSpec { mode, run: Some(Run::default()), ..ServiceSpec::default() };
    let port = Port { target: 80, published: Some(8080), mode: PortMode::Ingress, ..Port::default() };
    spec.template.container.ports.push(port);
    spec.template.container.lifecycle = Some(Lifecycle::default());
    let run = Command::Run { name: "web".to_owned(), spec: spec.into(), node: Some(node) };
    let Reply::Service(service) = cluster.execute(run) else { panic!("the container was not created") };
    let task = cluster.state.tasks_of(service).next().unwrap().id;
    (service, task)
}

/// Reports the phase of a container, and returns the ports that another node then forwards to it.
fn report_phase(
    cluster: &mut TestCluster,
    [node, other]: [NodeId; 2],
    task: TaskId,
    phase: &str,
) -> Vec<u32> {
    let container = v1::ContainerState { phase: phase.to_owned(), ..v1::ContainerState::default() };
    let report = v1::TaskReport { container: Some(container), ..create_report(task, "running") };
    cluster.send_report(node, 1, report);
    cluster.apply_proposals();
    list_published_ports(&cluster.take_messages(other))
}

/// Returns the ports in the network update among `messages`.
fn list_published_ports(messages: &[Message]) -> Vec<u32> {
    let updates = messages.iter().filter_map(|message| match message {
        Message::NetworkNews(update) => Some(update),
        _ => None,
    });
    let services = updates.flat_map(|update| &update.services);
    services.flat_map(|service| &service.ports).map(|port| port.published).collect()
}

#[test]
fn a_container_publishes_its_ports_only_while_it_runs() {
    let (mut cluster, nodes) = TestCluster::new(2);
    cluster.execute(Command::RaiseLevel { to: Level::NEWEST });
    let (_, task) = create(&mut cluster, nodes[0]);
    // `[0; 0]` is an empty list.
    assert_eq!(list_published_ports(&cluster.take_messages(nodes[1])), [0; 0]);
    let nodes = [nodes[0], nodes[1]];
    assert_eq!(report_phase(&mut cluster, nodes, task, "running"), [8080]);
    assert_eq!(report_phase(&mut cluster, nodes, task, "exited"), [0; 0]);
    assert_eq!(report_phase(&mut cluster, nodes, task, "running"), [8080]);
}

#[test]
fn the_node_is_sent_the_new_name_of_a_container() {
    let (mut cluster, nodes) = TestCluster::new(1);
    cluster.execute(Command::RaiseLevel { to: Level::NEWEST });
    let (service, task) = create(&mut cluster, nodes[0]);
    cluster.take_messages(nodes[0]);
    cluster.execute(Command::RenameContainer { service, name: "old-web".to_owned() });
    let messages = cluster.take_messages(nodes[0]);
    let changed = messages.iter().find_map(|message| match message {
        Message::Difference(difference) => difference.tasks.first(),
        _ => None,
    });
    let changed = changed.expect("the task is sent again");
    assert_eq!((changed.id.clone(), changed.service.as_str()), (task.to_string(), "run/old-web"));
}
