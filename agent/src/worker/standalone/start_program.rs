//! Starts the program of a standalone container (of `docker run` or `docker create`). The container already
//! has its image and root filesystem, and gets its network, ports and files for `/etc` at each start.

use std::path::PathBuf;
use std::time::Duration;

use wharf_model::{ContainerPhase, Exit as TaskExit, TaskState};
use wharf_runtime::api::{CreateError, Started};
use wharf_runtime::checkpoint::Restore;

use crate::tasks::data::Moment;
use crate::tasks::next_step::{ObservedContainer, ProgramGoal, Step};
use crate::tasks::task::{Status, TaskAssignment, now};
use crate::worker::PreparedContainer;
use crate::worker::ordering::permit::run_with_permit;
use crate::worker::preparation_failure::PreparationFailure;
use crate::worker::requests::StartFailure;
use crate::worker::runner::Runner;

impl From<PreparationFailure> for StartFailure {
    fn from(failure: PreparationFailure) -> Self {
        let mut failed = StartFailure::from(failure.error);
        if failure.is_port_taken {
            // Clients of Docker look for these words.
            failed.message.push_str(": port is already allocated");
        }
        failed
    }
}

impl Runner {
    /// Starts the program, after the delay of the restart policy. If that fails, the program stays stopped,
    /// unless the restart policy tries again. Returns without a start if something else happens during the
    /// delay: the runner then decides on the next step again.
    pub(in crate::worker) async fn start_program(&mut self, task: &TaskAssignment) {
        if !self.wait_for_restart().await {
            return;
        }
        // The permit limits how many tasks start at the same time.
        let mut permit = self.worker.start_queue.acquire(&task.service).await;
        self.block_during_shutdown(Step::Start).await;
        // The runtime can start slow kernel work in advance.
        self.worker.components.runtime.prepare_create();
        match run_with_permit(&mut permit, self.try_to_start(task)).await {
            Ok(started) => {
                self.started = Some(started);
                self.observed.container = ObservedContainer::Running;
                self.observed.program = Some(ProgramGoal::Started);
                self.worker.connect_clients(self.id).await;
            }
            Err(failure) => self.handle_failed_start(task, failure).await,
        }
    }

    /// Waits for the delay of the restart policy. Returns false if something else happened first.
    async fn wait_for_restart(&mut self) -> bool {
        let Some(record) = &self.record else { return true };
        // A start by a user has no delay.
        if record.state.phase != ContainerPhase::Restarting || !self.start_waiters.is_empty() {
            return true;
        }
        let since_exit = now().duration_since(record.state.finished.unwrap_or_default());
        let delay = record.restart_delay.saturating_sub(since_exit);
        tokio::select! {
            () = tokio::time::sleep(delay) => true,
            Some(request) = self.requests.recv() => {
                self.handle_request(request).await;
                false
            }
            _ = self.assignment.changed() => false,
        }
    }

    /// Prepares the container, and starts its program.
    async fn try_to_start(&mut self, task: &TaskAssignment) -> Result<Started, StartFailure> {
        let worker = self.worker.clone();
        let checkpoint = self.checkpoint.take();
        let components = &worker.components;
        // `changes` are the settings that a user has changed since the creation (`docker update`).
        let task = match &self.record {
            Some(record) => record.changes.apply(task),
            None => task.clone(),
        };
        let spec = task.container.as_ref().map_err(StartFailure::new)?;
        self.claim_database(&task)?;
        // The containers whose namespaces this one joins must already run. Unlike a service's task, it does
        // not wait for them.
        for service in spec.shared_namespaces.services() {
            let owner = task.namespace_owners.get(service).copied();
            let is_owner_running = owner.is_some_and(|owner| worker.first_process(owner).is_some());
            if !is_owner_running {
                let message = format!("cannot join the namespaces of {service}, because it is not running");
                return Err(StartFailure::new(&message));
            }
        }
        // Its user waits for the result, or its restart policy tries again.
        if let Some(reason) = Box::pin(self.check_data(&task)).await {
            return Err(StartFailure::new(&reason));
        }
        // The network of an earlier start may be left if it could not be released.
        components.network.detach(self.id).await.map_err(|error| StartFailure::new(&error))?;
        let image = worker.load_container_image(self.id, spec).await?;
        let mut prepared = worker.prepare_container(&task, spec, &image).await?;
        // Clients that have attached before the start must get the output from its first byte.
        prepared.container.awaits_client = worker.has_waiting_clients(self.id);
        let saved = prepared.save(&components.node_config.task_dir(self.id));
        saved.map_err(|error| StartFailure::new(&format!("cannot store what was prepared: {error}")))?;
        self.prepared = Some(prepared);
        Box::pin(self.examine_data(Moment::Start)).await;
        // The namespaces stay open until the container has joined them.
        let _namespaces = match self.join_namespaces(&task).await {
            Some(joined) => joined?,
            None => return Err(StartFailure::new("the container is being removed")),
        };
        self.create_or_restore(checkpoint).await
    }

