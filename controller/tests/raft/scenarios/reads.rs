//! Linearizable reads with Raft's ReadIndex messages. Replica 1 is the first leader. The last argument of
//! `propose_commands` is the number of commands.

use super::propose_commands;
use crate::simulation::Sim;

#[test]
fn a_read_at_any_replica_includes_all_acknowledged_commands() {
    let mut sim = Sim::with_voters(3);
    for _ in 0..3 {
        propose_commands(&mut sim, 1, 2);
        for id in 1..=3 {
            sim.read(id);
        }
        sim.run_round();
    }
    sim.run_round();
    assert_eq!(sim.checker.observations().reads, 9);
}

#[test]
fn a_former_leader_serves_no_reads() {
    let mut sim = Sim::with_voters(3);
    sim.isolate(1);
    sim.read(1);
    sim.run_until("a new leader", |sim| sim.leader().is_some_and(|leader| leader != 1));
    let leader = sim.leader().unwrap();
    propose_commands(&mut sim, leader, 2);
    sim.read(1);
    // The former leader has more than enough time for a wrong answer.
    for _ in 0..30 {
        sim.run_round();
    }
    assert_eq!(sim.checker.observations().reads, 0);
    // This read waits until the network is back. The checker verifies its result.
    sim.read(1);
    sim.reconnect_all();
    sim.run_until("the read to succeed", |sim| sim.checker.observations().reads >= 1);
}

#[test]
fn a_response_to_a_read_from_before_a_restart_is_ignored() {
    let mut sim = Sim::with_voters(3);
    sim.read(2);
    sim.deliver_except_read_responses(2);
    let old_responses = std::mem::take(&mut sim.packets_in_flight);
    sim.crash(2);
    sim.start(2);
    sim.run_round();
    sim.run_round();
    // Replica 2 now lags behind the next acknowledged command, and its read request is lost. It
    // repeats the request later.
    sim.isolate(2);
    propose_commands(&mut sim, 1, 1);
    sim.read(2);
    sim.packets_in_flight.clear();
    sim.reconnect_all();
    for packet in old_responses {
        sim.deliver(packet);
    }
    // The checker fails if the old response confirms the new read.
    sim.run_until("the read to succeed", |sim| sim.checker.observations().reads == 1);
}

#[test]
fn a_read_that_arrives_during_a_round_needs_no_tick() {
    for id in [1, 2] {
        let mut sim = Sim::with_voters(3);
        sim.run_round();
        // The late response of a third member would start the next round, too.
        sim.crash(3);
        sim.read(id);
        sim.read(id);
        sim.run_until_idle();
        assert_eq!(sim.checker.observations().reads, 2, "at replica {id}");
    }
}

/// Reads at the leader, and returns the members that it asks.
fn list_asked(sim: &mut Sim) -> Vec<u64> {
    sim.read(1);
    let mut asked = Vec::from_iter(sim.packets_in_flight.iter().map(|packet| packet.to));
    asked.sort_unstable();
    asked
}

#[test]
fn close_reads_ask_only_the_fastest_quorum_and_survive_its_loss() {
    let mut sim = Sim::with_voters(5);
    sim.run_round();
    assert_eq!(list_asked(&mut sim), [2, 3, 4, 5]);
    sim.packets_in_flight.retain(|packet| packet.to > 3);
    sim.run_until_idle();
    assert_eq!(list_asked(&mut sim), [4, 5]);
    sim.run_until_idle();
    assert_eq!(sim.checker.observations().reads, 2);

    sim.crash(5);
    assert_eq!(list_asked(&mut sim), [4, 5]);
    sim.run_until_idle();
    assert_eq!(sim.checker.observations().reads, 2, "two of five members are no quorum");
    // A heartbeat is sent in every second round.
    sim.run_round();
    sim.run_round();
    assert_eq!(sim.checker.observations().reads, 3);
}

#[test]
fn a_read_asks_all_members_after_a_pause_or_while_they_write() {
    let mut sim = Sim::with_voters(3);
    sim.read(1);
    for _ in 0..3 {
        sim.run_round();
    }
    assert_eq!(list_asked(&mut sim), [2, 3]);
    sim.run_until_idle();
    sim.propose(1);
    sim.packets_in_flight.clear();
    assert_eq!(list_asked(&mut sim), [2, 3]);
}

/// Commits a command with replica 2, which learns of that only from the next entry. Replica 3 is away.
fn commit_before_next_entry(sim: &mut Sim) -> usize {
    sim.propose(1);
    sim.persist_all(1);
    sim.deliver_all();
    sim.persist_all(2);
    sim.deliver_all();
    let count = sim.applied_commands(1).len();
    sim.propose(1);
    sim.deliver_all();
    assert_eq!(sim.status(2).commit, sim.status(1).commit);
    assert_eq!(sim.applied_commands(2).len(), count - 1, "the follower waits for the next commit");
    count
}

#[test]
fn a_follower_applies_a_delayed_command_for_a_read_or_at_the_next_tick() {
    let mut sim = Sim::with_voters(3);
    sim.run_round();
    sim.crash(3);
    let count = commit_before_next_entry(&mut sim);
    sim.tick(2);
    assert_eq!(sim.applied_commands(2).len(), count);

    sim.run_until_idle();
    commit_before_next_entry(&mut sim);
    // The leader's own write is pending, so the next entry is not committed.
    sim.persist_all(2);
    sim.read(2);
    for _ in 0..4 {
        sim.deliver_all();
    }
    assert!(sim.status(1).commit < sim.status(1).last_index);
    assert_eq!(sim.checker.observations().reads, 1);
}
