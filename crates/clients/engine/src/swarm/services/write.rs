//! `docker service create`, `update` and `rollback`.
//!
//! Three forms of a service appear here: `spec` is Wharf's own spec, `shown` is that spec in Docker's format
//! as clients read it, and `posted` is what the client has sent. Docker's format cannot express all of
//! Wharf's settings, so only the differences between `shown` and `posted` are applied to `spec`.

use std::sync::Arc;

use http::StatusCode;
use serde_json::json;
use wharf_proto::{
    remarks::list_remarks,
    v1::{self, ApplyServiceRequest, PlanUndoRequest, UndoRolloutRequest},
};
use wharf_units::text::clean_message_line;

use super::{
    describe::has_replaced_tasks,
    find,
    label_jobs::{JobChanges, ServiceChange},
    service_id,
};
use crate::{
    call::Call,
    engine::Engine,
    error::{ApiError, reject_if},
    ids,
    reply::{self, Reply},
    swarm::{
        change::{self, Context},
        check_version, describe, images,
        names::{full_name, list_full_names, service_name, stack_namespace},
        old_clients::keep_newer_settings,
        references::{FileNames, References},
        schema::{ContainerSpec, ServiceSpec},
    },
    volumes,
};

pub(super) async fn create(engine: &Arc<Engine>, mut call: Call) -> Reply {
    let mut posted: ServiceSpec = call.json().await?;
    if posted.name.is_empty() {
        posted.name = format!("service-{}", ids::short(&ids::random_id()));
    }
    if is_name_taken(engine, &posted.name).await? {
        return Err(ApiError::conflict(format!(
            "name conflicts with an existing object: service {} already exists",
            posted.name
        )));
    }
    let name = full_name(&posted.name, &posted.labels);
    let ConvertedService { spec, jobs, mut warnings } =
        convert(engine, &call, &name, /* service */ None, posted).await?;
    // Version 0: the service must not exist.
    let StoredService { service: created, remarks } = store_service(engine, name, spec, 0).await?;
    warnings.extend(remarks);
    jobs.apply(engine).await?;
    reply::json(StatusCode::CREATED, &json!({ "ID": service_id(&created), "Warnings": warnings }))
}

/// Returns whether Docker's clients see a service with this name. `docker stack deploy` asks once for each
/// service, so the others are not read.
async fn is_name_taken(engine: &Engine, name: &str) -> Result<bool, ApiError> {
    // One unknown name fails a whole request, so each name has its own.
    for candidate in list_full_names(name) {
        match super::read(engine, vec![candidate]).await {
            Ok(services) if services.iter().any(|service| !service.removing) => return Ok(true),
            Err(error) if error.status != StatusCode::NOT_FOUND => return Err(error),
            _ => {}
        }
    }
    Ok(false)
}

pub(super) async fn update(engine: &Arc<Engine>, mut call: Call, name: &str) -> Reply {
    let service = find(engine, name).await?;
    check_version(&call, service.version)?;
    match call.param("rollback") {
        None | Some("none") => {}
        Some("previous") => return roll_back(engine, service).await,
        Some(other) => return Err(ApiError::invalid(format!("unrecognized rollback option {other}"))),
    }
    let posted: ServiceSpec = call.json().await?;
    let current_name = service_name(&service.name);
    if !posted.name.is_empty() && posted.name != current_name {
        return Err(ApiError::unsupported("renaming services is not supported"));
    }
    let posted = ServiceSpec { name: current_name, ..posted };
    let ConvertedService { spec, jobs, mut warnings } =
        convert(engine, &call, &service.name, Some(&service), posted).await?;
    // The jobs are changed first. If that fails, the service still has its previous labels, so the client's
    // next attempt finds the same differences again.
    jobs.apply(engine).await?;
    warnings.extend(store_service(engine, service.name, spec, service.version).await?.remarks);
    reply::json(StatusCode::OK, &json!({ "Warnings": warnings }))
}

/// Result of `convert`.
struct ConvertedService {
    spec: v1::ServiceSpec,
    /// Changes of the scheduled jobs that the service declares in its labels.
    jobs: JobChanges,
    /// Warnings for the user.
    warnings: Vec<String>,
}

