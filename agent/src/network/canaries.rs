//! Gives canaries their share of the connections to virtual IPs and published ports. A canary is a task of a
//! rollout's new template that receives only a percentage of the traffic.
//!
//! Connections are distributed round-robin over a list of targets, called a round. So a share is implemented
//! by repeating the ordinary tasks in the list and inserting canaries between them: with 25 percent, the list
//! begins `a b a CANARY b a b CANARY`. This module does no I/O.

use wharf_model::ids::TaskId;

use super::path_fault::PathFault;
use super::view::{ClusterView, TaskEndpoint};

/// Minimum number of entries for ordinary tasks in a round with canaries, so that a share of one percent is
/// possible.
const MIN_TURNS: usize = 100;

impl ClusterView {
    /// Returns the canaries that get requests from this node. The view lists canaries among the starting
    /// tasks, apart from the ordinary ones.
    pub(crate) fn canaries(&self) -> impl Iterator<Item = (&TaskId, &TaskEndpoint)> {
        self.starting_tasks.iter().filter(|(_, task)| self.is_usable_canary(task))
    }

    /// Returns whether a starting task is a canary, and no network path from this node to it is broken.
    pub(super) fn is_usable_canary(&self, task: &TaskEndpoint) -> bool {
        let mut networks = task.addresses.keys().filter_map(|vni| self.networks.get(vni));
        task.canary.is_some()
            && !networks.any(|network| self.find_path_fault(network, task.node) == Some(PathFault::Broken))
    }
}

/// Returns a round in which the canaries have at most `percent` of the entries. This also holds for every
/// prefix of the round. Neither list may be empty.
pub(super) fn mix_canaries<T: Copy>(ordinary: &[T], canaries: &[T], percent: usize) -> Vec<T> {
    let mut round = Vec::new();
    let mut canary_turns = 0;
    // The length is a multiple of the number of ordinary tasks, so that all of them get the same share.
    for target in ordinary.iter().cycle().take(MIN_TURNS.next_multiple_of(ordinary.len())) {
        round.push(*target);
        // With one more canary, would their share `canary_turns / round.len()` still be at most `percent`?
        let has_room_for_canary = (canary_turns + 1) * 100 <= percent * (round.len() + 1);
        if has_room_for_canary {
            round.push(canaries[canary_turns % canaries.len()]);
            canary_turns += 1;
        }
    }
    round
}

#[cfg(test)]
mod tests {
    use super::mix_canaries;

    #[test]
    fn canaries_get_almost_their_share_and_never_more() {
        for (ordinary, percent) in [(1, 1), (1, 50), (3, 10), (7, 33), (250, 10)] {
            let round = mix_canaries(&vec![false; ordinary], &[true, true], percent);
            let count = |turns: &[bool]| turns.iter().filter(|is_canary| **is_canary).count();
            assert!((1..=round.len()).all(|turns| count(&round[..turns]) * 100 <= percent * turns));
            assert!((count(&round) + 1) * 100 > percent * round.len(), "{ordinary} tasks, {percent}%");
        }
    }
}
