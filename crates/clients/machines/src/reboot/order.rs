//! Decides in which order machines reboot, and whether the controllers can spare one. It has no side effects.
//!
//! The *writer* of a volume is the node whose tasks use it. Its drain hands the volume over to the *standby*,
//! and the two swap their roles. So a volume changes its node only once if its standby reboots first.

use crate::{checks::MAX_BEHIND, members::Members};
use std::collections::BTreeSet;
use wharf_proto::v1::Controller;

/// Machine that is to reboot.
pub(super) struct Candidate<'a> {
    /// Name of its node.
    pub(super) node: Option<&'a str>,
    /// True if an earlier command has stopped at it.
    pub(super) is_unfinished: bool,
    /// Position by its controller and its health; lower comes first.
    pub(super) rank: u8,
}

/// Volume with the names of its two nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pair {
    pub(super) volume: String,
    pub(super) writer: String,
    pub(super) standby: String,
}

/// Place of a machine in the order.
#[derive(Debug)]
pub(super) struct Turn {
    /// Index of the candidate.
    pub(super) index: usize,
    /// Volumes that it hands over to their standbys.
    pub(super) handovers: Vec<Pair>,
}

/// Returns the turns of all candidates.
///
/// An unfinished machine comes first, so that no two are away together. Then each writer waits for its
/// standbys. If machines are each other's standbys, the one with the fewest such volumes begins, and these
/// change their node twice. The rank decides the rest.
pub(super) fn choose_order(candidates: &[Candidate<'_>], mut pairs: Vec<Pair>) -> Vec<Turn> {
    let mut waiting = BTreeSet::from_iter(0..candidates.len());
    let mut turns = Vec::new();
    loop {
        let nodes = BTreeSet::from_iter(waiting.iter().filter_map(|index| candidates[*index].node));
        let is_early = |pair: &&Pair| nodes.contains(&*pair.writer) && nodes.contains(&*pair.standby);
        let early = Vec::from_iter(pairs.iter().filter(is_early));
        let next = waiting.iter().copied().min_by_key(|index| {
            let Candidate { node, is_unfinished, rank } = candidates[*index];
            let awaited = node.map_or(0, |node| count_awaited_nodes(node, &early));
            let volumes = early.iter().filter(|pair| Some(pair.writer.as_str()) == node).count();
            (!is_unfinished, awaited, volumes, rank)
        });
        let Some(index) = next else { return turns };
        waiting.remove(&index);
        let mut handovers = Vec::new();
        for pair in pairs.iter_mut().filter(|pair| Some(pair.writer.as_str()) == candidates[index].node) {
            handovers.push(pair.clone());
            std::mem::swap(&mut pair.writer, &mut pair.standby);
        }
        turns.push(Turn { index, handovers });
    }
}

/// Counts the nodes that should precede `node`: its standbys, their standbys, and so on. A node in a cycle
/// has fewer of them than a node that only waits for that cycle.
fn count_awaited_nodes(node: &str, pairs: &[&Pair]) -> usize {
    let mut found = BTreeSet::from([node]);
    let mut open = vec![node];
    while let Some(writer) = open.pop() {
        for pair in pairs.iter().filter(|pair| pair.writer == writer) {
            if found.insert(pair.standby.as_str()) {
                open.push(pair.standby.as_str());
            }
        }
    }
    found.len() - 1
}

fn list_other_voters<'a>(members: &'a Members, own: &Controller) -> Vec<&'a Controller> {
    members.controllers.iter().filter(|other| other.id != own.id && other.role != "learner").collect()
}

fn can_vote(controller: &Controller) -> bool {
    controller.reachable && controller.behind <= MAX_BEHIND
}

/// Returns whether the cluster has too few voters for a majority without this controller.
pub(super) fn is_indispensable(members: &Members, own: &Controller) -> bool {
    list_other_voters(members, own).len() <= members.count_voters() / 2
}

/// Returns why the other controllers would have no majority during the reboot of this one. With fewer than
/// three voters they never have one, so then the other voter only has to be healthy.
pub(super) fn find_quorum_risk(members: &Members, own: &Controller) -> Option<String> {
    let others = list_other_voters(members, own);
    let needed = (members.count_voters() / 2 + 1).min(others.len());
    let absent = Vec::from_iter(others.iter().filter(|other| !can_vote(other)).map(|other| &*other.name));
    (others.len() - absent.len() < needed).then(|| {
        format!(
            "without controller {}, the cluster has no majority, because these are unreachable or behind: {}",
            own.name,
            absent.join(", ")
        )
    })
}

