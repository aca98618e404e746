//! Data that the worker stores for each task: its assignment, the channels to its runner (which starts and
//! stops the container), and the state for the next runner.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use wharf_image::ImageRecord;
use wharf_model::{DesiredState, TaskState};
use wharf_runtime::api::Started;
use wharf_runtime::interactive::Process;

use super::SlotWriter;
use super::clients::Clients;
use super::requests::{ContainerRequest, StopOptions};
use crate::tasks::health::HealthLog;
use crate::tasks::next_step::{Observed, ObservedContainer};
use crate::tasks::task::TaskAssignment;

/// Current assignment of a task.
#[derive(Debug, Clone, Default)]
pub(super) struct Assignment {
    /// The task as the controller has sent it; `None` if it is no longer assigned to this node.
    pub(super) task: Option<Arc<TaskAssignment>>,
}

impl Assignment {
    pub(super) fn desired(&self) -> Option<DesiredState> {
        self.task.as_ref().map(|task| task.desired)
    }
}

/// Suspicion that the own files of a task make it unhealthy, as a stale lock can. A new agent process
/// knows of no suspicion, so it keeps the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileSuspicion {
    None,
    /// The task was healthy, and was stopped as unhealthy.
    Raised,
    /// The task has the files of such a predecessor.
    Inherited,
    /// With these files, it has never become healthy.
    Confirmed,
}

/// State of the worker for one task.
pub(super) struct TaskEntry {
    pub(super) assignment: watch::Sender<Assignment>,
    /// Notified when the container is paused or resumed.
    pub(super) pauses: watch::Sender<()>,
    /// Each reader of the task's log holds a receiver. The removal of the task waits for a limited time until
    /// there are none, before it deletes the log.
    pub(super) log_readers: watch::Sender<()>,
    /// Slot of the task. Present while a process of the task that writes to volumes may be running: no other
    /// task of the slot may start then.
    pub(super) writer: Option<SlotWriter>,
    /// Set from the task's preparation until its clean-up: no other task may take its root filesystem then.
    pub(super) uses_root: bool,
    pub(super) file_suspicion: FileSuspicion,
    /// Set while the task waits for the services that it depends on.
    pub(super) awaits_dependencies: bool,
    /// Present while the task has no runner. `runner::start_if_idle` takes it.
    pub(super) idle: Option<IdleTask>,
    /// Requests of users to a standalone container.
    pub(super) requests: mpsc::UnboundedSender<ContainerRequest>,
    /// Options of the last request to stop the program of a standalone container. They also apply to a stop
    /// that is in progress, so that a user can shorten its grace period.
    pub(super) stop_options: watch::Sender<StopOptions>,
    /// Clients of a standalone container.
    pub(super) clients: Clients,
    /// Set if a user has sent a signal that ends the program of a standalone container.
    pub(super) is_ended_by_user: bool,
    /// Last exit code of a standalone container. Notified at each exit, also if the code is the same.
    pub(super) exits: watch::Sender<i32>,
    /// Image that a standalone container was created from, once it is known.
    pub(super) image: Option<Arc<ImageRecord>>,
    /// Commands that users run in the container (`docker exec`), by the ids that the users have chosen.
    pub(super) execs: BTreeMap<String, Weak<dyn Process>>,
    /// Results of the container's health check.
    pub(super) health: Arc<Mutex<HealthLog>>,
}

impl TaskEntry {
    /// Creates the entry of a task that has no runner. `started` is set if its container is running.
    pub(super) fn new(assignment: Assignment, observed: Observed, started: Option<Started>) -> Self {
        let (requests, receiver) = mpsc::unbounded_channel();
        TaskEntry {
            assignment: watch::Sender::new(assignment),
            pauses: watch::Sender::default(),
            log_readers: watch::Sender::default(),
            writer: None,
            uses_root: observed.has_leftovers,
            file_suspicion: FileSuspicion::None,
            awaits_dependencies: false,
            clients: Clients::new(observed.container == ObservedContainer::Running),
            idle: Some(IdleTask { observed, started, is_new: false, requests: receiver }),
            is_ended_by_user: false,
            requests,
            stop_options: watch::Sender::default(),
            exits: watch::Sender::default(),
            image: None,
            execs: BTreeMap::new(),
            health: Arc::default(),
        }
    }

    /// Creates the entry of a task that is assigned to this node for the first time. `state` is set if it was
    /// rejected.
    pub(super) fn for_new_task(state: Option<TaskState>) -> Self {
        let mut entry = TaskEntry::new(
            Assignment::default(),
            Observed { state, ..Observed::EMPTY },
            /* started */ None,
        );
        if let Some(idle) = &mut entry.idle {
            idle.is_new = true;
        }
        entry
    }
}

/// A task without a runner.
pub(super) struct IdleTask {
    /// What exists of the task on this node.
    pub(super) observed: Observed,
    /// Container of the task, if it is running.
    pub(super) started: Option<Started>,
    /// Set if no earlier agent knew the task, so that its program has certainly not run.
    pub(super) is_new: bool,
    /// Receiving end of `TaskEntry::requests`.
    pub(super) requests: mpsc::UnboundedReceiver<ContainerRequest>,
}
