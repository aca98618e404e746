//! Collects the changes of a reconciliation, and creates commands from them. The commands are ordered so that
//! it is safe to apply only some of the first ones, as happens if the leader fails.

use super::{Limits, ReconcileQueue, Reconciliation, budget::Budget, context::Context};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    DesiredState, RolloutState, ServiceName, Slot, Task,
    ids::{NodeId, ServiceId, TaskId, Timestamp},
};
use wharf_replicated::command::{Command, MAX_TASKS_PER_COMMAND, NewTask, ProgressReport};

/// Changes of one reconciliation.
#[derive(Default)]
pub(super) struct ReconciliationBuilder {
    desired_states: Vec<(TaskId, DesiredState)>,
    /// Tasks, and true to mark them as lost or false to remove the mark.
    lost_marks: Vec<(TaskId, bool)>,
    orphaned_tasks: Vec<TaskId>,
    new_tasks: Vec<NewTask>,
    deleted_tasks: Vec<TaskId>,
    rollouts: Vec<Command>,
    executions: Vec<Command>,
    /// Progress of services in their releases, by stack.
    progress: BTreeMap<String, Vec<ProgressReport>>,
    failed_releases: Vec<Command>,
    removed_services: Vec<(ServiceName, AnonymousVolumes)>,
    forgotten_services: Vec<ServiceId>,
    later_reconciliations: BTreeMap<ServiceId, Timestamp>,
    /// Number of tasks that may still be moved from nodes that are down or shut down now
    /// ([`Limits::max_moves`]); `None` until the first move is needed.
    remaining_moves: Option<usize>,
    /// Number of the service's tasks that may still be created now.
    remaining_creations: usize,
    /// Number of the service's tasks that will leave each node. When lost nodes return, the tasks to keep are
    /// chosen so that the remaining ones are spread evenly.
    leaving_tasks: BTreeMap<NodeId, u32>,
    /// Use of the service's budget; `None` until a change asks for it.
    budget: Option<Budget>,
}

/// Start condition of a new task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    /// As soon as possible.
    Now,
    /// When the slot is free. An orchestrator then lets the prepared task run.
    Later {
        /// Earliest time of the start; `None` if there is none.
        not_before: Option<Timestamp>,
    },
}

/// Treatment of the anonymous volumes of a removed service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AnonymousVolumes {
    Keep,
    Remove,
}

impl ReconciliationBuilder {
    /// Resets the limits that apply to each service.
    pub(super) fn start_service(&mut self, limits: &Limits) {
        self.remaining_creations = limits.max_creations;
        self.leaving_tasks.clear();
        self.budget = None;
    }

    /// Returns the use of the service's budget.
    pub(super) fn budget(&mut self, context: &Context<'_>) -> &mut Budget {
        self.budget.get_or_insert_with(|| Budget::new(context))
    }

    /// Counts a task of the service that will leave a node.
    pub(super) fn add_leaving_task(&mut self, node: NodeId) {
        *self.leaving_tasks.entry(node).or_default() += 1;
    }

    /// Returns the number of the service's tasks that will leave a node.
    pub(super) fn count_leaving_tasks(&self, node: NodeId) -> u32 {
        self.leaving_tasks.get(&node).copied().unwrap_or_default()
    }

    /// Uses one of the remaining moves and returns whether there was one. `count_moves` returns the initial
    /// number of moves. It is called only for the first move.
    pub(super) fn take_move(&mut self, count_moves: impl FnOnce() -> usize) -> bool {
        let remaining = self.remaining_moves.get_or_insert_with(count_moves);
        let has_move = *remaining > 0;
        *remaining = remaining.saturating_sub(1);
        has_move
    }

    /// Returns whether this reconciliation may create another task of the service.
    pub(super) fn can_create_task(&self) -> bool {
        self.remaining_creations > 0
    }

    /// Adds a new task.
    pub(super) fn create_task(
        &mut self,
        service: ServiceId,
        slot: Slot,
        template_version: u64,
        start: Start,
    ) {
        let (desired, hold_until) = match start {
            Start::Now => (DesiredState::Running, None),
            Start::Later { not_before } => (DesiredState::Ready, not_before),
        };
        self.new_tasks.push(NewTask { service, slot, template_version, desired, hold_until });
        self.remaining_creations = self.remaining_creations.saturating_sub(1);
    }

    /// Adds a new desired state. Desired states only advance, towards the end of the task, so an earlier one
    /// is ignored.
    pub(super) fn set_desired(&mut self, task: &Task, desired: DesiredState) {
        if desired > task.desired {
            self.desired_states.push((task.id, desired));
        }
    }

