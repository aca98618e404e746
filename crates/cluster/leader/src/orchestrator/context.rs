//! `Context`: the service that is being reconciled, with the queries that all orchestrators need.
//!
//! A task is *wanted* if it should be ready or running and has not ended, and *live* if it may still run on a
//! node that is not down. It is *misplaced* if its node no longer meets its placement rules.
//! `must_leave_node` says that a task has to move eventually, and `cannot_stay` that it has to give up its
//! slot now.

use super::{Limits, first_writes, last_good::LastGood, reconciliation::Start};
use std::{cell::OnceCell, sync::Arc};
use wharf_model::{
    DesiredState, Node, NodeState, RolloutState, Service, Slot, StopReason, Task, TaskTemplate, UpdateConfig,
    ids::{NodeId, Timestamp},
};
use wharf_replicated::{
    current_tasks::CurrentTasks,
    feasibility::{Candidate, check_placement_rules},
    state::{SlotClaim, State, eligibility::lacks_matching_node},
};

/// [`Limits::max_moves`] is multiplied by the number of tasks in the cluster, divided by this number and
/// rounded up.
const TASKS_PER_LIMIT: usize = 25_000;

/// Service to reconcile, with the state, the time and the limits.
pub(super) struct Context<'a> {
    pub(super) state: &'a State,
    pub(super) service: &'a Service,
    /// Tasks of the service that match its current template, and so need no replacement.
    pub(super) current: CurrentTasks<'a>,
    pub(super) now: Timestamp,
    pub(super) limits: &'a Limits,
    /// True if no node matches the update of a global service.
    pub(super) lacks_matching_node: bool,
    /// Found when the first slot needs it, because that plans a rollback.
    last_good: OnceCell<Option<LastGood>>,
    /// Found once for all slots, because that visits every prepared task.
    is_swapping_data: OnceCell<bool>,
}

/// Slot with its tasks, oldest first, including ended ones.
pub(super) struct SlotTasks<'a> {
    pub(super) slot: Slot,
    pub(super) tasks: Vec<&'a Arc<Task>>,
}

impl<'a> SlotTasks<'a> {
    /// Returns the tasks that should be ready or running and have not ended.
    pub(super) fn wanted(&self) -> impl Iterator<Item = &'a Arc<Task>> {
        self.tasks.iter().copied().filter(|task| task.is_wanted())
    }

    /// Returns the tasks that ended by themselves and have not been replaced. A task that was replaced has
    /// the desired state `Shutdown`.
    pub(super) fn unreplaced(&self) -> impl Iterator<Item = &'a Arc<Task>> {
        let is_stopped = |task: &Task| task.desired > DesiredState::Running || task.lost;
        self.tasks.iter().copied().filter(move |task| task.is_final() && !is_stopped(task))
    }

    /// Returns whether all tasks of the slot are being removed.
    pub(super) fn is_leaving(&self) -> bool {
        self.tasks.iter().all(|task| task.desired == DesiredState::Remove)
    }
}

impl<'a> Context<'a> {
    pub(super) fn new(state: &'a State, service: &'a Service, now: Timestamp, limits: &'a Limits) -> Self {
        Context {
            state,
            service,
            current: CurrentTasks::new(state, service),
            now,
            limits,
            lacks_matching_node: lacks_matching_node(state, service),
            last_good: OnceCell::new(),
            is_swapping_data: OnceCell::new(),
        }
    }

