//! Builds entries of the audit log. An entry names the objects of a client's request, but never contains
//! their values, such as the content of a secret.

use crate::{
    access::{Subject, find_owner, find_service_owner},
    ids::TaskId,
    model::{AuditEntry, FileKind, ServiceName, ServiceSpec},
    state::State,
};
use std::collections::{BTreeMap, BTreeSet};

/// Longest list or detail in an entry, in bytes.
pub const MAX_DETAIL_BYTES: usize = 4096;

impl AuditEntry {
    /// Creates an entry about an object of the whole cluster.
    pub fn new(action: &str, object: impl Into<String>) -> Self {
        AuditEntry { action: action.to_owned(), object: object.into(), ..AuditEntry::default() }
    }

    pub(crate) fn for_service(state: &State, action: &str, name: &ServiceName) -> Self {
        let stack =
            state.service_named(name).map_or(&*name.stack, |service| find_service_owner(name, &service.spec));
        AuditEntry::new(action, name.to_string()).in_stack(stack)
    }

    /// Creates the entry for a service that gets a new spec.
    pub(crate) fn for_spec(action: &str, name: &ServiceName, spec: &ServiceSpec) -> Self {
        let entry = AuditEntry::new(action, name.to_string()).in_stack(find_service_owner(name, spec));
        entry.with_names("uses secrets", list_secrets(spec))
    }

    /// Creates the entry for an action with a task.
    #[must_use]
    pub fn for_task(state: &State, action: &str, id: TaskId) -> Self {
        let found = state.task(id).and_then(|task| Some((task, state.service(task.service)?)));
        let Some((task, service)) = found else { return AuditEntry::new(action, id.to_string()) };
        let stack = find_service_owner(&service.name, &service.spec);
        AuditEntry::new(action, state.task_name(task)).in_stack(stack)
    }

    pub(crate) fn for_object(state: &State, action: &str, name: &str, subject: Subject<'_>) -> Self {
        AuditEntry::new(action, name).in_stack(subject.find_owner(state).unwrap_or_default())
    }

    /// Creates the entry for an action with a volume.
    #[must_use]
    pub fn for_volume(state: &State, action: &str, name: &str) -> Self {
        AuditEntry::for_object(state, action, name, Subject::Volume(name))
    }

    /// Combines the entries of several objects into one, whose object, detail and stack are lists with
    /// commas. Each stack is listed once.
    pub fn merge(action: &str, mut parts: impl Iterator<Item = AuditEntry>) -> Self {
        let mut merged = AuditEntry { action: action.to_owned(), ..parts.next().unwrap_or_default() };
        for part in parts {
            append(&mut merged.object, ",", &part.object);
            append(&mut merged.detail, ",", &part.detail);
            if merged.stack.len() < MAX_DETAIL_BYTES
                && !merged.stack.split(',').any(|stack| stack == part.stack)
            {
                append(&mut merged.stack, ",", &part.stack);
            }
        }
        merged
    }

    pub(crate) fn in_stack(self, stack: &str) -> Self {
        AuditEntry { stack: stack.to_owned(), ..self }
    }

    /// Sets the stack of an entry that has none, because its object does not exist yet. The stack is derived
    /// from the new object's name and labels.
    pub(crate) fn or_labelled(self, name: &str, labels: &BTreeMap<String, String>) -> Self {
        if self.stack.is_empty() {
            self.in_stack(find_owner(name, /* stack */ None, labels))
        } else {
            self
        }
    }

    /// Sets the detail.
    #[must_use]
    pub fn with_detail(self, detail: impl Into<String>) -> Self {
        AuditEntry { detail: detail.into(), ..self }
    }

    /// Adds a list to the detail, unless it is empty.
    pub(crate) fn with_names<'a>(mut self, title: &str, names: impl Iterator<Item = &'a str>) -> Self {
        append(&mut self.detail, "; ", &list_names(title, names));
        self
    }
}

fn append(list: &mut String, separator: &str, item: &str) {
    if !item.is_empty() {
        if !list.is_empty() {
            list.push_str(separator);
        }
        list.push_str(item);
    }
}

/// Returns the names of the secrets that a service gets.
pub(crate) fn list_secrets(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    spec.template
        .container
        .files
        .iter()
        .filter(|file| file.kind == FileKind::Secret)
        .map(|file| file.source.as_str())
}

/// Returns `title a, b`, or an empty text without names.
pub(crate) fn list_names<'a>(title: &str, names: impl Iterator<Item = &'a str>) -> String {
    let names: BTreeSet<&str> = names.collect();
    if names.is_empty() { String::new() } else { format!("{title} {}", Vec::from_iter(names).join(", ")) }
}
