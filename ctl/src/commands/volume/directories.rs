//! Volumes that are paths of a project and lie within one another. Containers see them as one directory.

use wharf_cluster::directories::find_inner_path;
use wharf_proto::v1::Volume;

pub(super) fn find_path(volume: &Volume) -> Option<&str> {
    Some(&volume.spec.as_ref()?.directory.as_ref()?.path)
}

fn contains(outer: &Volume, inner: &Volume) -> bool {
    let paths = find_path(outer).zip(find_path(inner));
    outer.stack == inner.stack && paths.is_some_and(|(outer, inner)| find_inner_path(outer, inner).is_some())
}

/// Returns the other volumes with data within the named volumes.
pub(super) fn list_inner<'a>(volumes: &'a [Volume], names: &[String]) -> Vec<&'a Volume> {
    let (named, others): (Vec<_>, Vec<_>) = volumes.iter().partition(|volume| names.contains(&volume.name));
    let is_inner =
        |inner: &&Volume| !inner.homes.is_empty() && named.iter().any(|outer| contains(outer, inner));
    others.into_iter().filter(is_inner).collect()
}

/// Returns the other volumes that have to follow a volume to a node, because a service needs all of them there.
pub(super) fn list_followers<'a>(volumes: &'a [Volume], name: &str, node: &str) -> Vec<&'a Volume> {
    let Some(moved) = volumes.iter().find(|volume| volume.name == name) else { return Vec::new() };
    let is_used = |volume: &&Volume| !volume.used_by.is_empty();
    let outer: Vec<&Volume> = volumes.iter().filter(is_used).filter(|outer| contains(outer, moved)).collect();
    let follows = |volume: &&Volume| {
        volume.name != name
            && matches!(&volume.homes[..], [home] if home.node != node)
            && outer.iter().any(|outer| contains(outer, volume))
    };
    volumes.iter().filter(is_used).filter(follows).collect()
}