/// Returns the controller that takes over if `own` leads. It prefers one whose id is not in `waiting`, so
/// that the leadership changes only once.
pub(super) fn choose_leader<'a>(
    members: &'a Members,
    own: &Controller,
    waiting: &BTreeSet<String>,
) -> Option<&'a Controller> {
    if own.role != "leader" {
        return None;
    }
    let able = list_other_voters(members, own).into_iter().filter(|other| can_vote(other));
    able.min_by_key(|other| (waiting.contains(&other.id), !other.message.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the order of machines whose names are single letters, and the number of handovers. `machines`
    /// has them by rank, and each of `pairs` has a writer and its standby.
    fn plan(machines: &str, unfinished: &str, pairs: &[&str]) -> (String, usize) {
        let create_candidate = |index: usize| {
            let name = &machines[index..=index];
            Candidate { node: Some(name), is_unfinished: name == unfinished, rank: index as u8 }
        };
        // The order of the list must not matter.
        let candidates = Vec::from_iter((0..machines.len()).rev().map(create_candidate));
        let pairs = pairs.iter().map(|pair| Pair {
            volume: (*pair).to_owned(),
            writer: pair[..1].to_owned(),
            standby: pair[1..].to_owned(),
        });
        let turns = choose_order(&candidates, pairs.collect());
        let order = turns.iter().filter_map(|turn| candidates[turn.index].node).collect();
        (order, turns.iter().map(|turn| turn.handovers.len()).sum())
    }

    #[test]
    fn a_volume_changes_its_node_once_to_a_machine_that_is_done() {
        assert_eq!(plan("abc", "", &[]), ("abc".to_owned(), 0));
        for pair in ["ab", "ac", "ba", "bc", "ca", "cb"] {
            let (order, handovers) = plan("abc", "", &[pair]);
            assert!(order.find(&pair[1..]) < order.find(&pair[..1]) && handovers == 1, "{pair}: {order}");
        }
        assert_eq!(plan("abc", "", &["ab", "bc"]), ("cba".to_owned(), 2));
        assert_eq!(plan("ab", "", &["ax", "xb"]), ("ab".to_owned(), 1), "x does not reboot");
    }

    #[test]
    fn only_the_fewest_volumes_of_a_cycle_change_their_node_twice() {
        assert_eq!(plan("ab", "", &["ab", "ab", "ba"]), ("ba".to_owned(), 4));
        assert_eq!(plan("abc", "", &["ab", "bc", "cb"]), ("bac".to_owned(), 4), "a only waits for the cycle");
    }

    #[test]
    fn an_unfinished_machine_comes_first() {
        assert_eq!(plan("abc", "c", &["ab"]), ("cba".to_owned(), 1));
    }

    #[test]
    fn only_a_lost_majority_holds_a_reboot() {
        let is_held = |machines: usize, lost: &[usize]| {
            let mut members = Members::example(machines);
            lost.iter().for_each(|index| members.controllers[*index].reachable = false);
            find_quorum_risk(&members, &members.controllers[1 % machines]).is_some()
        };
        assert!(!is_held(1, &[]) && !is_held(2, &[]) && !is_held(3, &[]));
        assert!(is_held(3, &[2]) && is_held(5, &[2, 3]));
        assert!(!is_held(3, &[1]), "its own controller may need the reboot");
        assert!(!is_held(5, &[2]));
        for (machines, expected) in [(1, true), (2, true), (3, false)] {
            let members = Members::example(machines);
            assert_eq!(is_indispensable(&members, &members.controllers[0]), expected);
        }
    }

    #[test]
    fn the_leader_hands_over_to_a_healthy_controller_that_is_done() {
        let mut members = Members::example(5);
        members.controllers[1].reachable = false;
        let waiting = BTreeSet::from(["c3".to_owned()]);
        let choose = |index: usize| choose_leader(&members, &members.controllers[index], &waiting);
        assert_eq!(choose(0).map(|next| next.id.as_str()), Some("c4"));
        assert!(choose(2).is_none(), "a follower hands nothing over");
    }
}
