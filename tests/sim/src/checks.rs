//! Rules that must hold after every event of a simulated cluster. The checks see all machines at once.
//!
//! [`ExpectedHistory`] executes each command once, when the first replica applies it. All replicas are
//! compared with it, and so is everything that clients and agents receive.

mod agents;
mod budgets;
mod directories;
mod failure_detection;
mod final_state;
mod history;
mod joins;
mod preemptions;
mod releases;
mod replacements;
mod responses;
mod returning_tasks;
mod rollouts;
mod runs;
mod tasks;
mod volumes;
mod writers;

pub use agents::Agents;
pub use budgets::{Budgets, DEFAULT_START_DEADLINE};
pub use directories::Directories;
pub use failure_detection::FailureDetection;
pub use final_state::{check_resting_service, check_running_service, has_given_up};
pub use history::ExpectedHistory;
pub use joins::Joins;
pub use preemptions::check_preemptions;
pub use releases::Releases;
pub use replacements::check_replacements;
pub use responses::Responses;
pub use returning_tasks::check_returning_tasks;
pub use rollouts::{Rollouts, check_batches};
pub use runs::Runs;
pub use tasks::Tasks;
pub use volumes::Volumes;
pub use writers::Writers;

use super::options::Options;
use std::fmt;
use wharf_model::Service;

/// Rule that a run can violate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Check {
    /// An acknowledged command is missing or was replaced.
    AcknowledgedLost,
    /// A client's request was applied twice.
    AppliedTwice,
    /// Two replicas differ at the same index.
    ReplicasDiffer,
    /// An invariant of the replicated state does not hold.
    StateInconsistent,
    /// Two controllers were leaders in the same term.
    TwoLeaders,
    /// A task's state or desired state went back, its node or template changed, or an id was used again.
    TaskRegressed,
    /// Two containers of a slot run at once, although neither of their nodes was declared down and the
    /// service stops old tasks before it starts new ones.
    SlotHeldTwice,
    /// Two containers of one slot write to the same data.
    TwoWriters,
    /// A slot started on a node without the data of its bind mount.
    EmptyDirectory,
    /// A container used outdated data of a volume, the latest data was deleted, or a rollback gave converted
    /// data to an earlier image.
    DataLost,
    /// A due time of a job has neither started a run nor is reported as skipped.
    RunLost,
    /// A due time of a job has two runs, or the program of a run started twice without a restart policy.
    RunRepeated,
    /// A running task was stopped for a successor that no node can run.
    StoppedWithoutReplacement,
    /// Planned changes took more serving replicas of a service than its `parallelism` and `order` allow.
    BudgetExceeded,
    /// A drain took no step, although each successor that could hold it has missed its deadline.
    DrainUnfinished,
    /// A task was preempted although it is protected, or although that was not necessary or did not help.
    PreemptedInVain,
    /// A task was assigned to a node that cannot run it.
    BadPlacement,
    /// A read does not contain a write that was acknowledged before it started.
    StaleRead,
    /// An agent applied an older assignment than before.
    StaleAssignment,
    /// An agent stopped a container of a wanted task.
    WantedTaskStopped,
    /// A node was declared down before its timeout.
    DeclaredDownTooSoon,
    /// A joining machine was registered as two nodes.
    RegisteredTwice,
    /// An existing node received the message that it was removed.
    FalselyRemoved,
    /// Nodes that failed together were declared down without the longer timeout.
    MassLossDeclaredDown,
    /// A healthy task on a returning node was stopped for a successor that had not started.
    HealthyTaskStopped,
    /// An update started a batch before the previous one was monitored.
    BatchTooEarly,
    /// Undoing an update started a version that had failed.
    FailedVersionRestored,
    /// A commit of a source was applied twice.
    DeploymentRepeated,
    /// A commit of a source has no result, has failed although it works, or is not what its stack has.
    DeploymentLost,
    /// A rebalancing moved a task to a place that is no better, or stopped it before its successor could take
    /// over.
    MovedInVain,
    /// Scaling, rebalancing or displacing go on although nothing changes any more.
    NoRest,
    /// A wanted service answers no request, although nothing keeps it from running.
    RequestUnanswered,
    /// A task runs although a service that it needs sleeps.
    NeedAsleep,
    /// A task runs a release that its dependency should have got first, or has given up, or a rollback has
    /// silently left a service behind.
    WrongVersion,
    /// A rollback ran a job of an earlier release again.
    MigrationRepeated,
    /// A due backup was not made, although nothing prevents it.
    BackupLost,
    /// A canary passed although most of its requests failed.
    CanaryUnproven,
    /// A change had other effects than its plan.
    PlanWrong,
    /// Something does not work, and the list of problems does not say so.
    ProblemMissed,
    /// A problem is listed or reported although everything works.
    FalseAlarm,
    /// The nodes of a pair disagree on its protection, send plain packets without a reason, or rely on an
    /// untried tunnel.
    WrongProtection,
    /// An upgrade closed a port, or a new database is open to everybody although its file does not say so.
    WrongExposure,
    /// A replica lost entries that it had acknowledged.
    LogLost,
    /// A replica stopped because of an error.
    ReplicaStopped,
    /// The simulated code panicked.
    Panic,
    /// The cluster did not converge after the faults.
    NotConverged,
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Check::AcknowledgedLost => "an acknowledged command was lost",
            Check::AppliedTwice => "a request was applied twice",
            Check::ReplicasDiffer => "replicas differ",
            Check::StateInconsistent => "the state is inconsistent",
            Check::TwoLeaders => "two leaders in one term",
            Check::TaskRegressed => "a task regressed",
            Check::SlotHeldTwice => "two containers of a slot run",
            Check::TwoWriters => "a slot has two writers",
            Check::EmptyDirectory => "a slot started without the data of its bind mount",
            Check::DataLost => "data of a volume was lost",
            Check::RunLost => "a run of a job was lost",
            Check::RunRepeated => "a run of a job was repeated",
            Check::StoppedWithoutReplacement => "a running task was stopped for one without a node",
            Check::BudgetExceeded => "planned changes took too many replicas",
            Check::DrainUnfinished => "a drain did not end",
            Check::PreemptedInVain => "a task was preempted in vain",
            Check::BadPlacement => "a task was placed on a node that cannot run it",
            Check::StaleRead => "a stale read",
            Check::StaleAssignment => "an agent applied an old assignment",
            Check::WantedTaskStopped => "a container of a wanted task was stopped",
            Check::DeclaredDownTooSoon => "a node was declared down too soon",
            Check::RegisteredTwice => "a machine was registered twice",
            Check::FalselyRemoved => "an existing node was rejected as removed",
            Check::MassLossDeclaredDown => "nodes that failed together were declared down at once",
            Check::HealthyTaskStopped => "a healthy task on a returning node was stopped",
            Check::BatchTooEarly => "an update started a batch too early",
            Check::FailedVersionRestored => "a version that had failed was restored",
            Check::DeploymentRepeated => "a commit was applied twice",
            Check::DeploymentLost => "the deployment of a commit was lost",
            Check::MovedInVain => "a task was moved in vain",
            Check::NoRest => "the cluster did not come to rest",
            Check::RequestUnanswered => "a request was not answered",
            Check::NeedAsleep => "a service sleeps although it is needed",
            Check::WrongVersion => "a task has a dependency of the wrong version",
            Check::MigrationRepeated => "a rollback ran a job again",
            Check::BackupLost => "a backup was not made",
            Check::CanaryUnproven => "a canary passed without proof",
            Check::PlanWrong => "a plan was wrong",
            Check::ProblemMissed => "a problem is not listed",
            Check::FalseAlarm => "a false alarm",
            Check::WrongProtection => "the traffic between two nodes has the wrong protection",
            Check::WrongExposure => "a port is open to the wrong clients",
            Check::LogLost => "a replica lost its log",
            Check::ReplicaStopped => "a replica stopped by itself",
            Check::Panic => "a panic",
            Check::NotConverged => "the cluster did not converge",
        })
    }
}