    /// Returns the slots of the service that have tasks.
    pub(super) fn slots(&self) -> impl Iterator<Item = SlotTasks<'a>> {
        self.state.slots_of(self.service.id).map(|(slot, tasks)| SlotTasks { slot, tasks })
    }

    /// Returns the template with this version.
    pub(super) fn template(&self, version: u64) -> Option<&'a TaskTemplate> {
        self.service.templates.get(&version).map(|template| &*template.spec)
    }

    /// Returns whether the update cannot go on, so that its template is probably faulty.
    pub(super) fn is_update_held(&self) -> bool {
        self.is_paused() || self.lacks_matching_node
    }

    /// Returns the version for a new or moved replica, if the update is held and the slot may return to the
    /// last good version.
    pub(super) fn find_good_version(&self, slot: Slot) -> Option<u64> {
        self.last_good.get_or_init(|| LastGood::find(self)).as_ref()?.find_version_for(self, slot)
    }

    /// Returns whether the service and others wait for each other's data, so that it cannot go slot by slot.
    pub(super) fn is_swapping_data(&self) -> bool {
        *self.is_swapping_data.get_or_init(|| self.state.is_swapping_data(self.service))
    }

    /// Returns whether a task has lost its node, or is about to.
    fn is_moved(&self, task: &Task) -> bool {
        let was_displaced = matches!(
            task.stop_reason,
            Some(
                StopReason::NodeLost
                    | StopReason::NodeDrained
                    | StopReason::NodeShutDown
                    | StopReason::Misplaced
                    | StopReason::Preempted(_)
            )
        );
        was_displaced
            || task.lost
            || task.node.is_some_and(|node| !self.is_reachable(node))
            || self.must_leave_node(task)
    }

    /// Returns the template version for the successor of `previous`. During a rollout, only the rollout moves
    /// slots to the new template: restarts must not spread a template that may be faulty.
    pub(super) fn successor_version(&self, previous: &Task) -> u64 {
        self.state.find_fitting_version(self.service, self.choose_next_version(previous))
    }

    /// Returns the version that follows `previous`, if no restore point objects.
    fn choose_next_version(&self, previous: &Task) -> u64 {
        // Another version would give a process that may start only once a second start.
        if self.is_update_held()
            && self.is_moved(previous)
            && !self.state.is_single_attempt(previous)
            && let Some(good) = self.find_good_version(previous.slot)
        {
            return good;
        }
        let version = previous.template_version;
        let is_complete = match &self.service.rollout {
            None => true,
            Some(rollout) => matches!(rollout.state, RolloutState::Completed | RolloutState::RolledBack),
        };
        // A version that a rollback has given up must not get another chance to convert the data.
        let is_given_up = self.service.is_rolling_back() && self.service.writes_data(version);
        // After a stop, nothing serves that a gradual update could protect, and the old version must not run
        // once more: the data may have changed meanwhile.
        let is_due = previous.stop_reason == Some(StopReason::ServiceStopped)
            && !self.is_update_held()
            && !self.service.runs_canary();
        if is_complete || is_given_up || is_due || !self.service.templates.contains_key(&version) {
            self.service.template_version
        } else {
            version
        }
    }

    /// Returns whether a slot must get no further task of this template version. This concerns services
    /// without restarts, whose process may start at most once, and may have started already. Tasks that were
    /// stopped only because another task kept the slot are ignored.
    pub(super) fn has_had_last_attempt(&self, slot: &SlotTasks<'_>, version: u64) -> bool {
        let is_attempt = |task: &&&Arc<Task>| {
            !task.has_yielded_slot() && self.service.has_equivalent_templates(task.template_version, version)
        };
        slot.tasks.iter().rfind(is_attempt).is_some_and(|task| self.state.is_last_attempt(task))
    }

    /// Returns the settings for replacing tasks now: those for updates, or those for rollbacks.
    pub(super) fn update_config(&self) -> &'a UpdateConfig {
        self.service.active_update_config()
    }

    /// Returns until when an update waits for a task that goes on although it was never healthy.
    pub(super) fn find_health_deadline(&self, task: &Task) -> Option<Timestamp> {
        let default = task.status.find_health_deadline()?;
        let chosen = self.update_config().start_deadline.or(self.service.spec.update.start_deadline);
        Some(chosen.map_or(default, |time| task.status.since.plus(time)))
    }

    /// Returns whether the rollout is paused until a user decides.
    pub(super) fn is_paused(&self) -> bool {
        self.service.is_paused()
    }

    /// Returns when the first task of a slot may run. It has to wait while a task that it replaces under
    /// any name may still write to the same data, or a writer of its directories is leaving a node.
    pub(super) fn choose_first_start(&self, slot: Slot) -> Start {
        let version = self.service.template_version;
        let claim = SlotClaim::new(self.service.id, slot, version);
        if self.state.find_blocking_task(claim).is_some()
            || first_writes::find_leaving_writer(self, slot, version, /* node */ None).is_some()
        {
            Start::Later { not_before: None }
        } else {
            Start::Now
        }
    }

    /// Returns the start of the last rollout, if it leads to this template version. Tasks of the version that
    /// are older belong to an earlier use of the template, before a rollback. Otherwise returns the time 0,
    /// so that no task is older.
    pub(super) fn rollout_start(&self, version: u64) -> Timestamp {
        match &self.service.rollout {
            Some(rollout) if rollout.to == version => rollout.started,
            _ => Timestamp::default(),
        }
    }

    /// Returns whether a node exists and is not down, and so may still run its tasks.
    pub(super) fn is_reachable(&self, node: NodeId) -> bool {
        self.state.node(node).is_some_and(|node| node.status.state != NodeState::Down)
    }

    /// Returns whether `task` may still run on a reachable node.
    pub(super) fn is_live(&self, task: &Task) -> bool {
        !task.is_final() && task.node.is_some_and(|node| self.is_reachable(node))
    }

    /// Returns whether the node of `task` is in a paced drain.
    pub(super) fn is_in_paced_drain(&self, task: &Task) -> bool {
        task.node.and_then(|node| self.state.node(node)).is_some_and(|node| node.is_paced())
    }

    /// Returns whether `task` uses namespaces of another service.
    pub(super) fn shares_namespaces(&self, task: &Task) -> bool {
        self.state.template_of(task).is_some_and(|template| !template.container.shared_namespaces.is_empty())
    }

    /// Returns the tasks whose namespaces `task` shares.
    pub(super) fn list_namespace_owners(&self, task: &Task) -> Vec<&'a Task> {
        let state = self.state;
        // The allocation also names the task in which a command with `exec_in` runs.
        let shares = self.shares_namespaces(task);
        let ids = task
            .allocation
            .iter()
            .filter(|_| shares)
            .flat_map(|allocation| allocation.namespace_owners.values());
        ids.filter_map(|id| state.task(*id)).map(|owner| &**owner).collect()
    }

    /// Returns whether `task` has to leave its node sooner or later, because the node is drained, shuts down
    /// or no longer meets the placement rules.
    pub(super) fn must_leave_node(&self, task: &Task) -> bool {
        let Some(node) = task.node.and_then(|node| self.state.node(node)) else { return false };
        node.must_release_tasks() || self.is_misplaced(task, node)
    }

    /// Returns whether `node` no longer meets the placement rules of `task`. If the node meets the rules of
    /// the current template, the rules of the task's older template do not matter.
    fn is_misplaced(&self, task: &Task, node: &Node) -> bool {
        let is_unsuitable = self.template(task.template_version).is_some_and(|template| {
            let candidate = Candidate { template, service: self.service.id, slot: task.slot };
            check_placement_rules(candidate, node).is_err()
        });
        is_unsuitable && !self.current.contains(task)
    }

    /// Returns whether `task` has to give up its slot now, even if there is no node for its successor:
    ///
    /// * It uses the namespaces of a task that has stopped.
    /// * The data of a relative path that it mounts is on another node.
    /// * Its node is down, removed, drained or shutting down.
    /// * It is misplaced, and `keeps_misplaced_task` does not let it stay.
    pub(super) fn cannot_stay(&self, task: &Task) -> bool {
        let Some(id) = task.node else { return false };
        if self.has_lost_namespaces(task) || self.lacks_directory(task, id) {
            return true;
        }
        if !self.is_reachable(id) {
            return true;
        }
        let Some(node) = self.state.node(id) else { return true };
        node.must_release_tasks() || (self.is_misplaced(task, node) && !self.keeps_misplaced_task(task))
    }

    /// Returns whether `task` mounts a writable relative path of its Compose file, such as `./data`, whose
    /// data is now on another node than `node`. The task would only see a stale copy.
    pub(super) fn lacks_directory(&self, task: &Task, node: NodeId) -> bool {
        let template = self.template(task.template_version);
        template
            .is_some_and(|template| self.state.find_directory_elsewhere(&template.container, node).is_some())
    }

    /// Returns whether `task` shares namespaces that belong to another task, and that task has ended or is
    /// stopping. `task` is then of no use and has to be replaced too.
    pub(super) fn has_lost_namespaces(&self, task: &Task) -> bool {
        let is_continuing = |owner: &Task| owner.is_wanted() || owner.is_recoverable();
        let mut owners = task.allocation.iter().flat_map(|allocation| allocation.namespace_owners.values());
        owners.any(|owner| !self.state.task(*owner).is_some_and(|owner| is_continuing(owner)))
    }

    /// Returns whether a misplaced task keeps running for now. The tasks of a replicated job run until they
    /// complete, and the tasks of a replicated service run until the rollout has found new nodes. They cannot
    /// wait if the rollout is paused, and so would never replace them.
    fn keeps_misplaced_task(&self, task: &Task) -> bool {
        matches!(task.slot, Slot::Replica(_)) && !self.is_paused()
    }

    /// Returns how many tasks may still move away from nodes that are lost or shut down: `limits.max_moves`,
    /// scaled to the size of the cluster, minus the moves within the last `limits.move_interval`. Moves are
    /// not stored, so they are counted from the newest tasks.
    pub(super) fn count_remaining_moves(&self) -> usize {
        let is_unavailable = |node: NodeId| {
            self.state
                .node(node)
                .is_none_or(|node| node.status.state == NodeState::Down || node.description.shutting_down)
        };
        let recent = self
            .state
            .tasks_newest_first()
            .take_while(|task| self.now.duration_since(task.created) < self.limits.move_interval);
        // A move creates a task in the slot of a task that was on an unavailable node.
        let moved = recent.filter(|task| {
            self.state.slot_tasks(task.service, task.slot).any(|previous| {
                previous.id < task.id
                    && (previous.desired == DesiredState::Shutdown || previous.lost)
                    && previous.node.is_some_and(is_unavailable)
            })
        });
        // Each reconciliation examines all services with tasks on these nodes. The limit grows with the
        // cluster, so that a large cluster does not need more reconciliations.
        let factor = self.state.task_count().div_ceil(TASKS_PER_LIMIT).max(1);
        self.limits.max_moves.saturating_mul(factor).saturating_sub(moved.count())
    }
}
