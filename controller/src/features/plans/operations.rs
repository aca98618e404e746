//! Makes the plan of an *operation*: scaling or a restart. It has only what the operation causes, and leaves
//! out the notes about settings that stay.

use std::collections::BTreeSet;

use tonic::Status;

use super::{Change, ImageReader, convert_rejection, plan_change};
use crate::access::Requester;
use wharf_model::{ServiceName, ids::TaskId, keywords::Keyword};
use wharf_proto::{
    remarks::NoteKind,
    v1::{Operation, PlanStackResponse, PlannedChange, PlannedNote},
};
use wharf_replicated::{access::Action, command::Command, diff::DifferenceKind, state::State};

/// Largest number of services in an operation.
const MAX_SERVICES: usize = 1000;

/// Returns the plan of an operation.
///
/// # Errors
/// If the operation would fail.
pub async fn plan_operation(
    requester: &Requester<'_>,
    images: &dyn ImageReader,
    state: &State,
    operation: &Operation,
) -> Result<PlanStackResponse, Status> {
    let (stack, names) = if operation.restarted_tasks.is_empty() {
        parse_names(operation)?
    } else {
        let whole = state
            .find_whole_restart(&parse_tasks(operation)?)
            .filter(|service| requester.rights.allows(Action::Read, &service.name.stack));
        let Some(service) = whole else { return Ok(PlanStackResponse::default()) };
        (service.name.stack.to_string(), vec![service.name.clone()])
    };
    let is_restart = operation.replicas.is_empty();
    // The restart of such a job is a run, which changes no spec.
    let (jobs, others): (Vec<ServiceName>, Vec<ServiceName>) = names.into_iter().partition(|name| {
        is_restart && state.service_named(name).is_some_and(|service| service.spec.has_runs())
    });
    for job in &jobs {
        requester.check(state, &Command::RestartService { service: job.clone() })?;
    }
    let version = state.stack(&stack).map_or(0, |stack| stack.version);
    let mut plan = PlanStackResponse { version, ..PlanStackResponse::default() };
    if let Some(command) = create_command(&stack, &others, operation) {
        // This comes first, because later errors could reveal what the stack contains.
        requester.check(state, &command)?;
        let change = Change::derive(state, &stack, command)
            .map_err(|rejection| requester.confine_error(state, convert_rejection(rejection)))?;
        plan = plan_change(requester, images, state, change, /* show_values */ false).await?;
        keep_own_effects(state, &stack, &mut plan);
    }
    if is_restart {
        add_full_disks(state, &others, &mut plan);
    }
    plan.changes.extend(jobs.iter().map(|job| describe_restart(job.to_string())));
    Ok(plan)
}

/// Returns the tasks of an operation that restarts single ones.
fn parse_tasks(operation: &Operation) -> Result<BTreeSet<TaskId>, Status> {
    if !operation.replicas.is_empty() || !operation.restarted.is_empty() {
        return Err(Status::invalid_argument("operation: must name either services or tasks"));
    }
    let ids = operation.restarted_tasks.iter().map(|text| text.parse());
    ids.collect::<Result<_, _>>()
        .map_err(|_| Status::invalid_argument("restarted_tasks: must be ids of tasks"))
}

/// Returns the stack and the services of an operation.
fn parse_names(operation: &Operation) -> Result<(String, Vec<ServiceName>), Status> {
    let texts = operation.replicas.keys().chain(&operation.restarted);
    let names: Vec<ServiceName> =
        texts.map(|text| text.parse().map_err(Status::invalid_argument)).collect::<Result<_, _>>()?;
    let stacks = BTreeSet::from_iter(names.iter().map(|name| name.stack.to_string()));
    let is_valid = stacks.len() == 1
        && names.len() <= MAX_SERVICES
        && (operation.replicas.is_empty() || operation.restarted.is_empty());
    let stack = stacks.into_iter().next().filter(|_| is_valid).ok_or_else(|| {
        Status::invalid_argument(format!(
            "operation: must either scale or restart 1 to {MAX_SERVICES} services of one stack"
        ))
    })?;
    Ok((stack, names))
}

/// Returns the command for `names`. For scaling, these are the keys of the operation in their order.
fn create_command(stack: &str, names: &[ServiceName], operation: &Operation) -> Option<Command> {
    Some(match names {
        [] => return None,
        _ if !operation.replicas.is_empty() => Command::ScaleServices {
            replicas: names.iter().cloned().zip(operation.replicas.values().copied()).collect(),
        },
        [service] => Command::RestartService { service: service.clone() },
        _ => Command::RestartServices {
            stack: stack.to_owned(),
            services: names.iter().map(|name| name.service.to_string()).collect(),
        },
    })
}

fn keep_own_effects(state: &State, stack: &str, plan: &mut PlanStackResponse) {
    let stopped = BTreeSet::from_iter(state.list_stopped_services(stack).map(|own| own.name.to_string()));
    let restart = DifferenceKind::Restart.keyword();
    for change in &mut plan.changes {
        if matches!(change.settings.as_slice(), [only] if only.kind == restart) {
            *change = describe_restart(change.service.clone());
        } else if change.action == "scale" && stopped.contains(&change.service) {
            change.tasks = 0;
        }
    }
    let changed = BTreeSet::from_iter(plan.changes.iter().map(|change| change.service.clone()));
    plan.unplaced.retain(|failure| changed.contains(&failure.service));
    plan.placements.retain(|placement| changed.contains(&placement.service));
    let kinds = [NoteKind::Data.keyword(), NoteKind::Placement.keyword()];
    plan.notes.retain(|note| kinds.contains(&note.kind.as_str()));
}

fn describe_restart(service: String) -> PlannedChange {
    PlannedChange { service, action: "restart".to_owned(), ..PlannedChange::default() }
}

/// Adds the loss of the files that a restart deletes, because they are on a full disk.
fn add_full_disks(state: &State, names: &[ServiceName], plan: &mut PlanStackResponse) {
    for service in names.iter().filter_map(|name| state.service_named(name)) {
        if state.find_files_on_full_disk(service).is_some() {
            let text = "its node has a full disk, so a restart deletes what it has written outside of volumes, \
                        if that fills the disk";
            plan.notes.push(PlannedNote::danger(NoteKind::Data, &service.name, text));
            plan.has_unshown_loss = true;
        }
    }
}
