//! Runs simulated Raft replicas with random schedules of all kinds of events. A checker verifies Raft's
//! invariants after every step, and the replicas must agree after the faults have stopped.

use proptest::prelude::*;

use crate::simulation::{Sim, context};
use wharf_controller::raft::MembershipRequest;

const REPLICAS: u64 = 5;

/// Step of a schedule. Replicas are named by their ids, and packets by a number (see `generate_step`).
#[derive(Debug, Clone)]
enum Step {
    Tick(u64),
    /// Replica, and number of ticks.
    TickMany(u64, u8),
    Deliver(usize),
    DeliverMany(u8),
    Lose(usize),
    Repeat(usize),
    /// Replica, and number of its pending writes that become durable.
    Persist(u64, u8),
    /// Completes the snapshots that a replica is creating and reading.
    FinishJobs(u64),
    Propose(u64),
    /// Number of proposals.
    ProposeToLeader(u8),
    Read(u64),
    /// Number of pending writes that still reach the disk.
    CrashLeader(u8),
    /// Replica, and number of its pending writes that still reach the disk.
    Crash(u64, u8),
    Start(u64),
    /// Sender and receiver between which all packets are lost.
    Cut(u64, u64),
    Isolate(u64),
    Heal,
    /// Replica that gives up the leadership if it leads, and its successor.
    Transfer(u64, u64),
    AddLearner(u64),
    Promote(u64),
    Demote(u64),
    Remove(u64),
    /// Number of rounds. In each, all replicas tick, and then process all messages and writes.
    Rounds(u8),
}

fn generate_step() -> impl Strategy<Value = Step> {
    let node = 1..=REPLICAS;
    // Selects a packet: its position modulo the number of packets in the network.
    let any = 0usize..1000;
    // The number before each step is its relative frequency.
    prop_oneof![
        10 => node.clone().prop_map(Step::Tick),
        6 => (node.clone(), 5u8..25).prop_map(|(node, ticks)| Step::TickMany(node, ticks)),
        15 => any.clone().prop_map(Step::Deliver),
        25 => (1u8..40).prop_map(Step::DeliverMany),
        4 => any.clone().prop_map(Step::Lose),
        4 => any.prop_map(Step::Repeat),
        25 => (node.clone(), 1u8..6).prop_map(|(node, writes)| Step::Persist(node, writes)),
        4 => node.clone().prop_map(Step::FinishJobs),
        3 => node.clone().prop_map(Step::Propose),
        15 => (1u8..10).prop_map(Step::ProposeToLeader),
        4 => node.clone().prop_map(Step::Read),
        2 => (0u8..3).prop_map(Step::CrashLeader),
        2 => (node.clone(), 0u8..3).prop_map(|(node, kept)| Step::Crash(node, kept)),
        8 => node.clone().prop_map(Step::Start),
        2 => (node.clone(), node.clone()).prop_map(|(from, to)| Step::Cut(from, to)),
        1 => node.clone().prop_map(Step::Isolate),
        4 => Just(Step::Heal),
        1 => (node.clone(), node.clone()).prop_map(|(from, to)| Step::Transfer(from, to)),
        2 => node.clone().prop_map(Step::AddLearner),
        2 => node.clone().prop_map(Step::Promote),
        1 => node.clone().prop_map(Step::Demote),
        1 => node.prop_map(Step::Remove),
        6 => (1u8..25).prop_map(Step::Rounds),
    ]
}

