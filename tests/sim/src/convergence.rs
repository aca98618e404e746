//! Expected state after the faults have ended: there is one leader, all replicas are equal, nodes run exactly
//! the desired tasks, and each task that does not run has an explanation. A slot is a position of a service,
//! such as its second replica. The tasks of a slot replace one another.

use super::{client::Client, moves::list_moves, workload::is_moved_volume, world::World};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use wharf_cluster::{
    current_tasks::CurrentTasks,
    feasibility::{Candidate, check_eligibility, check_placement_rules, lacks_matching_node},
    ids::{NodeId, TaskId},
    model::{
        DesiredState, KEPT_EXECUTIONS, Mode, NodeState, RestartCondition, RolloutState, Service, Slot, Task,
        TaskState,
    },
    orchestrator::{Limits, Scope, reconcile},
    scheduler::schedule,
    state::State,
};

const HOUR_MILLIS: u64 = 3_600_000;

/// `Err` describes the first difference.
type CheckResult = Result<(), String>;

fn ensure(holds: bool, detail: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(detail()) }
}

impl World {
    /// Checks whether the cluster has converged.
    ///
    /// # Errors
    /// Describes the first difference.
    pub fn check_converged(&mut self) -> CheckResult {
        ensure(self.clients.iter().all(Client::is_idle), || "a client has a pending operation".to_owned())?;
        let leader = self.leader().ok_or("there is no leader")?;
        let state = self.check_replicas(leader)?;
        let limits =
            Limits { orphan_after: Duration::from_millis(self.options.orphan_after), ..Limits::default() };
        let now = self.proposal_time(leader).max(state.now());
        let changes = reconcile(&state, &Scope::All, now, &limits);
        let describe = |detail: &dyn std::fmt::Debug| format!("the leader has pending work: {detail:?}");
        ensure(changes.commands.is_empty(), || describe(&changes.commands))?;
        // Work that is due in more than an hour does not count, such as giving up the tasks of a lost node
        // after a day. The next run of a job is always due soon.
        let is_scheduled = |id| state.service(id).is_some_and(|service| service.spec.schedule.is_some());
        let mut later = changes.later_reconciliations.iter();
        let has_work_soon =
            later.any(|(id, wake)| wake.millis_since(now) < HOUR_MILLIS && !is_scheduled(*id));
        ensure(!has_work_soon, || describe(&changes.later_reconciliations))?;
        let placements = schedule(&state).commands();
        ensure(placements.is_empty(), || describe(&placements))?;
        for service in state.services() {
            check_service(&state, service)?;
            // A run whose tasks have no node can keep the next one waiting.
            let is_late = self.checks.runs.is_due(service.id, now) && service.running_execution().is_none();
            ensure(!is_late, || format!("{} is due and does not run", service.name))?;
        }
        self.check_volumes(&state)?;
        self.check_containers(&state)
    }

    /// Checks that all replicas have the leader's state and that Raft's voters match the table of
    /// controllers. Returns the state.
    fn check_replicas(&self, leader: usize) -> Result<State, String> {
        let process = self.controllers[leader].process.as_ref().ok_or("the leader does not run")?;
        let view = process.published.view();
        let acknowledged = self.checks.history.last_acknowledged();
        ensure(view.index >= acknowledged, || format!("the leader has not applied index {acknowledged}"))?;
        let table: Vec<u64> = view.state.controllers().map(|controller| controller.id.0).collect();
        ensure(process.status.voters == table, || {
            format!("voters are {:?}, not {table:?}", process.status.voters)
        })?;
        for id in table {
            let member =
                self.find_controller(id).and_then(|controller| self.controllers[controller].process.as_ref());
            let member = member.ok_or_else(|| format!("controller {id} does not run"))?;
            let member_view = member.published.view();
            ensure(member_view.index == view.index, || {
                format!("controller {id} is at {}, the leader at {}", member_view.index, view.index)
            })?;
            ensure(member_view.state == view.state, || format!("controller {id} has a different state"))?;
        }
        Ok((*view.state).clone())
    }

