//! Decides which controllers should be voters, learners or removed from the Raft group. Compares the table of
//! controllers, which is part of the cluster's state and says which members there should be, with the status
//! of the leader's replica.
//!
//! ```text
//!  not a member --Add--> learner --Promote, once it has caught up--> voter
//!       ^                 |   ^                                      |   |
//!       +-----Remove------+   +----------------Demote----------------+   |
//!       +--------------------------------------Remove--------------------+
//! ```
//!
//! A new member begins as a learner, because a voter without the log raises the quorum and cannot help to
//! commit. A voter is demoted or removed only if a majority of the remaining voters is reachable.

use std::collections::BTreeMap;

use crate::{
    peers::transport::PeerInfo,
    raft::{PeerState, RaftStatus, Role},
};
use wharf_model::{Controller, error::Obstacle, ids::ControllerId, level::Level};
use wharf_replicated::state::State;

/// Largest lag, in entries, with which a learner may become a voter.
const MAX_VOTER_LAG: u64 = 256;

/// Change of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupChange {
    /// Add a learner.
    Add(Controller),
    /// Make a learner a voter.
    Promote(ControllerId),
    /// Make a voter a learner.
    Demote(ControllerId),
    /// Remove a member.
    Remove(ControllerId),
}

/// Returns the next change that brings the Raft group closer to the table of controllers, if one is possible
/// now. Members that have to leave come first, then changed votes, then new members. If this leader has to
/// leave or to stop voting, [`RaftCore`](crate::raft::RaftCore) transfers leadership instead, and the next
/// leader makes the change.
#[must_use]
pub fn next_change(state: &State, status: &RaftStatus) -> Option<GroupChange> {
    // Raft allows one change at a time. While there are outgoing voters, it is still finishing a joint
    // change.
    if status.role != Role::Leader || !status.voters_outgoing.is_empty() {
        return None;
    }
    // The table is empty while the cluster is being created. That must not remove all members.
    state.controllers().next()?;
    let controller = |id: &u64| state.controller(ControllerId(*id));
    let members = || status.voters.iter().chain(&status.learners);
    // All other voters count for the majority, even those that have to leave later, because only one member
    // leaves at a time.
    let may_leave = |id: &u64| keeps_majority(status, *id, |_| true);
    let find_removal = || {
        members()
            .find(|id| controller(id).is_none() && may_leave(id))
            .map(|id| GroupChange::Remove(ControllerId(*id)))
    };
    let find_demotion = || {
        let mut voters = status.voters.iter();
        let found =
            voters.find(|id| controller(id).is_some_and(|controller| !controller.votes) && may_leave(id));
        found.map(|id| GroupChange::Demote(ControllerId(*id)))
    };
    let find_promotion = || {
        let mut learners = status.learners.iter();
        let found = learners.find(|id| {
            controller(id).is_some_and(|controller| controller.votes) && is_caught_up(status, **id)
        });
        found.map(|id| GroupChange::Promote(ControllerId(*id)))
    };
    let find_addition = || {
        let mut table = state.controllers();
        table
            .find(|controller| !members().any(|id| *id == controller.id.0))
            .map(|controller| GroupChange::Add(controller.clone()))
    };
    find_removal().or_else(find_demotion).or_else(find_promotion).or_else(find_addition)
}

/// Returns whether the Raft group matches the table, except for learners that have to catch up.
#[must_use]
pub fn matches_table(state: &State, status: &RaftStatus) -> bool {
    let controller = |id: &u64| state.controller(ControllerId(*id));
    let mut voters = status.voters.iter().chain(&status.voters_outgoing);
    voters.all(|id| controller(id).is_some_and(|controller| controller.votes))
        && status.learners.iter().all(|id| controller(id).is_some())
}

/// Returns whether a member has nearly all entries of this leader.
#[must_use]
pub fn is_caught_up(status: &RaftStatus, id: u64) -> bool {
    status.peers.get(&id).is_some_and(|peer| {
        // A member with the complete log counts in any state. After a snapshot, raft-rs keeps it in the state
        // `Probe` until the next entry, which an idle cluster may never write.
        let is_complete = peer.matched >= status.last_index;
        let is_following =
            peer.state == PeerState::Replicate && peer.matched + MAX_VOTER_LAG >= status.last_index;
        peer.active && (is_complete || is_following)
    })
}

/// Returns whether the leader receives messages from a member. Always true for the leader itself.
#[must_use]
pub fn is_reachable(status: &RaftStatus, id: u64) -> bool {
    id == status.id || status.peers.get(&id).is_some_and(|peer| peer.active)
}

