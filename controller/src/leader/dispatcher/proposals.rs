//! Proposes the commands of the dispatcher, which is the part of the leader that exchanges messages with the
//! agents, and reports to it when they are applied.

use std::sync::Arc;

use futures::{StreamExt, stream::FuturesUnordered};

use super::{
    super::{LoopResult, decide::dispatcher::ProposalKind},
    sessions::Sessions,
};

/// Runs until a proposal fails, because this controller is no longer the leader or is stopping.
pub(super) async fn run(sessions: Arc<Sessions>) -> LoopResult {
    // Proposals that are not applied yet. Each future returns the kind of its proposal.
    let mut pending = FuturesUnordered::new();
    loop {
        let (proposals, deadline) = sessions.with_dispatcher(|dispatcher, state, now| {
            // Looks at the TCP connections of agents whose heartbeat is late. This comes first, because it
            // decides which nodes the proposals declare down.
            dispatcher.check_late_nodes(now, |key| sessions.read_connection(key));
            (dispatcher.take_proposals(state, now), dispatcher.next_deadline())
        });
        for proposal in proposals {
            let proposer = &sessions.core.proposer;
            pending
                .push(async move { proposer.propose_all(proposal.commands).await.map(|()| proposal.kind) });
        }
        tokio::select! {
            () = sessions.commands_due.notified() => {}
            Some(applied) = pending.next() => {
                let kind = applied?;
                sessions.with_dispatcher(|dispatcher, _, _| dispatcher.mark_applied(kind));
                if kind == ProposalKind::Reports {
                    // The dispatcher's queue of task reports is bounded, and has more capacity now. Wake the
                    // sessions that wait for it in `wait_for_capacity`.
                    sessions.reports_applied.notify_waiters();
                }
            }
            // At this time, the dispatcher checks for silent nodes, which it may declare down.
            () = tokio::time::sleep_until(sessions.to_instant(deadline)) => {}
        }
    }
}
