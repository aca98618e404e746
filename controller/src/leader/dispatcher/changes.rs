//! Passes every change of the cluster's state to the dispatcher, which sends agents the changes of their
//! assignments.

use std::sync::Arc;

use super::{super::LoopResult, sessions::Sessions};
use crate::{
    raft::ProposeError,
    replica::{Change, Changes},
};

/// Largest number of queued changes that are batched with the first change.
const MAX_WAITING_CHANGES: usize = 32;

/// Runs until the replica stops.
pub(super) async fn run(sessions: Arc<Sessions>, mut changes: Changes) -> LoopResult {
    loop {
        let change = changes.next().await.ok_or(ProposeError::Stopped)?;
        // Changes are batched, because each call of `with_dispatcher` notifies all nodes of a changed
        // network. The batch is collected before `with_dispatcher` reads the state, so that the state
        // includes all changes of the batch.
        let waiting = std::iter::from_fn(|| changes.try_next()).take(MAX_WAITING_CHANGES);
        let all: Vec<Change> = std::iter::once(change).chain(waiting).collect();
        sessions.with_dispatcher(|dispatcher, state, _| {
            for change in &all {
                match change {
                    Change::Batch(batch) => {
                        batch.events.iter().for_each(|event| dispatcher.observe(state, event));
                    }
                    // Changes may have been missed.
                    Change::Resync => dispatcher.resync(state),
                }
            }
        });
    }
}
