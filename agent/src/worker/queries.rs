//! Read access to the worker, which runs the node's tasks. The session and interactions of users need it.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::watch;
use wharf_model::{TaskState, Terminal, ids::TaskId};
use wharf_runtime::api::ContainerRuntime;

use super::{PreparedContainer, Worker};
use crate::images::ImageSource;
use crate::network::{Attachment, derive_mac_address, format_mac_address};
use crate::registries::RegistryAccess;
use crate::spec;
use crate::tasks::health::HealthLog;
use crate::tasks::reports::Reports;
use crate::tasks::secrets::Secrets;
use crate::tasks::task::{Status, TaskAssignment};

impl Worker {
    /// Returns the secrets and configs of the node's tasks.
    pub fn secrets(&self) -> &Secrets {
        &self.components.secrets
    }

    /// Returns the settings for registries.
    pub fn registries(&self) -> &Arc<RegistryAccess> {
        &self.components.registries
    }

    /// Returns the task states that must be sent to the controller.
    pub fn reports(&self) -> Arc<Reports> {
        self.components.reports.clone()
    }

    /// Finds an assigned task by its id or name. Returns its id and name, or `None` if this node has no such
    /// task. The tasks of a slot share their name; among them, a running task is preferred, and then the
    /// highest id.
    pub fn find_task(&self, id_or_name: &str) -> Option<(TaskId, String)> {
        let tasks = self.tasks.lock();
        let assigned =
            tasks.iter().filter_map(|(id, entry)| Some((*id, entry.assignment.borrow().task.clone()?)));
        let matching = assigned.filter(|(id, task)| task.name == id_or_name || id_or_name.parse() == Ok(*id));
        let runs = |id: TaskId| {
            let state = self.status(id).map(|status| status.state);
            matches!(state, Some(TaskState::Starting | TaskState::Running))
        };
        let (id, task) = matching.max_by_key(|(id, _)| (runs(*id), *id))?;
        Some((id, task.name.clone()))
    }

    /// Returns whether a task that has not ended has a memory limit.
    pub(crate) fn has_memory_limits(&self) -> bool {
        let is_limited = |task: &Arc<TaskAssignment>| task.resources.limits.memory > 0;
        self.tasks.lock().iter().any(|(id, entry)| {
            let has_limit = entry.assignment.borrow().task.as_ref().is_some_and(is_limited);
            has_limit && self.status(*id).is_some_and(|status| !status.state.is_final())
        })
    }

