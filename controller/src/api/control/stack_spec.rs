//! Checks and completes the spec of a container with what the state knows.

use tonic::Status;

use wharf_model::{ContainerSpec, local_name::creating_node};
use wharf_proto::missing_error;
use wharf_replicated::state::State;

/// Fails if a container mounts a missing volume of a node's own Docker socket. The stored name of such a
/// volume includes the node (`creating_node`), and only the users of that node can create it.
pub(super) fn check_local_volumes(state: &State, container: &ContainerSpec) -> Result<(), Status> {
    let is_missing = |name: &&str| creating_node(name).is_some() && state.volume(name).is_none();
    match container.volume_names().find(is_missing) {
        Some(name) => Err(missing_error("volume", name)),
        None => Ok(()),
    }
}

/// Sets the current versions of the secrets and configs that a single container (`wharf run` or `docker run`)
/// uses.
pub(super) fn set_file_versions(state: &State, files: &mut [wharf_model::FileUse]) -> Result<(), Status> {
    for file in files {
        let kind = file.kind;
        let name = &file.source;
        let known = state.file(kind, name);
        let known = known.ok_or_else(|| missing_error(kind, name))?;
        file.version = known.current.to_string();
    }
    Ok(())
}
