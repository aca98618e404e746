//! Learners, and changes of the members. In a simulation from `Sim::new`, replica 1 is the only member at
//! first. A round advances the time by one tick, and delivers all messages.

use super::{assert_same_commands, is_acknowledged, propose_commands};
use crate::simulation::{Sim, context};
use wharf_controller::raft::{ChangeError, MembershipRequest, Role};

#[test]
fn other_replicas_can_join_a_bootstrapped_one() {
    let mut sim = Sim::with_voters(3);
    let status = sim.status(1);
    assert_eq!((status.voters.as_slice(), status.learners.as_slice()), ([1, 2, 3].as_slice(), [].as_slice()));
    propose_commands(&mut sim, 1, 5);
    assert_eq!(sim.checker.observations().acknowledged.len(), 5);
    assert_same_commands(&sim, &[1, 2, 3]);
    for id in 1..=3 {
        let machine = sim.core(id).unwrap().machine();
        assert_eq!(machine.contexts.keys().copied().collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(machine.contexts[&2], context(2));
    }
}

#[test]
fn a_disconnected_learner_reports_no_leader() {
    let mut sim = Sim::new(1..3);
    sim.run_until("a leader", |sim| sim.leader() == Some(1));
    sim.change_and_wait(&MembershipRequest::AddLearner { id: 2, context: context(2) });
    sim.run_until("the learner to know the leader", |sim| sim.status(2).leader == Some(1));
    sim.isolate(2);
    sim.run_until("the learner to forget the leader", |sim| sim.status(2).leader.is_none());
    sim.reconnect_all();
    sim.run_until("the learner to know the leader again", |sim| sim.status(2).leader == Some(1));
}

#[test]
fn a_learner_does_not_count_for_a_quorum() {
    let mut sim = Sim::new(1..4);
    sim.run_until("a leader", |sim| sim.leader() == Some(1));
    sim.change_and_wait(&MembershipRequest::AddLearner { id: 2, context: context(2) });
    sim.change_and_wait(&MembershipRequest::Promote { id: 2 });
    sim.change_and_wait(&MembershipRequest::AddLearner { id: 3, context: context(3) });
    sim.crash(2);
    let command = sim.propose(1);
    for _ in 0..5 {
        sim.run_round();
    }
    assert!(!is_acknowledged(&sim, &command), "a learner's acknowledgement must not count");
    // Far longer than an election timeout, after which a leader without a quorum steps down.
    for _ in 0..60 {
        sim.run_round();
    }
    assert_eq!(sim.leader(), None, "a learner's heartbeat response must not count");
    assert!(sim.status(3).role == Role::Follower);
}

#[test]
fn invalid_membership_changes_are_rejected() {
    let mut sim = Sim::with_voters(3);
    // Replica 2 already votes, there is no replica 9, and 0 is not a valid id.
    let rejected = [
        MembershipRequest::Promote { id: 2 },
        MembershipRequest::Promote { id: 9 },
        MembershipRequest::Demote { id: 9 },
        MembershipRequest::Remove { id: 9 },
        MembershipRequest::AddLearner { id: 2, context: vec![] },
        MembershipRequest::AddLearner { id: 0, context: vec![] },
    ];
    for request in rejected {
        let answer = sim.change(1, request.clone());
        let answer = answer.lock().unwrap().take();
        assert!(matches!(answer, Some(Err(ChangeError::Refused(_)))), "{request:?}: {answer:?}");
    }
    let answer = sim.change(2, MembershipRequest::Remove { id: 3 });
    let answer = answer.lock().unwrap().take();
    assert!(
        matches!(answer, Some(Err(ChangeError::Propose(_)))),
        "only the leader may change members: {answer:?}"
    );
    // A second change is rejected while the first one is in progress.
    let first = sim.change(1, MembershipRequest::Demote { id: 3 });
    let second = sim.change(1, MembershipRequest::Demote { id: 2 });
    assert_eq!(second.lock().unwrap().take(), Some(Err(ChangeError::InProgress)));
    sim.run_round();
    sim.run_round();
    assert_eq!(first.lock().unwrap().take(), Some(Ok(())));
    assert_eq!((sim.status(2).voters, sim.status(2).learners), (vec![1, 2], vec![3]));
    // The last voter cannot be removed.
    let only = {
        sim.change_and_wait(&MembershipRequest::Remove { id: 3 });
        sim.change_and_wait(&MembershipRequest::Remove { id: 2 });
        sim.change(1, MembershipRequest::Remove { id: 1 })
    };
    let only = only.lock().unwrap().take();
    assert!(matches!(only, Some(Err(ChangeError::Refused(_)))), "{only:?}");
}

#[test]
fn a_leader_transfers_leadership_before_its_removal() {
    let mut sim = Sim::with_voters(3);
    let answer = sim.change(1, MembershipRequest::Remove { id: 1 });
    sim.run_until("another leader", |sim| sim.leader().is_some_and(|leader| leader != 1));
    sim.run_round();
    // Replica 1 replies that it no longer leads, so the request is repeated at the new leader.
    let answer = answer.lock().unwrap().take();
    assert!(matches!(answer, Some(Err(ChangeError::Propose(_)))), "{answer:?}");
    sim.change_and_wait(&MembershipRequest::Remove { id: 1 });
    let leader = sim.leader().unwrap();
    assert_eq!(sim.status(leader).voters, [2, 3]);
    propose_commands(&mut sim, leader, 2);
    assert_same_commands(&sim, &[2, 3]);
}

#[test]
fn a_leader_steps_down_when_its_removal_by_an_earlier_leader_is_committed() {
    let mut sim = Sim::with_voters(3);
    // Replica 1 proposes to remove replica 2, and crashes. The entry reaches the disk of replica 2, but its
    // response is lost. Replica 3 never gets the entry, so only replica 2 can become the next leader.
    let _ = sim.change(1, MembershipRequest::Remove { id: 2 });
    sim.cut(2, 1);
    sim.cut(3, 1);
    sim.cut(1, 3);
    sim.run_until_idle();
    // `usize::MAX`: all pending writes reach the disk before the crash.
    sim.crash_after_writes(1, usize::MAX);
    sim.run_until("replica 2 to lead and be removed", |sim| {
        let status = sim.status(2);
        status.role != Role::Leader && status.is_removed()
    });
    sim.reconnect_all();
    sim.start(1);
    sim.run_until("a leader of the remaining replicas", |sim| sim.leader().is_some_and(|leader| leader != 2));
    let leader = sim.leader().unwrap();
    assert_eq!(sim.status(leader).voters, [1, 3]);
}

#[test]
fn a_restart_keeps_committed_membership_changes() {
    // A cluster grows from one voter to three. Then replica 1 loses all writes that only contained a commit
    // index. If it had applied the changes before the commit index was durable, it would now elect itself
    // alone, while the others elect another leader.
    let mut sim = Sim::new(1..4);
    sim.run_until("a leader", |sim| sim.leader() == Some(1));
    for id in 2..=3 {
        sim.change_and_wait(&MembershipRequest::AddLearner { id, context: context(id) });
        sim.change_and_wait(&MembershipRequest::Promote { id });
    }
    sim.crash(1);
    sim.start(1);
    assert_eq!(sim.status(1).voters, [1, 2, 3]);
}

#[test]
fn a_follower_applies_a_membership_change_although_further_entries_follow() {
    let mut sim = Sim::with_voters(3);
    sim.run_round();
    sim.change(1, MembershipRequest::Demote { id: 3 });
    sim.persist_all(1);
    sim.deliver_all();
    sim.persist_all(2);
    sim.deliver_all();
    // The next entry announces the commit, and is not committed itself.
    sim.propose(1);
    sim.deliver_all();
    sim.persist_all(2);
    let status = sim.status(2);
    assert!(status.commit < status.last_index, "{status:?}");
    assert_eq!(status.voters, [1, 2]);
}