/// Returns whether the reachable voters would still be a majority without `leaving`. Counts only voters for
/// which `remains` returns true, because others may be about to leave too.
fn keeps_majority(status: &RaftStatus, leaving: u64, remains: impl Fn(u64) -> bool) -> bool {
    // Removing a learner changes no majority.
    if !status.voters.contains(&leaving) {
        return true;
    }
    let remaining: Vec<u64> =
        status.voters.iter().copied().filter(|id| *id != leaving && remains(*id)).collect();
    let reachable = remaining.iter().filter(|id| is_reachable(status, **id)).count();
    reachable * 2 > remaining.len()
}

/// Checks that the remaining voters keep a majority if `leaving` stops voting.
///
/// # Errors
/// Returns the reason in words if they do not.
pub fn check_can_stop_voting(
    state: &State,
    status: &RaftStatus,
    leaving: &Controller,
) -> Result<(), Obstacle> {
    let id = leaving.id.0;
    let remains =
        |other: u64| state.controller(ControllerId(other)).is_some_and(|controller| controller.votes);
    if keeps_majority(status, id, remains) {
        return Ok(());
    }
    if !status.voters.iter().any(|other| *other != id && remains(*other)) {
        return Err(Obstacle(format!(
            "controller {} is the only voter, and the cluster cannot work without one; join another controller or promote one \
             first (wharf controller promote)",
            leaving.name
        )));
    }
    let name = |id: &u64| {
        state.controller(ControllerId(*id)).map_or_else(String::new, |controller| controller.name.clone())
    };
    let unreachable = status.voters.iter().filter(|other| **other != id && !is_reachable(status, **other));
    Err(Obstacle(format!(
        "without controller {} the reachable voters are not a majority; start {} first \
         (wharf get controllers)",
        leaving.name,
        unreachable.map(name).collect::<Vec<_>>().join(", ")
    )))
}

/// Returns the highest level that every controller in the table or the Raft group supports, or `None` while
/// one of them is not connected.
#[must_use]
pub fn find_common_level(
    state: &State,
    status: &RaftStatus,
    own_level: Level,
    peers: &BTreeMap<u64, PeerInfo>,
) -> Option<Level> {
    let members = status.voters.iter().chain(&status.voters_outgoing).chain(&status.learners).copied();
    let all = members.chain(state.controllers().map(|controller| controller.id.0));
    let level_of = |id: u64| {
        if id == status.id {
            return Some(own_level);
        }
        peers.get(&id).filter(|peer| peer.connected && is_reachable(status, id)).map(|peer| peer.level)
    };
    all.map(level_of).collect::<Option<Vec<Level>>>()?.into_iter().min()
}

