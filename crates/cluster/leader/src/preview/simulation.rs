//! Simulates the cluster on a copy of the state, to predict the effects of a change. The simulated agents do
//! at once what they are asked.

use super::chains::Chains;
use crate::{
    orchestrator::{Limits, Reconciliation, Scope, reconcile},
    scheduler::schedule,
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    DesiredState, Mode, NodeState, PointStep, RestorePoint, StackSpec, Task, TaskState,
    ids::{ServiceId, Timestamp},
};
use wharf_replicated::{
    command::{Command, Envelope, TaskReport},
    event::Event,
    handlers::derive_events,
    sleep::{create_wake, find_needed},
    state::{Rejection, State, apply, dependency},
};

/// Largest number of simulated batches of a rollout. Longer rollouts are simulated with larger batches.
const MAX_BATCHES: u32 = 64;
/// Largest number of simulated rounds for each service. Each batch of a rollout needs a few rounds, and
/// services are updated only after the services that they depend on. A preview that needs more shows the
/// state that was reached.
const MAX_ROUNDS: usize = 1_000;
/// Largest number of services for which [`MAX_ROUNDS`] is counted.
const MAX_COUNTED_SERVICES: usize = 10;

/// Returns the state after the command that `create` makes of `spec`, and everything that follows. Returns
/// `None` once `is_abandoned` says that nobody waits for the result. `events` are those of the command.
///
/// # Errors
/// When the command is rejected.
pub(super) fn simulate(
    state: &State,
    spec: &StackSpec,
    events: &[Event],
    create: impl Fn(StackSpec) -> Command,
    is_abandoned: &dyn Fn() -> bool,
) -> Result<Option<State>, Rejection> {
    let mut applied = match limit_batches(spec) {
        Some(limited) => state.with_events(&derive_events(state, &create(limited))?),
        None => state.with_events(events),
    };
    skip_point(&mut applied, &spec.name);
    let run = |chains: &Chains| {
        let mut copy = applied.clone();
        chains.cut(&mut copy);
        run_stack(copy, &spec.name, is_abandoned)
    };
    let mut chains = Chains::find(&applied, &spec.name);
    match run(&chains)? {
        Some(after) if chains.join_blocked(&after) => run(&chains),
        after => Ok(after),
    }
}

/// Lets a release go on without its restore point, which changes no placement.
fn skip_point(state: &mut State, stack: &str) {
    let last = state.stack(stack).and_then(|stack| stack.find_last_point());
    if let Some((release, point)) = last.filter(|(_, point)| point.is_in_progress()) {
        let point = Arc::new(RestorePoint { step: PointStep::Skipped, ..point.clone() });
        let event = Event::PointChanged { stack: stack.into(), number: release.number, point };
        apply(state, &event);
    }
}

/// Returns the state in which the changes of a stack have ended, or `None` if the simulation is abandoned.
fn run_stack(
    mut copy: State,
    stack: &str,
    is_abandoned: &dyn Fn() -> bool,
) -> Result<Option<State>, Rejection> {
    let declared: BTreeSet<ServiceId> = copy.services_of(stack).map(|service| service.id).collect();
    let removing = copy.services().filter(|service| service.removing && *service.name.stack == *stack);
    let affected: BTreeSet<ServiceId> =
        declared.iter().copied().chain(removing.map(|service| service.id)).collect();
    loop {
        let services = SimulatedServices { reconciled: &affected, awaited: &declared };
        run_rounds(&mut copy, services, &mut |_| is_abandoned())?;
        if is_abandoned() {
            return Ok(None);
        }
        // An update with canaries waits for a verdict on these first tasks. The simulation assumes that they
        // pass, unless they find no node, and then goes on.
        let passed = copy.services_of(stack).filter(|service| {
            service.runs_canary()
                && !service.is_paused()
                && !service.unplaced.contains_key(&service.template_version)
        });
        let promotions: Vec<Command> =
            passed.map(|service| Command::PromoteRollout { service: service.name.clone() }).collect();
        if promotions.is_empty() {
            return Ok(Some(copy));
        }
        let now = copy.now();
        for command in promotions {
            execute(&mut copy, now, command)?;
        }
    }
}

