//! Snapshots for replicas that are far behind, and their installation. Simulated replicas create a snapshot
//! after 15 entries and keep only a few entries before it (`config` in `simulation.rs`). Replica 1 is the
//! first leader.

use super::{assert_same_commands, propose_commands};
use crate::simulation::{Payload, Sim, context};
use wharf_controller::raft::{MembershipRequest, Role};

#[test]
fn a_replica_far_behind_gets_a_snapshot_and_the_entries_after_it() {
    let mut sim = Sim::with_voters(3);
    sim.isolate(3);
    propose_commands(&mut sim, 1, 60);
    assert!(sim.status(1).first_index > sim.status(3).last_index + 1, "the log must be compacted");
    assert!(sim.nodes[&1].store.log_len() < 40, "the stored log must be compacted");
    let before = sim.snapshots_received();
    sim.reconnect_all();
    sim.run_until("the replica to catch up", |sim| sim.applied_commands(3).len() == 60);
    assert!(sim.snapshots_received() > before);
    propose_commands(&mut sim, 1, 3);
    assert_same_commands(&sim, &[1, 2, 3]);
    assert!(
        sim.running().iter().all(|id| sim.nodes[id].store.count_snapshots() <= 1),
        "old snapshots must be deleted"
    );
    sim.crash(3);
    sim.start(3);
    sim.run_until("the replica to restart from the snapshot", |sim| sim.applied_commands(3).len() == 63);
    // The snapshot also contains the context (here, the address) of each member.
    assert_eq!(sim.core(3).unwrap().machine().contexts.len(), 3);
}

#[test]
fn a_costly_snapshot_waits_for_as_many_changes() {
    let mut sim = Sim::with_voters(3);
    sim.checker.observations().snapshot_cost = 1 << 20;
    let before = sim.status(1).first_index;
    propose_commands(&mut sim, 1, 60);
    assert_eq!(sim.status(1).first_index, before);
    sim.checker.observations().snapshot_cost = 100;
    sim.run_until("the log to be compacted", |sim| sim.status(1).first_index > before);
}

/// A corrupt snapshot on the leader's disk cannot be sent. The leader must create another snapshot from its
/// state in memory, even if no entry was applied since.
#[test]
fn a_leader_replaces_a_corrupt_snapshot() {
    let mut sim = Sim::with_voters(3);
    sim.isolate(3);
    while sim.nodes[&1].store.snapshot().map(|record| record.index) != Some(sim.status(1).applied) {
        propose_commands(&mut sim, 1, 1);
        assert!(sim.status(1).applied < 1000, "a snapshot must be created regularly");
    }
    let damaged = sim.nodes[&1].store.snapshot().unwrap();
    sim.nodes[&1].store.damage_snapshot();
    let before = sim.snapshots_received();
    sim.reconnect_all();
    sim.run_until("the replica to catch up", |sim| sim.status(3).applied == sim.status(1).applied);
    assert!(sim.snapshots_received() > before);
    let created = sim.nodes[&1].store.snapshot().unwrap();
    assert!(created.snapshot_id != damaged.snapshot_id && created.index >= damaged.index, "{created:?}");
    assert_same_commands(&sim, &[1, 2, 3]);
    sim.crash(1);
    sim.start(1);
    sim.run_until("the leader to restart from the new snapshot", |sim| {
        sim.status(1).applied >= created.index
    });
}

#[test]
fn a_replica_that_joins_after_compaction_gets_a_snapshot_with_itself_as_member() {
    // Replica 1 is the only member. Replica 2 is ready to join.
    let mut sim = Sim::new(1..3);
    sim.run_until("a leader", |sim| sim.leader() == Some(1));
    propose_commands(&mut sim, 1, 40);
    assert!(sim.status(1).first_index > 1);
    sim.change_and_wait(&MembershipRequest::AddLearner { id: 2, context: context(2) });
    sim.run_until("the learner to catch up", |sim| sim.applied_commands(2).len() == 40);
    assert_eq!(sim.status(2).learners, [2]);
    assert_eq!(
        sim.status(1).peers[&2].matched,
        sim.status(1).last_index,
        "the leader must know that it has caught up"
    );
    sim.change_and_wait(&MembershipRequest::Promote { id: 2 });
    sim.run_until("the learner to know its promotion", |sim| sim.status(2).voters == [1, 2]);
    sim.crash(1);
    sim.start(1);
    sim.run_until("a leader", |sim| sim.leader().is_some());
}