    /// Checks that all moves have ended, and that only the node of a volume has its data, which is the
    /// latest.
    fn check_volumes(&self, state: &State) -> CheckResult {
        let unfinished = list_moves(state).next();
        ensure(unfinished.is_none(), || format!("a move has not ended: {unfinished:?}"))?;
        for volume in state.volumes().filter(|volume| is_moved_volume(&volume.name)) {
            let name = &*volume.name;
            for machine in &self.nodes {
                let has_volume = machine.id.is_some_and(|id| volume.data.is_on(id));
                let copy = machine.volumes.get(name);
                let is_right = if has_volume {
                    self.checks.volumes.is_latest(name, &copy.copied().unwrap_or_default())
                } else {
                    copy.is_none()
                };
                ensure(is_right, || {
                    format!(
                        "{name} is on {:?}, and {:?} has {copy:?}",
                        Vec::from_iter(volume.data.list_homes()),
                        machine.id
                    )
                })?;
            }
        }
        let deleting = state
            .nodes()
            .find(|node| !node.volumes.to_delete.is_empty() && node.status.state == NodeState::Ready);
        ensure(deleting.is_none(), || format!("a node does not delete its data: {deleting:?}"))
    }

    /// Checks that the machines run exactly the desired containers.
    fn check_containers(&self, state: &State) -> CheckResult {
        let mut joined_machines = 0;
        for (number, machine) in self.nodes.iter().enumerate() {
            let id = machine.id.ok_or_else(|| format!("machine {number} has not joined"))?;
            let node = state.node(id).ok_or_else(|| format!("node {id} is not known"))?;
            joined_machines += 1;
            ensure(node.status.state == NodeState::Ready, || format!("node {id} is {}", node.status.state))?;
            let running: BTreeSet<TaskId> = machine.running_tasks().collect();
            let expected: BTreeSet<TaskId> = state
                .load(id)
                .tasks
                .iter()
                .copied()
                // Tasks in earlier states have no container yet.
                .filter(|id| state.task(*id).is_some_and(|task| task.status.state >= TaskState::Starting))
                .collect();
            ensure(running == expected, || format!("node {id} runs {running:?}, not {expected:?}"))?;
            let frozen = running.iter().find(|task| self.is_frozen(number, **task));
            ensure(frozen.is_none(), || format!("task {frozen:?} stands still on node {id}"))?;
            let mut present = machine.containers.keys().chain(&machine.prepared);
            let left = present.find(|task| !state.load(id).tasks.contains(*task));
            ensure(left.is_none(), || format!("node {id} has not cleaned up after {left:?}"))?;
        }
        // Nodes whose machines were reset must be removed or down.
        let present_nodes = state.nodes().filter(|node| node.status.state != NodeState::Down).count();
        ensure(present_nodes == joined_machines, || {
            format!("{present_nodes} nodes are not down, expected {joined_machines}")
        })
    }
}

/// Returns whether a job's rollout waits for its run: a task has not ended, or no node can get one.
fn awaits_run(state: &State, service: &Service) -> bool {
    let tasks =
        || state.tasks_of(service.id).filter(|task| task.template_version == service.template_version);
    let lacks_node = service.spec.mode.is_global()
        && find_eligible_nodes(state, service).is_empty()
        && tasks().all(|task| task.status.state == TaskState::Shutdown);
    service.spec.mode.is_job()
        && !service.spec.has_runs()
        && (lacks_node || tasks().next().is_none() || tasks().any(|task| !task.is_final()))
}

