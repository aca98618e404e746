//! Runs a container's health check for as long as the container runs.
//!
//! Only results of the check itself count. If this node cannot run a check or does not learn its result, the
//! container's health stays the same, however often this happens. So an overloaded agent does not stop
//! healthy containers.

mod tracker;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use wharf_units::text::clean_output_line;

use parking_lot::Mutex;
use tokio::sync::watch;
use wharf_model::{ContainerHealth, HealthCheck, HealthTest};
use wharf_proto::v1::HealthResult;
use wharf_runtime::api::{ContainerRuntime, ExecOutput, ExecSpec, RuntimeError};

pub use tracker::HealthTracker;

use crate::tasks::task::now_millis;

/// Maximum number of characters of a check's output that are reported.
const MAX_OUTPUT_CHARS: usize = 400;
/// Number of results that are kept, as in Docker.
const MAX_RESULTS: usize = 5;
/// Exit code of a check that was killed because it took too long, as in Docker.
const TIMED_OUT: i32 = -1;

/// Last results of a container's health check, for users.
#[derive(Debug, Clone, Default)]
pub struct HealthLog {
    /// Results, the oldest first.
    pub results: VecDeque<HealthResult>,
    /// Number of failures in a row.
    pub failing_streak: u32,
}

/// Monitors the health of a container.
pub struct HealthMonitor {
    /// Runtime of the container.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// Id of the container, which is also the id of its task.
    pub id: String,
    /// Health check.
    pub check: HealthCheck,
    /// Start time of the container.
    pub started: SystemTime,
    /// Last known health, which a previous agent process may have determined.
    pub health: ContainerHealth,
    /// True if requests or a rollout may be waiting for the container to become healthy. It is then checked
    /// more often at first.
    pub is_awaited: bool,
    /// Notified when the container is paused or resumed.
    pub pauses: watch::Receiver<()>,
    /// Gets the results.
    pub log: Arc<Mutex<HealthLog>>,
}

impl HealthMonitor {
    /// Runs checks until `on_result` returns `Some`, and returns that value. `on_result` is called when the
    /// container becomes healthy, after the first failure while it is starting, and after each check that
    /// leaves it unhealthy. Its second argument is the reason why the check has failed, or empty.
    pub async fn run<T>(mut self, mut on_result: impl FnMut(ContainerHealth, &str) -> Option<T>) -> T {
        let mut tracker = HealthTracker::new(&self.check, self.health);
        if self.is_awaited {
            tracker.check_early();
        }
        // The time is measured with an `Instant`, because the system time may be changed while the container
        // runs.
        let monitoring_since = Instant::now();
        let age_at_start = self.started.elapsed().unwrap_or_default();
        let mut is_first = true;
        loop {
            tokio::time::sleep(tracker.delay(age_at_start + monitoring_since.elapsed())).await;
            let age = age_at_start + monitoring_since.elapsed();
            let previous_health = tracker.health();
            self.pauses.mark_unchanged();
            let started = now_millis();
            let output = match self.run_check().await {
                Ok(output) => output,
                // These errors do not count as results of the check. Other code notices and handles the end
                // of the container, and the health of a paused container is unknown.
                Err(RuntimeError::NotRunning(_) | RuntimeError::NotFound(_) | RuntimeError::Paused(_)) => {
                    continue;
                }
                Err(error) => {
                    tracing::warn!(task = self.id, %error, "cannot determine the result of a health check");
                    continue;
                }
            };
            // A result does not count if the container was paused or resumed during the check.
            if self.pauses.has_changed().unwrap_or(false) {
                continue;
            }
            let failure = describe_failure(&output, self.check.timeout.to_duration());
            let health = tracker.record(age, failure.is_none());
            self.log_result(started, &output, failure.as_deref(), tracker.failures());
            if let Some(reason) = &failure {
                tracing::debug!(task = self.id, reason, "a health check failed");
            }
            let reason = failure.map(|failure| add_hint(&self.check.test, failure)).unwrap_or_default();
            let has_failed_first = !tracker.is_too_early_to_report(age)
                && std::mem::take(&mut is_first)
                && health == ContainerHealth::Starting;
            if (has_failed_first || health != previous_health || health == ContainerHealth::Unhealthy)
                && let Some(result) = on_result(health, &reason)
            {
                return result;
            }
        }
    }

    async fn run_check(&self) -> Result<ExecOutput, RuntimeError> {
        let args = match &self.check.test {
            HealthTest::Exec(words) => words.clone(),
            HealthTest::Shell(line) => vec!["/bin/sh".to_owned(), "-c".to_owned(), line.clone()],
            // Cannot occur: disabled checks are not monitored, and `Image` was replaced with the image's own
            // check.
            HealthTest::Disabled | HealthTest::Image => {
                return Ok(ExecOutput { code: Some(0), output: Vec::new() });
            }
        };
        // Because of `is_read_only`, a check that takes too long can reap its killed child processes before
        // it is killed.
        let command = ExecSpec { is_read_only: true, ..ExecSpec::new(args) };
        self.runtime.exec(&self.id, command, self.check.timeout.to_duration()).await
    }

    /// Adds a result to the log for users.
    fn log_result(&self, started: u64, output: &ExecOutput, failure: Option<&str>, failing_streak: u32) {
        let text = match (output.code, failure) {
            // The check has timed out, so it has no exit code. The description of the failure says that, and
            // contains the output.
            (None, Some(failure)) => failure.to_owned(),
            _ => String::from_utf8_lossy(&output.output).into_owned(),
        };
        let code = output.code.unwrap_or(TIMED_OUT);
        let result = HealthResult { started, ended: now_millis(), code, output: text };
        let mut log = self.log.lock();
        log.failing_streak = failing_streak;
        log.results.push_back(result);
        if log.results.len() > MAX_RESULTS {
            log.results.pop_front();
        }
    }
}

/// Returns why a check has failed, or `None` if it has passed.
fn describe_failure(result: &ExecOutput, timeout: Duration) -> Option<String> {
    let output = format_output(&result.output);
    let timeout = humantime::format_duration(timeout);
    match (result.code, output.is_empty()) {
        (Some(0), _) => None,
        (Some(_), false) => Some(output),
        (Some(code), true) => Some(format!("the check failed with exit code {code}")),
        (None, true) => Some(format!("the check did not end within {timeout}")),
        (None, false) => Some(format!("the check did not end within {timeout}: {output}")),
    }
}

/// Adds a hint to the failure of a check whose connection to `localhost` was refused. Some clients, such as
/// Alpine's `wget`, try only `::1`, and many servers listen only on IPv4.
fn add_hint(test: &HealthTest, failure: String) -> String {
    let names_localhost = match test {
        HealthTest::Exec(words) => words.iter().any(|word| word.contains("localhost")),
        HealthTest::Shell(line) => line.contains("localhost"),
        HealthTest::Disabled | HealthTest::Image => false,
    };
    if names_localhost && failure.to_lowercase().contains("refused") {
        format!("{failure}; localhost can mean ::1, so try 127.0.0.1 in the check")
    } else {
        failure
    }
}

/// Formats output as one line. Only the end of a long output is returned.
pub(crate) fn format_output(output: &[u8]) -> String {
    let line = clean_output_line(&String::from_utf8_lossy(output));
    let skip = line.chars().count().saturating_sub(MAX_OUTPUT_CHARS);
    line.chars().skip(skip).collect()
}
