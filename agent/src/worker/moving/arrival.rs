//! The new node's side of a live migration: restores a container from its checkpoint, and lets it run when
//! the move is committed.
//!
//! 1. `prepare_arrival`, while the container still runs on the old node: checks the *requirements*, which
//!    describe the old node and the image. Then gets the image, the secrets and the task's slot.
//! 2. `restore`: creates the container with stopped processes and a blocked network, and writes
//!    `ARRIVAL_FILE`.
//! 3. `release_arrived`, when the assignment no longer marks the task as arriving: unblocks the network, and
//!    continues the processes.
//!
//! The leader requests the first two steps. If it abandons the move, the task is unassigned, and the copy is
//! killed. The task's runner takes the steps, so that it cleans up after a failed move as after any task that
//! is no longer assigned.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use wharf_files::run_blocking;
use wharf_image::load_changed_files;
use wharf_image::rootfs::file_copy::IdMaps;
use wharf_model::{ContainerSpec, TaskState};
use wharf_runtime::checkpoint::Restore;

use super::{IMAGE_ID, MOVED_AWAY, SAVED_TASK, SavedTask, read_json, write_json};
use crate::error::format_error;
use crate::tasks::next_step::{ObservedContainer, ProgramGoal};
use crate::tasks::task::{Status, TaskAssignment, to_timestamp};
use crate::worker::PreparedContainer;
use crate::worker::entry::Assignment;
use crate::worker::requests::{ArrivalStep, ContainerRequest};
use crate::worker::runner::Runner;

/// File in the directory of a task with its [`SavedTask`]. It exists from the restore until the container has
/// been released.
const ARRIVAL_FILE: &str = "arrived.json";

/// Error of a step that was interrupted because the task is no longer assigned to run here.
const ENDED: &str = "the move has ended";

impl Runner {
    /// Takes the next step that a move demands of the runner, on either node. Returns false if there is none.
    pub(in crate::worker) async fn follow_move(&mut self, assignment: &Assignment) -> bool {
        let is_running = self.observed.container == ObservedContainer::Running;
        match &assignment.task {
            // The task is being moved to this node.
            Some(task) if task.arriving_addresses().is_some() => self.serve_arrival(task).await,
            // The move to this node has been committed.
            Some(_) if is_running && self.arrival_file().exists() => self.release_arrived().await,
            // The other node has got the task. This node has either a restored copy from an abandoned move,
            // or the paused ("held") original of a committed move.
            None if is_running && (self.arrival_file().exists() || self.worker.is_held(self.id)) => {
                self.kill_losing_copy().await;
            }
            _ => return false,
        }
        true
    }

    /// Kills a container that runs on another node. It gets no stop signal, because it must not run even to
    /// handle that.
    async fn kill_losing_copy(&mut self) {
        if let Some(entry) = self.worker.tasks.lock().get(&self.id) {
            entry.exits.send_replace(MOVED_AWAY);
        }
        match self.worker.components.runtime.delete(&self.id.to_string()).await {
            Ok(()) => self.observed.container = ObservedContainer::None,
            Err(error) => self.handle_runtime_error(&error).await,
        }
    }

    fn arrival_file(&self) -> PathBuf {
        self.worker.task_dir(self.id).join(ARRIVAL_FILE)
    }

    /// Waits for the leader's next step and takes it, or for the end of the move.
    async fn serve_arrival(&mut self, task: &TaskAssignment) {
        let (step, result) = tokio::select! {
            _ = self.assignment.changed() => return,
            // Users get no answer, because the container is not on this node yet.
            Some(request) = self.requests.recv() => match request {
                ContainerRequest::Arrive(step, result) => (step, result),
                _ => return,
            },
        };
        // Even a step that fails may create something, which the clean-up has to remove.
        self.observed.has_leftovers = true;
        let done = match (&task.container, step) {
            (Err(invalid), _) => Err(invalid.clone().into()),
            (Ok(spec), ArrivalStep::Prepare(directory)) => self.prepare_arrival(task, spec, &directory).await,
            (Ok(_), ArrivalStep::Restore(directory)) => self.restore(task, directory).await,
        };
        // The leader may have disconnected.
        let _ = result.send(done);
    }

    /// Does everything that is possible before the container is paused on its old node.
    async fn prepare_arrival(
        &mut self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        requirements: &Path,
    ) -> Result<()> {
        let worker = self.worker.clone();
        let image_id: String = read_json(&requirements.join(IMAGE_ID))?;
        worker.checkpoints()?.check_support(spec.runtime.as_deref(), Some(requirements)).await?;
        let image = self.pull_image(spec).await.context(ENDED)??;
        if image.config_digest.to_string() != image_id {
            bail!("{} names another image here than the one that the container runs", spec.image);
        }
        worker.store_image(self.id, &image)?;
        worker.components.images.prepare(self.id, &image, /* user_namespace */ None).await?;
        let mut assignment = self.assignment.clone();
        tokio::select! {
            stored = worker.components.secrets.wait_for_files(&spec.files) => stored?,
            () = Self::wait_until_stopping(&mut assignment) => bail!(ENDED),
        }
        tokio::select! {
            downloaded = Box::pin(worker.components.secrets.project_files().download(self.id, spec)) => downloaded?,
            () = Self::wait_until_stopping(&mut assignment) => bail!(ENDED),
        }
        ensure!(self.claim_slot(task).await, ENDED);
        Ok(())
    }

