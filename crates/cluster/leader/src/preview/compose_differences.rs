//! Names the fixed addresses that containers do not get, unlike under Docker Compose.

use super::{Note, NoteKind, Severity};
use wharf_model::{ServiceName, ServiceSpec, StackSpec};
use wharf_replicated::state::State;

/// Returns whether a service has a fixed address that its containers do not have themselves.
fn has_translated_address(state: &State, spec: &ServiceSpec) -> bool {
    spec.template.container.networks.values().any(|network| network.address.is_some())
        && !state.can_own_addresses(spec)
}

/// Returns a note for each service whose `ipv4_address` begins to be only forwarded with `spec`.
#[must_use]
pub fn describe_compose_differences(state: &State, spec: &StackSpec) -> Vec<Note> {
    let mut notes = Vec::new();
    for (name, service) in &spec.services {
        let name = ServiceName::new(&spec.name, name);
        let present = state.service_named(&name);
        if has_translated_address(state, service)
            && !present.is_some_and(|present| has_translated_address(state, &present.spec))
        {
            let text = "unlike under Docker Compose, its program sees another address than its ipv4_address, which \
                        changes with each task; it must listen at 0.0.0.0 or at its name, and must not announce \
                        its own address. Only a single replica that is updated stop-first has that address itself";
            notes.push(Note::new(Severity::Note, NoteKind::Compose, &name, text.to_owned()));
        }
    }
    notes
}
