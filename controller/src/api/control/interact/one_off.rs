//! Completes the spec of a *one-off*: a run with the settings of a service (`wharf run --service`).
//!
//! The client needs the right to deploy that service, and the spec is checked like a new spec of its stack.

use std::collections::BTreeMap;

use tonic::Status;

use super::super::run_owner::assign_owner;
use crate::{
    access::{Call, refuse},
    core::propose::WriteError,
};
use wharf_model::{ServiceName, ServiceSpec, TaskTemplate, expand::has_placeholder, ids::RequestId};
use wharf_proto::{missing_error, v1};
use wharf_replicated::{access::SocketUpdate, state::State};

/// Returns the template for a one-off of the service `origin`. `requested` has the client's additions.
pub(super) fn create_template(
    call: &Call,
    state: &State,
    origin: &ServiceName,
    mut requested: v1::TaskTemplate,
) -> Result<TaskTemplate, Status> {
    // Authorize first, because later errors could reveal what the stack contains.
    call.rights().check_creation(&origin.stack).map_err(refuse)?;
    let service = state.service_named(origin).ok_or_else(|| missing_error("service", origin))?;
    // The client usually sends no image, so that a controller without one-offs rejects the request.
    let container = requested.container.get_or_insert_default();
    let has_image = !container.image.is_empty();
    if !has_image {
        // This name only lets the rest be validated.
        "scratch".clone_into(&mut container.image);
    }
    let requested = TaskTemplate::try_from(requested)?;
    let image = has_image.then(|| requested.container.image.clone());
    let mut template = state.create_one_off(service, requested).map_err(WriteError::Rejected)?;
    if let Some(image) = image {
        template.container.image = image;
    }
    Ok(template)
}

/// Does what `assign_owner` does for other runs. But the program is that of the service's deployer, so an
/// admin who runs it does not lend it an admin's rights. `state` must be the one that the template is from.
pub(super) async fn assign_deployer(
    call: &Call,
    state: &State,
    request: RequestId,
    name: &str,
    origin: &ServiceName,
    spec: &mut ServiceSpec,
) -> Result<(), Status> {
    assign_owner(call, request, name, spec).await?;
    let service = state.service_named(origin).ok_or_else(|| missing_error("service", origin))?;
    // This keeps the service's account for Docker's socket, unless that has more rights than the client.
    call.prepare_spec(state, Some(origin), spec, &BTreeMap::new(), SocketUpdate::Partial)?;
    if call.rights().is_admin() {
        let template = service.templates.get(&service.template_version);
        spec.author = call.rights().to_writer(state);
        if let Some(template) = template {
            spec.author.share_with(&template.author);
        }
        // The writer of the service's labels may have chosen the values of these placeholders.
        if service.spec.template.container.volume_names().any(has_placeholder) {
            spec.author.share_with(&service.spec.author);
        }
    }
    Ok(())
}
