//! Containers that mount the socket of the cluster's Docker API.

use super::{ContainerSpec, MountKind};
use crate::docker_socket::is_cluster_socket;
use std::path::Path;

/// Label of a container or service that limits its rights through the socket. The value is a role, such as
/// `view`.
pub const ROLE_LABEL: &str = "wharf.role";

/// Returns whether a container mounts the socket of the cluster's endpoint of Docker's API.
#[must_use]
pub fn mounts_socket(container: &ContainerSpec) -> bool {
    let mut kinds = container.mounts.iter().map(|mount| &mount.kind);
    kinds.any(|kind| matches!(kind, MountKind::Bind { source, .. } if is_cluster_socket(Path::new(source))))
}
