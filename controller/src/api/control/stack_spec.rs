//! Builds the desired specification of a stack. A client sends either the complete one, or only the services
//! that change. The second kind of request is completed with the current specification.

use tonic::Status;

use super::legacy_clients::{keep_allowed_sources, keep_container_name, keep_pre_start, keep_unknown_mounts};
use crate::access::{Call, refuse};
use wharf_cluster::{
    access::SocketUpdate,
    local_name::creating_node,
    model::{ContainerSpec, ServiceName, StackSpec},
    state::State,
};
use wharf_proto::{missing_error, v1};

/// Returns the validated specification for a request, which has either a `spec` or `changes`. Fails if the
/// `changes` were made for another version of the stack than the current one. `expected_version` is that
/// version, if the client names one.
pub(super) fn build_requested_spec(
    call: &Call,
    state: &State,
    spec: Option<v1::StackSpec>,
    changes: Option<v1::StackSpec>,
    expected_version: Option<u64>,
) -> Result<StackSpec, Status> {
    // Authorize first, because later errors could reveal what the stack contains.
    if let Some(named) = spec.as_ref().or(changes.as_ref()) {
        call.rights().check_creation(&named.name).map_err(refuse)?;
    }
    let update = if spec.is_some() { SocketUpdate::Whole } else { SocketUpdate::Partial };
    let mut requested: StackSpec = match (spec, changes) {
        (Some(spec), None) => spec.try_into()?,
        (None, Some(mut changes)) => {
            keep_unknown_mounts(state, &mut changes);
            complete_changes(state, changes.try_into()?, expected_version)?
        }
        (None, None) => return Err(Status::invalid_argument("spec: is missing")),
        (Some(_), Some(_)) => {
            return Err(Status::invalid_argument("changes: cannot be combined with a spec"));
        }
    };
    // Whether routes need the ingress network depends on the drivers, so this precedes `prepare_spec`.
    state.replace_bridge_networks(&mut requested);
    for (name, service) in &mut requested.services {
        // Drop the settings that the cluster's feature level does not support.
        service.lower_to(state.level());
        let name = ServiceName::new(&requested.name, name);
        if let Some(known) = state.service_named(&name) {
            keep_container_name(service, &known.spec);
        }
        // This records the author, and the rights that the service has through a mounted Docker socket.
        call.prepare_spec(state, Some(&name), service, &requested.networks, update)?;
    }
    Ok(requested)
}

/// Returns the stack's current specification with the changed services.
fn complete_changes(
    state: &State,
    changes: StackSpec,
    expected_version: Option<u64>,
) -> Result<StackSpec, Status> {
    let name = &changes.name;
    let stack = state.stack(name).ok_or_else(|| missing_error("stack", name))?;
    // If the stack has changed since the client read it, applying this specification would undo those
    // changes.
    if expected_version.is_some_and(|version| version != stack.version) {
        return Err(Status::aborted(format!("stack {name} has changed since the plan was made: plan again")));
    }
    let mut services = state.list_declared_specs(name);
    for (service, mut changed) in changes.services {
        let known = services.get_mut(&service);
        let known = known.ok_or_else(|| missing_error("service", format!("{name}/{service}")))?;
        keep_allowed_sources(&mut changed, known);
        keep_pre_start(&mut changed, known);
        *known = changed;
    }
    Ok(state.complete_spec(stack, services))
}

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
pub(super) fn set_file_versions(
    state: &State,
    files: &mut [wharf_cluster::model::FileUse],
) -> Result<(), Status> {
    for file in files {
        let kind = file.kind;
        let name = &file.source;
        let known = state.file(kind, name);
        let known = known.ok_or_else(|| missing_error(kind, name))?;
        file.version = known.current.to_string();
    }
    Ok(())
}
