//! Runs a container's hooks: `post_start` after its start, and `pre_stop` before its stop.

use std::time::{Duration, Instant};

use anyhow::Context;
use wharf_model::TaskState;
use wharf_runtime::api::Started;

use crate::error::format_error;
use crate::tasks::hooks;
use crate::tasks::next_step::ObservedContainer;
use crate::tasks::task::{Status, now, to_timestamp};
use crate::worker::prepared::StopHooks;
use crate::worker::runner::Runner;
use crate::worker::{FailureCause, PreparedContainer};

/// Time for all `post_start` hooks of a container together.
const START_HOOKS_TIMEOUT: Duration = Duration::from_secs(600);

impl Runner {
    /// Runs the `post_start` hooks that have not run yet. Returns true if the caller can go on to monitor the
    /// container.
    ///
    /// Returns false if the task is told to stop, or if a hook fails. After a failure, the container is
    /// stopped, and the task fails.
    pub(super) async fn run_post_start_hooks(&mut self, started: &Started) -> bool {
        // Without the record of the prepared container, its hooks are unknown.
        let Some(prepared) = &self.prepared else { return true };
        let directory = self.worker.components.node_config.task_dir(self.id);
        // After a restart of the agent, the hooks that have ended before are not repeated.
        let mut finished = prepared.finished_post_start_hooks(&directory);
        let post_start = prepared.hooks.post_start.get(finished..).unwrap_or_default().to_vec();
        if post_start.is_empty() {
            return true;
        }
        let runtime = self.worker.components.runtime.clone();
        let id = self.id.to_string();
        let ports = prepared.ports.clone();
        let addresses = prepared.addresses.clone();
        self.report(Status {
            at: to_timestamp(started.started_at),
            pid: u32::try_from(started.pid).ok(),
            ports,
            addresses,
            ..Status::new(TaskState::Starting, "running its post_start hooks")
        });
        let mut assignment = self.assignment.clone();
        let record_progress = || {
            finished += 1;
            PreparedContainer::record_post_start_hooks(&directory, finished)
                .context("cannot record that a post_start hook has run")
        };
        let result = tokio::select! {
            result = hooks::run(&runtime, &id, "post_start", &post_start, START_HOOKS_TIMEOUT, record_progress) => result,
            // The caller handles the container's end.
            _ = runtime.wait(&id) => return true,
            () = Self::wait_until_stopping(&mut assignment) => return false,
        };
        if let Err(error) = result {
            // The container may have ended, and the hook with it.
            self.update_container_state().await;
            if self.observed.container == ObservedContainer::Running {
                let reason = format_error(&error);
                tracing::warn!(task = %self.id, reason, "stopping a container whose hook failed");
                self.set_failure(reason, FailureCause::of(&error));
                self.stop().await;
            }
            return false;
        }
        true
    }

    /// Runs the `pre_stop` hooks within the container's grace period. Returns the time that they took,
    /// including what an earlier agent process has spent on them.
    pub(in crate::worker) async fn run_pre_stop_hooks(&mut self) -> Duration {
        let Some(prepared) = self.prepared.as_ref().filter(|prepared| !prepared.hooks.pre_stop.is_empty())
        else {
            return Duration::ZERO;
        };
        let directory = self.worker.components.node_config.task_dir(self.id);
        let mut progress = StopHooks::load(&directory).unwrap_or(StopHooks { started: now(), finished: 0 });
        let spent_earlier = now().duration_since(progress.started);
        let start = Instant::now();
        let save_progress = |progress: StopHooks| {
            // A failure only means that the next agent process repeats the hooks.
            if let Err(error) = progress.save(&directory) {
                tracing::warn!(%error, "cannot record the progress of pre_stop hooks");
            }
        };
        save_progress(progress);
        let runtime = self.worker.components.runtime.clone();
        let id = self.id.to_string();
        let timeout = self.stop_settings().1.saturating_sub(spent_earlier);
        let remaining = prepared.hooks.pre_stop.get(progress.finished..).unwrap_or_default();
        let on_success = || {
            progress.finished += 1;
            save_progress(progress);
            Ok(())
        };
        let result = tokio::select! {
            result = hooks::run(&runtime, &id, "pre_stop", remaining, timeout, on_success) => result,
            // The container has ended by itself.
            _ = runtime.wait(&id) => Ok(()),
        };
        if let Err(error) = result {
            let reason = format_error(&error);
            tracing::warn!(task = %self.id, reason, "a hook failed; stopping the container anyway");
            // The task's final status shows this message.
            self.end_message = reason;
        }
        spent_earlier + start.elapsed()
    }
}