fn execute(sim: &mut Sim, step: &Step) {
    match *step {
        Step::Tick(node) => sim.tick(node),
        Step::TickMany(node, ticks) => (0..ticks).for_each(|_| sim.tick(node)),
        Step::Deliver(any) => {
            if !sim.packets_in_flight.is_empty() {
                let packet = sim.packets_in_flight.remove(any % sim.packets_in_flight.len()).unwrap();
                sim.deliver(packet);
            }
        }
        Step::DeliverMany(count) => {
            for _ in 0..count {
                let Some(packet) = sim.packets_in_flight.pop_front() else { break };
                sim.deliver(packet);
            }
        }
        Step::Lose(any) => {
            if !sim.packets_in_flight.is_empty() {
                let packet = sim.packets_in_flight.remove(any % sim.packets_in_flight.len()).unwrap();
                sim.drop_packet(&packet);
            }
        }
        Step::Repeat(any) => {
            if !sim.packets_in_flight.is_empty() {
                let packet = sim.packets_in_flight[any % sim.packets_in_flight.len()].clone();
                sim.packets_in_flight.push_back(packet);
            }
        }
        Step::Persist(node, writes) => sim.persist(node, writes.into()),
        Step::FinishJobs(node) => sim.finish_jobs(node),
        Step::Propose(node) => drop(sim.propose(node)),
        Step::ProposeToLeader(count) => {
            for _ in 0..count {
                let Some(leader) = sim.leader() else { break };
                sim.propose(leader);
            }
        }
        Step::Read(node) => sim.read(node),
        Step::CrashLeader(kept) => {
            if let Some(leader) = sim.leader() {
                sim.crash_after_writes(leader, kept.into());
            }
        }
        Step::Crash(node, kept) => {
            if sim.core(node).is_some() {
                sim.crash_after_writes(node, kept.into());
            }
        }
        Step::Start(node) => {
            if sim.core(node).is_none() {
                sim.start(node);
            }
        }
        Step::Cut(from, to) => sim.cut(from, to),
        Step::Isolate(node) => sim.isolate(node),
        Step::Heal => sim.reconnect_all(),
        Step::Transfer(from, to) => {
            if let Some(core) = sim.core(from) {
                core.transfer_leader(to, Box::new(drop));
            }
        }
        Step::AddLearner(id) => {
            request_change(sim, &MembershipRequest::AddLearner { id, context: context(id) });
        }
        Step::Promote(id) => request_change(sim, &MembershipRequest::Promote { id }),
        Step::Demote(id) => request_change(sim, &MembershipRequest::Demote { id }),
        Step::Remove(id) => request_change(sim, &MembershipRequest::Remove { id }),
        Step::Rounds(count) => (0..count).for_each(|_| sim.run_round()),
    }
}

/// Sends the request to all replicas, including former leaders. Only a leader accepts it.
fn request_change(sim: &mut Sim, request: &MembershipRequest) {
    // An id is never reused after its removal, as in a real cluster.
    let was_removed = |sim: &Sim, id| {
        let observations = sim.checker.observations();
        let sets: Vec<_> = observations.memberships.values().collect();
        let was_member = sets.iter().any(|(voters, learners)| voters.contains(&id) || learners.contains(&id));
        let is_member =
            sets.last().is_some_and(|(voters, learners)| voters.contains(&id) || learners.contains(&id));
        was_member && !is_member
    };
    if let MembershipRequest::AddLearner { id, .. } = request
        && was_removed(sim, *id)
    {
        return;
    }
    for id in 1..=REPLICAS {
        drop(sim.change(id, request.clone()));
    }
}

/// Stops all faults and waits until a leader is elected and all members agree.
fn recover(sim: &mut Sim) {
    sim.reconnect_all();
    for id in 1..=REPLICAS {
        if sim.core(id).is_none() {
            sim.start(id);
        }
    }
    sim.run_until("a leader after the faults", |sim| sim.leader().is_some());
    // After 30 more rounds, which are longer than an election timeout, there must still be a leader.
    for _ in 0..30 {
        sim.run_round();
    }
    let leader = sim.leader().expect("the leader must be stable");
    let last = sim.propose(leader);
    for _ in 0..10 {
        sim.run_round();
    }
    let observations = sim.checker.observations();
    assert!(
        observations.acknowledged.values().any(|recorded| *recorded == last),
        "the cluster must accept changes again"
    );
    let expected: Vec<_> = observations
        .applied
        .iter()
        .map(|(index, (term, command))| (*index, *term, command.clone()))
        .collect();
    assert!(observations.acknowledged.keys().all(|index| observations.applied.contains_key(index)));
    drop(observations);
    let status = sim.status(leader);
    for id in status.voters.iter().chain(&status.learners) {
        assert_eq!(sim.applied_commands(*id), expected, "replica {id} must have all entries");
    }
}

fn run(steps: &[Step], voters: u64) {
    // Replica 1 is the first voter. If it stays the only one, the steps start before its election.
    let mut sim = if voters == 1 { Sim::new(1..REPLICAS + 1) } else { start_with_voters(voters) };
    for step in steps {
        execute(&mut sim, step);
    }
    recover(&mut sim);
}

fn start_with_voters(voters: u64) -> Sim {
    let mut sim = Sim::new(1..REPLICAS + 1);
    sim.run_until("a leader", |sim| sim.leader() == Some(1));
    for id in 2..=voters {
        sim.change_and_wait(&MembershipRequest::AddLearner { id, context: context(id) });
        sim.change_and_wait(&MembershipRequest::Promote { id });
    }
    sim
}

/// Number of schedules to try. Set `WHARF_RAFT_SCHEDULES=20000` for a longer test.
fn read_case_count() -> u32 {
    std::env::var("WHARF_RAFT_SCHEDULES").map_or(200, |count| count.parse().expect("a number"))
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: read_case_count(),
        max_shrink_iters: 4000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_schedule_breaks_the_cluster(
        steps in proptest::collection::vec(generate_step(), 50..500),
        voters in 1u64..=5,
    ) {
        run(&steps, voters);
    }
}
