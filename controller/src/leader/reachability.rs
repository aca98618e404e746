//! Transfers leadership to a controller that more agents can reach. An agent that cannot reach the leader
//! tries the other controllers again and again. They redirect it to the leader, and report that (see
//! `peers/status.rs`).

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::{LoopResult, decide::Reachability, dispatcher::Sessions};
use crate::core::Core;
use wharf_model::ids::ControllerId;

/// Interval between comparisons.
const INTERVAL: Duration = Duration::from_secs(1);

/// Compares the controllers once a second, until this loop is cancelled at the end of the term.
pub(super) async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> LoopResult {
    // `reachability` measures time from `started`, so its clock starts at zero.
    let started = Instant::now();
    let node_timeout = core.timings.node_timeout(core.published.state().nodes().count());
    let mut reachability = Reachability::new(Duration::ZERO, node_timeout);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let redirected_agents = core.peer_statuses.redirected_agents(Instant::now());
        if redirected_agents.is_empty() {
            // Another controller has to be better for some time without a break. No agent tries another
            // controller now, so this call reports that no controller is better, which resets that time.
            reachability.find_better_leader(started.elapsed(), 0, &[]);
            continue;
        }
        let counts = sessions.compare_reachability(&redirected_agents);
        let agents_here = counts.agents_here;
        let agents_elsewhere = counts.agents_elsewhere;
        let Some(to) = reachability.find_better_leader(started.elapsed(), agents_here, &agents_elsewhere)
        else {
            continue;
        };
        let agents_there = agents_elsewhere
            .iter()
            .find(|(controller, _)| *controller == to)
            .map_or(0, |(_, agents)| *agents);
        let id = ControllerId(to);
        tracing::warn!(
            controller = %id, agents_here, agents_there,
            "more agents reach another controller than this one: transferring leadership to it; check this machine's network"
        );
        // Record this before the transfer, because the transfer ends this loop.
        core.peer_statuses.record_leadership_transfer(Instant::now());
        if let Err(error) = core.raft.transfer_leader(to).await {
            tracing::warn!(controller = %id, %error, "cannot transfer leadership");
        }
    }
}
