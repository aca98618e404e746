//! Many nodes that become unreachable at once: more than a third of all nodes, and at least two, within about
//! the timeout of a node (2 s with `TIMINGS`). Their tasks are not replaced until an operator declares the
//! nodes down, or until no node has changed for `Timings::mass_loss_hold` (longer than any test with
//! `TIMINGS`).

use std::{collections::BTreeSet, time::Duration};

use tonic::{Code, Status};

use crate::{
    agent::{Agent, Behavior},
    harness::{
        Client, Cluster, TIMINGS, apply, create_web_stack, list_nodes, list_tasks, new_request_id, wait_for,
        wait_for_running,
    },
};
use wharf_controller::base::settings::Timings;
use wharf_proto::v1::{self, DeclareNodesDownRequest, GetRequest};

/// Waits until the nodes have the expected states.
async fn wait_for_states(client: &Client, expected: &[(&str, &str)]) {
    wait_for(&format!("{expected:?}"), || async {
        let nodes = list_nodes(&mut client.clone()).await.ok()?;
        let has_state = |(name, state): &(&str, &str)| {
            nodes.iter().any(|node| node.name == *name && node.state == *state)
        };
        expected.iter().all(has_state).then_some(())
    })
    .await;
}

async fn declare_down(client: &Client, names: &[&str]) -> Result<(), Status> {
    let nodes = names.iter().map(ToString::to_string).collect();
    let request = DeclareNodesDownRequest { request_id: new_request_id(), nodes };
    client.clone().declare_nodes_down(request).await.map(drop)
}

/// Returns the tasks on a node that should run.
async fn list_desired_tasks(client: &Client, node: &str) -> Vec<v1::Task> {
    let on_node = GetRequest { node: node.to_owned(), ..GetRequest::default() };
    let tasks = list_tasks(&mut client.clone(), on_node).await.unwrap();
    tasks.into_iter().filter(|task| task.desired == "running").collect()
}

/// Starts four nodes with two tasks each, and makes three of them unreachable.
async fn lose_three_of_four_nodes(timings: Timings) -> (Cluster, Client, Vec<Agent>) {
    let cluster = Cluster::with_timings(1, timings).await;
    let mut agents = Vec::new();
    for name in ["n1", "n2", "n3", "n4"] {
        agents.push(Agent::start(&cluster, name).await);
    }
    let mut client = cluster.client(0).await;
    apply(&mut client, create_web_stack(8)).await.unwrap();
    wait_for_running(&client, 8).await;
    for agent in &agents[..3] {
        agent.set_behavior(Behavior::Silent);
    }
    (cluster, client, agents)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_task_moves_until_an_operator_declares_nodes_down() {
    let (_cluster, client, agents) = lose_three_of_four_nodes(TIMINGS).await;
    wait_for_states(&client, &[("n1", "unknown"), ("n2", "unknown"), ("n3", "unknown"), ("n4", "ready")])
        .await;
    let nodes = list_nodes(&mut client.clone()).await.unwrap();
    let message = &nodes.iter().find(|node| node.name == "n1").unwrap().message;
    assert!(message.contains("wharf node down n1"), "{message}");
    assert_eq!(list_desired_tasks(&client, "n4").await.len(), 2);
    assert_eq!(list_desired_tasks(&client, "n1").await.len(), 2);

    // One node reconnects and keeps its tasks. Another node is declared down.
    agents[0].set_behavior(Behavior::Normal);
    wait_for_states(&client, &[("n1", "ready")]).await;
    let refused = declare_down(&client, &["n1"]).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("wharf node drain n1"), "{}", refused.message());
    assert_eq!(declare_down(&client, &["nobody"]).await.unwrap_err().code(), Code::NotFound);
    assert_eq!(declare_down(&client, &[]).await.unwrap_err().code(), Code::InvalidArgument);
    declare_down(&client, &["n2"]).await.unwrap();
    wait_for_states(&client, &[("n2", "down")]).await;
    wait_for("the tasks of n2 run elsewhere", || async {
        // Each node had two tasks, so n1 and n4 have six after they have got the tasks of n2.
        let moved =
            list_desired_tasks(&client, "n1").await.len() + list_desired_tasks(&client, "n4").await.len();
        (list_desired_tasks(&client, "n2").await.is_empty() && moved >= 6).then_some(())
    })
    .await;

    // The node that was declared down reconnects with its tasks. Of each task and its replacement, one
    // continues. Some of n2's tasks do, because that spreads the tasks better.
    agents[1].set_behavior(Behavior::Normal);
    wait_for_states(&client, &[("n2", "ready")]).await;
    wait_for("one task of each slot", || async {
        let mut task_names = Vec::new();
        for node in ["n1", "n2", "n3", "n4"] {
            task_names.extend(list_desired_tasks(&client, node).await.into_iter().map(|task| task.name));
        }
        let distinct_names: BTreeSet<&String> = task_names.iter().collect();
        (task_names.len() == 8
            && distinct_names.len() == 8
            && !list_desired_tasks(&client, "n2").await.is_empty())
        .then_some(())
    })
    .await;
    agents[2].set_behavior(Behavior::Normal);
    wait_for_states(&client, &[("n3", "ready")]).await;
    wait_for_running(&client, 8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_do_not_reconnect_count_as_down_after_a_while() {
    let timings = Timings { mass_loss_hold: Duration::from_secs(3), ..TIMINGS };
    let (_cluster, client, _agents) = lose_three_of_four_nodes(timings).await;
    wait_for_states(&client, &[("n1", "unknown"), ("n2", "unknown"), ("n3", "unknown")]).await;
    wait_for_states(&client, &[("n1", "down"), ("n2", "down"), ("n3", "down"), ("n4", "ready")]).await;
    wait_for("all tasks run on the remaining node", || async {
        (list_desired_tasks(&client, "n4").await.iter().filter(|task| task.state == "running").count() == 8)
            .then_some(())
    })
    .await;
}
