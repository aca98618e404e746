//! Runs decisions that may take long, such as the choice of nodes for tasks, on a separate thread, so that they do not
//! block other work.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tokio::runtime::{Handle, RuntimeFlavor};
use wharf_cluster::state::State;

/// Largest number of tasks with which a decision runs on the calling thread: the decision then takes a small part of a
/// millisecond, less than passing it to another thread.
const INLINE_TASK_LIMIT: usize = 200;
/// Number of tasks from which a look at all of them takes several milliseconds.
const LARGE_STATE_TASKS: usize = 10_000;

/// Runs `decision`, which works on `state` or a copy of it, on this thread or another one. Returns `None` if it
/// panicked.
pub(crate) async fn run_decision<T: Send + 'static>(
    state: &State,
    decision: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    if state.task_count() <= INLINE_TASK_LIMIT {
        // Unwind safe: a decision that panics is dropped with everything that it modified.
        return catch_unwind(AssertUnwindSafe(decision)).ok();
    }
    tokio::task::spawn_blocking(decision).await.ok()
}

/// Runs work that may look at every task of `state`. If there are many, another thread takes over the other work of this one.
pub(crate) fn run_in_place<T>(state: &State, work: impl FnOnce() -> T) -> T {
    let has_other_threads = || Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
    match state.task_count() >= LARGE_STATE_TASKS && has_other_threads() {
        true => tokio::task::block_in_place(work),
        false => work(),
    }
}
