//! Sessions of agents, and the detection of nodes that are down.

use std::{collections::BTreeSet, time::Duration};

use tonic::Code;

use crate::{
    agent::{Agent, Behavior},
    harness::{
        Cluster, apply, create_web_stack, list_nodes, list_tasks, new_request_id, request_kind, wait_for,
        wait_for_running,
    },
};
use wharf_proto::v1::{self, GetRequest, Kind, ScaleServicesRequest, SetAvailabilityRequest};

async fn get_node_state(cluster: &Cluster, node: &str) -> String {
    let mut client = cluster.any_client().await;
    let nodes = list_nodes(&mut client).await.unwrap();
    nodes.into_iter().find(|known| known.name == node).unwrap().state
}

async fn wait_for_state(cluster: &Cluster, node: &str, state: &str) {
    wait_for(state, || async { (get_node_state(cluster, node).await == state).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_gets_the_full_assignment_first_and_then_differences() {
    let cluster = Cluster::start(1).await;
    let agent = Agent::start(&cluster, "one").await;
    wait_for_state(&cluster, "one", "ready").await;
    let mut client = cluster.client(0).await;
    apply(&mut client, create_web_stack(2)).await.unwrap();
    wait_for_running(&client, 2).await;
    {
        let state = agent.state.lock();
        assert_eq!((state.full_assignments, state.assigned.len()), (1, 2));
        assert!(state.differences >= 1);
        assert_eq!(state.controllers, [cluster.address(0)]);
    }
    agent.wait("acknowledged reports", |state| state.acknowledged_reports > 0).await;

    // After a while, the agent reconnects and gets the full assignment in a new session.
    agent.disconnect().await;
    let scale = ScaleServicesRequest {
        request_id: new_request_id(),
        replicas: [("shop/web".to_owned(), 3)].into(),
        ..Default::default()
    };
    client.scale_services(scale).await.unwrap();
    agent.set_behavior(Behavior::Normal);
    agent.wait("a second session", |state| state.full_assignments == 2 && state.assigned.len() == 3).await;
    wait_for_running(&client, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_agent_with_the_same_identity_is_refused() {
    let cluster = Cluster::start(1).await;
    let first = Agent::start(&cluster, "one").await;
    let mut client = cluster.client(0).await;
    apply(&mut client, create_web_stack(2)).await.unwrap();
    let before: Vec<String> = wait_for_running(&client, 2).await.into_iter().map(|task| task.id).collect();

    let copy = Agent::with_identity(&cluster, "one", first.cell.clone());
    let refused = |status: &tonic::Status| {
        status.code() == Code::AlreadyExists && status.message().contains("wharf-agent reset")
    };
    copy.wait("a refusal", |state| state.end_status.as_ref().is_some_and(refused)).await;
    wait_for("a message in the node's status", || async {
        let nodes = list_nodes(&mut client.clone()).await.ok()?;
        (nodes[0].state == "ready" && nodes[0].message.contains("second agent")).then_some(())
    })
    .await;
    assert_eq!((first.state.lock().sessions, copy.state.lock().sessions), (1, 0));
    let after: Vec<String> = wait_for_running(&client, 2).await.into_iter().map(|task| task.id).collect();
    assert_eq!(before, after);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_moves_to_a_controller_that_the_agents_reach() {
    let cluster = Cluster::start(3).await;
    let agents = [Agent::start(&cluster, "one").await, Agent::start(&cluster, "two").await];
    let mut client = cluster.any_client().await;
    apply(&mut client, create_web_stack(2)).await.unwrap();
    let ids = |tasks: Vec<v1::Task>| tasks.into_iter().map(|task| task.id).collect::<BTreeSet<_>>();
    let before = ids(wait_for_running(&client, 2).await);

    let cut_off = cluster.leader().await;
    for agent in &agents {
        agent.state.lock().unreachable_controller = Some(cluster.address(cut_off));
    }
    wait_for("another leader", || async { (cluster.leader().await != cut_off).then_some(()) }).await;
    for node in ["one", "two"] {
        wait_for_state(&cluster, node, "ready").await;
    }
    assert_eq!(ids(wait_for_running(&client, 2).await), before, "no task is replaced");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tasks_of_a_silent_node_are_replaced_on_other_nodes() {
    let cluster = Cluster::start(1).await;
    let silent_agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.client(0).await;
    apply(&mut client, create_web_stack(3)).await.unwrap();
    wait_for_running(&client, 3).await;
    let other_agent = Agent::start(&cluster, "two").await;

    // The agent keeps its session and sends nothing.
    silent_agent.set_behavior(Behavior::Silent);
    wait_for_state(&cluster, "one", "down").await;
    wait_for("tasks elsewhere", || async {
        let mut client = client.clone();
        let on_two = GetRequest { node: "two".to_owned(), ..GetRequest::default() };
        let there = list_tasks(&mut client, on_two).await.ok()?;
        (there.iter().filter(|task| task.state == "running").count() == 3).then_some(())
    })
    .await;

    // The agent reconnects with its tasks. Of each task and its replacement, one continues.
    silent_agent.set_behavior(Behavior::Normal);
    wait_for_state(&cluster, "one", "ready").await;
    let list_desired_tasks = |agent: &Agent| -> Vec<String> {
        let state = agent.state.lock();
        let desired = state.assigned.values().filter(|task| task.desired == "running");
        desired.map(|task| task.name.clone()).collect()
    };
    wait_for("one task of each slot", || async {
        let here = list_desired_tasks(&silent_agent);
        let there = list_desired_tasks(&other_agent);
        let distinct_names: BTreeSet<&String> = here.iter().chain(&there).collect();
        let is_spread = !here.is_empty() && !there.is_empty();
        (is_spread && here.len() + there.len() == 3 && distinct_names.len() == 3).then_some(())
    })
    .await;
    wait_for_running(&client, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_not_down_when_its_session_ends() {
    let cluster = Cluster::start(1).await;
    let agent = Agent::start(&cluster, "one").await;
    wait_for_state(&cluster, "one", "ready").await;
    for round in 2..5 {
        agent.disconnect().await;
        // Much shorter than the 2 s without a heartbeat after which a node is down.
        tokio::time::sleep(Duration::from_millis(100)).await;
        agent.set_behavior(Behavior::Normal);
        agent.wait("another session", |state| state.sessions >= round).await;
        assert_eq!(get_node_state(&cluster, "one").await, "ready");
    }
    let mut client = cluster.client(0).await;
    let events = client.get(request_kind(Kind::Event)).await.unwrap().into_inner().objects;
    let down = events.iter().filter(|event| format!("{event:?}").contains("\"down\"")).count();
    assert_eq!(down, 0, "{events:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_gives_every_node_the_full_timeout() {
    let mut cluster = Cluster::start(3).await;
    let agent = Agent::start(&cluster, "one").await;
    wait_for_state(&cluster, "one", "ready").await;
    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    agent.wait("a session with the new leader", |state| state.full_assignments >= 2).await;
    assert_eq!(get_node_state(&cluster, "one").await, "ready");
    // The next leader declares the node down after the full timeout.
    agent.disconnect().await;
    let next_leader = cluster.leader().await;
    // Restart the first leader, so that two controllers remain without the next one.
    cluster.restart(leader).await;
    cluster.kill(next_leader).await;
    wait_for_state(&cluster, "one", "down").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_node_is_emptied() {
    let cluster = Cluster::start(1).await;
    let one = Agent::start(&cluster, "one").await;
    let _two = Agent::start(&cluster, "two").await;
    let mut client = cluster.client(0).await;
    apply(&mut client, create_web_stack(4)).await.unwrap();
    wait_for_running(&client, 4).await;
    let drain = SetAvailabilityRequest {
        request_id: new_request_id(),
        node: "one".to_owned(),
        availability: "drained".to_owned(),
        is_paced: false,
    };
    client.set_availability(drain).await.unwrap();
    one.wait("nothing left to run", |state| state.assigned.values().all(|task| task.desired != "running"))
        .await;
    let left = wait_for_running(&client, 4).await;
    assert!(left.iter().all(|task| task.node == "two"), "{left:?}");
}
