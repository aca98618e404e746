//! Creates and changes single services, without the rest of their stacks.

use std::{collections::BTreeMap, sync::Arc};

use tonic::Status;

use super::{
    plan::{check_losses, plan_change},
    stack_spec::check_local_volumes,
    stacks::{check_full_disks, parse_service_name},
    visibility::convert_written_service,
};
use crate::{
    access::{Call, audit},
    core::propose::{WriteError, parse_request_id},
    features::plans::{
        Change, check_plan, describe_data_effects,
        kept_settings::{keep_allowed_sources, keep_container_settings},
    },
};
use wharf_leader::data_effects::apply_command;
use wharf_model::{Mode, ServiceName, ServiceSpec};
use wharf_proto::{
    convert::check_service_name,
    v1::{ApplyServiceRequest, ApplyServiceResponse, PlanStackResponse},
};
use wharf_replicated::{
    access::{SocketUpdate, find_operation},
    command::Command,
    state::{Reply, State},
};

/// Creates a service, or changes it if it exists.
pub(super) async fn apply(call: &Call, request: ApplyServiceRequest) -> Result<ApplyServiceResponse, Status> {
    let id = parse_request_id(&request.request_id)?;
    let service = parse_service_name(&request.service)?;
    // Parsing has only split the name into stack and service.
    check_service_name(&service)?;
    let spec = request.spec.ok_or_else(|| Status::invalid_argument("spec: is missing"))?;
    let mut spec: ServiceSpec = spec.try_into()?;
    let state = call.published.state();
    if let Some(known) = state.service_named(&service) {
        keep_allowed_sources(&mut spec, &known.spec);
        keep_container_settings(&mut spec, &known.spec);
    }
    if !spec.docker_settings.is_empty() {
        let known = state.service_named(&service).map(|known| &*known.spec);
        state.admit_publisher(&mut spec, known, call.actor.address);
    }
    // Drop the settings that the cluster's feature level does not support.
    spec.lower_to(state.level());
    check_dependencies(&state, &service, &spec)?;
    check_local_volumes(&state, &spec.template.container)?;
    // With the registry in the name, a later change of the default registry does not affect the service.
    state.qualify_image(&mut spec.template.container.image);
    // Docker's clients send the whole spec even if they only scale or restart, which needs a weaker role than
    // `deploy`. Their spec may differ from the stored one in the client's original text of the settings, and
    // a change of that text would need `deploy`. So `find_operation` returns the stored spec with only the
    // scaling or restart applied. For any other change, `prepare_spec` records the author and the rights of a
    // mounted Docker socket.
    let operated_spec = find_operation(&state, &service, &spec);
    let is_operation = operated_spec.is_some();
    if let Some(operated_spec) = operated_spec
        && !call.rights().is_admin()
    {
        spec = operated_spec;
    } else {
        call.prepare_spec(&state, Some(&service), &mut spec, &BTreeMap::new(), SocketUpdate::Partial)?;
    }
    let (spec, expected_version) = (Arc::new(spec), request.expected_version);
    let command = Command::ApplyService { service: service.clone(), spec: spec.clone(), expected_version };
    // A repeated request would fail in the plan, because its first attempt has changed the version.
    if let Some(outcome) = state.request_outcome(id) {
        let reply = outcome.clone().map_err(WriteError::from)?;
        return create_response(call, &reply, /* plan */ None);
    }
    // Like `wharf scale` and `wharf restart`, an operation has no plan, but only notes.
    let refuse = |status| call.record_failure(audit::describe_command(&state, &command), status);
    // With new contents of its secrets or configs, a forced update cannot be told from `wharf restart`.
    if let Some(known) = state.service_named(&service)
        && state.follows_compose(known)
        && state.find_files_on_full_disk(known).is_some()
        && apply_command(&state, &command).is_ok_and(|after| state.frees_disk_by_change(known, &after))
    {
        let checked = check_full_disks(call, &command, std::slice::from_ref(&service));
        checked.map_err(|refusal| refuse(name_own_client(&refusal)))?;
    }
    let plan = if is_operation {
        let checked = check_losses(call, &state, &command, /* omission */ None).await;
        checked.map_err(|refusal| refuse(name_own_client(&refusal)))?;
        let replicas = match spec.mode {
            Mode::Replicated { replicas } => vec![(service.clone(), replicas)],
            _ => Vec::new(),
        };
        let notes = describe_data_effects(&call.to_requester(), &state, &Command::ScaleServices { replicas });
        (!notes.is_empty()).then(|| PlanStackResponse { notes, ..PlanStackResponse::default() })
    } else {
        let change = Change::Service { name: service.clone(), spec, expected_version };
        let planned = plan_change(call, &state, change, /* show_values */ false).await;
        let plan = planned
            .and_then(|plan| check_plan(&plan).map(|()| plan).map_err(|refusal| name_own_client(&refusal)))
            .map_err(refuse)?;
        Some(select_service(plan, &service.to_string()))
    };
    let committed = call.propose_change(id, command).await?;
    create_response(call, &committed.reply, plan)
}

/// Says that the option which a refusal names is not one of Docker's client.
fn name_own_client(refusal: &Status) -> Status {
    Status::new(
        refusal.code(),
        format!("{}. Only Wharf's own client has it, not Docker's", refusal.message()),
    )
}

fn create_response(
    call: &Call,
    reply: &Reply,
    plan: Option<PlanStackResponse>,
) -> Result<ApplyServiceResponse, Status> {
    let state = call.published.state();
    let service = match reply {
        Reply::Service(id) => state.service(*id),
        Reply::Done | Reply::Version(_) | Reply::Node(_) | Reply::Controller(_) | Reply::Run(_) => None,
    };
    let service = service.ok_or_else(|| Status::not_found("the service was removed meanwhile"))?;
    Ok(ApplyServiceResponse { service: Some(convert_written_service(&state, call.rights(), service)?), plan })
}

/// Removes from a plan what it says about the other services of the stack.
fn select_service(mut plan: PlanStackResponse, service: &str) -> PlanStackResponse {
    plan.placements.retain(|placement| placement.service == service);
    plan.unplaced.retain(|failure| failure.service == service);
    plan.notes.retain(|note| note.service == service);
    plan
}

/// Rejects changes of a service's dependencies on others, which can only be checked together with the whole
/// stack.
fn check_dependencies(state: &State, name: &ServiceName, spec: &ServiceSpec) -> Result<(), Status> {
    let known = state.service_named(name).map(|service| service.spec.clone()).unwrap_or_default();
    let has_same_namespaces =
        spec.template.container.shared_namespaces == known.template.container.shared_namespaces;
    if has_same_namespaces && spec.depends_on == known.depends_on {
        return Ok(());
    }
    Err(Status::invalid_argument(
        "spec: a service cannot depend on other services or use their namespaces here; apply its whole stack",
    ))
}