#[test]
fn a_lost_snapshot_is_resent() {
    let mut sim = Sim::with_voters(3);
    sim.isolate(3);
    propose_commands(&mut sim, 1, 60);
    sim.reconnect_all();
    let mut lost = 0;
    for _ in 0..400 {
        for id in sim.running() {
            sim.tick(id);
            sim.persist_all(id);
            sim.finish_jobs(id);
        }
        for packet in std::mem::take(&mut sim.packets_in_flight) {
            let is_snapshot = matches!(packet.payload, Payload::Snapshot(..));
            if is_snapshot && lost < 3 {
                lost += 1;
                sim.drop_packet(&packet);
            } else {
                sim.deliver(packet);
            }
        }
    }
    assert_eq!((lost, sim.applied_commands(3).len()), (3, 60));
}

/// Creates a cluster where replica 1 leads and replica 3 has just received a snapshot from it. Replica 3
/// finishes the installation only when the test calls `finish_jobs` or `run_until`.
fn create_cluster_installing_snapshot() -> Sim {
    let mut sim = Sim::with_voters(3);
    sim.isolate(3);
    propose_commands(&mut sim, 1, 60);
    sim.reconnect_all();
    let before = sim.snapshots_received();
    while sim.snapshots_received() == before {
        for id in 1..=2 {
            sim.tick(id);
            sim.persist_all(id);
            sim.finish_jobs(id);
        }
        sim.deliver_all();
    }
    sim
}

#[test]
fn a_replica_that_installs_a_snapshot_starts_no_election() {
    let mut sim = create_cluster_installing_snapshot();
    // Other replicas start an election after 20 ticks at most.
    for _ in 0..100 {
        sim.tick(3);
    }
    assert_eq!(sim.status(3).role, Role::Follower);
    sim.run_until("the replica to catch up", |sim| sim.applied_commands(3).len() == 60);
}

#[test]
fn a_replica_that_installs_a_snapshot_can_vote() {
    let mut sim = create_cluster_installing_snapshot();
    sim.isolate(1);
    for _ in 0..100 {
        for id in 2..=3 {
            sim.tick(id);
            sim.persist_all(id);
        }
        sim.deliver_all();
    }
    assert!(sim.has_unrestored_snapshot(3), "it must still be reading the snapshot");
    assert_eq!(sim.leader(), Some(2));
    sim.reconnect_all();
    sim.run_until("the replica to catch up", |sim| sim.applied_commands(3).len() == 60);
}

/// Committed entries wait behind a membership change, which waits for the disk. When a snapshot that covers
/// them arrives, they must not be applied on top of it.
#[test]
fn waiting_entries_are_dropped_when_a_snapshot_covers_them() {
    let mut sim = Sim::with_voters(3);
    drop(sim.change(1, MembershipRequest::AddLearner { id: 4, context: context(4) }));
    sim.propose(1);
    sim.propose(1);
    // Log index of the membership change, which two commands follow.
    let change = sim.status(1).last_index - 2;
    // Replica 3 knows that all three entries are committed. It has not applied them, because its next write,
    // which makes the commit index of the change durable, is pending.
    let waits = |sim: &Sim| {
        let status = sim.status(3);
        let front = sim.nodes[&3].writes.front();
        status.commit >= change + 2
            && status.applied < change
            && front.is_some_and(|write| {
                write.batch.entries.is_empty() && write.batch.hard_state.commit >= change
            })
    };
    for _ in 0..20 {
        sim.tick(1);
        sim.deliver_all();
        sim.persist_all(1);
        sim.persist_all(2);
        if waits(&sim) {
            break;
        }
        // Completes only the oldest write.
        sim.persist(3, 1);
    }
    assert!(waits(&sim), "the change must be committed but not applied: {:?}", sim.status(3));
    // The others continue without replica 3 until a snapshot covers these entries.
    for other in [1, 2] {
        sim.cut(other, 3);
        sim.cut(3, other);
    }
    while sim.status(1).snapshot_index <= change + 2 {
        sim.propose(1);
        sim.tick(1);
        for _ in 0..5 {
            sim.deliver_all();
            sim.persist_all(1);
            sim.persist_all(2);
            sim.finish_jobs(1);
        }
    }
    assert!(waits(&sim));
    sim.reconnect_all();
    sim.packets_in_flight.clear();
    let before = sim.snapshots_received();
    sim.offer_snapshot(1, 3);
    let snapshot = sim.packets_in_flight.pop_back().unwrap();
    sim.deliver(snapshot);
    let install = sim.nodes[&3].writes.iter().find(|write| write.batch.reset);
    assert!(install.is_some(), "it must install the snapshot while the change is waiting");
    sim.run_until("the replica to catch up", |sim| sim.status(3).applied == sim.status(1).applied);
    assert!(sim.snapshots_received() > before);
    assert_same_commands(&sim, &[1, 2, 3]);
    assert_eq!(sim.status(3).learners, [4]);
}
