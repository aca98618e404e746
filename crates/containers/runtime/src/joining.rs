//! Takes the results of Tokio's tasks.

use std::panic::resume_unwind;

use tokio::task::JoinError;

/// Returns the result of a task that nobody aborts, and continues its panic.
///
/// Tokio still cancels tasks when the program ends. This then waits until its own task is dropped, too.
pub async fn take_result<T>(joined: Result<T, JoinError>) -> T {
    match joined.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => resume_unwind(panic),
        Err(Err(_)) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn a_cancelled_task_is_no_panic() {
        let task = tokio::spawn(std::future::pending::<()>());
        task.abort();
        let taking = pin!(take_result(task.await));
        assert!(taking.poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
}
