//! Converts the dependencies between the services of a Compose project.

use super::{cluster, compose, container::shared_namespaces};
use std::collections::BTreeMap;

/// Returns the services that a service depends on.
pub(super) fn convert_dependencies(service: &compose::Service) -> BTreeMap<String, cluster::Dependency> {
    let mut dependencies = service.depends_on.clone();
    // `restart` restarts a service when its dependency is updated. A task that shares the namespaces of
    // another task is replaced together with that task anyway, so `restart` is turned off for it.
    for owner in shared_namespaces(service).services() {
        dependencies.entry(owner.to_owned()).and_modify(|dependency| dependency.restart = false);
    }
    dependencies
}

/// Returns whether another service waits for the service `name` to complete. Such a service is not restarted
/// after it exits successfully.
pub(super) fn is_completion_awaited(project: &compose::Project, name: &str) -> bool {
    let completed = cluster::Condition::Completed;
    project
        .services
        .values()
        .any(|dependent| dependent.depends_on.get(name).is_some_and(|entry| entry.condition == completed))
}
