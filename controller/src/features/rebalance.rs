//! Loop that moves tasks to better nodes, if an admin has turned that on. [`Rebalancer`] decides.

pub(crate) mod api;

use std::{
    net::Ipv4Addr,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time::sleep;

use crate::{
    access::audit,
    core::{Core, propose::WriteError},
    features::history::Reported,
    leader::{Feature, LoopResult, Loops, dispatcher::Sessions, offload},
};
use wharf_leader::rebalance::Rebalancer;

const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a decision is this many times as long as the decision, which looks at every task.
const PAUSE_FACTOR: u32 = 20;
/// Name of the caller in the audit log.
const AUDIT_NAME: &str = "rebalancing";

pub(super) struct Hooks;

impl Feature for Hooks {
    fn spawn_loops(&self, loops: &mut Loops, core: &Arc<Core>, sessions: &Arc<Sessions>) {
        loops.spawn(run(core.clone(), sessions.clone()));
    }
}

async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> LoopResult {
    let mut rebalancer = Rebalancer::default();
    let mut pause = INTERVAL;
    loop {
        sleep(pause).await;
        pause = INTERVAL;
        let state = core.published.state();
        let now = core.proposer.now();
        if !rebalancer.is_due(&state, now) {
            continue;
        }
        let started = Instant::now();
        let copy = state.clone();
        let reports = sessions.extension::<Reported>().read_balance_reports();
        // The decision may run on another thread, so the rebalancer is moved there and back. `None` means
        // that it has panicked.
        let decide = move || {
            let command = rebalancer.decide(&copy, &reports, now);
            (rebalancer, command)
        };
        let command;
        (rebalancer, command) = offload::run_decision(&state, decide).await.unwrap_or_else(|| {
            tracing::error!("the rebalancing panicked; starting it again");
            (Rebalancer::default(), None)
        });
        pause = pause.max(started.elapsed() * PAUSE_FACTOR);
        let Some(command) = command else { continue };
        let entry = audit::attribute(command.describe(&state), AUDIT_NAME, Ipv4Addr::UNSPECIFIED.into());
        match core.proposer.propose_audited(/* request */ None, command, Some(Box::new(entry))).await {
            // A rejection means that the state has changed during the decision. The next decision sees that
            // change.
            Ok(_) | Err(WriteError::Rejected(_)) => {}
            // If this controller no longer leads, the other loops notice that.
            Err(error) => tracing::warn!(%error, "cannot start a move of the rebalancing"),
        }
    }
}
