//! Checks of the responses to clients: reads are linearizable, and acknowledged commands are in the log.

use super::{Check, Checked, ExpectedHistory, ensure};
use wharf_model::ids::RequestId;
use wharf_replicated::state::{Rejection, Reply};

/// Responses that clients have received.
#[derive(Debug, Default)]
pub struct Responses {
    /// Highest log index that a client has seen in a response.
    max_seen_index: u64,
    /// Number of acknowledged writes.
    pub writes: u64,
    /// Number of completed reads.
    pub reads: u64,
}

impl Responses {
    /// Returns the index that a read must reflect if it starts now.
    #[must_use]
    pub fn min_read_index(&self) -> u64 {
        self.max_seen_index
    }

    /// Checks the acknowledgement of a request.
    ///
    /// # Errors
    /// If the log does not contain the request with this result.
    pub fn check_committed(
        &mut self,
        history: &mut ExpectedHistory,
        request: RequestId,
        index: u64,
        reply: Reply,
    ) -> Checked {
        let logged = history.outcome_of(request);
        // A repeated request has the result of its first execution.
        let is_equal = logged.is_some_and(|(first, outcome)| *first <= index && *outcome == Ok(reply));
        ensure(is_equal, Check::AcknowledgedLost, || {
            format!("{request:?} is acknowledged with {reply:?} at {index}, but the log has {logged:?}")
        })?;
        history.acknowledge(index);
        self.max_seen_index = self.max_seen_index.max(index);
        self.writes += 1;
        Ok(())
    }

    /// Checks the rejection of a request.
    ///
    /// # Errors
    /// If the log does not contain this rejection.
    pub fn check_rejected(
        &mut self,
        history: &ExpectedHistory,
        request: RequestId,
        rejection: &Rejection,
    ) -> Checked {
        let logged = history.outcome_of(request);
        let is_equal = logged.is_some_and(|(_, outcome)| outcome.as_ref() == Err(rejection));
        ensure(is_equal, Check::AcknowledgedLost, || {
            format!("{request:?} is rejected with {rejection}, but the log has {logged:?}")
        })
    }

    /// Checks the result of a read. `min_index` is the highest index that a client had seen when the read
    /// started.
    ///
    /// # Errors
    /// If the read misses an acknowledged write or has a wrong version.
    pub fn check_read(
        &mut self,
        history: &ExpectedHistory,
        min_index: u64,
        stack: &str,
        index: u64,
        version: u64,
    ) -> Checked {
        ensure(index >= min_index, Check::StaleRead, || {
            format!(
                "a read of stack {stack} reflects index {index}, but index {min_index} was known when it started"
            )
        })?;
        let expected = history.state_at(index).and_then(|state| state.stack(stack));
        let expected = expected.map_or(0, |stack| stack.version);
        ensure(expected == version, Check::StaleRead, || {
            format!("stack {stack} has version {version} in a read at index {index}, not {expected}")
        })?;
        self.max_seen_index = self.max_seen_index.max(index);
        self.reads += 1;
        Ok(())
    }
}
