//! Mounts of a service's tasks, and the volumes that they need.

use std::collections::BTreeMap;

use wharf_proto::v1;

use crate::{
    containers::{MountRequest, convert_mount, find_defined_volumes},
    error::ApiError,
    swarm::schema::ServiceSpec,
    volumes::find_plugin,
};

/// Converts mounts. Volumes without a name belong to a single task. `known` are the service's present mounts.
pub(super) fn convert(
    mounts: &[MountRequest],
    known: &[v1::Mount],
    socket: &str,
) -> Result<Vec<v1::Mount>, ApiError> {
    let convert = |mount: &MountRequest| {
        // Clients see the files of a project as a bind mount, and send it back.
        let is_same = |known: &&v1::Mount| {
            let source = match &known.kind {
                Some(v1::mount::Kind::Project(files)) => &files.source,
                Some(v1::mount::Kind::Directory(directory)) => &directory.source,
                _ => return false,
            };
            known.target == mount.target && *source == mount.source
        };
        if let Some(known) = known.iter().find(is_same) {
            return Ok(known.clone());
        }
        let mut mount = mount.clone();
        // `convert_mount` rejects names with placeholders, which only nodes can replace. So such a name is
        // removed from the mount. The closure returns it as the name of a volume without a source, which is
        // not checked.
        let name = has_placeholder(&mount.source).then(|| std::mem::take(&mut mount.source));
        convert_mount(&mount, socket, &mut || name.clone())
    };
    mounts.iter().map(convert).collect()
}

/// Returns whether a name contains a placeholder such as `{{.Task.Slot}}`.
fn has_placeholder(name: &str) -> bool {
    name.contains("{{")
}

/// Returns the volumes that a spec defines together with their mounts, by name.
pub(in crate::swarm) fn new_volumes(
    spec: &ServiceSpec,
) -> Result<BTreeMap<String, v1::VolumeSpec>, ApiError> {
    let container = spec.task_template.container_spec.as_ref();
    let mounts = container.iter().flat_map(|container| &container.mounts);
    // Nodes create the volumes with placeholders in their names, so the result does not contain them. The
    // labels that clients set for these volumes are ignored.
    let (for_nodes, fixed): (Vec<&MountRequest>, Vec<&MountRequest>) =
        mounts.partition(|mount| has_placeholder(&mount.source));
    let has_driver = |mount: &&&MountRequest| {
        let driver = mount.volume_options.as_ref().and_then(|options| options.driver_config.as_ref());
        driver.is_some_and(|driver| !driver.options.is_empty() || !find_plugin(&driver.name).is_empty())
    };
    match for_nodes.iter().find(has_driver) {
        None => find_defined_volumes(fixed),
        Some(mount) => Err(ApiError::invalid(format!(
            "volume {}: DriverConfig is only supported for names without placeholders",
            mount.source
        ))),
    }
}
