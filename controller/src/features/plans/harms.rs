//! Finds the harms of a change that concern no data, and that need consent like a loss: a route that works is
//! closed, or an image that a user may have pushed gets root.

use tonic::Status;

use crate::leader::offload::run_decision;
use wharf_leader::routing::{ClosedRoute, list_closed_routes};
use wharf_model::{ServiceName, StackSpec};
use wharf_proto::{
    remarks::NoteKind,
    v1::{PlanStackResponse, PlannedNote},
};
use wharf_replicated::{
    access::{Action, Rights, check_service_images, describe_exposed_images},
    command::Command,
    state::State,
};
use wharf_units::text::escape_value;

/// Harm of a change.
pub(super) struct Harm {
    warning: PlannedNote,
    /// True if it concerns another stack. A plan warns of the others anyway, also where they need no consent.
    is_foreign: bool,
}

/// Returns each harm of `command`, which leads to `spec`.
pub(super) async fn find_harms(
    state: &State,
    rights: &Rights,
    command: &Command,
    spec: &StackSpec,
) -> Result<Vec<Harm>, Status> {
    let (before, command) = (state.clone(), command.clone());
    let routes = run_decision(state, move || list_closed_routes(&before, &command))
        .await
        .ok_or_else(|| Status::internal("the check of the routes failed; see the logs of the controllers"))?;
    let mut harms = Vec::from_iter(routes.into_iter().map(|route| describe_route(rights, &spec.name, route)));
    for (name, service) in &spec.services {
        let name = ServiceName::new(&spec.name, name);
        if check_service_images(state, spec, &name).is_err() {
            for text in describe_exposed_images(state, &name, &service.template.container) {
                let warning = PlannedNote::warning(NoteKind::Access, &name, escape_value(&text));
                harms.push(Harm { warning, is_foreign: false });
            }
        }
    }
    Ok(harms)
}

fn describe_route(rights: &Rights, stack: &str, route: ClosedRoute) -> Harm {
    let ClosedRoute { service, name, reason } = route;
    let warning = if rights.allows(Action::Read, &service.stack) {
        PlannedNote::warning(
            NoteKind::Network,
            &service,
            format!("route {name} will answer with 503: {reason}"),
        )
    } else {
        PlannedNote::warning(NoteKind::Network, stack, "a route of another stack will answer with 503")
    };
    Harm { warning, is_foreign: *service.stack != *stack }
}

/// Lets a plan need consent for these harms.
pub(super) fn add_harms(harms: Vec<Harm>, plan: &mut PlanStackResponse) {
    plan.has_unshown_loss |= !harms.is_empty();
    plan.harms
        .extend(harms.iter().map(|Harm { warning, .. }| format!("{}: {}", warning.service, warning.text)));
    plan.notes.splice(..0, harms.into_iter().filter(|harm| harm.is_foreign).map(|harm| harm.warning));
}
