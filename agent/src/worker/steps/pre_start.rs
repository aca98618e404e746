//! Runs the steps of `pre_start`, one after another, between the preparation of a task and its start.
//!
//! Each step has a container and a root filesystem of its own, under an id that follows from the task's. A
//! step outlives the agent like every container. The next agent finds its number in the task's directory, and
//! waits for it instead of starting it again.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use wharf_files::{Durability, write_atomically};
use wharf_image::ImageRecord;
use wharf_image::rootfs::mounts::UserNamespace;
use wharf_model::{ContainerSpec, PullPolicy, ids::TaskId};
use wharf_runtime::api::{CreateError, CreateRequest, LogOptions, StopSignal};
use wharf_runtime::logs::{Cursor, Start};
use wharf_runtime::spec::create_mount_point;

use crate::error::format_error;
use crate::images::{ImageError, PullProgress};
use crate::spec;
use crate::tasks::encrypted_values::insert_encrypted_values;
use crate::tasks::health::format_output;
use crate::tasks::task::TaskAssignment;
use crate::worker::Worker;
use crate::worker::exit::describe_exit;
use crate::worker::preparation_failure::PreparationFailure;
use crate::worker::runner::Runner;

/// File in a task's directory with the number of steps that have succeeded. It exists before anything is
/// created for a step.
const COUNT_FILE: &str = "pre_start.count";
/// Number of the last lines of a failed step from which its message is made.
const OUTPUT_LINES: u64 = 20;

/// Returns the id for the steps of a task. The cluster counts ids from 1, so no task has it.
fn to_step_id(task: TaskId) -> TaskId {
    TaskId(task.0 | (1 << 63))
}

/// Returns the id for the steps of the task with this directory, if it has begun to run them.
pub(in crate::worker) fn find_step_id(directory: &Path, task: TaskId) -> Option<TaskId> {
    directory.join(COUNT_FILE).exists().then(|| to_step_id(task))
}

/// Returns the end of the log in a directory as one line, which is empty if the log cannot be read.
fn read_last_output(directory: &Path) -> String {
    let start = Start { tail: Some(OUTPUT_LINES), since: 0 };
    let entries = Cursor::open(directory, start).and_then(|mut cursor| cursor.read()).unwrap_or_default();
    let lines: Vec<Vec<u8>> = entries.into_iter().map(|entry| entry.line).collect();
    format_output(&lines.join(&b'\n'))
}

impl Runner {
    /// Pulls the images of the task's steps and then its own, which is returned. In an update, the previous
    /// task still runs at this time. Returns `None` if the task is to stop.
    pub(super) async fn pull_images(
        &self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
    ) -> Option<Result<Arc<ImageRecord>, ImageError>> {
        for step in &spec.hooks.pre_start {
            if step.image.is_none() || task.skips_pre_start {
                continue;
            }
            let step = spec::describe_step(spec, step);
            if let Err(error) = self.pull_image(&step).await? {
                return Some(Err(error));
            }
        }
        self.pull_image(spec).await
    }

    /// Runs the steps that have not succeeded yet. Returns false if the task has failed or is to stop, or if
    /// the machine shuts down.
    pub(super) async fn run_pre_start(&mut self, task: &TaskAssignment) -> bool {
        let Ok(spec) = &task.container else { return true };
        let steps = &spec.hooks.pre_start;
        if steps.is_empty() {
            return true;
        }
        let count_file = self.worker.components.node_config.task_dir(self.id).join(COUNT_FILE);
        let finished: Option<usize> = fs::read_to_string(&count_file).ok().and_then(|text| text.parse().ok());
        // A restart without controllers has the assignment of the first start.
        let has_run =
            self.is_restarting && self.worker.status(self.id).is_some_and(|status| status.exit.is_some());
        if finished.is_none() && (task.skips_pre_start || has_run) {
            return true;
        }
        // Steps can take long, and other tasks must be able to start meanwhile.
        self.permit = None;
        // After a restart of the machine, another runner removes the remains of a step.
        while self.worker.has_entry(to_step_id(self.id)) {
            if !self.should_run() {
                return false;
            }
            self.wait_before_retry().await;
        }
        let mut index = finished.unwrap_or(0);
        loop {
            // The previous step's container is gone by now. Otherwise, the next agent would take its result
            // for that of this step.
            let stored = write_atomically(&count_file, index.to_string().as_bytes(), 0o600, Durability::None);
            if let Err(error) = stored.context("cannot record the progress of pre_start") {
                self.report_failure(PreparationFailure::temporary(error)).await;
                return false;
            }
            if !self.should_run() || self.worker.is_shutting_down() {
                return false;
            }
            let Some(step) = steps.get(index) else { return true };
            self.set_message(format!("running pre_start[{index}]"));
            let step = spec::describe_step(spec, step);
            let result = Box::pin(self.run_step(task, &step, spec.stop_grace_period.to_duration())).await;
            self.end_step().await;
            match result {
                Some(Ok(())) => index += 1,
                Some(Err(PreparationFailure { is_permanent, error, .. })) => {
                    let error = error.context(format!("pre_start[{index}] failed"));
                    self.report_failure(PreparationFailure::new(is_permanent, error)).await;
                    return false;
                }
                None => return false,
            }
        }
    }

