//! Finds an effect that the author of a Compose file has probably not intended.

use std::path::Path;
use wharf_model::{MountKind, ServiceSpec, docker_socket::is_cluster_socket};
use wharf_replicated::access::ROLE_LABEL;

/// Warning for a service for which [`has_unlimited_socket`] is true.
pub const SOCKET_WARNING: &str = "it mounts Docker's socket, and so has its creator's rights on the cluster (the \
                                  label wharf.role: view reduces them)";

/// Returns whether a service mounts the cluster's Docker socket without a label that limits its role.
#[must_use]
pub fn has_unlimited_socket(spec: &ServiceSpec) -> bool {
    let container = &spec.template.container;
    let has_role = spec.labels.contains_key(ROLE_LABEL) || container.labels.contains_key(ROLE_LABEL);
    !has_role
        && container.mounts.iter().any(
            |mount| matches!(&mount.kind, MountKind::Bind { source, .. } if is_cluster_socket(Path::new(source))),
        )
}