    /// Restores the container from the checkpoint in `directory`. Its processes remain stopped, and its
    /// network is blocked.
    async fn restore(&mut self, task: &TaskAssignment, directory: PathBuf) -> Result<()> {
        let worker = self.worker.clone();
        let id = self.id;
        let saved: SavedTask = read_json(&directory.join(SAVED_TASK))?;
        // `changes` are the settings that a user has changed since the creation (`docker update`).
        let task = match &saved.record {
            Some(record) => record.changes.apply(task),
            None => task.clone(),
        };
        let spec = task.container.as_ref().map_err(Clone::clone)?;
        let image = worker.load_container_image(id, spec).await?;
        let rootfs = worker.components.images.prepare(id, &image, /* user_namespace */ None).await?;
        let checkpoint_dir = directory.clone();
        let loaded =
            run_blocking(move || load_changed_files(&checkpoint_dir, &rootfs, &IdMaps::default())).await;
        loaded.context("cannot apply its changed files")?;
        // The volumes of an abandoned move are deleted, and `prepare_container` would create them again.
        ensure!(self.should_run(), ENDED);
        let mut prepared =
            worker.prepare_container(&task, spec, &image).await.map_err(|failure| failure.error)?;
        // The program has started long ago, so its output must not wait for a client to attach.
        prepared.container.awaits_client = false;
        let kept_addresses = task.arriving_addresses().cloned().unwrap_or_default();
        for (vni, address) in &kept_addresses {
            if prepared.addresses.get(vni) != Some(address) {
                bail!("the container cannot keep its address {address}");
            }
        }
        let task_dir = worker.task_dir(id);
        prepared.save(&task_dir)?;
        // The hooks have run on the old node, and must not run again.
        PreparedContainer::record_post_start_hooks(&task_dir, prepared.hooks.post_start.len())?;
        write_json(&self.arrival_file(), &saved)?;
        worker.volume_users.mark_used(id);

        let network = worker.moving_network()?;
        let checkpoints = worker.checkpoints()?;
        ensure!(self.should_run(), ENDED);
        // CRIU can restore a socket only while its local address exists. So the container gets all its former
        // addresses for the time of the restore.
        network.lend_addresses(id, &saved.addresses, /* is_lent */ true).await?;
        // The conntrack entries are added only when the move is committed. Listing them now shows whether
        // this node can do that, while the move can still be abandoned.
        let check_tracking = async {
            if saved.connections.is_empty() { Ok(()) } else { network.list_connections(id).await.map(drop) }
        };
        let (started, checked) = tokio::join!(
            checkpoints
                .restore(prepared.create_request(), Restore { directory, moved: Some(saved.started_at) }),
            check_tracking
        );
        self.started = Some(started?);
        self.prepared = Some(prepared);
        self.observed.container = ObservedContainer::Running;
        self.observed.is_prepared = true;
        self.never_started = false;
        let addresses_returned = network.lend_addresses(id, &saved.addresses, /* is_lent */ false).await;
        // These errors are returned only now, because the container runs in any case: it has to be recorded
        // as running, and has to give the lent addresses back.
        checked?;
        addresses_returned?;
        // Should the machine restart, the next agent must know that the program has run. The controllers
        // ignore this status until the move is complete.
        self.report_arrival(saved);
        Ok(worker.components.store.flush().await?)
    }

    /// Reports the task as running, with its start time from the old node.
    fn report_arrival(&mut self, saved: SavedTask) {
        // Only standalone containers have a record, and a goal for their program.
        self.observed.program = saved.record.is_some().then_some(ProgramGoal::Started);
        self.record = saved.record;
        let (ports, addresses) = self
            .prepared
            .as_ref()
            .map(|prepared| (prepared.ports.clone(), prepared.addresses.clone()))
            .unwrap_or_default();
        let pid = self.started.as_ref().and_then(|started| u32::try_from(started.pid).ok());
        let at = to_timestamp(saved.started_at);
        self.set_status(Status { at, pid, ports, addresses, ..Status::new(TaskState::Running, "") });
    }

    /// Lets the restored container run, and reports it. `ARRIVAL_FILE` is deleted last, so `follow_move`
    /// calls this function again after an error or a restart of the agent.
    async fn release_arrived(&mut self) {
        let worker = self.worker.clone();
        let id = self.id;
        let release = async {
            let network = worker.moving_network()?;
            let saved = read_json::<SavedTask>(&self.arrival_file())?;
            let (routed, translated) =
                tokio::join!(network.claim_routes(id), network.add_connections(id, &saved.connections));
            // The move is committed, so the container has to run even if its routes or conntrack entries are
            // missing.
            if let Err(error) = routed.and(translated) {
                tracing::warn!(task = %id, %error, "a container that was moved here may lose connections");
            }
            network.set_blocked(id, false).await?;
            worker.checkpoints()?.release(&id.to_string()).await?;
            anyhow::Ok(saved)
        };
        let saved = match release.await {
            Ok(saved) => saved,
            Err(error) => {
                tracing::warn!(task = %id, reason = format_error(&error), "cannot continue a container that was moved here; retrying");
                self.wait_before_retry().await;
                return self.update_container_state().await;
            }
        };
        self.report_arrival(saved);
        // Clients of a standalone container may already be waiting to attach.
        if self.record.is_some() {
            worker.connect_clients(id).await;
        }
        if let Err(error) = fs::remove_file(self.arrival_file()) {
            tracing::warn!(task = %id, %error, "cannot record that a container has arrived; retrying");
            self.wait_before_retry().await;
        }
    }
}
