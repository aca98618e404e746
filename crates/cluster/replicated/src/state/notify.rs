//! Stores the *targets* of notifications (channels such as a chat or a webhook) and the *silences*, which
//! suppress notifications for a time. The leader decides what to send; the state keeps each notification
//! until its target has accepted it.

use super::{
    State,
    domain::{Domain, advance_next_id},
    redaction::redact_blob,
};
use crate::event::Event;
use std::sync::Arc;
use wharf_model::{NotifyTarget, Silence, TargetSpec};

impl State {
    /// Returns the targets of messages, by name.
    pub fn targets(&self) -> impl Iterator<Item = &Arc<NotifyTarget>> {
        self.targets.values()
    }

    /// Returns a target of messages.
    #[must_use]
    pub fn target(&self, name: &str) -> Option<&Arc<NotifyTarget>> {
        self.targets.get(name)
    }

    /// Returns the silences, of which some may have ended.
    pub fn silences(&self) -> impl Iterator<Item = &Arc<Silence>> {
        self.silences.iter()
    }
}

/// Hides the URL of a target, which may contain a token.
pub(crate) fn redact_target(spec: &mut Arc<TargetSpec>) {
    redact_blob(&mut Arc::make_mut(spec).url);
}

/// Events about targets and silences. The history has none of them, because all users read it.
pub(crate) struct Notifications;

impl Domain for Notifications {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::TargetRecorded { target } => {
                advance_next_id(state, target.revision);
                state.targets.insert(target.spec.name.clone(), target.clone());
            }
            Event::TargetRemoved { name } => {
                state.targets.remove(name);
            }
            Event::SilencesSet { silences } => state.silences = silences.iter().cloned().collect(),
            _ => {}
        }
    }
}
