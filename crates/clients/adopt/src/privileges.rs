//! Lists what a non-admin user would need a permit for, so that the admin who adopts a stack sees it.

use wharf_compose::{Project, convert::to_stack_spec};
use wharf_replicated::access::{Privilege, list_service_privileges, list_volume_privileges};

/// Returns the privileges of a project, each with its service or volume. A project that cannot be converted
/// has none, because the cluster refuses it.
pub(crate) fn list(project: &Project) -> Vec<(String, Privilege)> {
    let Ok(spec) = to_stack_spec(project) else { return Vec::new() };
    let mut found = Vec::new();
    for (name, service) in &spec.services {
        found.extend(list_service_privileges(service).into_iter().map(|held| (name.clone(), held)));
    }
    for (name, volume) in &spec.volumes {
        found.extend(
            list_volume_privileges(volume).into_iter().map(|held| (format!("the volume {name}"), held)),
        );
    }
    found.dedup();
    found
}