/// Services that a simulation concerns.
#[derive(Clone, Copy)]
pub(super) struct SimulatedServices<'a> {
    /// Services that are reconciled, and whose tasks agents run and stop.
    pub(super) reconciled: &'a BTreeSet<ServiceId>,
    /// Services whose updates the simulation waits for.
    pub(super) awaited: &'a BTreeSet<ServiceId>,
}

/// Runs orchestrators, scheduler and agents until nothing changes. If they are idle, but an awaited service
/// is still being updated, the time advances.
///
/// # Errors
/// When a following command is rejected.
pub(super) fn run_until_stable(copy: &mut State, services: SimulatedServices<'_>) -> Result<(), Rejection> {
    run_rounds(copy, services, /* is_enough */ &mut |_| false)
}

/// Does the work of [`run_until_stable`], and ends early once `is_enough` says so. That function sees the
/// state before each round.
pub(super) fn run_rounds(
    copy: &mut State,
    services: SimulatedServices<'_>,
    is_enough: &mut dyn FnMut(&State) -> bool,
) -> Result<(), Rejection> {
    let mut now = copy.now();
    let mut reconciled = services.reconciled.clone();
    for _ in 0..MAX_ROUNDS * services.awaited.len().clamp(1, MAX_COUNTED_SERVICES) {
        if is_enough(copy) {
            break;
        }
        let changes = reconcile_without_job_runs(copy, &reconciled, now);
        let next_time = changes.later_reconciliations.iter().map(|(_, at)| *at).filter(|at| *at > now).min();
        let has_reconciled = !changes.commands.is_empty();
        for command in changes.commands {
            execute(copy, now, command)?;
        }
        let has_scheduled = run_scheduler(copy, now, &mut reconciled)?;
        let has_reported = run_agents(copy, now, &reconciled)?;
        if has_reconciled || has_scheduled || has_reported || wake_needed(copy, now, &mut reconciled)? {
            continue;
        }
        // Nothing happens at this time. An update may still wait for a delay, so the clock jumps to its end.
        let is_updating = services.awaited.iter().any(|id| {
            let rollout = copy.service(*id).and_then(|service| service.rollout.as_ref());
            rollout.is_some_and(|rollout| rollout.state.is_active())
        });
        match next_time {
            Some(time) if is_updating => now = time,
            _ => break,
        }
    }
    Ok(())
}

/// Returns the orchestrators' changes for `services`. Runs of jobs that start by a schedule or from a queue
/// are left out, because the simulated change does not cause them.
fn reconcile_without_job_runs(
    state: &State,
    services: &BTreeSet<ServiceId>,
    now: Timestamp,
) -> Reconciliation {
    // A preview shows the final result, so nothing has to be spread over time.
    let limits = Limits { max_moves: usize::MAX, max_creations: usize::MAX, ..Limits::default() };
    let mut changes = reconcile(state, &Scope::Services(services.clone()), now, &limits);
    // After a jump of the clock, a job that never starts would skip one of its due times in each round.
    changes.commands.retain(|command| {
        !matches!(
            command,
            Command::StartExecution { .. } | Command::SkipExecution { .. } | Command::StartWaitingRuns { .. }
        )
    });
    let has_runs = |id| state.service(id).is_some_and(|service| service.spec.has_runs());
    changes.later_reconciliations.retain(|(id, _)| !has_runs(*id));
    changes
}

