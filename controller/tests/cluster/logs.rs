//! Logs that are read from agents, and interaction with tasks. Scripted agents (`agent.rs`) return two lines
//! for each task, and the exit code 7 for each command.

use std::time::Duration;

use tonic::{Code, Status};

use crate::{
    agent::{Agent, Behavior},
    harness::{Client, Cluster, apply, create_web_stack, wait_for_running},
};
use wharf_proto::logs::{pack_lines, unpack_lines};
use wharf_proto::v1::{
    ClientFrame, Exec, Interaction, LogEntry, LogsRequest, client_frame, interaction, server_frame,
};

async fn read(client: &mut Client, target: &str) -> Result<Vec<LogEntry>, Status> {
    let request = LogsRequest { target: target.to_owned(), ..LogsRequest::default() };
    let mut stream = client.logs(request).await?.into_inner();
    let mut lines = Vec::new();
    while let Some(line) = stream.message().await? {
        lines.push(line);
    }
    Ok(lines)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_logs_of_all_tasks_are_merged_in_order() {
    let cluster = Cluster::start(2).await;
    let _agents = [Agent::start(&cluster, "one").await, Agent::start(&cluster, "two").await];
    let mut client = cluster.client(cluster.follower().await).await;
    apply(&mut client, create_web_stack(3)).await.unwrap();
    wait_for_running(&client, 3).await;

    let lines = read(&mut client, "shop/web").await.unwrap();
    assert_eq!(lines.len(), 6);
    assert!(lines.is_sorted_by_key(|line| line.at), "{lines:?}");
    let names: std::collections::BTreeSet<&str> = lines.iter().map(|line| line.task.as_str()).collect();
    assert_eq!(names.into_iter().collect::<Vec<_>>(), ["shop/web.1", "shop/web.2", "shop/web.3"]);
    assert!(lines.iter().all(|line| matches!(line.node.as_str(), "one" | "two")));

    // These agents send no batches, as those of the previous release. Clients get them all the same.
    let request =
        LogsRequest { target: "shop/web".to_owned(), accepts_batches: true, ..LogsRequest::default() };
    let mut batches = client.logs(request).await.unwrap().into_inner();
    let mut batched = Vec::new();
    while let Some(batch) = batches.message().await.unwrap() {
        assert!(!batch.lines.is_empty(), "{batch:?}");
        batched.extend(unpack_lines(batch));
    }
    assert_eq!(pack_lines(batched, /* accepts_batches */ false), lines);

    assert_eq!(read(&mut client, "shop/web.2").await.unwrap().len(), 2);
    assert_eq!(read(&mut client, "shop/none").await.unwrap_err().code(), Code::NotFound);

    // These agents ignore a pattern, as those of the previous release do.
    let pattern = "^line 2".to_owned();
    let search = LogsRequest { target: "shop/web.2".to_owned(), pattern, ..LogsRequest::default() };
    let mut matches = client.logs(search).await.unwrap().into_inner();
    let found = matches.message().await.unwrap().unwrap();
    assert!(found.is_match && found.line.starts_with(b"line 2"), "{found:?}");
    assert_eq!(matches.message().await.unwrap(), None);
}

/// Runs a command in a task, and returns its exit code.
async fn exec(client: &mut Client, target: &str) -> Result<i32, Status> {
    let exec = Exec { command: vec!["true".to_owned()], ..Exec::default() };
    let interaction = Interaction { target: target.to_owned(), what: Some(interaction::What::Exec(exec)) };
    let first = ClientFrame { frame: Some(client_frame::Frame::Begin(interaction)) };
    // The client sends nothing more, but its stream stays open until `_open` is dropped.
    let (_open, frames) = tokio::sync::mpsc::channel(1);
    let frames = tokio_stream::StreamExt::chain(
        tokio_stream::once(first),
        tokio_stream::wrappers::ReceiverStream::new(frames),
    );
    let mut responses = client.interact(frames).await?.into_inner();
    match responses.message().await?.and_then(|frame| frame.frame) {
        Some(server_frame::Frame::Ended(ended)) => Ok(ended.code),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_to_a_starting_task_wait_for_it() {
    let cluster = Cluster::start(1).await;
    let agent = Agent::start(&cluster, "one").await;
    agent.set_behavior(Behavior::StartsNoTasks);
    let mut client = cluster.client(0).await;
    apply(&mut client, create_web_stack(1)).await.unwrap();
    agent.wait("its task", |state| !state.assigned.is_empty()).await;
    let mut reader = client.clone();
    let mut executor = client.clone();
    let read = tokio::spawn(async move { read(&mut reader, "shop/web").await });
    let executed = tokio::spawn(async move { exec(&mut executor, "shop/web.1").await });
    // Both requests have arrived when a later one is completed.
    assert_eq!(exec(&mut client, "shop/none").await.unwrap_err().code(), Code::NotFound);
    assert!(!read.is_finished() && !executed.is_finished());
    agent.set_behavior(Behavior::Normal);
    assert_eq!(read.await.unwrap().unwrap().len(), 2);
    assert_eq!(executed.await.unwrap().unwrap(), 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_logs_of_a_disconnected_node_contain_a_note() {
    let cluster = Cluster::start(1).await;
    let agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.client(0).await;
    apply(&mut client, create_web_stack(1)).await.unwrap();
    wait_for_running(&client, 1).await;
    agent.set_behavior(Behavior::Disconnected);
    let lines = read(&mut client, "shop/web").await.unwrap();
    let note = lines.iter().find(|line| line.stream == "wharf").expect("a note");
    assert_eq!((note.node.as_str(), note.task.as_str()), ("one", "shop/web.1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followed_logs_include_tasks_that_start_later() {
    let cluster = Cluster::start(1).await;
    let _agent = Agent::start(&cluster, "one").await;
    let mut client = cluster.client(0).await;
    apply(&mut client, create_web_stack(1)).await.unwrap();
    wait_for_running(&client, 1).await;
    let request = LogsRequest { target: "shop/web".to_owned(), follow: true, ..LogsRequest::default() };
    let mut stream = client.logs(request).await.unwrap().into_inner();
    apply(&mut client, create_web_stack(2)).await.unwrap();
    let second = async {
        loop {
            let line = stream.message().await.unwrap().expect("the stream ended");
            if line.task == "shop/web.2" {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), second).await.expect("the second task's lines");
}
