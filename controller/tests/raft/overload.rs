//! Tests overload: queues must be bounded, and a slow replica must not delay the others.

use std::process::Command;
use std::sync::Arc;

use crate::checker::{Checker, Machine};
use crate::faulty_store::{Behavior, FaultyStore};
use crate::replicas::{Cluster, TestTransport, config};
use wharf_controller::raft::{self, ProposeError, RaftConfig, SnapshotPolicy};

/// Environment variable that marks the child process.
const CHILD: &str = "WHARF_RAFT_FLOOD_CHILD";
/// Number of commands that are proposed at once.
const PROPOSAL_COUNT: usize = 100_000;
/// Size of each command in bytes.
const COMMAND_BYTES: usize = 64 << 10;
/// Largest growth of the process's memory, in bytes, from 6.4 GB of proposals.
const MAX_GROWTH: u64 = 320 << 20;

/// Returns the memory usage of this process in bytes: the current one (`VmRSS:`) or the largest one
/// (`VmHWM:`).
fn memory_usage(line: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let value = status.lines().find_map(|text| text.strip_prefix(line)).unwrap();
    value.split_whitespace().next().unwrap().parse::<u64>().unwrap() << 10
}

/// Proposes more than a replica accepts, and checks the memory usage of this process.
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn flood_replica() {
    let store = Arc::new(FaultyStore::default());
    // The only replica has the id 1, and needs no address.
    raft::bootstrap(&*store, 1, b"").unwrap();
    let transport = TestTransport::new(1, Arc::default());
    let settings = RaftConfig {
        // Create no snapshots, which would need memory, too.
        snapshot: SnapshotPolicy { entries: 1 << 30, bytes: 1 << 40, tail_entries: 0, tail_bytes: 0 },
        ..config(1)
    };
    let (handle, thread) =
        raft::start(settings, store.clone(), Machine::new(Checker::default()), transport).unwrap();
    handle.status().wait_for(|status| status.leading).await.unwrap();
    store.set_behavior(Behavior::WritesBlock);
    let before = memory_usage("VmRSS:");
    let proposals: Vec<_> = (0..PROPOSAL_COUNT)
        .map(|n| {
            let handle = handle.clone();
            tokio::spawn(async move {
                let mut command = vec![1; COMMAND_BYTES];
                command[..8].copy_from_slice(&n.to_le_bytes());
                handle.propose(command).await
            })
        })
        .collect();
    // All commands are proposed before any is written. Wait until at most 128 MiB of them are left, which is
    // more than a replica accepts (see `RaftConfig`). The others were rejected.
    let rejected = loop {
        let done = proposals.iter().filter(|proposal| proposal.is_finished()).count();
        if done > PROPOSAL_COUNT - 2 * (64 << 20) / COMMAND_BYTES {
            break done;
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    };
    let grown = memory_usage("VmHWM:").saturating_sub(before);
    store.set_behavior(Behavior::Normal);
    let mut accepted = 0;
    let mut overloaded = 0;
    for proposal in proposals {
        match proposal.await.unwrap() {
            Ok(_) => accepted += 1,
            Err(ProposeError::Overloaded) => overloaded += 1,
            Err(error) => panic!("{error}"),
        }
    }
    println!(
        "flood: {accepted} accepted, {overloaded} refused ({rejected} before anything was written), {} MiB",
        grown >> 20
    );
    assert!(accepted > 100 && overloaded > PROPOSAL_COUNT / 2);
    assert!(grown < MAX_GROWTH, "{} MiB more than before the flood", grown >> 20);
    handle.shutdown().await;
    tokio::task::spawn_blocking(|| thread.join()).await.unwrap().unwrap();
}

#[test]
fn a_flood_of_proposals_is_refused_and_takes_little_memory() {
    if std::env::var_os(CHILD).is_some() {
        return flood_replica();
    }
    // Another process runs this test again, so that other tests do not affect the memory usage.
    let name = "overload::a_flood_of_proposals_is_refused_and_takes_little_memory";
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture", "--test-threads=1"])
        .env(CHILD, "1")
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && printed.contains("flood: "), "{printed}{errors}");
}

/// Limits the unacknowledged entries that a leader sends to a follower to 8 messages of 32 KiB.
fn use_small_messages(config: RaftConfig) -> RaftConfig {
    RaftConfig { max_inflight_messages: 8, max_message_bytes: 32 << 10, cache_bytes: 64 << 10, ..config }
}

/// The follower's disk blocks for longer than the leader keeps log entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_with_a_blocked_disk_delays_no_writes_and_catches_up_later() {
    let cluster = Cluster::on_lossy_disks(3, use_small_messages).await;
    let before = cluster.propose("before").await;
    cluster.wait_for(3, |status| status.applied >= before).await;
    cluster.disk(3).block_syncs(true);
    let sent_before = cluster.network.sent_bytes.lock().unwrap()[&3];
    let filler = "x".repeat(16 << 10);
    for round in 0..400 {
        cluster.propose(&format!("meanwhile {round} {filler}")).await;
    }
    // On a busy machine another replica may have been elected meanwhile.
    let leader = cluster.wait_for_leader_except(&[3]).await;
    let leader = cluster.wait_for(leader, |status| status.first_index > before + 100).await;
    assert!(leader.peers[&3].matched <= before + 100, "it must not acknowledge entries: {leader:?}");
    let sent = cluster.network.sent_bytes.lock().unwrap()[&3] - sent_before;
    assert!(sent < 1 << 20, "{sent} of 6.4 MB were sent to the blocked follower");

    cluster.disk(3).block_syncs(false);
    let behind = leader.first_index;
    let mut last = 0;
    let mut round = 0;
    // Writes continue until the follower has caught up.
    while cluster.handle(3).status().borrow().applied + 5 < leader.last_index {
        round += 1;
        last = cluster.propose(&format!("while it catches up {round}")).await;
    }
    cluster.wait_for(3, |status| status.applied >= last).await;
    let status = cluster.handle(3).status().borrow().clone();
    assert!(
        status.first_index > before + 1 && status.snapshot_index >= behind - 1,
        "it must have received a snapshot: {status:?}"
    );
}
