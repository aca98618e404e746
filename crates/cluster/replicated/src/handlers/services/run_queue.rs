//! Commands about the executions of jobs with parameters. An execution, which users know as a "run", is one
//! start of the job with values for its parameters.
//!
//! A request adds a waiting execution to the job's queue. One later command gives it a slot and creates its
//! task, so it starts exactly once.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::{executions::new_execution, find_service};
use crate::{
    access::{Action, User},
    audit::entry_for_service,
    command::NewTask,
    event::Event,
    handlers::{
        rules::{Handler, Rules},
        tasks,
    },
    state::{Rejection, RejectionKind, State},
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    DesiredState, Execution, ExecutionState, MAX_WAITING_RUNS, Service, ServiceName, Slot, Values,
    ids::ServiceId, level::Level,
};

/// Adds an execution to the end of a job's queue.
pub(crate) fn queue<'a>(name: &'a ServiceName, values: &'a Values) -> Handler<'a> {
    let check = move |user: User| user.check_restart(name);
    let audit = move |state: &State| {
        entry_for_service(state, "job.start", name).with_names("sets", values.keys().map(String::as_str))
    };
    Rules::for_users(Level::SIXTH, check, audit).with_effects(move |state| {
        let job = find_job(state, name)?;
        super::stops::check_not_stopped(state, job)?;
        check_values(state, job, values)?;
        if job.executions.iter().filter(|run| run.state == ExecutionState::Waiting).count()
            >= MAX_WAITING_RUNS
        {
            return Err(RejectionKind::FullQueue.advise(
                state.level(),
                [&["scale", &format!("{name}=NUMBER")]],
                |[command]| {
                    format!(
                        "job {name} has {MAX_WAITING_RUNS} waiting runs, which is the limit; try again \
                         later, or let more run at once: {command}"
                    )
                },
            ));
        }
        let values = Arc::new(values.clone());
        let execution =
            Execution { state: ExecutionState::Waiting, values, ..new_execution(state, job, /* due */ None) };
        let mut events = super::restarts::derive_renewal(state, job)?;
        events.push(Event::ExecutionRecorded { id: job.id, execution });
        Ok(events)
    })
}

/// Ends executions that wait or run. The orchestrator then stops their tasks. Ended executions are unchanged.
pub(crate) fn cancel<'a>(name: &'a ServiceName, numbers: &'a BTreeSet<u64>) -> Handler<'a> {
    let check = move |user: User| user.check_service(Action::Restart, name);
    let audit = move |state: &State| {
        let numbers = Vec::from_iter(numbers.iter().map(u64::to_string));
        entry_for_service(state, "job.cancel", name).with_names("runs", numbers.iter().map(String::as_str))
    };
    Rules::for_users(Level::SIXTH, check, audit).with_effects(move |state| {
        let job = find_job(state, name)?;
        let mut events = Vec::new();
        for number in numbers {
            let run = job.executions.iter().find(|run| run.number == *number).ok_or_else(|| {
                Rejection::not_found(format!(
                    "job {name} has no run {number}; to list its runs: wharf describe job {name}"
                ))
            })?;
            if !run.has_ended() {
                let execution =
                    Execution { state: ExecutionState::Cancelled, since: state.now(), ..run.clone() };
                events.push(Event::ExecutionRecorded { id: job.id, execution });
            }
        }
        Ok(events)
    })
}

/// Starts the oldest waiting executions in the free slots.
pub(crate) fn start_waiting(id: ServiceId) -> Handler<'static> {
    Rules::for_controllers(Level::SIXTH).with_events(move |state| {
        let Some(job) = state.service(id) else { return Vec::new() };
        let mut events = Vec::new();
        let mut started = Vec::new();
        let mut new_tasks = Vec::new();
        for (run, slot) in state.list_startable_runs(job) {
            let run = Execution { started: state.now(), since: state.now(), ..run.clone() };
            // The job may have other parameters than at the time of the request, so the values are checked
            // again.
            if let Err(mismatch) = check_values(state, job, &run.values) {
                let mismatch = mismatch.to_string();
                let execution = Execution { state: ExecutionState::Failed, message: mismatch.into(), ..run };
                events.push(Event::ExecutionRecorded { id, execution });
                continue;
            }
            started.push(Execution { state: ExecutionState::Running, slot: Some(slot), ..run });
            new_tasks.push(NewTask {
                service: id,
                slot: Slot::Replica(slot),
                template_version: job.template_version,
                desired: DesiredState::Running,
                hold_until: None,
            });
        }
        // Free slots have no wanted task, so `derive_creation` returns one event for each execution, in
        // order.
        for (run, created) in started.into_iter().zip(tasks::derive_creation(state, &new_tasks)) {
            if let Event::TaskCreated { id: task, .. } = created {
                let execution = Execution { first_task: Some(task), ..run };
                events.extend([Event::ExecutionRecorded { id, execution }, created]);
            }
        }
        events
    })
}

fn find_job<'a>(state: &'a State, name: &ServiceName) -> Result<&'a Arc<Service>, Rejection> {
    let job = find_service(state, name)?;
    if job.spec.parameters.is_empty() {
        return Err(RejectionKind::NoParameters.advise(
            state.level(),
            [&["restart", &name.to_string()]],
            |[command]| {
                format!(
                    "{name} has no parameters; declare them in deploy.x-wharf-parameters, or start it again: \
                     {command}"
                )
            },
        ));
    }
    Ok(job)
}

/// Checks that values suit a job. A parameter needs a value unless the job's environment has a
/// default. Other variables are refused, because they could change which program runs.
fn check_values(state: &State, job: &Service, values: &Values) -> Result<(), Rejection> {
    let name = &job.name;
    let parameters = &job.spec.parameters;
    if let Some(unknown) = values.keys().find(|given| !parameters.contains(*given)) {
        let known = Vec::from_iter(parameters.iter().map(String::as_str)).join(", ");
        return Err(Rejection::Invalid(format!(
            "job {name} has no parameter {unknown}; its parameters are: {known}"
        )));
    }
    let defaults = &job.spec.template.container.environment;
    let missing = parameters.iter().find(|key| !values.contains_key(*key) && !defaults.contains_key(*key));
    let Some(missing) = missing else { return Ok(()) };
    Err(RejectionKind::MissingValue.advise_as(
        state.level(),
        [&["job", "start", &name.to_string(), &format!("{missing}=VALUE")]],
        |[command]| Rejection::Invalid(format!("job {name} needs a value for {missing}: {command}")),
    ))
}
