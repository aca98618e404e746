//! Changes of stacks and their services. Each request is validated, converted to a command, and proposed.

use tonic::Status;

use super::{
    plan::{check_conflicts, check_losses},
    restart::check_not_a_container,
    stack_spec,
};
use crate::{
    access::{
        Call, audit, refuse,
        write_request::{write, write_change},
    },
    features::{
        plans::{describe_data_effects, prepare_application},
        projects,
    },
};
use wharf_leader::preview::describe_scale_down;
use wharf_model::{ServiceName, Switch, ids::Millis};
use wharf_proto::attach_advice;
use wharf_proto::v1::{
    ApplyStackRequest, PlannedNote, PromoteRolloutRequest, RemoveServiceRequest, RemoveStackRequest,
    ReportBuildRequest, RestartServiceRequest, RestartServicesRequest, ScaleServicesRequest,
    SwitchServicesRequest, WriteResponse,
};
use wharf_replicated::{access::Action, command::Command, state::State};
use wharf_units::CommandLine;

/// Largest number of services that one request names.
const MAX_SERVICES: usize = 1000;
/// Number of bytes that are stored of the details of a failed build.
const MAX_BUILD_DETAILS: usize = 4096;
/// Longest name of a service in the report of a build.
const MAX_NAME_BYTES: usize = 255;
/// Longest time that tasks get to stop.
const MAX_STOP_MILLIS: u64 = 24 * 3600 * 1000;

pub(super) fn parse_service_name(text: &str) -> Result<ServiceName, Status> {
    text.parse().map_err(Status::invalid_argument)
}

/// Creates or updates a stack, from a full spec or from changes to the stored spec.
///
/// If the cluster lacks chunks of the project's files, nothing is applied and the response lists them. The
/// client uploads them and repeats the request.
pub(super) async fn apply_stack(call: &Call, request: ApplyStackRequest) -> Result<WriteResponse, Status> {
    let state = call.published.state();
    let requester = call.to_requester();
    let (request_id, expected_version) = (request.request_id.clone(), request.expected_version);
    let accepts_loss = request.accepts_loss;
    let mut application = prepare_application(&requester, &state, request)?;
    let mut containers = application.spec.services.values().map(|service| &service.template.container);
    containers.try_for_each(|container| stack_spec::check_local_volumes(&state, container))?;
    let missing_chunks = application.list_missing_chunks();
    if !missing_chunks.is_empty() {
        let command = Command::ApplyStack { spec: application.spec.clone(), expected_version };
        let checked = application.check_before_upload(&requester, &state, &command);
        checked.map_err(|status| call.record_failure(audit::describe_command(&state, &command), status))?;
        return Ok(WriteResponse { missing_chunks, ..WriteResponse::default() });
    }
    check_conflicts(call, &state, &mut application).await?;
    for command in application.take_store_commands() {
        projects::store(call, command).await?;
    }
    let state = call.published.state();
    application.check_files(&requester, &state)?;
    let command = Command::ApplyStack { spec: application.spec, expected_version };
    if !accepts_loss {
        let checked = check_losses(call, &state, &command, application.omission).await;
        checked.map_err(|status| call.record_failure(audit::describe_command(&state, &command), status))?;
    }
    write_change(call, &request_id, command).await
}

pub(super) async fn remove_stack(call: &Call, request: RemoveStackRequest) -> Result<WriteResponse, Status> {
    let RemoveStackRequest { request_id, stack, removes_data } = request;
    let command =
        if removes_data { Command::RemoveStackWithData { stack } } else { Command::RemoveStack { stack } };
    write(call, &request_id, command).await
}

pub(super) async fn remove_service(
    call: &Call,
    request: RemoveServiceRequest,
) -> Result<WriteResponse, Status> {
    let service = parse_service_name(&request.service)?;
    let command = Command::RemoveService { service, volumes: request.volumes };
    let before = call.published.state();
    let response = write(call, &request.request_id, command.clone()).await?;
    Ok(WriteResponse { notes: list_notes(call, &before, &command), ..response })
}

/// Returns the effects on data of a change that has no plan, and the replicas that it removes.
fn list_notes(call: &Call, before: &State, command: &Command) -> Vec<PlannedNote> {
    let mut notes = describe_data_effects(&call.to_requester(), before, command);
    notes.extend(describe_scale_down(before, command).into_iter().map(Into::into));
    notes
}