/// Executes the scheduler's decisions, and returns whether anything has changed. Preempted tasks may belong
/// to any service and need successors, so their services are added to `reconciled`.
fn run_scheduler(
    copy: &mut State,
    now: Timestamp,
    reconciled: &mut BTreeSet<ServiceId>,
) -> Result<bool, Rejection> {
    let mut has_changed = false;
    let decisions = schedule(copy, now);
    for command in decisions.commands() {
        has_changed = true;
        execute(copy, now, command)?;
    }
    let tasks = decisions.preemptions.keys().flat_map(|node| copy.list_live_tasks(*node));
    // On nodes with a preemption, the services of tasks that were asked to stop must be reconciled too.
    for stopping in tasks.filter(|task| task.desired > DesiredState::Running) {
        if reconciled.insert(stopping.service) {
            has_changed = true;
        }
    }
    Ok(has_changed)
}

/// Lets the agents report the next state of the tasks of `services`. Returns whether there was a report.
fn run_agents(copy: &mut State, now: Timestamp, services: &BTreeSet<ServiceId>) -> Result<bool, Rejection> {
    let reports = simulate_reports(copy, services, now);
    if reports.is_empty() {
        return Ok(false);
    }
    execute(copy, now, Command::ReportTasks { reports })?;
    Ok(true)
}

/// Wakes the services that are scaled to zero (asleep) and that other services need, and adds them to
/// `reconciled`. Returns false if there are none.
fn wake_needed(
    copy: &mut State,
    now: Timestamp,
    reconciled: &mut BTreeSet<ServiceId>,
) -> Result<bool, Rejection> {
    let mut has_woken = false;
    for id in find_needed(copy).into_keys() {
        let Some(wake) = copy.service(id).and_then(|service| create_wake(service)) else { continue };
        execute(copy, now, wake)?;
        reconciled.insert(id);
        has_woken = true;
    }
    Ok(has_woken)
}

/// Applies a command to `state` at the time `at`, and drops its reply.
pub(super) fn execute(state: &mut State, at: Timestamp, command: Command) -> Result<(), Rejection> {
    state.execute(&Envelope { at, request: None, command, audit: None }).0.map(|_| ())
}

/// Returns `spec` with update settings that need at most [`MAX_BATCHES`] batches, or `None` if it has them.
fn limit_batches(spec: &StackSpec) -> Option<StackSpec> {
    let mut limited: Option<StackSpec> = None;
    for (name, service) in &spec.services {
        let Mode::Replicated { replicas } = service.mode else { continue };
        let needed = replicas.div_ceil(MAX_BATCHES);
        // With a parallelism of 0, all tasks are updated in one batch.
        if (1..needed).contains(&service.update.parallelism) {
            limited.get_or_insert_with(|| spec.clone()).services.get_mut(name)?.update.parallelism = needed;
        }
    }
    limited
}

/// Returns the reports of agents that do at once what they are asked: prepare, run or stop their tasks.
fn simulate_reports(state: &State, services: &BTreeSet<ServiceId>, at: Timestamp) -> Vec<TaskReport> {
    let tasks = services.iter().flat_map(|service| state.tasks_of(*service));
    tasks
        .filter_map(|task| {
            let node = state.node(task.node?)?;
            if node.status.state != NodeState::Ready {
                return None;
            }
            let next_state = next_state(state, task)?;
            Some(TaskReport { task: task.id, node: node.id, state: next_state, at, ..TaskReport::default() })
        })
        .collect()
}

/// Returns the state that a simulated agent reports next for a task, or `None` if the task has reached its
/// desired state.
fn next_state(state: &State, task: &Task) -> Option<TaskState> {
    // A task completes if another service waits for that. Otherwise that service would never start.
    let must_complete = || {
        state.service(task.service).is_some_and(|service| dependency::is_completion_awaited(state, service))
    };
    let next = match task.desired {
        DesiredState::Running if task.status.state == TaskState::Running && must_complete() => {
            TaskState::Complete
        }
        DesiredState::Ready => TaskState::Ready,
        DesiredState::Running => TaskState::Running,
        DesiredState::Shutdown | DesiredState::Remove => TaskState::Shutdown,
    };
    task.status.state.may_become(next).then_some(next)
}
