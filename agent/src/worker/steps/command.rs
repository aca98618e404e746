//! Starts the task of a job that runs its command in the container of another task (`exec_in`). The runtime
//! treats the command like a container, so the later steps are the same as for other tasks.

use std::time::Duration;

use anyhow::anyhow;
use wharf_model::{ContainerSpec, TaskState, ids::TaskId};
use wharf_runtime::api::{CommandRequest, CreateError, ExecSpec, LogOptions};
use wharf_runtime::spec::User;

use crate::tasks::next_step::ObservedContainer;
use crate::tasks::task::TaskAssignment;
use crate::worker::preparation_failure::PreparationFailure;
use crate::worker::runner::Runner;

/// Interval at which a paused container is checked.
const PAUSE_INTERVAL: Duration = Duration::from_millis(200);

impl Runner {
    /// Starts the command in the task of `service` that the controller has chosen. Returns early if the task
    /// should stop.
    pub(super) async fn start_command(&mut self, task: &TaskAssignment, spec: &ContainerSpec, service: &str) {
        // The controller names the task that has the container, its *owner*, in the same map as the owners of
        // shared namespaces.
        let owner = task.namespace_owners.get(service).copied();
        let mut assignment = self.assignment.clone();
        let owner = tokio::select! {
            owner = self.wait_for_container(owner, service) => owner,
            () = Self::wait_until_stopping(&mut assignment) => return,
        };
        let Some(owner) = owner else {
            let reason = anyhow!("the task of {service} has ended before the command could start in it");
            return self.report_failure(PreparationFailure::temporary(reason)).await;
        };
        if !self.record_single_start(task).await {
            return;
        }
        let command = ExecSpec {
            env: spec.environment.iter().map(|(name, value)| format!("{name}={value}")).collect(),
            cwd: spec.working_dir.as_ref().map(Into::into),
            user: spec.user.clone().map(User::Name),
            ..ExecSpec::new(spec.command.clone().unwrap_or_default())
        };
        let id = self.id.to_string();
        let container = owner.to_string();
        let request = CommandRequest { id, container, command, log: LogOptions::default() };
        self.observed.has_leftovers = true;
        self.never_started = false;
        let failure = match self.worker.runtime().create_command(request).await {
            Ok(started) => {
                self.started = Some(started);
                self.observed.container = ObservedContainer::Running;
                return;
            }
            // An earlier agent has tried to start the command. If it runs or has ended, this runner takes it
            // over. Otherwise the task fails, because the command may have run, and must not run twice.
            Err(CreateError::Exists(_)) => {
                self.update_container_state().await;
                if self.observed.container != ObservedContainer::None {
                    return;
                }
                anyhow!("the agent was stopped while it started the command")
            }
            Err(error) => anyhow!(error).context(format!("cannot run the command in {service}")),
        };
        self.report_failure(PreparationFailure::temporary(failure)).await;
    }

    /// Waits until the container of the task `owner` runs and is not paused, as it is for a moment during a
    /// backup. Returns `None` if that task has ended.
    async fn wait_for_container(&mut self, owner: Option<TaskId>, service: &str) -> Option<TaskId> {
        let worker = self.worker.clone();
        let owner = owner?;
        // Returns the owner's state once it runs or has ended, and `None` before. An owner that is no longer
        // assigned will never run, so it counts as shut down.
        let find_state = || {
            let state = worker.status(owner).map(|status| status.state);
            let is_unassigned = worker.assignment(owner).is_none();
            match state {
                Some(state) if state >= TaskState::Running => Some(state),
                _ => is_unassigned.then_some(TaskState::Shutdown),
            }
        };
        if find_state().is_none() {
            self.set_message(format!("waiting for the task of {service} to run"));
        }
        if worker.wait_until(find_state).await.is_final() {
            return None;
        }
        while worker.runtime().inspect(&owner.to_string()).await.is_ok_and(|container| container.paused) {
            self.set_message(format!("waiting for the task of {service}, which is paused"));
            tokio::time::sleep(PAUSE_INTERVAL).await;
        }
        Some(owner)
    }
}
