//! Names the replicas that go when a service is scaled down.

use super::{Note, NoteKind, Severity};
use crate::orchestrator::choose_surplus_slots;
use wharf_model::{Mode, Service, Slot};
use wharf_replicated::{command::Command, event::Event, handlers::derive_events, state::State};

/// Largest number of replicas that a note names.
const MAX_NAMED_REPLICAS: usize = 20;

/// Returns a note for each service that has fewer replicas after `command`.
#[must_use]
pub fn describe_scale_down(state: &State, command: &Command) -> Vec<Note> {
    derive_events(state, command).map(|events| create_notes(state, &events)).unwrap_or_default()
}

/// Like [`describe_scale_down`], for a command with these events.
pub(super) fn create_notes(before: &State, events: &[Event]) -> Vec<Note> {
    let reduced = Vec::from_iter(events.iter().filter_map(|event| {
        let Event::ServiceUpdated { id, spec, .. } = event else { return None };
        let modes = (before.service(*id)?.spec.mode, spec.mode);
        matches!(modes, (Mode::Replicated { replicas: old }, Mode::Replicated { replicas: new }) if new < old)
            .then_some(*id)
    }));
    if reduced.is_empty() {
        return Vec::new();
    }
    let state = before.with_events(events);
    reduced.into_iter().filter_map(|id| create_note(&state, state.service(id)?)).collect()
}

fn create_note(state: &State, service: &Service) -> Option<Note> {
    let slots = choose_surplus_slots(state, service);
    let describe = |slot: &Slot| {
        let name = format!("{}.{slot}", service.name);
        match state.slot_tasks(service.id, *slot).filter(|task| task.is_wanted()).find_map(|task| task.node) {
            Some(node) => format!("{name} on {}", state.node_name(node)),
            None => name,
        }
    };
    let named = Vec::from_iter(slots.iter().take(MAX_NAMED_REPLICAS).map(describe)).join(", ");
    let text = match slots.len() {
        0 => return None,
        count if count <= MAX_NAMED_REPLICAS => format!("scaling down removes {named}"),
        count => format!("scaling down removes {named} and {} more", count - MAX_NAMED_REPLICAS),
    };
    Some(Note::new(Severity::Note, NoteKind::Placement, &service.name, text))
}