pub(super) async fn scale_services(
    call: &Call,
    request: ScaleServicesRequest,
) -> Result<WriteResponse, Status> {
    if request.replicas.is_empty() || request.replicas.len() > MAX_SERVICES {
        return Err(Status::invalid_argument(format!("replicas: must name 1 to {MAX_SERVICES} services")));
    }
    let replicas = request
        .replicas
        .iter()
        .map(|(name, number)| Ok((parse_service_name(name)?, *number)))
        .collect::<Result<_, Status>>()?;
    let command = Command::ScaleServices { replicas };
    let before = call.published.state();
    if !request.accepts_loss {
        let checked = check_losses(call, &before, &command, /* omission */ None).await;
        checked.map_err(|status| call.record_failure(audit::describe_command(&before, &command), status))?;
    }
    let response = write_change(call, &request.request_id, command.clone()).await?;
    Ok(WriteResponse { notes: list_notes(call, &before, &command), ..response })
}

pub(super) async fn restart_service(
    call: &Call,
    request: RestartServiceRequest,
) -> Result<WriteResponse, Status> {
    let service = parse_service_name(&request.service)?;
    if let Some(known) = call.published.state().service_named(&service) {
        check_not_a_container(known)?;
    }
    let command = Command::RestartService { service: service.clone() };
    if !request.accepts_loss {
        check_full_disks(call, &command, &[service])?;
    }
    write(call, &request.request_id, command).await
}

/// Refuses a restart of services that may delete their own files, because those are on a full disk.
pub(super) fn check_full_disks(call: &Call, command: &Command, names: &[ServiceName]) -> Result<(), Status> {
    let state = call.published.state();
    let mut services = names.iter().filter_map(|name| state.service_named(name));
    let Some((service, task)) =
        services.find_map(|service| Some((service, state.find_files_on_full_disk(service)?)))
    else {
        return Ok(());
    };
    call.check(&state, command)?;
    let advice = CommandLine::wharf(["restart", &service.name.to_string(), "--accept-loss"]);
    let message = format!(
        "the node of {} has a full disk, so a restart deletes what that task has written outside of volumes, if \
         that fills the disk; free space first, or run: {advice}",
        state.task_name(task)
    );
    Err(attach_advice(Status::failed_precondition(message), &[advice]))
}

pub(super) async fn restart_services(
    call: &Call,
    request: RestartServicesRequest,
) -> Result<WriteResponse, Status> {
    let RestartServicesRequest { request_id, stack, services, accepts_loss } = request;
    if services.is_empty() || services.len() > MAX_SERVICES {
        return Err(Status::invalid_argument(format!("services: must name 1 to {MAX_SERVICES} services")));
    }
    let names = Vec::from_iter(services.iter().map(|name| ServiceName::new(&stack, name)));
    let command = Command::RestartServices { stack, services: services.into_iter().collect() };
    if !accepts_loss {
        check_full_disks(call, &command, &names)?;
    }
    write(call, &request_id, command).await
}

/// Stores or ends the failed build of a stack. A report that changes nothing is not proposed, so the usual
/// successful build costs no write.
pub(super) async fn report_build(call: &Call, request: ReportBuildRequest) -> Result<WriteResponse, Status> {
    let ReportBuildRequest { request_id, stack, failed_service, mut details } = request;
    call.rights().check(Action::Deploy, &stack).map_err(refuse)?;
    let is_name = failed_service.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if !is_name || failed_service.len() > MAX_NAME_BYTES {
        return Err(Status::invalid_argument("failed_service: is not the name of a service"));
    }
    let failed_service = (!failed_service.is_empty()).then_some(failed_service);
    let state = call.published.state();
    if !state.stack(&stack).is_some_and(|found| failed_service.is_some() || found.failed_build.is_some()) {
        return Ok(WriteResponse::default());
    }
    let end = (0..=MAX_BUILD_DETAILS).rfind(|end| details.is_char_boundary(*end)).unwrap_or_default();
    details.truncate(end);
    write(call, &request_id, Command::ReportBuild { stack, failed_service, details }).await
}

pub(super) async fn switch_services(
    call: &Call,
    request: SwitchServicesRequest,
) -> Result<WriteResponse, Status> {
    let SwitchServicesRequest { request_id, stack, services, start, timeout } = request;
    if services.len() > MAX_SERVICES {
        return Err(Status::invalid_argument(format!("services: must name at most {MAX_SERVICES} services")));
    }
    if timeout.is_some_and(|timeout| timeout > MAX_STOP_MILLIS) {
        return Err(Status::invalid_argument("timeout: must be at most 24 hours"));
    }
    let switch = if start { Switch::Start } else { Switch::Stop { timeout: timeout.map(Millis) } };
    write(call, &request_id, Command::SwitchServices { stack, services, switch }).await
}

pub(super) async fn promote_rollout(
    call: &Call,
    request: PromoteRolloutRequest,
) -> Result<WriteResponse, Status> {
    let service = parse_service_name(&request.service)?;
    write(call, &request.request_id, Command::PromoteRollout { service }).await
}
