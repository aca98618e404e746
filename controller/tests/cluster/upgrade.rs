//! Upgrade of a running cluster, one controller at a time. The controllers simulate the first version by
//! supporting only the first feature level. Their log was written by the real first version
//! (`crates/codec/tests/fixtures/level1`).

use tonic::{Code, Status};

use crate::{
    background_writer::BackgroundWriter,
    harness::{Client, Cluster, TIMEOUT, TIMINGS, list_controllers, list_services, new_request_id, wait_for},
};
use wharf_cluster::level::Level;
use wharf_proto::v1::SetControllerVotesRequest;

/// Returns the log entries that the first version wrote. Each line of the file is one entry in hexadecimal.
fn read_fixture() -> Vec<Vec<u8>> {
    let byte = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).unwrap(), 16).unwrap();
    let lines = include_str!("../../../crates/codec/tests/fixtures/level1/log.txt").lines();
    lines.map(|line| line.as_bytes().chunks(2).map(byte).collect()).collect()
}

/// Takes away a controller's vote, which the first feature level does not support.
async fn demote(client: &Client, name: &str) -> Result<(), Status> {
    let request =
        SetControllerVotesRequest { request_id: new_request_id(), controller: name.to_owned(), votes: false };
    client.clone().set_controller_votes(request).await.map(drop)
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
    let mut cluster = Cluster::with_first_entry(&entries[0], Level::FIRST).await;
    for entry in &entries[1..] {
        // Some of the commands were rejected, as they were when the log was written.
        let applied = cluster.controller(0).core().raft.propose(entry.clone()).await.unwrap();
        drop(applied.output);
    }
    for _ in 1..3 {
        cluster.join(TIMINGS).await;
    }
    cluster.wait_for_voters(3).await;
    assert_eq!(list_levels(&cluster).await, (vec![1, 1, 1], 1));
    let before = list_services(&mut cluster.any_client().await).await.unwrap();
    assert!(before.iter().any(|service| service.name == "shop/web"), "{before:?}");

    let writer = BackgroundWriter::start(&cluster);
    let newest = u32::from(Level::NEWEST.0);
    for (member, supported_levels) in
        [(0, vec![newest, 1, 1]), (1, vec![newest, newest, 1]), (2, vec![newest, newest, newest])]
    {
        writer.wait_for_progress().await;
        let refused = demote(&cluster.any_client().await, "c3").await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
        assert!(refused.message().contains("upgrade every controller first"), "{refused}");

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
    writer.wait_for_progress().await;
    demote(&cluster.any_client().await, "c3").await.unwrap();
    writer.wait_for_progress().await;
    writer.stop_and_verify(&cluster).await;
    let after = list_services(&mut cluster.any_client().await).await.unwrap();
    assert!(after.iter().any(|service| service.name == "shop/web"), "{after:?}");

    check_downgrade(cluster).await;
}

/// Checks that a controller with a lower feature level than the cluster can neither join nor restart.
async fn check_downgrade(mut cluster: Cluster) {
    cluster.max_feature_level = Level::FIRST;
    let refused = cluster.try_join(TIMINGS).await.map(drop).unwrap_err();
    let refused = format!("{refused:#}");
    assert!(refused.starts_with("cannot join the cluster: "), "{refused}");
    assert!(refused.contains("upgrade it"), "{refused}");

    let member = cluster.follower().await;
    cluster.kill(member).await;
    let settings = wharf_controller::base::settings::Settings {
        max_feature_level: Level::FIRST,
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
