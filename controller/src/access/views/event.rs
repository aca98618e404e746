//! Events in the state's history, as clients read them.

use std::collections::BTreeSet;

use super::{
    Filter, SortKey, View,
    visibility::{is_visible, may_read_service},
};
use crate::core::Core;
use wharf_model::{FileKind, ServiceName};
use wharf_proto::v1::{self, Kind};
use wharf_replicated::{
    access::{Action, Rights, Subject, hide_foreign_names, is_permitted_for},
    state::{Record, State},
};

impl View for v1::Event {
    fn select(filter: &Filter, _: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        let converter = EventConverter::new(state);
        // Events are numbered from 0. `last_event: 0` selects all events, including the first one.
        let records = state
            .history()
            .iter()
            .filter(|record| filter.last_event == 0 || record.sequence > filter.last_event);
        records
            .map(move |record| converter.convert(record))
            .filter(|event| is_selected(filter, event))
            .map(|event| (SortKey::from_number(event.sequence), event))
    }

    /// A non-admin user sees the events of nodes and controllers, and the events of objects that the user may
    /// read.
    ///
    /// `self.stack` is the stack that owned the object at the time of the event. It is empty if the object's
    /// name contains the stack, or if no stack was recorded; the owner is then found by the object's name.
    fn restrict(&mut self, state: &State, rights: &Rights) -> bool {
        let name = self.name.as_str();
        // For volumes, networks, secrets and configs, which an admin can share with other stacks by a permit.
        let is_object_visible = |subject: Subject<'_>| match self.stack.as_str() {
            "" => is_visible(state, rights, subject),
            recorded_stack => {
                rights.allows(Action::Read, recorded_stack)
                    || is_permitted_for(state, rights, Action::Read, &subject.to_privilege())
            }
        };
        let may_read = match self.kind() {
            Some(Kind::Node | Kind::Controller) => true,
            Some(Kind::Service | Kind::Task) if !self.stack.is_empty() => {
                rights.allows(Action::Read, &self.stack)
            }
            // A source (where the cluster fetches a stack's Compose file) has the name of its stack.
            Some(Kind::Stack | Kind::Source) => rights.allows(Action::Read, name),
            Some(Kind::Task) if !self.service.is_empty() => may_read_service(state, rights, &self.service),
            // If a task's service is unknown, the stack is taken from the task's name.
            Some(Kind::Service | Kind::Task) => may_read_service(state, rights, name),
            Some(Kind::Volume) => is_object_visible(Subject::Volume(name)),
            Some(Kind::Network) => is_object_visible(Subject::Network(name)),
            Some(Kind::Secret) => is_object_visible(Subject::File(FileKind::Secret, name)),
            Some(Kind::Config) => is_object_visible(Subject::File(FileKind::Config, name)),
            _ => false,
        };
        let may_read = may_read && !is_of_earlier_stack(self, state, rights);
        if may_read {
            self.message = hide_foreign_names(state, rights, &self.message);
        }
        may_read
    }
}

/// Returns whether an event is about a removed stack, or its services or tasks, whose name another stack has
/// taken. As with logs, only a user who may read all stacks sees those.
fn is_of_earlier_stack(event: &v1::Event, state: &State, rights: &Rights) -> bool {
    if !matches!(event.kind(), Some(Kind::Stack | Kind::Service | Kind::Task))
        || rights.allows(Action::Read, "*")
    {
        return false;
    }
    let named = event.name.split('/').next().unwrap_or_default();
    let stack = if event.stack.is_empty() { named } else { event.stack.as_str() };
    state.stack(stack).is_some_and(|stack| event.at < stack.created.0)
}

