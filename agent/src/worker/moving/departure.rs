//! The old node's side of a live migration: pauses a container, and saves it with CRIU. `docker checkpoint`
//! uses the same pause.
//!
//! The pause is called a *hold*. A hold without a move number ends as soon as the container is saved. The
//! last hold of a move has the move's number, and lasts until the assignment shows the outcome: the container
//! continues if the move was abandoned, and is killed if it now runs on the new node.
//!
//! A file records the hold, so that the next agent ends the hold if this agent is killed.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use wharf_files::run_blocking;
use wharf_image::rootfs::file_copy::IdMaps;
use wharf_image::save_changed_files;
use wharf_model::ids::TaskId;
use wharf_proto::v1::Generation;
use wharf_runtime::api::RuntimeError;
use wharf_runtime::checkpoint::Connections;

use super::{IMAGE_ID, MoveClaim, SAVED_TASK, SavedTask, page_stream, parts, read_json, write_json};
use crate::error::format_error;
use crate::network::moving::ServiceConnection;
use crate::worker::Worker;
use crate::worker::storage::remove_dir;

/// File in the directory of a task with its [`HoldRecord`].
const HOLD_FILE: &str = "held.json";
/// Longest wait for a moment without commands in the container, such as health checks.
const COMMANDS_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two attempts to end a hold.
const CONTINUE_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two checks whether commands still run in the container.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default, Serialize, Deserialize)]
struct HoldRecord {
    /// Number of the move whose end decides if the container continues. `None` if it continues in any case.
    number: Option<u64>,
    /// Connections to virtual IPs whose conntrack entries this node has deleted for the move. They are added
    /// again if the container continues here.
    connections: Vec<ServiceConnection>,
}

/// What happens to a held container.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HoldOutcome {
    /// It stays on this node, and runs again.
    Continues,
    /// This node no longer has the task, so its runner kills the container (`Runner::follow_move`).
    Unassigned,
}

impl Worker {
    fn hold_file(&self, task: TaskId) -> PathBuf {
        self.task_dir(task).join(HOLD_FILE)
    }

    pub(super) fn is_held(&self, task: TaskId) -> bool {
        self.hold_file(task).exists()
    }

    pub(in crate::worker) fn is_held_for_move(&self, task: TaskId) -> bool {
        read_json::<HoldRecord>(&self.hold_file(task)).is_ok_and(|hold| hold.number.is_some())
    }

    /// Fails while a container is held, because nobody else may change it then.
    pub(crate) fn check_not_held(&self, task: TaskId) -> Result<(), RuntimeError> {
        if self.is_held(task) {
            Err(RuntimeError::Runtime("it is being moved or saved; try again".to_owned()))
        } else {
            Ok(())
        }
    }

    /// Pauses a container at a moment when all its processes descend from the first one. CRIU cannot save
    /// other processes, such as commands of `exec`. `number` is the move whose outcome ends the hold, if any.
    /// The caller has to call [`Worker::end_hold`], also after an error.
    pub(super) async fn hold(&self, task: TaskId, number: Option<u64>) -> Result<()> {
        let runtime = &self.components.runtime;
        let id = task.to_string();
        let deadline = Instant::now() + COMMANDS_TIMEOUT;
        let container = runtime.inspect(&id).await?;
        ensure!(!container.paused, "the container is paused");
        write_json(&self.hold_file(task), &HoldRecord { number, ..HoldRecord::default() })?;
        loop {
            match self.find_foreign_command(&id, container.pid).await? {
                Some(command) if Instant::now() > deadline => {
                    bail!("a command of exec runs in the container ({command}); try again when it has ended");
                }
                Some(_) => sleep(RETRY_INTERVAL).await,
                None => {
                    self.set_paused_ignoring_hold(task, true).await?;
                    // A command may have started just before the pause. Then the container is resumed, so
                    // that the command can end.
                    if self.find_foreign_command(&id, container.pid).await?.is_none() {
                        return Ok(());
                    }
                    self.set_paused_ignoring_hold(task, false).await?;
                }
            }
        }
    }

    /// Returns the command of a process that was started from outside of the container: its parent is not in
    /// the container, and it is not the first process.
    async fn find_foreign_command(&self, id: &str, first_pid: i32) -> Result<Option<String>> {
        let processes = self.components.runtime.processes(id).await?;
        let is_in_container = |pid: i32| processes.iter().any(|process| process.pid == pid);
        let found =
            processes.iter().find(|process| process.pid != first_pid && !is_in_container(process.parent));
        Ok(found.map(|process| process.command.clone()))
    }

    /// Fails if a held container may have run since its hold began: a request to stop it resumes it.
    pub(super) async fn check_still_held(&self, task: TaskId) -> Result<()> {
        let runtime = &self.components.runtime;
        let id = task.to_string();
        if runtime.inspect(&id).await.is_ok_and(|container| container.paused)
            && runtime.stop_request(&id).is_none()
        {
            Ok(())
        } else {
            bail!("the container was stopped")
        }
    }

    /// Saves what another node needs for checking that it can restore a container. The container keeps
    /// running.
    pub(super) async fn save_requirements(&self, task: TaskId, directory: &Path) -> Result<()> {
        parts::create_private_dir(directory)?;
        self.checkpoints()?.describe_node(directory).await?;
        write_json(
            &directory.join(IMAGE_ID),
            &self.prepared(task).context("the container does not run")?.image_id,
        )
    }

