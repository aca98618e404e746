//! Changes of stacks and their services. Each request is validated, converted to a command, and proposed.

use tonic::Status;

use super::{restart::check_not_a_container, stack_spec};
use crate::{
    access::{Call, audit, write_request::write},
    features::projects::StagedProject,
};
use wharf_cluster::{
    command::Command,
    model::{RUN_STACK, ServiceName},
};
use wharf_proto::v1::{
    ApplyStackRequest, PromoteRolloutRequest, RemoveServiceRequest, RemoveStackRequest,
    RestartServiceRequest, ScaleServicesRequest, WriteResponse,
};

/// Largest number of services that one request scales.
const MAX_SERVICES: usize = 1000;

pub(super) fn parse_service_name(text: &str) -> Result<ServiceName, Status> {
    text.parse().map_err(Status::invalid_argument)
}

/// Creates or updates a stack, from a full spec or from changes to the stored spec.
///
/// A full spec can include a *project*: the local files that its relative bind mounts use. The request only
/// lists these files, whose contents the cluster stores in chunks. If chunks are missing, nothing is applied
/// and the response lists them. The client uploads them and repeats the request.
pub(super) async fn apply_stack(
    call: &Call,
    mut request: ApplyStackRequest,
) -> Result<WriteResponse, Status> {
    let state = call.published.state();
    let has_full_spec = request.spec.is_some();
    let project = StagedProject::take(call, &state, request.spec.as_mut())?;
    // Fails if the stack would start without the existing data of one of its mounts.
    project.check_uploads()?;
    let mut spec = stack_spec::build_requested_spec(
        call,
        &state,
        request.spec,
        request.changes,
        request.expected_version,
    )?;
    // A stack that was created before the name was reserved can still be changed.
    if spec.name == RUN_STACK && state.stack(RUN_STACK).is_none() {
        return Err(Status::invalid_argument(format!(
            "name: {RUN_STACK:?} is reserved for the tasks of `wharf run`: choose another name (-p NAME)"
        )));
    }
    let mut containers = spec.services.values().map(|service| &service.template.container);
    containers.try_for_each(|container| stack_spec::check_local_volumes(&state, container))?;
    // The state stores full image names and encrypted secrets.
    state.qualify_images(&mut spec);
    if has_full_spec {
        // The client's file must not undo automatic image updates.
        wharf_cluster::image_updates::keep_followed_images(&state, &mut spec);
    }
    call.vault.encode_stack_contents(&state, &mut spec)?;
    project.set_version(&mut spec);
    let command = Command::ApplyStack { spec, expected_version: request.expected_version };
    let missing_chunks = project.list_missing();
    if !missing_chunks.is_empty() {
        // Check the command as if the upload were complete, so that a rejected stack causes no upload.
        let checked = project.simulate_upload(call, &state).and_then(|state| call.check(&state, &command));
        checked.map_err(|status| call.record_failure(audit::describe_command(&state, &command), status))?;
        return Ok(WriteResponse { missing_chunks, ..WriteResponse::default() });
    }
    project.store_listings(call).await?;
    // The pattern always matches: it borrows the spec that was moved into the command.
    if let Command::ApplyStack { spec, .. } = &command {
        crate::features::projects::check_stack_files(call, &call.published.state(), spec)?;
    }
    write(call, &request.request_id, command).await
}

pub(super) async fn remove_stack(call: &Call, request: RemoveStackRequest) -> Result<WriteResponse, Status> {
    write(call, &request.request_id, Command::RemoveStack { stack: request.stack }).await
}

pub(super) async fn remove_service(
    call: &Call,
    request: RemoveServiceRequest,
) -> Result<WriteResponse, Status> {
    let service = parse_service_name(&request.service)?;
    write(call, &request.request_id, Command::RemoveService { service, volumes: request.volumes }).await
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
    write(call, &request.request_id, Command::ScaleServices { replicas }).await
}

pub(super) async fn restart_service(
    call: &Call,
    request: RestartServiceRequest,
) -> Result<WriteResponse, Status> {
    let service = parse_service_name(&request.service)?;
    if let Some(known) = call.published.state().service_named(&service) {
        check_not_a_container(known)?;
    }
    write(call, &request.request_id, Command::RestartService { service }).await
}

pub(super) async fn promote_rollout(
    call: &Call,
    request: PromoteRolloutRequest,
) -> Result<WriteResponse, Status> {
    let service = parse_service_name(&request.service)?;
    write(call, &request.request_id, Command::PromoteRollout { service }).await
}
