//! Decides which stack owns a new container of `wharf run` or `docker run`.
//!
//! All these containers are stored in the stack `run`, but roles are granted per stack. So a container of a
//! non-admin user carries a label that names one of the user's stacks, and access checks use that stack.

use std::collections::BTreeMap;

use tonic::{Code, Status};

use crate::access::{Call, audit::describe_command};
use wharf_model::{RUN_STACK, ServiceName, ServiceSpec, VolumeSpec, ids::RequestId};
use wharf_replicated::{
    access::{
        Action, STACK_LABEL, SocketUpdate, Subject, find_labelled_stack, find_service_owner, label_with_stack,
    },
    command::Command,
};

/// Completes the spec of a new container with its author, and with the rights that it has through a mounted
/// Docker socket. For a non-admin user, this also:
///
/// 1. labels the container with one of the user's stacks, unless it names a stack already
/// 2. checks that the user may create the container
/// 3. creates the container's missing volumes in that stack
pub(super) async fn assign_owner(
    call: &Call,
    request: RequestId,
    name: &str,
    spec: &mut ServiceSpec,
) -> Result<(), Status> {
    let state = call.published.state();
    call.prepare_spec(&state, /* name */ None, spec, &BTreeMap::new(), SocketUpdate::Whole)?;
    // If the request was executed before, its first attempt has done the remaining steps.
    if call.rights().is_admin() || state.request_outcome(request).is_some() {
        return Ok(());
    }
    if find_labelled_stack(&spec.labels).is_none() {
        // `label_with_stack` would take a name such as `shop_data` to mean the stack `shop`. Generated
        // container names contain `_` too, so no name is passed.
        let container = &mut spec.template.container;
        label_with_stack(call.rights(), "", &mut container.labels);
        // This user may deploy no stack. The refusal then names the role that the network needs.
        if find_labelled_stack(&container.labels).is_none() {
            let owners =
                container.networks.keys().filter_map(|name| Subject::Network(name).find_owner(&state));
            let readable = owners.filter(|owner| call.rights().allows(Action::Read, owner));
            container.labels.extend(readable.take(1).map(|owner| (STACK_LABEL.to_owned(), owner.to_owned())));
        }
    }
    let command = Command::Run { name: name.to_owned(), spec: spec.clone().into(), node: None };
    call.check(&state, &command)
        .map_err(|status| call.record_failure(describe_command(&state, &command), status))?;
    let service = ServiceName::new(RUN_STACK, name);
    // A volume that a node creates on demand would belong to no stack, so the missing volumes are created
    // here.
    let labels = [(STACK_LABEL.to_owned(), find_service_owner(&service, spec).to_owned())].into();
    let volume = VolumeSpec { labels, ..VolumeSpec::default() };
    let missing = spec.template.container.volume_names().filter(|name| state.volume(name).is_none());
    for (volume_name, number) in missing.zip(1_u128..) {
        wharf_proto::convert::check_volume_name(volume_name)?;
        let command =
            Command::CreateVolume { name: volume_name.to_owned(), spec: volume.clone(), node: None };
        // Each volume needs a request id of its own. It differs in the high bits, because the low bits
        // distinguish the attempts of `containers::create`.
        let volume_request = RequestId(request.0 ^ (number << 64));
        // `Aborted` is a conflict, for example because the volume exists by now.
        if let Err(status) = call.propose(volume_request, command).await
            && status.code() != Code::Aborted
        {
            return Err(status);
        }
    }
    Ok(())
}
