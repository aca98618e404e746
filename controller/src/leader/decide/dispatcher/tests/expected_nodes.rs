//! Endpoints of tasks whose nodes were declared down although the tasks still run.

use wharf_model::DesiredState;
use wharf_replicated::command::NewTask;

use super::networks::{find_network_update, report_state, start_cluster, start_task};
use super::*;

/// Returns a cluster that has declared all its nodes down, because no agent had a controller for long. Each
/// node has a running task, which is marked as lost, as the orchestrators do.
fn lose_all_agents() -> (TestCluster, Vec<NodeId>, Vec<TaskId>) {
    let (mut cluster, nodes) = start_cluster(3);
    let tasks: Vec<TaskId> = nodes.iter().map(|node| start_task(&mut cluster, *node)).collect();
    for node in &nodes {
        let session = cluster.key(*node);
        cluster.dispatcher.close_session(session);
    }
    cluster.advance(seconds(150), &[]);
    assert_eq!(cluster.count(NodeState::Down), 3);
    cluster.execute(Command::SetLost { tasks: tasks.iter().map(|task| (*task, true)).collect() });
    (cluster, nodes, tasks)
}

/// Opens a session, and returns the tasks that the agent then knows.
fn reconnect(cluster: &mut TestCluster, node: NodeId) -> BTreeSet<String> {
    cluster.open_session(node).unwrap();
    let messages = cluster.take_messages(node);
    let update = find_network_update(&messages).expect("a full update");
    assert!(update.full);
    update.tasks.iter().map(|task| task.id.clone()).collect()
}

/// Returns the tasks that a node's agent is told to forget.
fn take_gone_tasks(cluster: &mut TestCluster, node: NodeId) -> BTreeSet<String> {
    let messages = cluster.take_messages(node);
    let gone = find_network_update(&messages).map(|update| update.gone_tasks.clone());
    gone.unwrap_or_default().into_iter().collect()
}

fn names(tasks: &[TaskId]) -> BTreeSet<String> {
    tasks.iter().map(ToString::to_string).collect()
}

#[test]
fn agents_that_return_together_keep_all_endpoints() {
    let (mut cluster, nodes, tasks) = lose_all_agents();
    for count in 1..=3 {
        assert_eq!(reconnect(&mut cluster, nodes[count - 1]), names(&tasks));
        // An agent has 2 s to report its tasks.
        cluster.advance(seconds(3), &nodes[..count]);
        for node in &nodes[..count] {
            assert_eq!(take_gone_tasks(&mut cluster, *node), names(&[]));
        }
    }
    assert_eq!(cluster.count(NodeState::Ready), 3);
    // The orchestrators now keep the tasks, so nothing changes for the agents.
    cluster.execute(Command::SetLost { tasks: tasks.iter().map(|task| (*task, false)).collect() });
    assert!(nodes.iter().all(|node| find_network_update(&cluster.take_messages(*node)).is_none()));
}

#[test]
fn endpoints_are_kept_when_the_leader_changes_while_agents_return() {
    let (mut cluster, nodes, tasks) = lose_all_agents();
    reconnect(&mut cluster, nodes[0]);
    cluster.advance(seconds(1), &nodes[..1]);
    assert!(cluster.has_state(nodes[0], NodeState::Unknown));
    cluster.replace_leader(2);
    assert_eq!(reconnect(&mut cluster, nodes[0]), names(&tasks));
    // The leader may also have missed events.
    let state = cluster.state.clone();
    cluster.dispatcher.resync(&state);
    let messages = cluster.take_messages(nodes[0]);
    assert_eq!(find_network_update(&messages).unwrap().tasks.len(), 3);
}

#[test]
fn endpoints_of_nodes_that_do_not_return_are_removed() {
    let (mut cluster, nodes, tasks) = lose_all_agents();
    reconnect(&mut cluster, nodes[0]);
    cluster.advance(seconds(9), &nodes[..1]);
    assert_eq!(take_gone_tasks(&mut cluster, nodes[0]), names(&[]));
    cluster.advance(seconds(2), &nodes[..1]);
    assert_eq!(take_gone_tasks(&mut cluster, nodes[0]), names(&tasks[1..]));
}

#[test]
fn a_lost_task_gets_no_connections_once_its_successor_runs() {
    let (mut cluster, nodes, tasks) = lose_all_agents();
    reconnect(&mut cluster, nodes[0]);
    cluster.advance(seconds(11), &nodes[..1]);
    cluster.take_messages(nodes[0]);
    // The successor of the second node's task runs on the first node.
    let previous = cluster.state.task(tasks[1]).unwrap().clone();
    let successor = NewTask {
        service: previous.service,
        slot: previous.slot,
        template_version: previous.template_version,
        desired: DesiredState::Running,
        hold_until: None,
    };
    cluster.execute(Command::CreateTasks { tasks: vec![successor] });
    let successor = cluster.state.tasks_newest_first().next().unwrap().id;
    cluster.execute(Command::PlaceTasks { placements: vec![(successor, nodes[0])] });
    report_state(&mut cluster, nodes[0], successor, "running");
    cluster.take_messages(nodes[0]);
    assert_eq!(reconnect(&mut cluster, nodes[1]), names(&[tasks[0], tasks[2], successor]));
}
