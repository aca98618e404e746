//! Controls containers on nodes with an older agent, which names outcomes only in the message of its reply,
//! or ignores the field `stop` of a `Kill` request.

use std::time::Duration;

use wharf_proto::v1::{Ended, Kill, StopContainer, interaction::What};

use super::wait_for_exit;
use crate::{
    containers::{container::Container, signal},
    engine::Engine,
    error::ApiError,
};

/// Returns whether the reply of an agent below feature level 9 means `was_running`.
pub(super) fn says_running(ended: &Ended) -> bool {
    ended.message == "running"
}

/// Returns whether the reply of an agent below feature level 9 means `has_exited`.
pub(super) fn says_exited(ended: &Ended) -> bool {
    ended.message == "exited"
}

/// Completes a stop on a node whose older agent has only sent the signal: waits for the grace period, and
/// then kills the program.
pub(super) async fn finish_stop(
    engine: &Engine,
    container: &Container,
    options: &StopContainer,
) -> Result<(), ApiError> {
    let timeout = match options.timeout.map(u64::try_from) {
        None => container.spec().stop_grace_period,
        Some(Ok(timeout)) => timeout,
        // A negative value means that there is no limit.
        Some(Err(_)) => return wait_for_exit(engine, container).await,
    };
    if let Ok(result) =
        tokio::time::timeout(Duration::from_millis(timeout), wait_for_exit(engine, container)).await
    {
        return result;
    }
    engine.act(&container.task.id, What::Kill(Kill { signal: signal::KILL, stop: None })).await?;
    wait_for_exit(engine, container).await
}
