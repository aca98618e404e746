//! Tests a cluster of replicas with log files: writes, reads, restarts and membership changes. Replica 1 is
//! the first leader.

use crate::replicas::Cluster;
use wharf_controller::raft::{ChangeError, ProposeError};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_replica_reads_acknowledged_writes() {
    let cluster = Cluster::start(3).await;
    for round in 0..20 {
        let index = cluster.propose(&format!("write {round}")).await;
        for id in 1..=3 {
            assert!(cluster.handle(id).read_index().await.unwrap() >= index);
        }
    }
    let rejected = cluster.handle(2).propose(b"no".to_vec()).await;
    assert_eq!(rejected, Err(ProposeError::NotLeader { leader: Some(1) }));
    // Raft itself uses empty entries, at the start of a term.
    assert_eq!(cluster.handle(1).propose(Vec::new()).await, Err(ProposeError::Empty));
    let large = cluster.handle(1).propose(vec![0; 4 << 20]).await;
    assert!(matches!(large, Err(ProposeError::TooLarge { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_when_the_leader_is_disconnected_or_stopped() {
    let mut cluster = Cluster::start(3).await;
    cluster.propose("before").await;
    cluster.network.isolated.write().unwrap().insert(1);
    let second = cluster.wait_for_leader_except(&[1]).await;
    cluster.wait_for(1, |status| !status.leading).await;
    cluster.propose("while the first is cut off").await;
    cluster.network.isolated.write().unwrap().clear();
    let index = cluster.propose("after it is back").await;
    cluster.wait_for(1, |status| status.applied >= index).await;
    cluster.stop(second).await;
    cluster.wait_for_leader_except(&[second]).await;
    let index = cluster.propose("while the second is down").await;
    cluster.start_replica(second);
    cluster.wait_for(second, |status| status.applied >= index).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_survives_a_restart_of_all_replicas_and_new_members_get_a_snapshot() {
    let mut cluster = Cluster::start(2).await;
    let leader = cluster.handle(1);
    let writers = (0..16).map(|writer| {
        let leader = leader.clone();
        let checker = cluster.checker.clone();
        tokio::spawn(async move {
            for round in 0..50 {
                let command = format!("writer {writer} round {round}").into_bytes();
                let applied = leader.propose(command.clone()).await.unwrap();
                checker.observations().acknowledge(applied.index, command);
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.unwrap();
    }
    // Wait until replica 1 has stored a snapshot and deleted the log entries that it replaces.
    let status = cluster.wait_for(1, |status| status.snapshot_index > 0 && status.first_index > 1).await;
    assert_eq!(status.voters, [1, 2]);
    for id in 1..=2 {
        cluster.stop(id).await;
    }
    for id in 1..=2 {
        cluster.start_replica(id);
    }
    let index = cluster.propose("after the restart").await;
    // The 16 writers have written 50 entries each.
    assert!(index > 800, "the log continues after its last entry: {index}");
    // `Cluster::join` needs replica 1 as leader, but after the restart either replica may lead.
    let leader = cluster.wait_for_leader_except(&[]).await;
    cluster.handle(leader).transfer_leader(1).await.unwrap();
    cluster.wait_for(1, |status| status.leading).await;
    // The log no longer starts at 1, so a new member needs the snapshot. The checker verifies its contents.
    cluster.join(3).await;
    let index = cluster.propose("with three").await;
    cluster.wait_for(3, |status| status.applied >= index && status.voters == [1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_transfers_its_leadership_before_it_is_removed() {
    let cluster = Cluster::start(3).await;
    // The leader does not remove itself. The caller repeats the request at its successor.
    let error = cluster.handle(1).remove(1).await.unwrap_err();
    let ChangeError::Propose(ProposeError::NotLeader { leader: Some(successor) }) = error else {
        panic!("{error}");
    };
    cluster.wait_for(successor, |status| status.leading).await;
    let members = cluster.handle(successor).remove(1).await.unwrap();
    assert_eq!(members.voters, [2, 3]);
    // The removed replica still runs. Without its handle, the others cannot reach it and have to write alone.
    cluster.network.handles.write().unwrap().remove(&1);
    cluster.propose("without it").await;
}
