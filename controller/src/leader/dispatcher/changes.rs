//! Passes every change of the cluster's state to the dispatcher, which is the part of the leader that sends
//! agents the changes of their assignments.

use std::sync::Arc;

use super::{super::LoopResult, sessions::Sessions};
use crate::{
    raft::ProposeError,
    replica::{Change, Changes},
};

/// Largest number of queued changes that are batched with the first change.
const MAX_WAITING_CHANGES: usize = 32;

/// Runs until this controller's Raft state machine stops publishing changes.
pub(super) async fn run(sessions: Arc<Sessions>, mut changes: Changes) -> LoopResult {
    loop {
        let change = changes.next().await.ok_or(ProposeError::Stopped)?;
        // Several changes are handled in one call of `with_dispatcher`, because each call that changes a
        // network notifies all nodes of that network. The changes are collected before `with_dispatcher`
        // reads the state, so that the state includes all of them.
        let waiting = std::iter::from_fn(|| changes.try_next()).take(MAX_WAITING_CHANGES);
        let all: Vec<Change> = std::iter::once(change).chain(waiting).collect();
        sessions.with_dispatcher(|dispatcher, state, _| {
            for change in &all {
                match change {
                    Change::Batch(batch) => {
                        for event in &batch.events {
                            dispatcher.observe(state, event);
                        }
                    }
                    // Changes may have been missed, so the dispatcher sends the agents everything again.
                    Change::Resync => dispatcher.resync(state),
                }
            }
        });
    }
}
