//! Finds the harms of a change that concern no data, and that need consent like a loss: a route that works is
//! closed, a new one is not encrypted, or an image that a user may have pushed gets root.

use tonic::Status;

use crate::leader::offload::{run_decision, run_preview};
use wharf_leader::{
    preview::preview,
    routing::{ClosedRoute, PlainPath, find_plain_path, has_host_route, list_closed_routes, list_task_nodes},
};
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
    /// True if the plan has this warning anyway, also where it needs no consent.
    is_noted: bool,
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
                harms.push(Harm { warning, is_noted: true });
            }
        }
    }
    harms.extend(find_plain_routes(state, spec).await?);
    Ok(harms)
}

/// Returns a harm for each new route whose requests would pass between two nodes in plain text.
async fn find_plain_routes(state: &State, spec: &StackSpec) -> Result<Vec<Harm>, Status> {
    let wanted = spec.services.iter().filter(|(name, service)| has_host_route(state, name, service));
    // A route that is plain already must not keep its site from being updated.
    let is_plain = |name: &ServiceName| {
        state.service_named(name).is_some_and(|present| {
            has_host_route(state, &name.service, &present.spec)
                && find_plain_path(state, list_task_nodes(state, present)).is_some()
        })
    };
    let names = wanted.map(|(name, _)| ServiceName::new(&spec.name, name));
    let names = Vec::from_iter(names.filter(|name| !is_plain(name)));
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let (state, spec) = (state.clone(), spec.clone());
    let found = run_preview(move || {
        // The write reports a rejection.
        let placements = preview(&state, &spec).unwrap_or_default().placements;
        let describe = |name: &ServiceName| {
            let planned = placements.iter().filter(|task| task.service == *name).map(|task| task.node);
            let present = state.service_named(name).into_iter().flat_map(|old| list_task_nodes(&state, old));
            let text = describe_plain_route(&find_plain_path(&state, planned.chain(present))?);
            Some(Harm { warning: PlannedNote::warning(NoteKind::Network, name, text), is_noted: false })
        };
        Vec::from_iter(names.iter().filter_map(describe))
    });
    found
        .await
        .ok_or_else(|| Status::internal("the check of the routes failed; see the logs of the controllers"))
}

/// Describes the harm of a new route with this path, and the ways to avoid it.
pub(super) fn describe_plain_route(path: &PlainPath) -> String {
    format!(
        "with the network of its node, the requests of its route would pass {path}; {}, or declare their \
         network private with wharf network pool --private",
        path.describe_remedy()
    )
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
    Harm { warning, is_noted: *service.stack == *stack }
}

/// Lets a plan need consent for these harms.
pub(super) fn add_harms(harms: Vec<Harm>, plan: &mut PlanStackResponse) {
    plan.has_unshown_loss |= !harms.is_empty();
    plan.harms
        .extend(harms.iter().map(|Harm { warning, .. }| format!("{}: {}", warning.service, warning.text)));
    plan.notes.splice(..0, harms.into_iter().filter(|harm| !harm.is_noted).map(|harm| harm.warning));
}
