//! Keeps the objects of other stacks out of the rejections, reasons and notes that a user gets.
//!
//! The state machine does not know its caller, and its rejections are replicated, so they name whatever is in
//! the way: the services that use a network, or the one that has a port. The leader replaces those names when
//! it answers. No decision depends on the result.

use super::{Action, Rights, Subject, find_service_owner, is_permitted_for};
use crate::state::State;
use wharf_model::{FileKind, ServiceName};

/// Returns `text` without the names of the services, tasks, volumes, networks, secrets and configs that a
/// caller with these rights may not see.
#[must_use]
pub fn hide_foreign_names(state: &State, rights: &Rights, text: &str) -> String {
    if rights.is_admin() || text.is_empty() {
        return text.to_owned();
    }
    let mut words = Vec::new();
    let mut previous = "";
    for word in text.split(' ') {
        let name = word.trim_matches(|c: char| "(),;:.\"'".contains(c));
        words.push(if is_hidden(state, rights, previous, name) {
            word.replacen(name, "<of another stack>", 1)
        } else {
            word.to_owned()
        });
        previous = word.trim_start_matches('(');
    }
    words.join(" ")
}

/// Only services and tasks have names that no other word could be. The other objects follow their `kind`.
fn is_hidden(state: &State, rights: &Rights, kind: &str, name: &str) -> bool {
    let is_foreign = |stack: &str| !rights.allows(Action::Read, stack);
    // A task has its slot after a dot.
    for name in [name, name.rsplit_once('.').map_or(name, |(service, _)| service)] {
        if let Ok(name) = name.parse::<ServiceName>()
            && let Some(service) = state.list_namesakes(&name).next()
        {
            return is_foreign(find_service_owner(&service.name, &service.spec));
        }
    }
    let subject = match kind {
        "stack" => return state.stack(name).is_some() && is_foreign(name),
        "volume" => Subject::Volume(name),
        "network" => Subject::Network(name),
        "secret" => Subject::File(FileKind::Secret, name),
        "config" => Subject::File(FileKind::Config, name),
        _ => return false,
    };
    subject.find_owner_for_use(state).is_some_and(is_foreign)
        && name != wharf_model::INGRESS_NETWORK
        && !is_permitted_for(state, rights, Action::Read, &subject.to_privilege())
}