/// Checks that a service has no unfinished work.
fn check_service(state: &State, service: &Service) -> CheckResult {
    let name = &service.name;
    ensure(!service.removing, || format!("{name} was not removed"))?;
    let is_rolling_out = service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active());
    // A rollout waits while no node can run its tasks, or another service still has their data.
    let lacks_node = !service.unplaced.is_empty() || lacks_matching_node(state, service);
    let lacks_data = state.tasks_of(service.id).any(|task| awaits_data(state, task));
    ensure(!is_rolling_out || lacks_node || lacks_data || awaits_run(state, service), || {
        format!("{name} has an active rollout: {:?}", service.rollout)
    })?;
    let mut slots: BTreeMap<Slot, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks_of(service.id) {
        slots.entry(task.slot).or_default().push(task);
        let is_on_lost_node = task
            .node
            .and_then(|node| state.node(node))
            .is_some_and(|node| node.status.state == NodeState::Down);
        ensure(task.is_final() || task.is_wanted() || is_on_lost_node, || {
            format!("{name}: task {} does not stop", task.id)
        })?;
    }
    for (slot, tasks) in &slots {
        let ended = tasks.iter().filter(|task| task.is_final()).count();
        let is_scheduled = service.spec.schedule.is_some();
        ensure(
            ended <= Limits::default().max_ended_tasks + if is_scheduled { 2 * KEPT_EXECUTIONS } else { 0 },
            || format!("{name}.{slot} keeps {ended} ended tasks"),
        )?;
        for task in tasks.iter().filter(|task| task.is_wanted()) {
            check_task(state, service, task)?;
        }
    }
    check_mode(state, service, &slots)
}

/// Checks that a wanted task runs on a suitable node, or has a reason why it waits.
fn check_task(state: &State, service: &Service, task: &Task) -> CheckResult {
    let id = task.id;
    let template = state.template_of(task).ok_or_else(|| format!("task {id} has no template"))?;
    let Some(node) = task.node else {
        return ensure(service.unplaced.contains_key(&task.template_version), || {
            format!("task {id} is pending without a reason")
        });
    };
    let node = state.node(node).ok_or_else(|| format!("task {id} is on a missing node"))?;
    let candidate = Candidate { template, service: service.id, slot: task.slot };
    // A task may stay on an unsuitable node in three cases. Some tasks of the service have no node, so its
    // rollout waits. The task has an older template, but its node meets the current one. Or the service is a
    // job, whose tasks may stay when the labels of a node change.
    let is_kept = !service.unplaced.is_empty()
        || CurrentTasks::new(state, service).contains(task)
        || service.spec.mode.is_job();
    ensure(is_kept || check_placement_rules(candidate, node) == Ok(()), || {
        format!("task {id} does not meet the requirements of its node")
    })?;
    ensure(!node.must_release_tasks(), || format!("task {id} is on a node that is drained or shuts down"))?;
    ensure(task.status.state == TaskState::Running || awaits_data(state, task), || {
        format!("task {id} is {}", task.status.state)
    })
}

/// Returns whether a prepared task takes its data over from a service whose update cannot go on. It must not
/// run beside that writer, and the writer must not stop without a successor. But an update that waits for the
/// task's own service is no excuse, because the two would wait for each other.
fn awaits_data(state: &State, task: &Task) -> bool {
    if !task.is_wanted() || task.desired != DesiredState::Ready || task.status.state != TaskState::Ready {
        return false;
    }
    let holder = state.find_held_writer(task).and_then(|writer| state.service(writer.service));
    let (Some(holder), Some(own)) = (holder, state.service(task.service)) else { return false };
    let is_mutual = holder.waits.contains(&holder.template_version)
        && holder.name.stack == own.name.stack
        && holder.spec.depends_on.contains_key(&*own.name.service);
    holder.is_paused() || !is_mutual
}

