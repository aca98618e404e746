//! Warns about routes that lose their password, because a plan does not show the values of labels.

use super::{Note, NoteKind, Severity};
use wharf_model::{ServiceName, ServiceSpec, StackSpec};
use wharf_replicated::state::State;
use wharf_routes::labels::{ROUTE_LABEL, list_password_files};

/// Returns a warning for each route that has a password, and that `spec` keeps without one.
#[must_use]
pub fn describe_opened_routes(state: &State, spec: &StackSpec) -> Vec<Note> {
    let mut notes = Vec::new();
    for (name, service) in &spec.services {
        let name = ServiceName::new(&spec.name, name);
        let Some(present) = state.service_named(&name) else { continue };
        let planned = list_routes(service);
        for route in list_routes(&present.spec) {
            let Some((address, _)) = route.split_once('?') else { continue };
            if !list_password_files(route).is_empty() && planned.contains(&address) {
                let text = format!("its route {address} loses its password, and is then open to everybody");
                notes.push(Note::new(Severity::Warning, NoteKind::Network, &name, text));
            }
        }
    }
    notes
}

fn list_routes(spec: &ServiceSpec) -> Vec<&str> {
    let labels = [spec.labels.get(ROUTE_LABEL), spec.template.container.labels.get(ROUTE_LABEL)];
    labels.into_iter().flatten().flat_map(|routes| routes.split(',')).map(str::trim).collect()
}
