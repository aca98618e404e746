//! Builds entries of the audit log. An entry names the objects of a client's request, but never contains
//! their values, such as the content of a secret.

use crate::{
    access::{Subject, find_service_owner},
    state::State,
};
use wharf_model::{AuditEntry, FileKind, ServiceName, ServiceSpec, ids::TaskId};

/// Returns the names of the secrets that a service gets.
pub(crate) fn list_secrets(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    spec.template
        .container
        .files
        .iter()
        .filter(|file| file.kind == FileKind::Secret)
        .map(|file| file.source.as_str())
}

pub(crate) fn entry_for_service(state: &State, action: &str, name: &ServiceName) -> AuditEntry {
    let stack =
        state.service_named(name).map_or(&*name.stack, |service| find_service_owner(name, &service.spec));
    AuditEntry::new(action, name.to_string()).in_stack(stack)
}

/// Creates the entry for a service that gets a new spec.
pub(crate) fn entry_for_spec(action: &str, name: &ServiceName, spec: &ServiceSpec) -> AuditEntry {
    let entry = AuditEntry::new(action, name.to_string()).in_stack(find_service_owner(name, spec));
    entry.with_names("uses secrets", list_secrets(spec))
}

/// Creates the entry for an action with a task.
#[must_use]
pub fn entry_for_task(state: &State, action: &str, id: TaskId) -> AuditEntry {
    let found = state.task(id).and_then(|task| Some((task, state.service(task.service)?)));
    let Some((task, service)) = found else { return AuditEntry::new(action, id.to_string()) };
    let stack = find_service_owner(&service.name, &service.spec);
    AuditEntry::new(action, state.task_name(task)).in_stack(stack)
}

pub(crate) fn entry_for_object(state: &State, action: &str, name: &str, subject: Subject<'_>) -> AuditEntry {
    AuditEntry::new(action, name).in_stack(subject.find_owner(state).unwrap_or_default())
}

/// Creates the entry for an action with a volume.
#[must_use]
pub fn entry_for_volume(state: &State, action: &str, name: &str) -> AuditEntry {
    entry_for_object(state, action, name, Subject::Volume(name))
}
