//! Schedules of jobs, and the executions that they cause. Users know an execution as a run of the job.

use super::{Slot, Task, Values, is_default};
use crate::ids::{Millis, TaskId, Timestamp};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Number of executions of a job that are kept, with the logs of their tasks.
pub const KEPT_EXECUTIONS: usize = 10;

/// Times at which a job is executed. [`Timetable`](crate::timetable::Timetable) parses them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Schedule {
    /// Expression of cron, such as `30 2 * * *`, `@daily` or `@every 5m`.
    pub cron: String,
    /// Name of the time zone, such as `Europe/Berlin`; empty for UTC.
    pub time_zone: String,
    /// Action if the job is due while it still runs.
    pub overlap: Overlap,
    /// Longest delay with which an execution still starts; `None` means any.
    pub start_deadline: Option<Millis>,
    /// True if no execution starts.
    #[serde(skip_serializing_if = "is_default")]
    pub suspended: bool,
}

/// Action if a job is due while it still runs. Two executions never run together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overlap {
    /// Omits the new execution.
    #[default]
    Skip,
    /// Starts the new execution after the end of the running one.
    Wait,
    /// Stops the running execution, and then starts the new one.
    Replace,
}

/// Execution of a job with a schedule or with parameters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Execution {
    /// Number within the job, from 1.
    pub number: u64,
    /// Time of the schedule; `None` if a user has started the execution.
    pub due: Option<Timestamp>,
    /// Time of the start. If the execution has not started, the time at which it was requested or skipped.
    pub started: Timestamp,
    /// Time of the last change of `state`.
    pub since: Timestamp,
    /// State of the execution.
    pub state: ExecutionState,
    /// Reason for the state, for users.
    pub message: Arc<str>,
    /// First task; `None` if there is none. Task ids ascend, so the job's tasks from this id on belong to
    /// this execution, up to the first task of the next execution. If `slot` is set, only the tasks of that
    /// slot count.
    pub first_task: Option<TaskId>,
    /// Slot in which an execution with parameters runs; `None` until it starts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub slot: Option<u32>,
    /// Values of the job's parameters.
    #[serde(default, skip_serializing_if = "is_default")]
    pub values: Arc<Values>,
}

impl Execution {
    /// Returns whether the execution neither waits nor runs.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        !matches!(self.state, ExecutionState::Waiting | ExecutionState::Running)
    }

    /// Returns whether the execution had begun when `task` was created, and covers its slot. The task belongs
    /// to the last execution for which this holds.
    #[must_use]
    pub fn has_begun_for(&self, task: &Task) -> bool {
        self.first_task.is_some_and(|first| first <= task.id)
            && self.slot.is_none_or(|slot| task.slot == Slot::Replica(slot))
    }
}

/// State of an execution. Only `Waiting` and `Running` are followed by another state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExecutionState {
    /// Tasks run, or are to run.
    Running,
    /// Each slot has a completed task.
    Complete,
    /// A slot has no completed task, and gets no other one.
    Failed,
    /// The next execution has replaced this one.
    Replaced,
    /// The execution was due, but has not started.
    Skipped,
    /// The execution is queued, because the job already runs as many executions as it may, or earlier ones
    /// are waiting.
    Waiting,
    /// A user has ended the execution.
    Cancelled,
}
