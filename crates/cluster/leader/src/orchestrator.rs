//! Creates, stops and deletes tasks: replicas, global services, jobs, restarts, rollouts, and records that
//! are no longer needed.
//!
//! [`reconcile`] compares the state with the declared services and returns commands. It stores nothing
//! between calls. Everything that it needs is in the state, so a new leader continues where the previous one
//! stopped.
//!
//! * `replicated`, `global`, `job`, `run`: one module for each kind of service; a run is a standalone
//!   container or a task of `wharf run`
//! * `scheduled_job`: starts and skips the executions of jobs with a schedule; `execution`: follows their
//!   tasks to the end
//! * `queued_job`: starts the executions of jobs with parameters, in their order; `job_rollback`: jobs in
//!   rollbacks
//! * `restart`: replaces tasks that ended or cannot stay on their node; `backoff`: delays of restarts after
//!   failures
//! * `rollout`: moves tasks to a new template; `canary`: runs only its first tasks, until it is promoted
//! * `mode_change`: lets the tasks of the former mode serve, until those of the new mode work
//! * `verdict`: judges a service in its releases; `monitoring`: how long its new tasks have to stay up
//! * `fallback`: starts the previous version in empty slots, while an update is paused or waits
//! * `last_good`: the version for new and moved replicas, while an update cannot go on
//! * `scale_down`: chooses the replicas that go; `pairing`: the slots of services that share namespaces
//! * `first_writes`: lets the writers of a relative path change their node together
//! * `budget`: limits the serving replicas that planned changes take; `replacement`: the slots that use it
//! * `handover`: moves the replicas of a drained node within the budget; `drain`: its progress, for users
//! * `rebalanced`: completes the moves of a rebalancing
//! * `lost_tasks`: tasks on nodes that are down and may return; `node_trouble`: tasks on nodes with a full
//!   disk, for example
//! * `stopped`: services that must have no tasks; `stop_order`: stops tasks before those that they depend on
//! * `start_order`: the dependencies that tasks wait for after a reboot
//! * `reaper`: deletes the records of ended tasks and removed services
//! * `unreplaced_tasks`: finds failed tasks that get no successor, for users
//! * `context`: queries that these modules share; `reconciliation`: collects their changes

mod backoff;
mod budget;
mod canary;
mod context;
mod drain;
mod execution;
mod fallback;
mod first_writes;
mod global;
mod handover;
mod job;
mod job_rollback;
mod last_good;
mod lost_tasks;
mod mode_change;
mod monitoring;
mod node_trouble;
mod pairing;
mod queued_job;
mod reaper;
mod rebalanced;
mod reconciliation;
mod replacement;
mod replicated;
mod restart;
mod rollout;
mod run;
mod scale_down;
mod scheduled_job;
mod start_order;
mod stop_order;
mod stopped;
mod unreplaced_tasks;
mod verdict;

pub(crate) use budget::StopBudget;
pub use drain::{DrainProgress, Shortfall, follow_drain};
pub(crate) use global::list_unfilled_nodes;
pub(crate) use scale_down::choose_surplus_slots;
pub use start_order::{follows_outage, list_awaited_services, plan_start_without_controllers};
pub(crate) use unreplaced_tasks::explain_lasting_failure;
pub use unreplaced_tasks::{find_unreplaced_tasks, list_repeated_failures};
pub use verdict::find_monitored_task;
pub use wharf_replicated::state::{ReconcileQueue, Scope};

use context::Context;
use reconciliation::ReconciliationBuilder;
use std::time::Duration;
use wharf_model::{
    Mode, Service,
    ids::{ServiceId, Timestamp},
};
use wharf_replicated::{command::Command, state::State};

/// Limits for the orchestrators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest number of ended tasks of a slot that are kept for users.
    pub max_ended_tasks: usize,
    /// Largest number of tasks that one call of [`reconcile`] moves away from nodes that are down or shut
    /// down, for every 25,000 tasks of the cluster. The next calls move the rest.
    pub max_moves: usize,
    /// Time until the next call after `max_moves` was reached.
    pub move_interval: Duration,
    /// Time after which tasks of a node that is down become orphaned.
    pub orphan_after: Duration,
    /// Largest number of tasks of one service that one call of [`reconcile`] creates. The next calls create
    /// the rest.
    pub max_creations: usize,
    /// Time of this leader's first decision. Shortly before it there was no leader, so agents could not
    /// report failures.
    pub leader_since: Option<Timestamp>,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            max_ended_tasks: 5,
            max_moves: 500,
            move_interval: Duration::from_millis(200),
            orphan_after: Duration::from_secs(24 * 3600),
            max_creations: 10_000,
            leader_since: None,
        }
    }
}

/// Commands to propose, and times of the next calls.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Reconciliation {
    /// Commands to propose, in this order.
    pub commands: Vec<Command>,
    /// Services to reconcile again at a later time, even without new events.
    pub later_reconciliations: Vec<(ServiceId, Timestamp)>,
}

/// Returns the changes for the services in `scope`. Proposing them twice has the same effect as proposing
/// them once.
#[must_use]
pub fn reconcile(state: &State, scope: &Scope, now: Timestamp, limits: &Limits) -> Reconciliation {
    // The state's time is the time of the latest command. A leader whose clock is behind must not wait for
    // its own clock.
    let now = now.max(state.now());
    let mut changes = ReconciliationBuilder::default();
    let mut reconcile_one = |service: &Service| {
        changes.start_service(limits);
        reconcile_service(&Context::new(state, service, now, limits), &mut changes);
    };
    match scope {
        Scope::All => {
            for service in state.services() {
                reconcile_one(service);
            }
        }
        Scope::Services(ids) => {
            for service in ids.iter().filter_map(|id| state.service(*id)) {
                reconcile_one(service);
            }
        }
    }
    changes.build()
}

/// Passes a service to the orchestrator of its kind.
fn reconcile_service(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    if context.service.removing {
        reaper::remove_service(context, changes);
        // The tasks of a new service with the same name may wait for the end of these.
        if let Some(successor) = context.state.service_named(&context.service.name) {
            changes.reconcile_at(successor.id, context.now);
        }
        return;
    }
    // The node of a standalone container stops and starts it, and its task goes on.
    let is_stopped = context.state.is_stopped(context.service) && !context.service.is_standalone();
    if is_stopped {
        stopped::reconcile(context, changes);
    }
    if let Some(run) = context.service.spec.run {
        run::reconcile(context, run, changes);
        reaper::delete_ended_tasks(context, changes);
        return;
    }
    if is_stopped {
        reaper::delete_ended_tasks(context, changes);
        return;
    }
    // If a rollback begins, the template is about to change, so nothing else is done now.
    if verdict::judge_release(context, changes) {
        return;
    }
    let spec = &context.service.spec;
    if context.service.skips_run() {
        // A rollback has restored this job, which must not run again.
        job_rollback::reconcile_skipped(context, changes);
    } else if spec.schedule.is_some() {
        scheduled_job::reconcile(context, changes);
    } else if !spec.parameters.is_empty() {
        queued_job::reconcile(context, changes);
    } else {
        match spec.mode {
            Mode::Replicated { replicas } => replicated::reconcile(context, replicas, changes),
            Mode::Global => global::reconcile(context, changes),
            Mode::ReplicatedJob { completions, concurrent } => {
                job::reconcile_replicated(context, completions, concurrent, changes);
            }
            Mode::GlobalJob => job::reconcile_global(context, changes),
        }
    }
    reaper::delete_ended_tasks(context, changes);
}
