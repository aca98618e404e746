//! Tests disk failures of running replicas: a replica that cannot write stops with an error, and another
//! replica leads.

use crate::replicas::Cluster;
use wharf_controller::raft::{ProposeError, RaftConfig, RaftFailure};
use wharf_testkit::{EIO, ENOSPC, LossyFile, SurvivingChanges};

/// Lets only replica 1 start elections by itself. Another replica can only become leader when the current
/// leader asks it to start an election.
fn let_only_first_start_elections(config: RaftConfig) -> RaftConfig {
    if config.id == 1 { config } else { RaftConfig { election_ticks: 100_000, ..config } }
}

async fn wait_for_failure(cluster: &mut Cluster, id: u64) -> RaftFailure {
    let thread = cluster.threads.remove(&id).unwrap();
    tokio::task::spawn_blocking(|| thread.join()).await.unwrap().unwrap_err()
}

/// Change of the failed disk before its replica starts again.
#[derive(Clone, Copy, PartialEq)]
enum Repair {
    /// The disk works again, with the same contents.
    Only,
    /// The power was lost, so that some unsynced changes are missing.
    AfterPowerLoss,
}

/// Fails the leader's disk during writes, then repairs it.
async fn test_leader_failure(fail: fn(&LossyFile), reason: &str, repair: Repair) {
    let mut cluster = Cluster::on_lossy_disks(3, let_only_first_start_elections).await;
    for round in 0..20 {
        cluster.propose(&format!("before {round}")).await;
    }
    fail(cluster.disk(1));
    let handle = cluster.handle(1);
    let writers = (0..8).map(|writer| {
        let handle = handle.clone();
        let checker = cluster.checker.clone();
        tokio::spawn(async move {
            let command = format!("into the failure {writer}").into_bytes();
            match handle.propose(command.clone()).await {
                Ok(applied) => checker.observations().acknowledge(applied.index, command),
                // The command may have reached the other replicas.
                Err(error) => assert_eq!(error, ProposeError::Stopped),
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.unwrap();
    }
    let failure = wait_for_failure(&mut cluster, 1).await;
    assert!(failure.to_string().contains(reason), "{failure}");
    assert!(failure.store_error().is_some_and(wharf_controller::raft::StoreError::is_disk_error));
    let status = handle.status().borrow().clone();
    assert!(!status.leading && status.leader.is_none(), "{status:?}");
    assert_eq!(status.failed.as_deref(), Some(failure.to_string().as_str()));
    assert_eq!(handle.propose(b"later".to_vec()).await, Err(ProposeError::Stopped));

    // The others start no elections by themselves, so the failed leader must have transferred its leadership.
    let second = cluster.wait_for_leader_except(&[1]).await;
    // The others can no longer reach the stopped replica.
    cluster.network.handles.write().unwrap().remove(&1);
    for round in 0..20 {
        cluster.propose(&format!("without it {round}")).await;
    }
    // Free the space or repair the disk.
    cluster.disk(1).repair();
    if repair == Repair::AfterPowerLoss {
        // 7 is the seed of the random choice.
        let remaining_contents = cluster.disk(1).after_power_failure(SurvivingChanges::Random(7));
        cluster.replace_disk(1, remaining_contents);
    }
    cluster.start_replica(1);
    let index = cluster.propose("with it again").await;
    cluster.wait_for(1, |status| status.applied >= index).await;
    cluster.wait_for(second, |status| status.leading).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_full_disk_transfers_leadership_and_can_restart() {
    let reason = "no space is left for the raft log";
    test_leader_failure(|disk| disk.fail_all_changes(ENOSPC), reason, Repair::Only).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_stops_after_a_single_disk_error() {
    let reason = "Input/output error";
    test_leader_failure(|disk| disk.fail_next_change(EIO), reason, Repair::AfterPowerLoss).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_with_a_failed_disk_stops_and_the_others_continue() {
    let mut cluster = Cluster::on_lossy_disks(3, |config| config).await;
    cluster.propose("before").await;
    cluster.disk(3).fail_all_changes(EIO);
    for round in 0..50 {
        cluster.propose(&format!("meanwhile {round}")).await;
    }
    let failure = wait_for_failure(&mut cluster, 3).await;
    assert!(failure.to_string().contains("Input/output error"), "{failure}");
    assert!(cluster.handle(3).status().borrow().failed.is_some());
    cluster.disk(3).repair();
    cluster.start_replica(3);
    let index = cluster.propose("after").await;
    cluster.wait_for(3, |status| status.applied >= index).await;
}
