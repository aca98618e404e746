//! End of a run. After the faults, the cluster has to come to rest: there is one leader without work, all
//! replicas are equal, and nodes run exactly the desired tasks. Then users lift each cause for which a task
//! may wait (`causes`), and everything has to run.

mod causes;

use super::{
    checks::{Check, Checked, check_resting_service, check_running_service},
    client::Client,
    moves::list_moves,
    scenario::planned::describe_cluster,
    time::SECOND,
    workload::{Operation, is_moved_volume},
    world::{World, trace},
};
use std::collections::BTreeSet;
use std::time::Duration;
use wharf_leader::{
    orchestrator::{Limits, Scope, reconcile},
    scheduler::schedule,
};
use wharf_model::{NodeState, TaskState, ids::TaskId};
use wharf_replicated::{handlers::derive_events, state::State};

/// Number of times that users lift causes. Lifting one can reveal another.
const MAX_LIFTS: usize = 12;
const HOUR_MILLIS: u64 = 3_600_000;

/// `Err` describes the first difference.
type CheckResult = Result<(), String>;

fn ensure(holds: bool, detail: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(detail()) }
}

fn check_running_services(state: &State) -> CheckResult {
    state.services().try_for_each(|service| check_running_service(state, service))
}

impl World {
    /// Lifts the causes of waits, one kind at a time, until the cluster rests and everything runs.
    ///
    /// # Errors
    /// If a rule is violated, or something does not run although no cause is left.
    pub fn run_to_end(&mut self) -> Checked {
        let mut deadline = self.now + self.options.recovery_time;
        let mut lifts = 0;
        while self.violation.is_none() {
            self.run_until(self.now + 2 * SECOND);
            let result = self.check_at_rest().and_then(|state| {
                let Some((name, commands)) = causes::choose_lift(&state) else {
                    return check_running_services(&state);
                };
                let rejection = commands.iter().find_map(|command| derive_events(&state, command).err());
                let difference = format!("users {name} in vain, with the rejection {rejection:?}");
                if lifts < MAX_LIFTS {
                    trace!(self, "users {name}");
                    self.enlarge_machines();
                    for command in commands {
                        self.queue_operation(Operation::Command(Box::new(command)));
                    }
                    lifts += 1;
                    deadline = self.now + self.options.recovery_time;
                }
                Err(difference)
            });
            let Err(difference) = result else { break };
            if self.now >= deadline {
                let cluster = self.checks.history.latest_state().map(describe_cluster).unwrap_or_default();
                let detail = format!("{difference}\nafter {lifts} lifts of causes:\n{cluster}");
                self.record_violation(Check::NotConverged, detail);
            }
        }
        self.violation.clone().map_or(Ok(()), Err)
    }

    /// Gives each machine the size that `causes` has described to the cluster.
    fn enlarge_machines(&mut self) {
        for node in 0..self.nodes.len() {
            if causes::enlarge(&mut self.nodes[node].description) {
                self.send_description(node);
            }
        }
    }

    /// Checks that the cluster rests, and that everything runs.
    ///
    /// # Errors
    /// Describes the first difference.
    pub fn check_converged(&mut self) -> CheckResult {
        check_running_services(&self.check_at_rest()?)
    }

    /// Checks that nothing happens any more by itself. Returns the state.
    ///
    /// # Errors
    /// Describes the first difference.
    pub fn check_at_rest(&mut self) -> Result<State, String> {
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
        let placements = schedule(&state, now).commands();
        ensure(placements.is_empty(), || describe(&placements))?;
        for service in state.services() {
            check_resting_service(&state, service)?;
            // A run whose tasks have no node can keep the next one waiting.
            let is_late = self.checks.runs.is_due(service.id, now) && service.running_execution().is_none();
            ensure(!is_late, || format!("{} is due and does not run", service.name))?;
        }
        self.check_volumes(&state)?;
        self.check_containers(&state)?;
        Ok(state)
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