/// Checks that a service has the tasks that its mode requires.
fn check_mode(state: &State, service: &Service, slots: &BTreeMap<Slot, Vec<&Task>>) -> CheckResult {
    let name = &service.name;
    let is_filled =
        |tasks: &[&Task]| tasks.iter().any(|task| task.is_wanted()) || may_stay_empty(service, tasks);
    match service.spec.mode {
        // A rollback does not run a job again.
        _ if service.skips_run() => Ok(()),
        // Runs of all jobs may never pause at the same time, so a run only has to have a task.
        _ if service.spec.schedule.is_some() => {
            let has_task = slots.values().flatten().any(|task| task.is_wanted() || task.is_recoverable());
            ensure(has_task == service.running_execution().is_some(), || {
                format!("{name} has the run {:?}, and a task: {has_task}", service.running_execution())
            })
        }
        Mode::Replicated { replicas } => {
            ensure(slots.len() == replicas as usize, || format!("{name} has {} slots", slots.len()))?;
            let empty = slots.iter().find(|(_, tasks)| !is_filled(tasks));
            ensure(empty.is_none(), || format!("{name}.{:?} is empty", empty.map(|(slot, _)| slot)))?;
            check_rollout(state, service, slots)
        }
        Mode::Global => find_eligible_nodes(state, service).into_iter().try_for_each(|id| {
            let tasks = slots.get(&Slot::Node(id)).map_or(&[][..], Vec::as_slice);
            ensure(is_filled(tasks), || format!("{name} has no task on node {id}"))
        }),
        Mode::ReplicatedJob { completions, .. } => (1..=completions).try_for_each(|number| {
            let tasks = slots.get(&Slot::Replica(number)).map_or(&[][..], Vec::as_slice);
            // Tasks that wait for resources or data delay the others.
            let is_waiting = !service.unplaced.is_empty()
                || state.tasks_of(service.id).any(|task| awaits_data(state, task));
            ensure(is_waiting || has_completed(tasks) || may_stay_empty(service, tasks), || {
                format!("{name}.{number} is not done")
            })
        }),
        Mode::GlobalJob => find_eligible_nodes(state, service).into_iter().try_for_each(|id| {
            let tasks = slots.get(&Slot::Node(id)).map_or(&[][..], Vec::as_slice);
            let is_waiting = tasks
                .iter()
                .any(|task| (task.is_wanted() && task.node.is_none()) || awaits_data(state, task));
            ensure(is_waiting || has_completed(tasks) || may_stay_empty(service, tasks), || {
                format!("{name} is not done on {id}")
            })
        }),
    }
}

/// Returns the nodes on which a global service must have a task.
fn find_eligible_nodes(state: &State, service: &Service) -> Vec<NodeId> {
    let Some(template) = service.templates.get(&service.template_version) else { return Vec::new() };
    let is_eligible = |id: NodeId, node| {
        let candidate = Candidate { template: &template.spec, service: service.id, slot: Slot::Node(id) };
        check_eligibility(state, candidate, node).is_ok()
    };
    state.nodes().filter(|node| is_eligible(node.id, node)).map(|node| node.id).collect()
}

fn has_completed(tasks: &[&Task]) -> bool {
    tasks.iter().any(|task| task.status.state == TaskState::Complete)
}

/// Returns whether the restart policy allows the slot to have no active task.
fn may_stay_empty(service: &Service, tasks: &[&Task]) -> bool {
    let may_end = |task: &&Task| {
        let policy = service.templates.get(&task.template_version).map(|template| &template.spec.restart);
        // Without restarts, a lost task gets no successor either.
        (task.is_final()
            || (!task.is_wanted() && policy.is_some_and(|policy| policy.condition == RestartCondition::None)))
            && policy.is_some_and(|policy| {
                policy.condition != RestartCondition::Any || policy.max_attempts.is_some()
            })
    };
    tasks.iter().any(may_end)
}

/// Checks that every slot runs the new template, unless the rollout was stopped or cannot continue.
fn check_rollout(state: &State, service: &Service, slots: &BTreeMap<Slot, Vec<&Task>>) -> CheckResult {
    let current = CurrentTasks::new(state, service);
    let is_complete = service
        .rollout
        .as_ref()
        .is_none_or(|rollout| matches!(rollout.state, RolloutState::Completed | RolloutState::RolledBack));
    for tasks in slots.values() {
        let wanted: Vec<&&Task> = tasks.iter().filter(|task| task.is_wanted()).collect();
        let old_tasks =
            wanted.iter().filter(|task| !current.is_equivalent_version(task.template_version)).count();
        // With the order start-first, an old task keeps running if new ones have failed as often as allowed.
        let has_given_up = tasks.iter().any(|task| {
            task.template_version == service.template_version
                && (task.is_final() || state.is_interrupted(task))
                && may_stay_empty(service, tasks)
        });
        ensure(!is_complete || old_tasks == 0 || has_given_up, || format!("{} has old tasks", service.name))?;
        let placed = wanted.iter().filter(|task| task.node.is_some()).count();
        ensure(!is_complete || placed <= 1, || format!("{} has {placed} tasks in a slot", service.name))?;
    }
    Ok(())
}