/// Returns whether an event passes the filter's stack, service and names. The name of the event's object is
/// `STACK`, `STACK/SERVICE` or `STACK/SERVICE.SLOT`, for example.
fn is_selected(filter: &Filter, event: &v1::Event) -> bool {
    // `is_by_owner` asks for the stack whose roles apply to the object. The event records that stack only if
    // it cannot be read from the name.
    let is_in_stack = if filter.is_by_owner && !event.stack.is_empty() {
        event.stack == filter.stack
    } else {
        event.name.strip_prefix(&filter.stack).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let is_of_service = |service: &ServiceName| {
        let service = service.to_string();
        event.name == service || event.service == service
    };
    (filter.stack.is_empty() || is_in_stack)
        && filter.service.as_ref().is_none_or(is_of_service)
        && filter.selects_name(&event.name)
}

/// Converts records of a state's history, and finds the services of the tasks in them.
struct EventConverter<'a> {
    state: &'a State,
    /// Names of the services in the history. Some of these services no longer exist.
    recorded_services: BTreeSet<&'a str>,
}

impl<'a> EventConverter<'a> {
    /// Creates a converter for the history of `state`.
    fn new(state: &'a State) -> Self {
        let of_services = state.history().iter().filter(|record| &*record.kind == "service");
        EventConverter { state, recorded_services: of_services.map(|record| &*record.name).collect() }
    }

    /// Converts a record.
    fn convert(&self, record: &Record) -> v1::Event {
        let is_of_task = &*record.kind == "task";
        v1::Event {
            sequence: record.sequence,
            at: record.at.0,
            kind: record.kind.to_string(),
            name: record.name.to_string(),
            service: if is_of_task { self.find_service(&record.name).to_owned() } else { String::new() },
            stack: record.stack.as_deref().unwrap_or_default().to_owned(),
            action: record.action.to_string(),
            message: record.message.to_string(),
            // `repeated` counts the earlier events with the same content, so 1 is added for this event.
            count: record.repeated.saturating_add(1),
            first_at: record.first_at.map_or(0, |at| at.0),
        }
    }

    /// Returns the name of a task's service, or an empty string if it cannot be determined.
    ///
    /// A task's name is `STACK/SERVICE.SLOT`, where the slot is a number or the name of a node. Names of
    /// services and nodes can contain dots: `shop/web.eu.node1` may be `shop/web.eu` on `node1`, or
    /// `shop/web` on `eu.node1`. So each dot is tried, from the right, until the parts are a known service
    /// and a valid slot.
    fn find_service<'t>(&self, task: &'t str) -> &'t str {
        let is_service = |name: &str| {
            let exists = || name.parse().is_ok_and(|name| self.state.service_named(&name).is_some());
            self.recorded_services.contains(name) || exists()
        };
        let is_slot = |slot: &str| slot.parse::<u32>().is_ok() || self.state.node_named(slot).is_some();
        let splits = || task.rmatch_indices('.').map(|(dot, _)| (&task[..dot], &task[dot + 1..]));
        splits()
            .find(|(service, slot)| is_service(service) && is_slot(slot))
            // The slot's node may have been removed since the event.
            .or_else(|| splits().find(|(service, _)| is_service(service)))
            // The service may have been removed since the event.
            .or_else(|| splits().find(|(_, slot)| is_slot(slot)))
            .map_or("", |(service, _)| service)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::test_commands::{apply_shop, execute};
    use wharf_model::{NodeDescription, ServiceSpec};
    use wharf_replicated::command::Command;

    #[test]
    fn the_service_of_a_task_is_found_although_names_contain_dots() {
        let mut state = State::default();
        let description =
            NodeDescription { hostname: "a1.example.com".to_owned(), ..NodeDescription::default() };
        execute(&mut state, Command::RegisterNode { description });
        let services = ["my", "my.app", "agent", "agent.a1"].map(|name| (name, ServiceSpec::default()));
        execute(&mut state, apply_shop(services));
        let converter = EventConverter::new(&state);
        for (task, service) in [
            ("shop/my.1", "shop/my"),
            ("shop/my.app.1", "shop/my.app"),
            ("shop/agent.a1.example.com", "shop/agent"),
            ("shop/agent.removed-node", "shop/agent"),
            ("removed/my.app.1", "removed/my.app"),
            ("removed/my.app.removed-node", ""),
        ] {
            assert_eq!(converter.find_service(task), service, "{task}");
        }
    }
}
