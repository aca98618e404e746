//! Translates the names in a container's settings for clients of the cluster's Docker endpoint.
//!
//! A container that was created at a node's own socket refers to the volume `data`, which the cluster stores
//! as `data@NODE`. At the cluster's endpoint, `data` means a different volume. Tools recreate containers from
//! the output of inspect, so that output must contain the stored names.

use wharf_model::local_name::{creating_node, stored_name};
use wharf_proto::v1::mount::Kind;

use super::{container::Container, request::HostConfig};

/// Replaces the names of volumes and of the network by their names in the cluster.
pub(super) fn use_stored_names(host: &mut HostConfig, container: &Container) {
    if find_node_to_append(container).is_none() {
        return;
    }
    // The spec has the stored names. Its mounts are matched with the request's mounts by their target.
    let find_volume = |target: &str| {
        let mounts = &container.spec().mounts;
        let mount = mounts.iter().find(|mount| mount.target == target.trim_end_matches('/'))?;
        match &mount.kind {
            Some(Kind::Volume(volume)) => volume.name.clone(),
            _ => None,
        }
    };
    for bind in host.binds.iter_mut().flatten() {
        // `data:/var/data:ro` becomes `data@NODE:/var/data:ro`. An absolute source is a bind mount, which
        // stays.
        let mut parts: Vec<&str> = bind.splitn(3, ':').collect();
        if let [source, target, ..] = parts[..]
            && !source.starts_with('/')
            && let Some(volume) = find_volume(target)
        {
            parts[0] = &volume;
            *bind = parts.join(":");
        }
    }
    // A mount without a source is an anonymous volume, and stays anonymous.
    for mount in host.mounts.iter_mut().flatten().filter(|mount| !mount.source.is_empty()) {
        if let Some(volume) = find_volume(&mount.target) {
            mount.source = volume;
        }
    }
    host.network_mode = find_network_mode(&host.network_mode, container);
}

/// Returns the network mode to show. The mode can be the name of a network, and `net` then becomes `net@NODE`
/// if the container is in that network.
pub(super) fn find_network_mode(mode: &str, container: &Container) -> String {
    if let Some(node) = find_node_to_append(container) {
        let stored = stored_name(mode, node);
        if container.task.networks.contains_key(&stored) {
            return stored;
        }
    }
    mode.to_owned()
}

/// Returns the node at whose socket a container was created, if its names need translation. They need none if
/// the container was created at the cluster's endpoint, or if the client uses the node's socket itself
/// (`is_local`).
fn find_node_to_append(container: &Container) -> Option<&str> {
    if container.is_local { None } else { container.run_name().and_then(creating_node) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::container::tests::container;
    use std::sync::Arc;
    use wharf_proto::v1::{self, Mount, VolumeMount};

    #[test]
    fn the_cluster_endpoint_shows_the_volumes_and_networks_of_a_node() {
        let mut container = container("web@a2", "running");
        let volume = VolumeMount { name: Some("data@a2".to_owned()), ..VolumeMount::default() };
        let mount =
            Mount { target: "/data".to_owned(), kind: Some(Kind::Volume(volume)), ..Mount::default() };
        let service = Arc::make_mut(&mut container.service);
        let template = service.spec.as_mut().unwrap().template.as_mut().unwrap();
        template.container.as_mut().unwrap().mounts.push(mount);
        container.task.networks.insert("back@a2".to_owned(), v1::NetworkUse::default());
        let requested = HostConfig {
            binds: Some(vec!["data:/data:ro".to_owned(), "/srv:/srv".to_owned()]),
            network_mode: "back".to_owned(),
            ..HostConfig::default()
        };

        let mut shown = requested.clone();
        use_stored_names(&mut shown, &container);
        assert_eq!(shown.binds, Some(vec!["data@a2:/data:ro".to_owned(), "/srv:/srv".to_owned()]));
        assert_eq!(shown.network_mode, "back@a2");

        let mut shown_at_node = requested.clone();
        container.is_local = true;
        use_stored_names(&mut shown_at_node, &container);
        assert_eq!(shown_at_node, requested);
    }
}