    /// Waits until `check` returns a value. `check` is called at once, and then whenever a task is assigned
    /// or changes its state.
    pub(crate) async fn wait_until<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        loop {
            let mut changed = std::pin::pin!(self.task_changed.notified());
            // Listen before the check, so that a change right after it is not missed.
            changed.as_mut().enable();
            if let Some(value) = check() {
                return value;
            }
            changed.await;
        }
    }

    /// Returns a task's status, or `None` if the task has none.
    pub(crate) fn status(&self, task: TaskId) -> Option<Status> {
        self.components.reports.get(task)
    }

    /// Returns the runtime of the tasks' containers.
    pub(crate) fn runtime(&self) -> Arc<dyn ContainerRuntime> {
        self.components.runtime.clone()
    }

    /// Returns the name of the node.
    pub(crate) fn node_name(&self) -> &str {
        &self.components.node_config.name
    }

    /// Returns the directory of volumes.
    pub(crate) fn volumes_dir(&self) -> &Path {
        &self.components.node_config.volumes_dir
    }

    /// Returns the node's images.
    pub fn images(&self) -> &Arc<dyn ImageSource> {
        &self.components.images
    }

    /// Returns a task as it is assigned to this node, or `None` if it is not assigned.
    pub fn assignment(&self, task: TaskId) -> Option<Arc<TaskAssignment>> {
        self.tasks.lock().get(&task)?.assignment.borrow().task.clone()
    }

    /// Returns all tasks that are assigned to this node.
    pub fn assignments(&self) -> Vec<Arc<TaskAssignment>> {
        self.tasks.lock().values().filter_map(|entry| entry.assignment.borrow().task.clone()).collect()
    }

    /// Returns how a task's standard input and output are connected.
    pub(crate) fn terminal(&self, task: TaskId) -> Terminal {
        let assigned = self.assignment(task);
        let spec = assigned.as_ref().and_then(|task| task.container.as_ref().ok());
        spec.map(|spec| spec.terminal).unwrap_or_default()
    }

    /// Returns what was prepared for a task's container on this node, if there is a record of it.
    pub(crate) fn prepared(&self, task: TaskId) -> Option<PreparedContainer> {
        PreparedContainer::load(&self.components.node_config.task_dir(task))
    }

    /// Returns the networks and addresses of a task, if it has a network of its own.
    pub(crate) fn find_attachment(&self, task: TaskId) -> Option<Attachment> {
        // `attachments` returns a copy, from which the entry is taken.
        self.components.network.attachments().remove(&task)
    }

    /// Returns a task's address in the node's network, if it has one there.
    pub(crate) fn address(&self, task: TaskId) -> Option<Ipv4Addr> {
        self.find_attachment(task).map(|attached| attached.address)
    }

    /// Returns the addresses of all tasks in the node's network.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (TaskId, Ipv4Addr)> + use<> {
        self.components.network.attachments().into_iter().map(|(task, attached)| (task, attached.address))
    }

    /// Returns the node's address in the network of its containers.
    pub(crate) fn gateway(&self) -> Ipv4Addr {
        self.components.network.gateway()
    }

    /// Returns the hardware address of a task's interface in the node's network, if it has one there.
    pub(crate) fn mac_address(&self, task: TaskId) -> Option<String> {
        let address = self.address(task)?;
        let assigned = self.assignment(task)?;
        let requested = spec::parse_mac_address(assigned.container.as_ref().ok()?).ok()?;
        Some(format_mac_address(requested.unwrap_or_else(|| derive_mac_address(address))))
    }

    /// Returns the last results of a task's health check.
    pub(crate) fn health_log(&self, task: TaskId) -> HealthLog {
        let log = self.tasks.lock().get(&task).map(|entry| entry.health.clone());
        log.map(|log| log.lock().clone()).unwrap_or_default()
    }

    /// Finds the task whose log a user wants to read. A task that is no longer assigned is found only by its
    /// id, which then also serves as its name.
    ///
    /// Returns the id, the name, and a guard. The removal of the task waits for a limited time until the
    /// guard is dropped, before it deletes the log.
    pub(crate) fn open_log(&self, id_or_name: &str) -> Option<(TaskId, String, watch::Receiver<()>)> {
        let (task, name) = self
            .find_task(id_or_name)
            .or_else(|| id_or_name.parse().ok().map(|id: TaskId| (id, id_or_name.to_owned())))?;
        let subscription = self.tasks.lock().get(&task).map(|entry| entry.log_readers.subscribe());
        let guard = match subscription {
            Some(receiver) => receiver,
            // Nothing waits for the readers of a removed task's log, so their guard is connected to nothing.
            None if self.removed_logs.contains(task) => watch::channel(()).1,
            None => return None,
        };
        Some((task, name, guard))
    }

    /// Returns the directory with the files that are mounted into a task's container.
    pub(crate) fn task_dir(&self, task: TaskId) -> PathBuf {
        self.components.node_config.task_dir(task)
    }

    /// Returns the directory of a task's log.
    pub fn log_dir(&self, task: TaskId) -> PathBuf {
        self.components.runtime.log_dir(&task.to_string())
    }

    /// Returns whether a task's program has ended, so that its log is complete. The program of a standalone
    /// container may be started again. A task without a status, such as a removed one, counts as ended.
    pub fn has_ended(&self, task: TaskId) -> bool {
        self.components.reports.get(task).is_none_or(|status| status.has_ended())
    }

    /// Returns the state of each task that exists on this node.
    pub fn states(&self) -> BTreeMap<TaskId, Option<TaskState>> {
        let ids: Vec<TaskId> = self.tasks.lock().keys().copied().collect();
        ids.into_iter().map(|id| (id, self.components.reports.get(id).map(|status| status.state))).collect()
    }
}