/// Returns whether `is_selected` selects more than half of the voters in the table of controllers.
pub(crate) fn is_majority(state: &State, is_selected: impl Fn(ControllerId) -> bool) -> bool {
    let voters = || state.controllers().filter(|controller| controller.votes);
    voters().filter(|voter| is_selected(voter.id)).count() * 2 > voters().count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::test_commands::execute;
    use crate::raft::PeerProgress;
    use wharf_replicated::command::Command;

    /// Creates a table of these controllers; those in `learners` do not vote.
    fn table(ids: &[u64], learners: &[u64]) -> State {
        let mut state = State::default();
        for id in ids {
            execute(
                &mut state,
                Command::SetControllerAddress {
                    controller: ControllerId(*id),
                    name: format!("c{id}"),
                    address: format!("c{id}:7400"),
                },
            );
        }
        for id in learners {
            execute(&mut state, Command::SetControllerVotes { controller: ControllerId(*id), votes: false });
        }
        state
    }

    /// Creates the status of controller 1 as leader; those in `unreachable` are unreachable. The others have
    /// nearly all entries.
    fn group(voters: &[u64], learners: &[u64], unreachable: &[u64]) -> RaftStatus {
        let progress = |id: &u64| PeerProgress {
            matched: 990,
            state: PeerState::Replicate,
            active: !unreachable.contains(id),
        };
        RaftStatus {
            id: 1,
            role: Role::Leader,
            last_index: 1000,
            voters: voters.to_vec(),
            learners: learners.to_vec(),
            peers: voters
                .iter()
                .chain(learners)
                .filter(|id| **id != 1)
                .map(|id| (*id, progress(id)))
                .collect(),
            ..RaftStatus::default()
        }
    }

    #[test]
    fn the_group_follows_the_table() {
        // In each case, the table says how the group should be. Controller 1 leads.
        let two = ControllerId(2);
        assert_eq!(next_change(&table(&[1, 2], &[]), &group(&[1, 2], &[], &[])), None);
        let added = next_change(&table(&[1, 2], &[]), &group(&[1], &[], &[]));
        assert!(matches!(added, Some(GroupChange::Add(controller)) if controller.id == two));
        assert_eq!(
            next_change(&table(&[1, 2], &[]), &group(&[1], &[2], &[])),
            Some(GroupChange::Promote(two))
        );
        assert_eq!(next_change(&table(&[1, 2], &[2]), &group(&[1], &[2], &[])), None);
        assert_eq!(
            next_change(&table(&[1, 2], &[2]), &group(&[1, 2], &[], &[])),
            Some(GroupChange::Demote(two))
        );
        assert_eq!(next_change(&table(&[1], &[]), &group(&[1, 2], &[], &[])), Some(GroupChange::Remove(two)));
        assert_eq!(next_change(&table(&[1], &[]), &group(&[1], &[2], &[2])), Some(GroupChange::Remove(two)));
        // The table is empty while the cluster is being created.
        assert_eq!(next_change(&State::default(), &group(&[1], &[], &[])), None);
        // A learner is not promoted before it has caught up.
        let mut behind = group(&[1], &[2], &[]);
        behind.peers.get_mut(&2).unwrap().matched = 10;
        assert_eq!(next_change(&table(&[1, 2], &[]), &behind), None);
    }

    #[test]
    fn a_learner_with_the_whole_log_becomes_a_voter_without_further_entries() {
        let mut status = group(&[1], &[2], &[]);
        status.peers.get_mut(&2).unwrap().state = PeerState::Probe;
        assert_eq!(next_change(&table(&[1, 2], &[]), &status), None);
        status.peers.get_mut(&2).unwrap().matched = status.last_index;
        let promotion = Some(GroupChange::Promote(ControllerId(2)));
        assert_eq!(next_change(&table(&[1, 2], &[]), &status), promotion);
    }

    #[test]
    fn the_group_keeps_its_majority_whatever_the_table_says() {
        // Controller 3 failed after controller 2 was removed from the table.
        assert_eq!(next_change(&table(&[1, 3], &[]), &group(&[1, 2, 3], &[], &[3])), None);
        // Controllers 2 and 3 have to be removed. The failed one is removed first.
        let status = group(&[1, 2, 3], &[], &[3]);
        assert_eq!(next_change(&table(&[1], &[]), &status), Some(GroupChange::Remove(ControllerId(3))));
    }

    #[test]
    fn a_change_that_would_lose_the_majority_is_rejected() {
        let check = |state: &State, status: &RaftStatus, id| {
            check_can_stop_voting(state, status, state.controller(ControllerId(id)).unwrap())
        };
        // Controllers 1 to 3 vote, and 4 is a learner. Controllers 3 and 4 are unreachable.
        let state = table(&[1, 2, 3, 4], &[4]);
        let status = group(&[1, 2, 3], &[4], &[3, 4]);
        assert_eq!(check(&state, &status, 3), Ok(()));
        assert_eq!(check(&state, &status, 4), Ok(()));
        assert!(check(&state, &status, 2).unwrap_err().0.contains("start c3 first"));
        assert!(check(&state, &status, 1).is_err());
        // A controller that is being demoted does not count among the remaining voters.
        let leaving = table(&[1, 2, 3], &[2, 3]);
        assert!(
            check(&leaving, &group(&[1, 2, 3], &[], &[]), 1).unwrap_err().0.contains("is the only voter")
        );
        assert!(
            check(&table(&[1], &[]), &group(&[1], &[], &[]), 1).unwrap_err().0.contains("is the only voter")
        );
    }

    #[test]
    fn the_common_level_is_the_lowest_that_all_controllers_report() {
        // Each peer is a tuple of id, level, and whether it is connected.
        let peers = |levels: &[(u64, u8, bool)]| -> BTreeMap<u64, PeerInfo> {
            let peer = |(id, level, connected): &(u64, u8, bool)| {
                let address = String::new();
                let version = String::new();
                (*id, PeerInfo { address, version, level: Level(*level), connected: *connected })
            };
            levels.iter().map(peer).collect()
        };
        let state = table(&[1, 2, 3], &[]);
        let status = group(&[1, 2], &[3], &[]);
        // Controller 1 itself supports level 2.
        let level = |peers| find_common_level(&state, &status, Level(2), &peers);
        assert_eq!(level(peers(&[(2, 2, true), (3, 2, true)])), Some(Level(2)));
        assert_eq!(level(peers(&[(2, 3, true), (3, 3, true)])), Some(Level(2)));
        assert_eq!(level(peers(&[(2, 1, true), (3, 2, true)])), Some(Level(1)));
        assert_eq!(level(peers(&[(2, 2, true), (3, 2, false)])), None);
        assert_eq!(level(peers(&[(2, 2, true)])), None);
        // Controller 4 has an id, but is not a member yet.
        let joining = table(&[1, 2, 3, 4], &[]);
        assert_eq!(
            find_common_level(&joining, &status, Level(2), &peers(&[(2, 2, true), (3, 2, true)])),
            None
        );
    }
}
