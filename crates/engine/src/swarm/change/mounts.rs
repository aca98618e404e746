//! Mounts of a service's tasks, and the volumes that they need.

use std::collections::BTreeMap;

use wharf_proto::v1;

use crate::{
    containers::{MountRequest, convert_mount, find_defined_volumes},
    error::ApiError,
    swarm::schema::ServiceSpec,
    volumes::find_plugin,
};

/// Converts mounts. Volumes without a name belong to a single task. `current_mounts` are the service's
/// present mounts.
pub(super) fn convert(
    mounts: &[MountRequest],
    current_mounts: &[v1::Mount],
    socket: &str,
) -> Result<Vec<v1::Mount>, ApiError> {
    let convert = |mount: &MountRequest| {
        // Docker's API shows Wharf's own kinds of mounts (`Project`, `Directory`) as bind mounts. If the
        // client sends such a mount back unchanged, the original is kept.
        let is_same = |current: &&v1::Mount| {
            let source = match &current.kind {
                Some(v1::mount::Kind::Project(files)) => &files.source,
                Some(v1::mount::Kind::Directory(directory)) => &directory.source,
                _ => return false,
            };
            current.target == mount.target && *source == mount.source
        };
        if let Some(current) = current_mounts.iter().find(is_same) {
            return Ok(current.clone());
        }
        let mut mount = mount.clone();
        // `convert_mount` would reject a name with a placeholder, which only nodes can expand. To bypass that
        // check, the source is cleared, so that the volume looks anonymous, and the callback that names
        // anonymous volumes returns the original name.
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