/// Whether the users of a scenario let services swap their volumes. All old tasks of such services have to
/// stop together, so neither batches nor budgets hold for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Swaps {
    /// No service gets the data of another one in exchange for its own.
    Never,
    /// Any change of mounts can be a swap.
    Possible,
}

impl Swaps {
    fn may_involve(self, service: &Service) -> bool {
        let mounts = &service.spec.template.container.mounts;
        let mut containers = service.templates.values().map(|template| &template.spec.container);
        self == Swaps::Possible && containers.any(|old| old.writes_data() && old.mounts != *mounts)
    }
}

/// Violated rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Rule that was violated.
    pub check: Check,
    /// Details of the violation.
    pub detail: String,
}

/// Result of a check.
pub type Checked = Result<(), Violation>;

/// Returns a violation unless `holds` is true.
pub(super) fn ensure(holds: bool, check: Check, detail: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Violation { check, detail: detail() }) }
}

/// State of all checks.
#[derive(Default)]
pub struct Checks {
    /// Expected history of the replicated log.
    pub history: ExpectedHistory,
    /// Responses to clients.
    pub responses: Responses,
    /// Progress and placement of tasks.
    pub tasks: Tasks,
    /// Containers and assignments.
    pub agents: Agents,
    /// Containers that write data.
    pub writers: Writers,
    /// Directories of bind mounts.
    pub directories: Directories,
    /// Nodes that leaders declare down.
    pub failure_detection: FailureDetection,
    /// Registration of nodes.
    pub joins: Joins,
    /// Updates that were rolled back.
    pub rollouts: Rollouts,
    /// Specs before and after rollbacks.
    pub releases: Releases,
    /// Runs of jobs with a schedule.
    pub runs: Runs,
    /// Data of volumes that move.
    pub volumes: Volumes,
}

impl Checks {
    /// Creates the checks for a run with these settings.
    #[must_use]
    pub fn new(options: &Options) -> Self {
        Checks { failure_detection: FailureDetection::new(options.mass_loss_hold), ..Checks::default() }
    }
}