    /// Lets the runtime start the prepared container, or restore it from the directory `checkpoint`.
    async fn create_or_restore(&mut self, checkpoint: Option<PathBuf>) -> Result<Started, StartFailure> {
        let worker = self.worker.clone();
        let components = &worker.components;
        let Some(request) = self.prepared.as_ref().map(PreparedContainer::create_request) else {
            return Err(StartFailure::new("the container was not prepared"));
        };
        if let Some(directory) = checkpoint {
            self.delete_container().await;
            let checkpoints = worker.checkpoints()?;
            let restored = checkpoints.restore(request, Restore { directory, moved: None }).await;
            return restored.map_err(|error| StartFailure::from(&error));
        }
        let mut created = components.runtime.create(request.clone()).await;
        if matches!(created, Err(CreateError::Exists(_))) {
            // An agent that was killed has left the container of an earlier start.
            self.delete_container().await;
            created = components.runtime.create(request).await;
        }
        created.map_err(|error| StartFailure::from(&error))
    }

    /// Releases what a failed start has left, and reports the failure.
    async fn handle_failed_start(&mut self, task: &TaskAssignment, failure: StartFailure) {
        tracing::warn!(task = %self.id, name = task.name, %failure, "cannot start a container");
        self.delete_container().await;
        if let Err(error) = self.worker.components.network.detach(self.id).await {
            tracing::warn!(task = %self.id, %error, "cannot release the network of a container that did not start");
        }
        self.worker.unmount_plugin_volumes(self.id).await;
        self.worker.refuse_clients(self.id, &failure);
        // If no user waits for this start, the restart policy has requested it.
        let is_restart = self.start_waiters.is_empty();
        if let Some(record) = &mut self.record {
            record.state.error.clone_from(&failure.message);
            // The restart policy treats a failed restart like an exit, and may try again. A start by a user
            // is not repeated. If the program has never run, the container stays `Created`.
            if is_restart {
                let policy = record.restart_policy(task);
                record.record_exit(policy, failure.code, now(), Duration::ZERO);
            } else if record.state.phase != ContainerPhase::Created {
                record.state.phase = ContainerPhase::Exited;
            }
            let is_retried = record.state.phase == ContainerPhase::Restarting;
            self.observed.program =
                Some(if is_retried { ProgramGoal::Starting } else { ProgramGoal::Stopped });
        }
        let exit = Some(TaskExit { code: failure.code, oom_killed: false, signal: None });
        // The task of a standalone container is `Running` as long as the container exists, also without a
        // running program.
        self.set_status(Status { exit, ..Status::new(TaskState::Running, failure.message.clone()) });
        self.end_database_claim();
        // The restart policy has given up, so those who wait for the container's end are informed.
        if is_restart && self.observed.program == Some(ProgramGoal::Stopped) {
            self.announce_last_exit();
        }
        for starter in self.start_waiters.drain(..) {
            // The user may have disconnected.
            let _ = starter.send(Err(failure.clone()));
        }
    }
}
