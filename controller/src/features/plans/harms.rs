//! Finds the harms of a change that concern no data, and that need consent like a loss: a route that works is
//! closed, or an image that a user may have pushed gets root.

use tonic::Status;

use crate::leader::offload::run_decision;
use wharf_cluster::{
    access::{Action, Rights, check_service_images, describe_exposed_images},
    command::Command,
    model::{ServiceName, StackSpec},
    routing::{ClosedRoute, list_closed_routes},
    state::State,
};
use wharf_proto::{
    remarks::NoteKind,
    v1::{PlanStackResponse, PlannedNote},
};
use wharf_units::text::escape_value;

/// Returns a warning for each harm of `command`, which leads to `spec`.
pub(super) async fn find_harms(
    state: &State,
    rights: &Rights,
    command: &Command,
    spec: &StackSpec,
) -> Result<Vec<PlannedNote>, Status> {
    let (before, command) = (state.clone(), command.clone());
    let routes = run_decision(state, move || list_closed_routes(&before, &command))
        .await
        .ok_or_else(|| Status::internal("the check of the routes failed; see the logs of the controllers"))?;
    let mut harms = Vec::from_iter(routes.into_iter().map(|route| describe_route(rights, &spec.name, route)));
    for (name, service) in &spec.services {
        let name = ServiceName::new(&spec.name, name);
        if check_service_images(state, spec, &name).is_err() {
            for text in describe_exposed_images(state, &name, &service.template.container) {
                harms.push(PlannedNote::warning(NoteKind::Access, &name, escape_value(&text)));
            }
        }
    }
    Ok(harms)
}

fn describe_route(rights: &Rights, stack: &str, route: ClosedRoute) -> PlannedNote {
    let ClosedRoute { service, name, reason } = route;
    if rights.allows(Action::Read, &service.stack) {
        PlannedNote::warning(
            NoteKind::Network,
            service,
            format!("route {name} will answer with 503: {reason}"),
        )
    } else {
        PlannedNote::warning(NoteKind::Network, stack, "a route of another stack will answer with 503")
    }
}

/// Lets a plan begin with these harms.
pub(super) fn add_harms(harms: Vec<PlannedNote>, plan: &mut PlanStackResponse) {
    plan.has_unshown_loss |= !harms.is_empty();
    plan.harms.extend(harms.iter().map(|note| format!("{}: {}", note.service, note.text)));
    // A plan has the same warnings where they need no consent, as for a new route.
    plan.notes.retain(|note| !harms.contains(note));
    plan.notes.splice(..0, harms);
}
