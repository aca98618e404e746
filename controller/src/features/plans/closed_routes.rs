//! Makes it a loss that needs consent if a change closes a route that works.

use tonic::Status;

use crate::leader::offload::run_decision;
use wharf_cluster::{
    access::{Action, Rights},
    command::Command,
    routing::{ClosedRoute, list_closed_routes},
    state::State,
};
use wharf_proto::{
    remarks::NoteKind,
    v1::{PlanStackResponse, PlannedNote},
};

pub(super) async fn find_closed_routes(state: &State, command: &Command) -> Result<Vec<ClosedRoute>, Status> {
    let (before, command) = (state.clone(), command.clone());
    let found = run_decision(state, move || list_closed_routes(&before, &command)).await;
    found.ok_or_else(|| Status::internal("the check of the routes failed; see the logs of the controllers"))
}

/// Lets the plan of `stack` begin with these routes.
pub(super) fn add_closed_routes(
    rights: &Rights,
    stack: &str,
    routes: Vec<ClosedRoute>,
    plan: &mut PlanStackResponse,
) {
    for ClosedRoute { service, name, reason } in routes {
        let note = if rights.allows(Action::Read, &service.stack) {
            PlannedNote::warning(
                NoteKind::Network,
                service,
                format!("route {name} will answer with 503: {reason}"),
            )
        } else {
            PlannedNote::warning(NoteKind::Network, stack, "a route of another stack will answer with 503")
        };
        plan.has_unshown_loss = true;
        plan.closed_routes.push(format!("{}: {}", note.service, note.text));
        // The simulation has the same warning for each broken route of the stack, also for a new one.
        plan.notes.retain(|other| *other != note);
        plan.notes.insert(0, note);
    }
}