    /// Saves the processes of a held container in the new directory `directory`. The container's network is
    /// blocked until the hold ends, so that its kernel acknowledges no data that the checkpoint lacks.
    pub(super) async fn save_for_move(&self, task: TaskId, directory: &Path) -> Result<()> {
        let network = self.moving_network()?;
        let id = task.to_string();
        let memory = self.components.runtime.stats(&id).await?.memory;
        parts::create_checkpoint_dir(directory, memory)?;
        network.set_blocked(task, true).await?;
        let save = async { anyhow::Ok(self.checkpoints()?.save(&id, directory, Connections::Keep).await?) };
        // Both steps run to their end before an error is returned, so that neither is cancelled halfway.
        let (saved, described) = tokio::join!(save, self.describe_for_move(task));
        saved?;
        write_json(&directory.join(SAVED_TASK), &described?)
    }

    /// Collects what the new node needs besides CRIU's files. In the last hold of a move, also deletes the
    /// container's conntrack entries.
    async fn describe_for_move(&self, task: TaskId) -> Result<SavedTask> {
        let network = self.moving_network()?;
        let mut hold: HoldRecord = read_json(&self.hold_file(task))?;
        hold.connections = network.list_connections(task).await?;
        if hold.number.is_some() {
            // The new node takes over the conntrack entries. If they stayed here, too, they would translate
            // the answers of a server on this node a second time. They are stored first, so that `end_hold`
            // can add them again.
            write_json(&self.hold_file(task), &hold)?;
            network.forget_connections(&hold.connections).await?;
        }
        let container = self.components.runtime.inspect(&task.to_string()).await?;
        Ok(SavedTask {
            started_at: container.started_at,
            record: self.status(task).and_then(|status| status.container),
            addresses: self
                .find_attachment(task)
                .map(|attached| attached.all_addresses())
                .unwrap_or_default(),
            connections: hold.connections,
        })
    }

    /// Saves what a held container has changed in its root filesystem.
    pub(super) async fn save_files(&self, task: TaskId, directory: PathBuf) -> Result<()> {
        let rootfs = self.prepared(task).context("the container does not run")?.container.rootfs;
        let changes = self.components.images.list_changes(task).await?;
        let saved =
            run_blocking(move || save_changed_files(&rootfs, &IdMaps::default(), &changes, &directory)).await;
        saved.context("cannot save its changed files")
    }

    /// Ends the task's hold, if it has one: lets the container continue, unless it has moved to another node.
    ///
    /// If the hold has a move number, this function waits for the outcome of that move without a timeout,
    /// because the container may run on the other node.
    pub(super) async fn end_hold(&self, task: TaskId) {
        let Ok(hold) = read_json::<HoldRecord>(&self.hold_file(task)) else { return };
        if self.wait_until(|| self.find_hold_outcome(task, &hold)).await == HoldOutcome::Unassigned {
            return;
        }
        while self.is_held(task)
            && let Err(error) = self.continue_container(task, &hold).await
        {
            tracing::error!(%task, reason = format_error(&error), "cannot continue a container that was saved; retrying");
            sleep(CONTINUE_INTERVAL).await;
        }
        // The file is gone if the task has ended meanwhile.
        let _ = fs::remove_file(self.hold_file(task));
    }

    /// Returns what happens to a held container, or `None` while that is undecided.
    fn find_hold_outcome(&self, task: TaskId, hold: &HoldRecord) -> Option<HoldOutcome> {
        let Some(assigned) = self.assignment(task) else {
            // An agent that has lost its database knows no assignment at all yet, and must wait for one.
            let has_assignment = self.generation() != Generation::default();
            return has_assignment.then_some(HoldOutcome::Unassigned);
        };
        let is_move_pending =
            assigned.moving.as_ref().is_some_and(|moving| Some(moving.number) == hold.number);
        if is_move_pending { None } else { Some(HoldOutcome::Continues) }
    }

    /// Undoes each part of a hold, also if another part fails.
    async fn continue_container(&self, task: TaskId, hold: &HoldRecord) -> Result<()> {
        // Resuming waits until CRIU has ended. It comes before the network is unblocked, because no packets
        // may arrive while CRIU works.
        let resumed = match self.set_paused_ignoring_hold(task, false).await {
            Err(RuntimeError::NotFound(_) | RuntimeError::NotRunning(_)) => Ok(()),
            resumed => resumed,
        };
        let network = self.moving_network()?;
        let translated = network.add_connections(task, &hold.connections).await;
        let unblocked = network.set_blocked(task, false).await;
        // The errors are returned only now, so that a failed step does not leave the network blocked.
        resumed?;
        unblocked?;
        Ok(translated?)
    }

    /// Ends the holds of an earlier agent, and deletes the checkpoints of its moves.
    pub(in crate::worker) fn end_interrupted_moves(self: &Arc<Self>) {
        let entries = fs::read_dir(self.moves_dir()).into_iter().flatten().flatten();
        let with_checkpoints = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let tasks: Vec<TaskId> = self.tasks.lock().keys().copied().collect();
        let interrupted = tasks.into_iter().filter(|task| self.is_held(*task)).chain(with_checkpoints);
        for claim in interrupted.filter_map(|task| self.try_claim_for_move(task)) {
            tokio::spawn(claim.end());
        }
    }
}

impl MoveClaim {
    /// Ends the task's hold if it has one, and deletes the checkpoints of its move.
    pub(super) async fn end(self) {
        let directory = self.worker.moves_dir().join(self.task.to_string());
        // CRIU may be blocked on a pipe that a killed agent has left, and the hold cannot end until CRIU has
        // ended.
        page_stream::close_leftovers(&directory.join(parts::FULL_CHECKPOINT));
        self.worker.end_hold(self.task).await;
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || remove_dir(&directory)).await {
            tracing::warn!(task = %self.task, reason = format_error(&error), "cannot delete the checkpoints of a move");
        }
    }
}
