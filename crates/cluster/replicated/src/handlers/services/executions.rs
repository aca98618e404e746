//! Commands about the executions of jobs with a schedule. An execution is one start of such a job.
//!
//! One command records an execution and creates its tasks. So each due time starts the job exactly once, even
//! if a leader fails or a command arrives twice.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use crate::{
    access::check_late_permits,
    command::NewTask,
    event::Event,
    feasibility::find_eligible_slots,
    handlers::{
        rules::{EventsResult, Handler, Rules},
        tasks,
    },
    state::{Rejection, RejectionKind, State},
};
use std::sync::Arc;
use wharf_model::{
    DesiredState, Execution, ExecutionState, Mode, Service, Slot,
    ids::{ServiceId, TaskId, Timestamp},
    level::Level,
};

/// Starts the execution for a time of the schedule. The command is ignored if this time is handled already,
/// or another execution runs.
pub(crate) fn start_due(id: ServiceId, due: Timestamp) -> Handler<'static> {
    Rules::for_controllers(Level::FIFTH).with_events(move |state| {
        let service = find_due_job(state, id, due).filter(|service| service.running_execution().is_none());
        service.map(|service| start(state, service, Some(due))).unwrap_or_default()
    })
}

/// Starts an execution at the request of a user. The schedule is not affected.
pub(super) fn start_now(state: &State, service: &Service) -> EventsResult {
    let name = &service.name;
    super::stops::check_not_stopped(state, service)?;
    if service.running_execution().is_some() {
        return Err(Rejection::Precondition(format!(
            "job {name} is still running, and never runs twice at the same time; to see its tasks: wharf get tasks {name}"
        )));
    }
    if service.spec.active_schedule().is_none() {
        return Err(RejectionKind::SuspendedJob.advise(
            state.level(),
            [&["scale", &format!("{name}=1")]],
            |[command]| format!("job {name} is suspended; to resume it: {command}"),
        ));
    }
    let mut events = super::restarts::derive_renewal(state, service)?;
    if events.is_empty() {
        return Ok(start(state, service, /* due */ None));
    }
    let renewed = state.with_events(&events);
    events.extend(start(&renewed, super::find_service(&renewed, name)?, /* due */ None));
    Ok(events)
}

/// Records that the execution for a time of the schedule does not start, for the reason in `message`.
pub(crate) fn skip(id: ServiceId, due: Timestamp, message: &Arc<str>) -> Handler<'_> {
    Rules::for_controllers(Level::FIFTH).with_events(move |state| {
        let Some(service) = find_due_job(state, id, due) else { return Vec::new() };
        let execution = new_execution(state, service, Some(due));
        let execution = Execution { state: ExecutionState::Skipped, message: message.clone(), ..execution };
        vec![Event::ExecutionRecorded { id, execution }]
    })
}

/// Records the result of the execution with this number, if it is still running.
pub(crate) fn end(id: ServiceId, number: u64, result: ExecutionState, message: &Arc<str>) -> Handler<'_> {
    Rules::for_controllers(Level::FIFTH).with_events(move |state| {
        let mut runs = state.service(id).into_iter().flat_map(|service| &service.executions);
        let running = runs.find(|run| run.number == number && run.state == ExecutionState::Running);
        let Some(running) = running else { return Vec::new() };
        let execution =
            Execution { state: result, since: state.now(), message: message.clone(), ..running.clone() };
        vec![Event::ExecutionRecorded { id, execution }]
    })
}

/// Returns a job, if it has not handled this time of its schedule yet.
fn find_due_job(state: &State, id: ServiceId, due: Timestamp) -> Option<&Arc<Service>> {
    state.service(id).filter(|service| {
        !service.removing
            && !state.is_stopped(service)
            && service.spec.active_schedule().is_some()
            && due > service.handled_until
    })
}

/// Returns the events that record a new execution and create its tasks. `due` is `None` if a user has started
/// it.
fn start(state: &State, service: &Service, due: Option<Timestamp>) -> Vec<Event> {
    // A request was checked with the rights of its caller. The run fails, so that it becomes a problem.
    if due.is_some()
        && let Err(refusal) = check_late_permits(state, service)
    {
        let begun = new_execution(state, service, due);
        let execution = Execution { state: ExecutionState::Failed, message: refusal.0.into(), ..begun };
        return vec![Event::ExecutionRecorded { id: service.id, execution }];
    }
    let new_task = |slot| NewTask {
        service: service.id,
        slot,
        template_version: service.template_version,
        desired: DesiredState::Running,
        hold_until: None,
    };
    let new_tasks: Vec<NewTask> = list_slots(state, service).into_iter().map(new_task).collect();
    let created = tasks::derive_creation(state, &new_tasks);
    let mut execution = new_execution(state, service, due);
    if created.is_empty() {
        execution.state = ExecutionState::Failed;
        execution.message = "no node can run it".into();
    } else {
        // The first task that `derive_creation` has created gets the next free id.
        execution.first_task = Some(TaskId(state.next_id()));
    }
    [Event::ExecutionRecorded { id: service.id, execution }].into_iter().chain(created).collect()
}

/// Returns the slots of a new execution. All of them start together.
fn list_slots(state: &State, service: &Service) -> Vec<Slot> {
    if let Mode::ReplicatedJob { completions, .. } = service.spec.mode {
        return (1..=completions).map(Slot::Replica).collect();
    }
    find_eligible_slots(state, service).collect()
}

/// Returns a running execution with the next number, and without tasks.
pub(super) fn new_execution(state: &State, service: &Service, due: Option<Timestamp>) -> Execution {
    Execution {
        number: service.executions.last().map_or(1, |last| last.number + 1),
        due,
        started: state.now(),
        since: state.now(),
        state: ExecutionState::Running,
        message: "".into(),
        first_task: None,
        slot: None,
        values: Arc::default(),
    }
}
