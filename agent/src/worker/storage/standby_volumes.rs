//! Connects tasks with volumes that have a *standby*: a replica on another node that can take over. Only one
//! of the two nodes, the *writer*, may use the volume.
//!
//! A task starts only while this node is the writer. Its container gets a lease, which acts as fencing: the
//! shim kills the container if the lease expires because nobody has confirmed that this node is still the
//! writer.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use wharf_model::{ContainerSpec, TaskState, ids::TaskId};
use wharf_runtime::lease::Lease;

use crate::error::format_error;
use crate::tasks::task::{Status, TaskAssignment};
use crate::volumes::standby::{POLL_INTERVAL, Standbys};
use crate::worker::runner::Runner;
use crate::worker::{Components, Worker};

/// File in the directory of a task that exists if the shim has ended its container.
const EXPIRY_MARK: &str = "lease-expired";
/// Longest time for which a machine that shuts down waits until standbys have taken over.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);

const EXPIRY_REASON: &str = "killed, because neither the leader nor the standby has confirmed that this node is the writer of its volume";

impl Components {
    /// Reads the records of the node's replicated volumes.
    pub(in crate::worker) fn load_standbys(&self) -> Arc<Standbys> {
        let config = &self.node_config;
        Standbys::load(&config.volumes_dir, config.tasks_dir.with_file_name("leases"))
    }

    /// Renews the leases that the previous agent has left, until the result is dropped.
    pub(in crate::worker) fn renew_leases(&self) -> Option<JoinSet<Infallible>> {
        let node = self.node_config.id.parse().ok()?;
        let neighbours = self.images.neighbours()?.clone();
        Some(self.load_standbys().renew_leases(node, neighbours))
    }
}

impl Worker {
    pub(crate) fn standbys(&self) -> &Arc<Standbys> {
        &self.standbys
    }

    /// Starts the background work for replicated volumes. Does nothing on a node without direct connections
    /// to other nodes (`neighbours`).
    pub(crate) fn start_standbys(self: &Arc<Self>) {
        if let (Ok(node), Some(neighbours)) =
            (self.components.node_config.id.parse(), self.images().neighbours())
        {
            let worker = self.clone();
            self.standbys.start(
                node,
                neighbours.clone(),
                Box::new(move |name| worker.list_mounting_tasks(name)),
            );
        }
    }

    /// Returns the tasks that may have mounted a volume: the prepared tasks that use it, and a task that is
    /// just being prepared. `volume_users` alone is not enough, because it lacks the tasks of an earlier
    /// agent process.
    fn list_mounting_tasks(&self, name: &str) -> Vec<TaskId> {
        // The mounts of a task are unknown if it is no longer assigned, or its spec cannot be read. It may
        // then use any volume.
        let may_mount = |id: &TaskId| {
            let task = self.assignment(*id);
            task.is_none_or(|task| {
                let spec = task.container.as_ref().ok();
                spec.is_none_or(|spec| spec.volume_names().any(|used| used == name))
            })
        };
        let prepared = self.states().into_keys().filter(may_mount).filter(|id| self.prepared(*id).is_some());
        prepared.chain(self.volume_users.find_user(name)).collect()
    }

    /// Returns the lease that the container of a task needs, or `None` if it needs none. Fails with the
    /// reason if the task cannot use its volumes now.
    ///
    /// Before a task starts with the result, it must have been added to `volume_users`. Otherwise, the
    /// volumes' data could be moved right after this check.
    pub(in crate::worker) fn find_lease(&self, task: &TaskAssignment) -> Result<Option<Lease>> {
        self.check_not_fenced(&task.stack)?;
        let names = task.container.iter().flat_map(ContainerSpec::volume_names);
        let files = self.standbys.admit(names, &task.standby_volumes)?;
        Ok((!files.is_empty())
            .then(|| Lease { files, expiry_mark: self.task_dir(task.id).join(EXPIRY_MARK) }))
    }

    /// Returns the reason for the end of a task's container, if its lease has expired.
    pub(in crate::worker) fn explain_expiry(&self, task: TaskId) -> Option<String> {
        self.task_dir(task).join(EXPIRY_MARK).exists().then(|| EXPIRY_REASON.to_owned())
    }

    /// Gives the leader the time to hand the volumes of a machine that shuts down over to their standbys.
    pub(crate) async fn wait_for_handovers(&self, remaining: Duration) {
        if self.is_connected()
            && timeout(remaining.min(HANDOVER_TIMEOUT), self.standbys.wait_for_handovers()).await.is_err()
        {
            tracing::warn!("some volumes were not handed over to their standbys");
        }
    }
}

impl Runner {
    /// Waits until the standbys of a task's volumes allow its start. Returns false if it has to stop
    /// meanwhile.
    pub(in crate::worker) async fn wait_for_standbys(&mut self, task: &TaskAssignment) -> bool {
        let mut assignment = self.assignment.clone();
        let mut stopping = pin!(Self::wait_until_stopping(&mut assignment));
        let mut last_text = String::new();
        while let Err(reason) = self.worker.find_lease(task) {
            // The runner then gives the restart up, and the controllers replace the task.
            if self.is_restarting && self.worker.is_connected() {
                return false;
            }
            let text = format!("waiting: {}", format_error(&reason));
            if text != last_text {
                last_text.clone_from(&text);
                self.set_status(Status::new(self.observed.state.unwrap_or(TaskState::Preparing), text));
            }
            tokio::select! {
                () = sleep(POLL_INTERVAL) => {}
                () = &mut stopping => return false,
            }
        }
        true
    }
}
