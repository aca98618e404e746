//! Tests that slow operations do not block a replica: reading a snapshot, and applying many entries.

use crate::simulation::{MAX_UNAPPLIED, Sim};
use wharf_controller::raft::Role;

/// Creates a cluster whose third replica has stored a snapshot from the leader, but not read it yet.
fn create_cluster_with_unrestored_snapshot() -> Sim {
    let mut sim = Sim::with_voters(3);
    sim.isolate(3);
    // The leader keeps fewer entries, so it has to send a snapshot.
    write(&mut sim, 60);
    sim.reconnect_all();
    run_without_restore_on_3(&mut sim, |sim| sim.has_unrestored_snapshot(3));
    sim
}

fn write(sim: &mut Sim, count: usize) {
    for _ in 0..count {
        sim.propose(1);
        sim.run_round();
    }
}

/// Runs the cluster until `done` returns true, but leaves the third replica's snapshots unread: creating and
/// reading snapshots are jobs, and only the jobs of the other two replicas are finished.
fn run_without_restore_on_3(sim: &mut Sim, done: impl Fn(&Sim) -> bool) {
    for _ in 0..500 {
        if done(sim) {
            return;
        }
        for id in sim.running() {
            sim.tick(id);
            sim.persist_all(id);
        }
        sim.deliver_all();
        sim.finish_jobs(1);
        sim.finish_jobs(2);
    }
    panic!("the condition was never met: {:?}", sim.status(3));
}

#[test]
fn a_replica_that_reads_a_snapshot_accepts_entries_and_starts_no_election() {
    let mut sim = create_cluster_with_unrestored_snapshot();
    let before = sim.status(3).applied;
    // Without the second replica, every commit needs the third.
    sim.isolate(2);
    let term = sim.status(1).term;
    for _ in 0..3 {
        sim.propose(1);
    }
    let last = sim.status(1).last_index;
    run_without_restore_on_3(&mut sim, |sim| sim.status(1).applied == last && sim.status(3).commit == last);
    assert_eq!((sim.status(3).applied, sim.status(1).term), (before, term));
    // The third replica starts no election even if it hears from no leader for far longer than the election
    // timeout: it must apply the snapshot first.
    sim.isolate(3);
    for _ in 0..100 {
        sim.tick(3);
    }
    assert_eq!((sim.status(3).role, sim.status(3).applied), (Role::Follower, before));
    sim.reconnect_all();
    sim.run_until("replica 3 to catch up", |sim| sim.status(3).applied == sim.status(1).applied);
    assert_eq!(sim.applied_commands(3), sim.applied_commands(1));
}

#[test]
fn entries_committed_while_a_snapshot_is_read_take_little_memory() {
    let mut sim = create_cluster_with_unrestored_snapshot();
    let before = sim.status(3).applied;
    // Without the second replica, every commit needs the third.
    sim.isolate(2);
    for _ in 0..40 {
        sim.propose(1);
        let last = sim.status(1).last_index;
        run_without_restore_on_3(&mut sim, |sim| {
            sim.status(1).applied == last && sim.status(3).commit == last
        });
        let waiting = sim.core(3).unwrap().unapplied_bytes();
        // One entry can exceed the limit. Each needs less than 100 bytes.
        assert!(waiting <= MAX_UNAPPLIED + 100, "{waiting} bytes");
    }
    assert!(sim.status(3).applied == before && sim.has_unrestored_snapshot(3), "it must still be reading");
    // The third replica still applies all entries in order.
    sim.run_until("replica 3 to catch up", |sim| sim.status(3).applied == sim.status(1).applied);
    assert_eq!(sim.applied_commands(3), sim.applied_commands(1));
}

#[test]
fn a_snapshot_that_is_replaced_while_it_is_read_is_ignored() {
    let mut sim = create_cluster_with_unrestored_snapshot();
    let first = sim.status(3).snapshot_index;
    let received = sim.snapshots_received();
    sim.isolate(3);
    for _ in 0..60 {
        sim.propose(1);
        run_without_restore_on_3(&mut sim, |sim| sim.status(1).applied == sim.status(1).last_index);
    }
    sim.reconnect_all();
    run_without_restore_on_3(&mut sim, |sim| {
        sim.snapshots_received() > received
            && sim.status(3).snapshot_index > first
            && sim.nodes[&3].writes.is_empty()
    });
    assert!(sim.has_unrestored_snapshot(3));
    // The first snapshot was deleted from the disk meanwhile. The failed read must have no effect.
    sim.finish_jobs(3);
    assert!(sim.has_unrestored_snapshot(3), "the second snapshot must be read next");
    sim.run_until("replica 3 to catch up", |sim| sim.status(3).applied == sim.status(1).applied);
    assert_eq!(sim.applied_commands(3), sim.applied_commands(1));
}

#[test]
fn many_entries_are_applied_in_batches() {
    let mut sim = Sim::new(1..2);
    sim.run_until("a leader", |sim| sim.leader() == Some(1));
    sim.run_until_idle();
    // Six commands of 300 KiB are too large for one batch.
    let large = |number| (vec![number; 300 << 10], Box::new(|_: Result<_, _>| ()) as Box<_>);
    sim.core(1).unwrap().propose((0..6).map(large).collect());
    let last = sim.status(1).last_index;
    sim.tick(1);
    sim.persist_all(1);
    let mut batches = 0;
    while sim.status(1).applied < last {
        assert!(sim.core(1).unwrap().has_backlog());
        sim.tick(1);
        batches += 1;
    }
    assert!(batches >= 2, "{batches}");
    assert!(!sim.core(1).unwrap().has_backlog());
}