/// Applies the spec that a client has posted to the spec of `service`, or to an empty spec if `service` is
/// `None`. `name` is the full name of the service. Also creates the volumes that the posted spec defines.
async fn convert(
    engine: &Engine,
    call: &Call,
    name: &str,
    service: Option<&v1::Service>,
    mut posted: ServiceSpec,
) -> Result<ConvertedService, ApiError> {
    let mut names = FileNames::of(service);
    names.add(&posted);
    let references = References::read_without_members(engine, names).await?;
    change::set_network_ids(&mut posted, &references)?;
    // `docker stack deploy` omits the default endpoint mode. It is filled in, because tools such as Traefik
    // read it.
    if let Some(endpoint) = posted.endpoint_spec.as_mut().filter(|endpoint| endpoint.mode.is_empty()) {
        "vip".clone_into(&mut endpoint.mode);
    }
    let mut spec = service.map_or_else(change::new_spec, |service| service.spec.clone().unwrap_or_default());
    let shown = describe::restore_spec(name, &spec, &references);
    // An old client drops the fields that it does not know, which must not count as a change.
    if service.is_some() {
        keep_newer_settings(call.version, &shown, &mut posted)?;
    }
    let before = container_spec(&shown);
    let after = container_spec(&posted);
    let mut warnings = Vec::new();
    let mut context = Context { references: &references, socket: &engine.socket, image: String::new() };
    // A forced update resolves the tag again, to get the image that has it now. A name with a digest cannot
    // have changed.
    let is_forced = shown.task_template.force_update != posted.task_template.force_update;
    let has_digest = after.image.contains('@');
    if before.image != after.image || (is_forced && !has_digest) {
        let found = resolve_image(engine, call, service, &before.image, &after.image).await?;
        context.image = found.name;
        warnings.extend(found.warning);
    }
    warnings.extend(change::apply_changes(&mut spec, &shown, &posted, &context)?);
    if before.mounts != after.mounts {
        warnings.extend(create_volumes(engine, name, &posted).await?);
    }
    let change = ServiceChange { name, before: &shown, after: &posted, references: &references };
    let mut jobs = JobChanges::plan(engine, call, change, &mut spec).await?;
    warnings.append(&mut jobs.warnings);
    Ok(ConvertedService { spec: change::complete_spec(name, spec, posted, &references)?, jobs, warnings })
}

/// Resolves the image name that a client has posted to the name under which nodes pull it.
async fn resolve_image(
    engine: &Engine,
    call: &Call,
    service: Option<&v1::Service>,
    shown_name: &str,
    posted_name: &str,
) -> Result<images::FoundImage, ApiError> {
    reject_if(posted_name.is_empty(), "ContainerSpec: image reference must be provided")?;
    let found = images::find(engine, call, posted_name).await?;
    if let Some(service) = service {
        let current = wharf_proto::display::service_image(service);
        images::reject_switch_to_docker_hub(engine, &current, &found, shown_name, posted_name).await?;
    }
    Ok(found)
}

/// Creates the missing volumes that the mounts of a posted spec define. They belong to the same stack as the
/// service with the full name `name`. Returns warnings for the user.
async fn create_volumes(engine: &Engine, name: &str, posted: &ServiceSpec) -> Result<Vec<String>, ApiError> {
    let mut new_volumes = change::new_volumes(posted)?;
    if let Some(stack) = stack_namespace(name) {
        for volume in new_volumes.values_mut() {
            volumes::put_into_stack(volume, stack);
        }
    }
    volumes::create_missing(engine, &new_volumes).await
}

fn container_spec(spec: &ServiceSpec) -> ContainerSpec {
    spec.task_template.container_spec.clone().unwrap_or_default()
}

/// Result of [`store_service`].
pub(super) struct StoredService {
    service: v1::Service,
    /// What the plan of the change has to say.
    remarks: Vec<String>,
}

/// Creates or replaces a service. Fails if its present version is not `expected_version`; 0 means that it
/// must not exist.
pub(super) async fn store_service(
    engine: &Engine,
    service: String,
    spec: v1::ServiceSpec,
    expected_version: u64,
) -> Result<StoredService, ApiError> {
    let request =
        ApplyServiceRequest { request_id: ids::request_id(), service, spec: Some(spec), expected_version };
    let response = engine.api().apply_service(request).await?.into_inner();
    let service =
        response.service.ok_or_else(|| ApiError::internal("the cluster did not return the service"))?;
    Ok(StoredService { service, remarks: response.plan.as_ref().map(format_remarks).unwrap_or_default() })
}

/// Returns the remarks of a plan for the field `Warnings`. Docker's clients print them as they are.
fn format_remarks(plan: &v1::PlanStackResponse) -> Vec<String> {
    let remarks = list_remarks(plan).into_iter();
    remarks.map(|remark| clean_message_line(&format!("{}: {}", remark.heading, remark.text))).collect()
}

/// Returns a service to the template from before its last rollout.
///
/// Only templates have a history. So a change that has replaced no tasks, such as scaling, cannot be undone.
/// It is rejected, because going back to the previous template would undo an older change instead.
async fn roll_back(engine: &Engine, service: v1::Service) -> Reply {
    if !has_replaced_tasks(&service) {
        return Err(ApiError::invalid(format!(
            "service {}: the last change, such as scaling or a new label, has replaced no tasks, so it cannot be rolled back. \
             Change the setting again, or return to an older version of the tasks: wharf rollout undo {} --to VERSION",
            service_name(&service.name),
            service.name
        )));
    }
    // The plan only gives warnings, and the undo itself reports any error.
    let request = PlanUndoRequest { service: service.name.clone(), ..Default::default() };
    let plan = engine.api().plan_undo(request).await.ok().and_then(|undo| undo.into_inner().plan);
    let request =
        UndoRolloutRequest { request_id: ids::request_id(), service: service.name, ..Default::default() };
    engine.api().undo_rollout(request).await?;
    reply::json(StatusCode::OK, &json!({ "Warnings": format_remarks(&plan.unwrap_or_default()) }))
}