    /// Takes the slot from a task on a node that is down. The task may get it back if the node returns.
    pub(super) fn mark_lost(&mut self, task: &Task) {
        self.lost_marks.push((task.id, true));
    }

    /// Gives a lost task its slot back, because its node has returned.
    pub(super) fn unmark_lost(&mut self, task: &Task) {
        self.lost_marks.push((task.id, false));
    }

    /// Gives up a task whose node was removed or has been down for too long: the task counts as ended.
    pub(super) fn orphan_task(&mut self, task: &Task) {
        self.orphaned_tasks.push(task.id);
    }

    /// Adds the deletion of an ended task's record.
    pub(super) fn delete_task(&mut self, task: &Task) {
        self.deleted_tasks.push(task.id);
    }

    /// Adds a new state of the rollout to template version `to`. `message` is the reason, for users.
    pub(super) fn set_rollout(&mut self, service: ServiceId, to: u64, state: RolloutState, message: &str) {
        let message: Arc<str> = message.into();
        self.rollouts.push(Command::SetRollout { service, to, state, message });
    }

    /// Adds the progress of a service in a release of its stack.
    pub(super) fn report_progress(&mut self, stack: &str, report: ProgressReport) {
        self.progress.entry(stack.to_owned()).or_default().push(report);
    }

    /// Adds a command that fails a release, or rolls it back.
    pub(super) fn end_release(&mut self, command: Command) {
        self.failed_releases.push(command);
    }

    /// Adds a command that starts, skips or ends an execution. These commands keep their order.
    pub(super) fn change_execution(&mut self, command: Command) {
        self.executions.push(command);
    }

    /// Adds the removal of a service, as if a user requested it.
    pub(super) fn remove_service(&mut self, service: &ServiceName, volumes: AnonymousVolumes) {
        self.removed_services.push((service.clone(), volumes));
    }

    /// Adds the deletion of the record of a removed service that has no tasks left.
    pub(super) fn forget_service(&mut self, service: ServiceId) {
        self.forgotten_services.push(service);
    }

    /// Requests another reconciliation of `service` at this time.
    pub(super) fn reconcile_at(&mut self, service: ServiceId, at: Timestamp) {
        let earliest = self.later_reconciliations.entry(service).or_insert(at);
        *earliest = (*earliest).min(at);
    }

    /// Creates the commands. Tasks are stopped before their successors are created: if the leader fails in
    /// between, the next leader fills the slot.
    pub(super) fn build(self) -> Reconciliation {
        let mut commands = Vec::new();
        let desired = self.desired_states.chunks(MAX_TASKS_PER_COMMAND);
        commands.extend(desired.map(|tasks| Command::SetDesired { tasks: tasks.to_vec() }));
        let lost = self.lost_marks.chunks(MAX_TASKS_PER_COMMAND);
        commands.extend(lost.map(|tasks| Command::SetLost { tasks: tasks.to_vec() }));
        let orphaned = self.orphaned_tasks.chunks(MAX_TASKS_PER_COMMAND);
        commands.extend(orphaned.map(|tasks| Command::OrphanTasks { tasks: tasks.to_vec() }));
        let created = self.new_tasks.chunks(MAX_TASKS_PER_COMMAND);
        commands.extend(created.map(|tasks| Command::CreateTasks { tasks: tasks.to_vec() }));
        let deleted = self.deleted_tasks.chunks(MAX_TASKS_PER_COMMAND);
        commands.extend(deleted.map(|tasks| Command::RemoveTasks { tasks: tasks.to_vec() }));
        commands.extend(self.rollouts);
        commands.extend(self.executions);
        commands.extend(
            self.progress.into_iter().map(|(stack, reports)| Command::ReportProgress { stack, reports }),
        );
        commands.extend(self.failed_releases);
        commands.extend(self.removed_services.into_iter().map(|(service, volumes)| Command::RemoveService {
            service,
            volumes: volumes == AnonymousVolumes::Remove,
        }));
        commands
            .extend(self.forgotten_services.into_iter().map(|service| Command::ForgetService { service }));
        Reconciliation { commands, later_reconciliations: self.later_reconciliations.into_iter().collect() }
    }
}

impl Reconciliation {
    /// Adds the times at which it requests another reconciliation to `queue`.
    pub fn queue_later_reconciliations(&self, queue: &mut ReconcileQueue) {
        for (service, at) in &self.later_reconciliations {
            queue.add_later(*service, *at);
        }
    }
}
