//! Problem of a database whose port an upgrade or an adoption has left open to everybody.

use wharf_model::Service;
use wharf_proto::v1::Problem;
use wharf_replicated::state::State;

use crate::{
    Kind, Severity,
    problem::{create_problem, offer_apply},
};

/// Returns a problem if strangers can connect to a database whose service names no clients.
#[must_use]
pub fn find_open_database_problem(state: &State, service: &Service) -> Option<Problem> {
    if service.inherited_ports.is_empty() || service.removing || service.stop.is_some() {
        return None;
    }
    let ports = state.list_open_database_ports(&service.name, &service.spec);
    if ports.is_empty() {
        return None;
    }
    let name = service.name.to_string();
    let ports = Vec::from_iter(ports.iter().map(u16::to_string)).join(", ");
    let title = format!("The database port {ports} of {name} is open to everybody");
    let reason = "It was open before an upgrade or an adoption, and stays open until you name its clients.";
    let remedy = offer_apply(
        "Add x-wharf-allow: [ADDRESS] or x-wharf-allow: everybody (with Docker's clients, the label wharf.allow), \
         or remove the port. Then run:",
    );
    let problem = create_problem(Kind::DatabaseOpen, &name, Severity::Warning, title, reason, vec![remedy]);
    Some(Problem { stack: service.name.stack.to_string(), service: name, ..problem })
}
