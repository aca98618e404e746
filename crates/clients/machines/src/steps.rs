//! Runs steps on several machines, and adds advice to their failures.

use crate::failure::{Failure, Result};
use futures::{StreamExt, stream};
use std::time::Duration;

/// Number of machines on which a command works at the same time.
pub(super) const PARALLEL_MACHINES: usize = 16;
/// Longest time until a started program does its work in the cluster.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(90);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs steps at the same time, and returns their results in order. A failure does not interrupt the other
/// steps. Several failures are combined into one.
pub(super) async fn run_all<T>(
    steps: impl IntoIterator<Item = impl Future<Output = Result<T>>>,
) -> Result<Vec<T>> {
    let results: Vec<Result<T>> = stream::iter(steps).buffered(PARALLEL_MACHINES).collect().await;
    let failures: Vec<&str> =
        results.iter().filter_map(|result| Some(result.as_ref().err()?.message.as_str())).collect();
    if failures.len() > 1 {
        // `main` prints "error: " before the first message.
        return Err(Failure::failed(failures.join("\nerror: ")));
    }
    results.into_iter().collect()
}

/// Adds a line with the next step to a failure.
pub(super) fn advise(failure: Failure, advice: &str) -> Failure {
    // A closed standard output ends the process silently, so this failure must keep its empty message.
    if failure.is_broken_pipe() {
        return failure;
    }
    Failure { message: format!("{}\n{advice}", failure.message), ..failure }
}
