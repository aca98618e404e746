//! Starts the container of a service's task or of a task of `wharf run`, which ends when its program exits.
//! [`crate::worker::standalone::start_program`] starts standalone containers.

use wharf_runtime::api::CreateError;

use crate::tasks::data::Moment;
use crate::tasks::next_step::{ObservedContainer, Step};
use crate::tasks::task::TaskAssignment;
use crate::worker::PreparedContainer;
use crate::worker::ordering::permit::run_with_permit;
use crate::worker::preparation_failure::PreparationFailure;
use crate::worker::runner::Runner;
use crate::worker::storage::data_check::DataWait;

impl Runner {
    /// Starts the prepared container, and waits until it runs. Returns early if the task should stop. If the
    /// start fails, the task ends, and the controllers decide whether another task replaces it.
    pub(in crate::worker) async fn start(&mut self, task: &TaskAssignment) {
        // With `exec_in`, the task is only a command in the container of another service.
        if let Ok(spec) = &task.container
            && let Some(service) = &spec.exec_in
        {
            return self.start_command(task, spec, service).await;
        }
        if self.prepared.is_none() {
            // The preparation was postponed until the start, or its record is lost. So the runner's next step
            // is to prepare the task.
            self.observed.is_prepared = false;
            return;
        }
        if !Box::pin(self.wait_for_dependencies()).await {
            return;
        }
        // Waits for an earlier task of the slot, which may still write to the same volumes. A task that ends
        // without having started releases the slot when it is cleaned up.
        if !self.claim_slot(task).await {
            return;
        }
        // The task may have been prepared long ago.
        let has_new_mounts = match Box::pin(self.wait_for_data()).await {
            DataWait::Present => self.inherit_image_directories().await,
            DataWait::Returned => {
                let discarded = PreparedContainer::discard(&self.worker.task_dir(self.id));
                discarded.map(|()| true).map_err(anyhow::Error::from)
            }
            DataWait::GivenUp => return,
        };
        match has_new_mounts {
            Ok(false) => {}
            Ok(true) => {
                self.prepared = None;
                self.observed.is_prepared = false;
                return;
            }
            Err(error) => return self.report_failure(PreparationFailure::temporary(error)).await,
        }
        // Namespaces of other tasks that the container uses. They stay open until it has joined them.
        let _namespaces = match self.join_namespaces(task).await {
            Some(Ok(namespaces)) => namespaces,
            Some(Err(reason)) => return self.report_failure(PreparationFailure::temporary(reason)).await,
            None => return,
        };
        if let Err(error) = Box::pin(self.hold_clients_back()).await {
            return self.report_failure(PreparationFailure::temporary(error)).await;
        }
        // The steps of `pre_start` may write too.
        Box::pin(self.examine_data(Moment::Start)).await;
        if !Box::pin(self.run_pre_start(task)).await || !self.announce_fixed_address().await {
            return;
        }
        let worker = self.worker.clone();
        let _passage = Box::pin(run_with_permit(&mut self.permit, worker.pass_start_gate(task))).await;
        // Waiting for the other tasks may have taken long, and the machine may be shutting down by now.
        self.block_during_shutdown(Step::Start).await;
        let Some(request) = self.prepared.as_ref().map(PreparedContainer::create_request) else { return };
        // Such a task is accepted on a full disk, but a restarted agent must know each container.
        if task.may_free_disk()
            && let Err(error) = worker.components.store.flush().await
        {
            return self.report_failure(PreparationFailure::temporary(error)).await;
        }
        if let Err(error) = self.claim_database(task) {
            return self.report_failure(PreparationFailure::temporary(error)).await;
        }
        // A task that may start only once stores its start first.
        if !self.record_single_start(task).await {
            return;
        }
        let runtime = self.worker.components.runtime.clone();
        // From here on, the program may run, and write to its volumes. If the start certainly fails, both
        // marks are taken back below.
        let new_volumes = self.worker.volume_users.mark_used(self.id);
        let had_never_started = std::mem::take(&mut self.never_started);
        // The permit limits how many tasks start at the same time.
        match run_with_permit(&mut self.permit, runtime.create(request)).await {
            Ok(started) => {
                self.started = Some(started);
                self.observed.container = ObservedContainer::Running;
                self.worker.discard_earlier_files(task);
            }
            // An earlier agent ended before it learned the result of its attempt. A container that has
            // started is taken over. A failed attempt is repeated, because the agent's end may have caused
            // the failure.
            Err(CreateError::Exists(_)) => {
                self.update_container_state().await;
                if self.observed.container == ObservedContainer::None {
                    self.remove_failed_container("an earlier attempt to start it failed").await;
                    self.wait_before_retry().await;
                }
            }
            Err(error) => {
                tracing::warn!(task = %self.id, name = task.name, %error, "cannot start a container");
                self.remove_failed_container(&error.to_string()).await;
                self.worker.volume_users.mark_unused(&new_volumes);
                let is_permanent =
                    matches!(error, CreateError::Invalid(_) | CreateError::UnknownRuntime { .. });
                // After an error of the connection to the shim, the program may have run for a moment.
                self.never_started = had_never_started && !matches!(error, CreateError::Io { .. });
                self.report_failure(PreparationFailure::new(is_permanent, error)).await;
            }
        }
    }

    /// Removes what is left of a container that did not start, its processes first.
    async fn remove_failed_container(&mut self, failure: &str) {
        let runtime = self.worker.components.runtime.clone();
        let id = self.id.to_string();
        while let Err(error) = runtime.delete(&id).await {
            tracing::warn!(task = %self.id, %error, "cannot remove a container that did not start; retrying");
            self.set_message(format!("{failure}; cannot remove the rest of the container: {error}"));
            self.wait_before_retry().await;
        }
        self.worker.release_slot(self.id);
    }
}
