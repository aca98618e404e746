//! A cluster whose time is ahead of its controllers' clocks.

use tonic::Code;

use crate::{
    agent::Agent,
    audit::connect_admin,
    harness::{Cluster, apply, create_web_stack, list_services, new_request_id, wait_for, wait_for_running},
};
use wharf_codec::encode_command;
use wharf_model::level::Level;
use wharf_proto::v1::{self, ResetTimeRequest, problem_api_client::ProblemApiClient};
use wharf_replicated::command::{Command, Envelope};

const DAY: u64 = 86_400_000;

fn read_clock() -> u64 {
    u64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap()
}

async fn find_time_problem(cluster: &Cluster, member: usize) -> Option<Option<v1::Problem>> {
    let mut api = ProblemApiClient::new(connect_admin(cluster, member).await);
    let list = api.list_problems(v1::ListProblemsRequest::default()).await.ok()?.into_inner();
    Some(list.problems.into_iter().find(|problem| problem.kind == "cluster-time-wrong"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_remedy_sets_the_time_back_and_a_later_leader_keeps_it() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_for_newest_level().await;
    let _agent = Agent::start(&cluster, "one").await;
    // A leader whose clocks were ahead leaves such an entry.
    let first = cluster.leader().await;
    let at = wharf_model::ids::Timestamp(read_clock() + 70 * DAY);
    let entry =
        Envelope { at, request: None, command: Command::RaiseLevel { to: Level::NEWEST }, audit: None };
    cluster.controller(first).core().raft.propose(encode_command(&entry)).await.unwrap();
    cluster.kill(first).await;
    let leader = cluster.leader().await;
    cluster.restart(first).await;
    let problem = wait_for("the problem", || async { find_time_problem(&cluster, leader).await? }).await;
    assert_eq!(problem.remedies.last().unwrap().command, "wharf controller reset-time");

    let mut client = cluster.client(leader).await;
    apply(&mut client, create_web_stack(1)).await.unwrap();
    let before = wait_for_running(&client, 1).await.remove(0);
    assert!(before.created >= at.0, "{before:?}");
    let create_request = |clock| ResetTimeRequest { request_id: new_request_id(), clock };
    let refusal = client.reset_time(create_request(at.0)).await.unwrap_err();
    assert_eq!(refusal.code(), Code::FailedPrecondition, "{refusal}");
    let lead = client.reset_time(create_request(read_clock())).await.unwrap().into_inner().lead;
    assert!(lead.abs_diff(70 * DAY) < DAY, "{lead}");
    wait_for("its end", || async { find_time_problem(&cluster, leader).await?.is_none().then_some(()) })
        .await;
    assert_eq!(client.reset_time(create_request(read_clock())).await.unwrap().into_inner().lead, 0);
    apply(&mut client, create_web_stack(2)).await.unwrap();
    wait_for_running(&client, 2).await;

    cluster.wait_for_voters(3).await;
    cluster.kill(leader).await;
    let mut client = cluster.client(cluster.leader().await).await;
    apply(&mut client, create_web_stack(3)).await.unwrap();
    let tasks = wait_for_running(&client, 3).await;
    assert!(tasks.iter().any(|task| task.id == before.id), "a healthy task was replaced: {tasks:?}");
    assert!(tasks.iter().all(|task| task.since < read_clock() + DAY), "{tasks:?}");
    assert!(list_services(&mut client).await.unwrap()[0].updated < read_clock() + DAY);
}
