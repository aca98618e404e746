//! Converts the mounts in a Swarm service spec, and finds the volumes that have to be created for them.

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
    let mut converted = Vec::new();
    for mount in mounts {
        converted.push(match find_project_mount(current_mounts, mount) {
            Some(unchanged) => unchanged.clone(),
            None => convert_new(mount, socket)?,
        });
    }
    Ok(converted)
}

/// Returns the present mount of a Compose project's files that `mount` stands for. Docker's API shows these
/// kinds of mounts (`Project`, `Directory`) as bind mounts. If the client sends one back with the same source
/// and target, it must not turn into a real bind mount.
fn find_project_mount<'a>(current_mounts: &'a [v1::Mount], mount: &MountRequest) -> Option<&'a v1::Mount> {
    current_mounts.iter().find(|current| {
        let source = match &current.kind {
            Some(v1::mount::Kind::Project(files)) => &files.source,
            Some(v1::mount::Kind::Directory(directory)) => &directory.source,
            _ => return false,
        };
        current.target == mount.target && *source == mount.source
    })
}

fn convert_new(mount: &MountRequest, socket: &str) -> Result<v1::Mount, ApiError> {
    let mut mount = mount.clone();
    // `convert_mount` would reject a volume name with a placeholder, which only nodes can expand. To bypass
    // that check, the source is cleared, so that the volume looks anonymous. The callback that names
    // anonymous volumes then returns the original name. For a volume that really is anonymous, it returns
    // `None`.
    let name_with_placeholder =
        if has_placeholder(&mount.source) { Some(std::mem::take(&mut mount.source)) } else { None };
    convert_mount(&mount, socket, &mut || name_with_placeholder.clone())
}

/// Returns whether a name contains a placeholder such as `{{.Task.Slot}}`.
fn has_placeholder(name: &str) -> bool {
    name.contains("{{")
}

/// Returns the volumes for which a spec's mounts have labels or a driver, by name. They have to be created
/// before the service.
pub(in crate::swarm) fn new_volumes(
    spec: &ServiceSpec,
) -> Result<BTreeMap<String, v1::VolumeSpec>, ApiError> {
    let container = spec.task_template.container_spec.as_ref();
    let mounts = container.iter().flat_map(|container| &container.mounts);
    // Nodes create the volumes with placeholders in their names, so the result does not contain them. The
    // labels that clients set for these volumes are ignored.
    let (with_placeholder, with_fixed_name): (Vec<&MountRequest>, Vec<&MountRequest>) =
        mounts.partition(|mount| has_placeholder(&mount.source));
    if let Some(mount) = with_placeholder.into_iter().find(|mount| has_driver_settings(mount)) {
        return Err(ApiError::invalid(format!(
            "volume {}: DriverConfig is only supported for names without placeholders",
            mount.source
        )));
    }
    find_defined_volumes(with_fixed_name)
}

/// Returns whether a mount names a volume plugin, or has options for the volume's driver.
fn has_driver_settings(mount: &MountRequest) -> bool {
    let driver = mount.volume_options.as_ref().and_then(|options| options.driver_config.as_ref());
    driver.is_some_and(|driver| !driver.options.is_empty() || !find_plugin(&driver.name).is_empty())
}
