//! Upgrade of a running cluster, one controller at a time, and the refusal of programs that are too old. The
//! controllers simulate the previous version by supporting only its feature level. Their first entry was
//! written by the real first version (`crates/cluster/codec/tests/fixtures/level1`).

use tokio_stream::once;
use tonic::{Code, Status};

use crate::{
    agent::{Agent, describe_node},
    background_writer::BackgroundWriter,
    harness::{
        Cluster, TIMEOUT, TIMINGS, apply, create_web_stack, list_controllers, list_services, request_kind,
        wait_for,
    },
};
use wharf_identity::{IdentityDirectory, JoinDetails, Role, connect, join};
use wharf_model::level::Level;
use wharf_proto::v1::{
    AgentMessage, GetRequest, Hello, Kind, NodeDescription, agent_api_client::AgentApiClient, agent_message,
};

/// Returns the log entries that the first version wrote. Each line of the file is one entry in hexadecimal.
fn read_fixture() -> Vec<Vec<u8>> {
    let byte = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).unwrap(), 16).unwrap();
    let lines = include_str!("../../../crates/cluster/codec/tests/fixtures/level1/log.txt").lines();
    lines.map(|line| line.as_bytes().chunks(2).map(byte).collect()).collect()
}

/// Returns the feature level that each controller supports, and the level of the cluster.
async fn list_levels(cluster: &Cluster) -> (Vec<u32>, u32) {
    wait_for("levels", || async {
        let controllers = list_controllers(&mut cluster.any_client().await).await.ok()?;
        let supported_levels: Vec<u32> = controllers.iter().map(|controller| controller.level).collect();
        let cluster_level = controllers.first()?.cluster_level;
        supported_levels.iter().all(|level| *level > 0).then_some((supported_levels, cluster_level))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_upgraded_one_controller_at_a_time() {
    let entries = read_fixture();
    let mut cluster = Cluster::with_first_entry(&entries[0], Level::PREVIOUS).await;
    for _ in 1..3 {
        cluster.join(TIMINGS).await;
    }
    cluster.wait_for_voters(3).await;
    let [previous, newest] = [Level::PREVIOUS, Level::NEWEST].map(|level| u32::from(level.0));
    wait_for("the previous level", || async {
        (list_levels(&cluster).await == (vec![previous; 3], previous)).then_some(())
    })
    .await;
    apply(&mut cluster.any_client().await, create_web_stack(1)).await.unwrap();
    let before = list_services(&mut cluster.any_client().await).await.unwrap();
    assert!(before.iter().any(|service| service.name == "shop/web"), "{before:?}");

    let last_old_index = cluster.controller(0).core().raft.status().borrow().applied;
    let writer = BackgroundWriter::start(&cluster);
    for (member, supported_levels) in [
        (0, vec![newest, previous, previous]),
        (1, vec![newest, newest, previous]),
        (2, vec![newest, newest, newest]),
    ] {
        writer.wait_for_progress().await;
        assert_eq!(list_levels(&cluster).await.1, previous);

        cluster.take_controller(member).stop().await.unwrap();
        cluster.settings[member].max_feature_level = Level::NEWEST;
        cluster.restart(member).await;
        cluster.wait_for_voters(3).await;
        wait_for("the supported levels", || async {
            (list_levels(&cluster).await.0 == supported_levels).then_some(())
        })
        .await;
    }
    wait_for("the cluster's new level", || async { (list_levels(&cluster).await.1 == newest).then_some(()) })
        .await;
    wait_for("logs without the entries of the old level", || async {
        let find_start = |member| cluster.controller(member).core().raft.status().borrow().first_index;
        (0..3).all(|member| find_start(member) > last_old_index).then_some(())
    })
    .await;
    writer.wait_for_progress().await;
    writer.stop_and_verify(&cluster).await;
    let after = list_services(&mut cluster.any_client().await).await.unwrap();
    assert!(after.iter().any(|service| service.name == "shop/web"), "{after:?}");

    check_downgrade(cluster).await;
}

/// Checks that a controller with a lower feature level than the cluster can neither join nor restart.
async fn check_downgrade(mut cluster: Cluster) {
    cluster.max_feature_level = Level::PREVIOUS;
    let refused = cluster.try_join(TIMINGS).await.map(drop).unwrap_err();
    let refused = format!("{refused:#}");
    assert!(refused.starts_with("cannot join the cluster: "), "{refused}");
    assert!(refused.contains("upgrade it"), "{refused}");

    let member = cluster.follower().await;
    cluster.kill(member).await;
    let settings = wharf_controller::base::settings::Settings {
        max_feature_level: Level::PREVIOUS,
        ..cluster.settings[member].clone()
    };
    // The controller notices the level when it reads its snapshot, and so does not start, or when it applies
    // its log.
    let error = match crate::harness::start_controller(settings).await {
        Ok(started) => {
            let ended = tokio::time::timeout(TIMEOUT, started.run_until(std::future::pending())).await;
            ended.expect("it stops by itself").unwrap_err()
        }
        Err(refused) => refused,
    };
    let error = error.to_string();
    let level = format!("level {}", Level::NEWEST);
    assert!(error.contains(&level) && error.contains("upgrade"), "{error}");
    // The controller's data is unchanged.
    cluster.restart(member).await;
    let mut client = cluster.client(member).await;
    wait_for("the upgraded one is back", || async { list_controllers(&mut client.clone()).await.ok() }).await;
    assert!(!list_services(&mut client).await.unwrap().is_empty());
}

fn assert_too_old(status: &Status, program: &str) {
    assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    assert!(status.message().starts_with(&format!("the {program} is too old")), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_controller_and_an_old_client_are_refused() {
    let mut cluster = Cluster::start(1).await;
    cluster.max_feature_level = Level::EIGHTH;
    let refused = format!("{:#}", cluster.try_join(TIMINGS).await.map(drop).unwrap_err());
    assert!(refused.contains("the controller is too old"), "{refused}");

    let mut client = cluster.client(0).await;
    let read = |kind, level| GetRequest { level, ..request_kind(kind) };
    assert_too_old(&client.get(read(Kind::Service, 0)).await.unwrap_err(), "client");
    assert_too_old(&client.watch(read(Kind::Stack, 0)).await.unwrap_err(), "client");
    // The client of the previous release sends both of these.
    client.get(read(Kind::Service, 9)).await.unwrap();
    client.get(read(Kind::Controller, 0)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_agent_can_neither_join_nor_open_a_session() {
    let cluster = Cluster::start(1).await;
    let token = cluster.token("agent").await.parse().unwrap();
    let create_details = |description: NodeDescription| JoinDetails {
        role: Role::Agent,
        name: description.hostname.clone(),
        advertise_address: String::new(),
        names: Vec::new(),
        description: Some(description),
        level: 0,
    };
    let addresses = cluster.addresses();
    let directory = IdentityDirectory::new(cluster.directory().join("old"));
    let refused = join(&addresses, &token, create_details(describe_node("old")), &directory).await;
    let refused = format!("{:#}", anyhow::Error::from(refused.map(drop).unwrap_err()));
    assert!(refused.contains("the agent is too old"), "{refused}");
    // The agent of the previous release sends no level either.
    let previous = NodeDescription { keeps_points: true, ..describe_node("previous") };
    let directory = IdentityDirectory::new(cluster.directory().join("previous"));
    join(&addresses, &token, create_details(previous), &directory).await.unwrap();

    let agent = Agent::start(&cluster, "one").await;
    let hello = Hello { description: Some(describe_node("one")), ..Hello::default() };
    let message = AgentMessage { message: Some(agent_message::Message::Hello(hello)) };
    let mut client = AgentApiClient::new(connect(&addresses[0], &agent.cell).await.unwrap());
    let mut responses = client.session(once(message)).await.unwrap().into_inner();
    let refused = loop {
        match responses.message().await {
            Ok(response) => assert!(response.is_some(), "the session has ended without an error"),
            Err(status) => break status,
        }
    };
    assert_too_old(&refused, "agent");
}
