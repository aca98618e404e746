//! Compares how many agents can reach each controller, and moves leadership to one that more agents reach.
//!
//! Controllers never connect to agents. Agents that cannot reach the leader connect to the other controllers
//! again and again. The other controllers redirect these agents to the leader, and report them to it. An
//! agent that has a session with the leader connects to no other controller. So the leader compares the
//! number of its sessions with the number of agents that try each other controller. Every transfer gains more
//! agents than it can lose, so leadership does not move back and forth. Times are durations since a fixed
//! moment, which the caller chooses.

use std::time::Duration;

use crate::peers::status::AGENT_RETRY_INTERVAL;

/// Time for which another controller must be reached by more agents before it gets the leadership. Connection
/// attempts are remembered for a shorter time, so agents that have stopped trying do not count.
const MIN_DURATION: Duration = AGENT_RETRY_INTERVAL.saturating_add(Duration::from_secs(1));
/// Shortest time between two transfers of leadership.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(10);

/// Comparison of the agents that reach each controller.
#[derive(Debug)]
pub struct Reachability {
    /// Earliest time of a transfer. It lets agents connect to a new leader, and separates two transfers.
    not_before: Duration,
    /// Time since when more agents reach another controller.
    better_since: Option<Duration>,
}

impl Reachability {
    /// Creates the comparison of a controller that becomes the leader at `now`. `node_timeout` is the time
    /// after which a silent node is down.
    #[must_use]
    pub fn new(now: Duration, node_timeout: Duration) -> Self {
        Reachability { not_before: now + 2 * node_timeout, better_since: None }
    }

    /// Returns the controller that should lead instead of this one, if there is one. `agents_here` is the
    /// number of agents that respond to this controller, and `agents_elsewhere` the number of other agents
    /// that try each other controller, with the id of that controller. Call this about once a second.
    pub fn find_better_leader(
        &mut self,
        now: Duration,
        agents_here: usize,
        agents_elsewhere: &[(u64, usize)],
    ) -> Option<u64> {
        // Of several controllers with the same number, the one with the lowest id is the best.
        let best_other = agents_elsewhere.iter().max_by_key(|(id, agents)| (*agents, std::cmp::Reverse(*id)));
        let is_better = |agents: usize| agents > agents_here && now >= self.not_before;
        let Some((better, _)) = best_other.filter(|(_, agents)| is_better(*agents)) else {
            self.better_since = None;
            return None;
        };
        let better_since = *self.better_since.get_or_insert(now);
        if now < better_since + MIN_DURATION {
            return None;
        }
        self.not_before = now + TRANSFER_INTERVAL;
        self.better_since = None;
        Some(*better)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Returns when leadership moves within a minute, and to which controller, if the numbers stay the same.
    fn first_transfer(agents_here: usize, agents_elsewhere: &[(u64, usize)]) -> Option<(Duration, u64)> {
        let mut reachability = Reachability::new(second(0), second(5));
        (0..60)
            .map(second)
            .find_map(|now| Some((now, reachability.find_better_leader(now, agents_here, agents_elsewhere)?)))
    }

    #[test]
    fn leadership_moves_to_the_controller_that_more_agents_reach() {
        // A new leader compares nothing for 10 s (twice the node timeout). Then more agents must reach the
        // other controller for 21 s (`MIN_DURATION`).
        assert_eq!(first_transfer(0, &[(2, 1)]), Some((second(31), 2)));
        assert_eq!(first_transfer(3, &[(2, 4), (3, 7)]), Some((second(31), 3)));
        assert_eq!(first_transfer(0, &[(2, 5), (3, 5)]), Some((second(31), 2)));
    }

    #[test]
    fn leadership_stays_when_no_other_controller_is_reached_by_more() {
        assert_eq!(first_transfer(0, &[]), None);
        assert_eq!(first_transfer(0, &[(2, 0), (3, 0)]), None);
        assert_eq!(first_transfer(5, &[(2, 5)]), None);
        assert_eq!(first_transfer(90, &[(2, 10), (3, 10)]), None);
    }

    #[test]
    fn agents_that_are_still_connecting_do_not_move_leadership() {
        let mut reachability = Reachability::new(second(0), second(5));
        for now in 0..100 {
            // Every few seconds many agents connect elsewhere, and then reach the leader.
            let connecting = if now % 4 < 2 { 10 } else { 0 };
            assert_eq!(reachability.find_better_leader(second(now), 5, &[(2, connecting)]), None);
        }
    }

    #[test]
    fn a_failed_transfer_is_repeated_after_an_interval() {
        let mut reachability = Reachability::new(second(0), second(5));
        let attempts: Vec<u64> = (0..100)
            .filter(|now| reachability.find_better_leader(second(*now), 0, &[(2, 3)]).is_some())
            .collect();
        // 10 s without comparisons (`TRANSFER_INTERVAL`) and 21 s (`MIN_DURATION`) before each attempt.
        assert_eq!(attempts, [31, 62, 93]);
    }
}