    /// Runs a step to its end. Returns `None` if it was interrupted, for which it gets the time `grace`.
    async fn run_step(
        &mut self,
        task: &TaskAssignment,
        step: &ContainerSpec,
        grace: Duration,
    ) -> Option<Result<(), PreparationFailure>> {
        let worker = self.worker.clone();
        let mut assignment = self.assignment.clone();
        // The preparation has pulled the image already, unless another task was to run the steps then.
        let policy =
            if step.pull_policy == PullPolicy::Never { PullPolicy::Never } else { PullPolicy::Missing };
        let progress = Arc::new(PullProgress::default());
        let pulled = tokio::select! {
            pulled = worker.components.images.pull(&step.image, policy, &progress) => pulled,
            () = Self::wait_until_stopping(&mut assignment) => return None,
        };
        let image = match pulled {
            Ok(image) => image,
            Err(error) => return Some(Err(error.into())),
        };
        if let Err(failure) = self.start_step(task, step, &image).await {
            return Some(Err(failure));
        }
        let runtime = &worker.components.runtime;
        let id = to_step_id(self.id).to_string();
        let exit = tokio::select! {
            exit = runtime.wait(&id) => Some(exit),
            () = Self::wait_until_stopping(&mut assignment) => None,
            () = worker.wait_for_shutdown() => None,
        };
        let error = match exit {
            Some(Ok(exit)) if exit.code == 0 && !exit.lost => return Some(Ok(())),
            Some(Ok(exit)) => {
                let output = read_last_output(&runtime.log_dir(&id));
                let separator = if output.is_empty() { "" } else { ": " };
                anyhow!("{}{separator}{output}", describe_exit(&exit, /* stop */ None))
            }
            Some(Err(error)) => anyhow::Error::new(error),
            None => {
                let signal = spec::find_stop_signal(step, &image.config).unwrap_or(libc::SIGTERM);
                // After an error, the removal of the container kills it.
                let _ = runtime.stop(&id, StopSignal::Own(signal), grace).await;
                return None;
            }
        };
        Some(Err(PreparationFailure::temporary(error)))
    }

    /// Starts the container of a step, unless an earlier agent has done so.
    async fn start_step(
        &mut self,
        task: &TaskAssignment,
        step: &ContainerSpec,
        image: &ImageRecord,
    ) -> Result<(), PreparationFailure> {
        let worker = self.worker.clone();
        let components = &worker.components;
        let node_config = &components.node_config;
        let (Some(prepared), Ok(service)) = (&self.prepared, &task.container) else {
            return Err(PreparationFailure::temporary(anyhow!("the task is not prepared")));
        };
        let id = to_step_id(self.id);
        let user_namespace =
            node_config.user_namespace.clone().filter(|_| prepared.container.users.is_some());
        let root_id = user_namespace.as_ref().map_or(0, UserNamespace::first_host_id);
        let rootfs = components.images.prepare(id, image, user_namespace).await?;
        let is_directory = false;
        create_mount_point(&rootfs, Path::new(spec::CONTAINER_MARK), is_directory, root_id)
            .map_err(PreparationFailure::temporary)?;
        let mut container =
            spec::create_step_container(id, &rootfs, step, &image.config, &prepared.container)?;
        container.env = spec::build_environment(task, step, &image.config, &node_config.name);
        insert_encrypted_values(
            &components.secrets,
            &service.files,
            &node_config.tasks_dir,
            &mut container.env,
        )
        .map_err(PreparationFailure::temporary)?;
        let request =
            CreateRequest { spec: container, runtime: prepared.runtime.clone(), log: LogOptions::default() };
        let _passage = Box::pin(worker.pass_start_gate(task)).await;
        // From here on, the step may write to the task's volumes.
        worker.volume_users.mark_used(self.id);
        self.never_started = false;
        match components.runtime.create(request).await {
            Ok(_) | Err(CreateError::Exists(_)) => Ok(()),
            Err(error) => Err(PreparationFailure::temporary(error)),
        }
    }

    /// Removes the task's step, if it has one, and returns only when none of its processes is left.
    pub(in crate::worker) async fn end_step(&mut self) {
        while let Err(error) = self.worker.remove_step(self.id).await {
            let error = format_error(&error);
            tracing::warn!(task = %self.id, error, "cannot remove a step of pre_start; retrying");
            self.set_message(format!("cannot remove a step of pre_start: {error}"));
            self.wait_before_retry().await;
        }
    }
}

impl Worker {
    fn has_entry(&self, id: TaskId) -> bool {
        self.tasks.lock().contains_key(&id)
    }

    /// Kills the container of a task's step, and removes it with its log and its root filesystem.
    pub(super) async fn remove_step(&self, task: TaskId) -> Result<()> {
        let components = &self.components;
        let Some(id) = find_step_id(&components.node_config.task_dir(task), task) else { return Ok(()) };
        components.runtime.delete(&id.to_string()).await?;
        components.runtime.remove_logs(&id.to_string()).await?;
        components.images.remove(id).await?;
        Ok(())
    }
}
