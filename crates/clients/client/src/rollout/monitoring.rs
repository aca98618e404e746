//! Follows the controller's verdict on new tasks that no release waits for, as after scaling.

use super::{ServiceStatus, StateBeforeChange};
use std::time::Duration;
use tokio::time::Instant;
use wharf_proto::v1::Service;

/// Longest time between two questions to the controller.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// Remembers when to ask the controller again, because no watch reports the end of a monitoring period.
#[derive(Default)]
pub(super) struct Monitoring {
    /// Time of the next question. Later updates must not postpone it.
    due: Option<Instant>,
    /// Longest time that the verdicts of the present check have left.
    longest: Option<Duration>,
}

impl Monitoring {
    /// Returns the status of a service whose tasks all run.
    pub(super) fn judge(&mut self, before: &StateBeforeChange, service: &Service) -> ServiceStatus {
        let Some(verdict) = &service.verdict else { return ServiceStatus::Done };
        // If the newest task ran before the command, the command has started none.
        if verdict.monitor_left == 0 || before.running.contains(&verdict.monitored_task) {
            return ServiceStatus::Done;
        }
        self.longest = self.longest.max(Some(Duration::from_millis(verdict.monitor_left).min(MAX_PAUSE)));
        ServiceStatus::Pending("monitoring new tasks".to_owned())
    }

    /// Returns the time at which the services have to be read again, even if no watch reports a change.
    pub(super) fn find_next_question(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let left = self.longest.take();
        self.due = left.map(|left| self.due.unwrap_or(now + left));
        self.due
    }

    /// Records that the time of [`Monitoring::find_next_question`] has come. Returns whether a verdict is
    /// due.
    pub(super) fn take_question(&mut self) -> bool {
        self.due.take().is_some()
    }
}
