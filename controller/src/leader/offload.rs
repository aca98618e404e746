//! Runs work whose duration grows with the number of the cluster's tasks, such as the choice of nodes, so
//! that it does not block the tokio runtime.
//!
//! "Task" always means a task of a service here, not a tokio task.

use std::{
    num::NonZero,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    thread,
};

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use wharf_replicated::state::State;

/// Largest number of tasks with which a decision runs on the calling thread: the decision then takes a small
/// part of a millisecond, less than passing it to another thread.
const INLINE_TASK_LIMIT: usize = 200;
/// Number of tasks from which a scan of all tasks takes several milliseconds.
const LARGE_STATE_TASKS: usize = 10_000;
/// Number of tasks for each thread that shares a scan of all tasks.
const TASKS_PER_THREAD: usize = 100_000;

/// Runs `decision` on this thread if `state` is small, and otherwise on tokio's pool for blocking work.
/// `state` is only used to estimate the cost. Returns `None` if `decision` panicked.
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

/// Runs a preview on tokio's pool for blocking work. Returns `None` if it panicked. Even in a small cluster,
/// it may simulate thousands of rounds, and one blocked worker can stall all calls and sessions.
pub(crate) async fn run_preview<T: Send + 'static>(
    preview: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    tokio::task::spawn_blocking(preview).await.ok()
}

/// Runs `work`, which may scan every task of `state`, on this thread. If there are many tasks, tokio first
/// moves its other futures from this thread to another thread.
pub(crate) fn run_in_place<T>(state: &State, work: impl FnOnce() -> T) -> T {
    // `block_in_place` panics in a single-threaded runtime.
    let has_other_threads = || Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
    if state.task_count() >= LARGE_STATE_TASKS && has_other_threads() {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Applies `convert` to each item, and returns the results in the order of `items`.
///
/// `task_count` is an upper bound for the number of tasks that all calls of `convert` visit together. If it
/// is large, several threads share the items. That helps because the work mostly waits for memory.
pub(crate) fn map_in_parallel<I: Sync, T: Send>(
    task_count: usize,
    items: &[I],
    convert: impl Fn(&I) -> T + Sync,
) -> Vec<T> {
    /// Only the holder of this lock starts threads, so that concurrent calls do not multiply the number of
    /// threads.
    static PARALLEL_LOCK: Mutex<()> = Mutex::new(());
    let convert_all = &|part: &[I]| Vec::from_iter(part.iter().map(&convert));
    let wanted_threads = (task_count / TASKS_PER_THREAD).min(items.len());
    if wanted_threads <= 1 {
        return convert_all(items);
    }
    let Some(_guard) = PARALLEL_LOCK.try_lock() else { return convert_all(items) };
    let threads = wanted_threads.min(thread::available_parallelism().map_or(1, NonZero::get));
    thread::scope(|scope| {
        let parts = items.chunks(items.len().div_ceil(threads));
        let mut workers = Vec::new();
        for part in parts {
            let spawned = thread::Builder::new().spawn_scoped(scope, move || convert_all(part));
            workers.push((part, spawned));
        }
        let mut results = Vec::new();
        for (part, spawned) in workers {
            let converted = match spawned {
                Ok(worker) => worker.join().unwrap_or_else(|panic| resume_unwind(panic)),
                // The machine allows no further thread, so this thread converts the part.
                Err(_) => convert_all(part),
            };
            results.extend(converted);
        }
        results
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_keep_their_order_and_a_second_caller_gets_no_threads() {
        let items = [1, 2, 3, 4, 5];
        let tasks = 10 * TASKS_PER_THREAD;
        let doubled = map_in_parallel(tasks, &items, |item| {
            let caller = thread::current().id();
            assert_eq!(map_in_parallel(tasks, &items, |_| thread::current().id()), [caller; 5]);
            item * 2
        });
        assert_eq!(doubled, [2, 4, 6, 8, 10]);
    }
}
