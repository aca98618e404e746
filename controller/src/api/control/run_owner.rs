//! Gives a new container of `wharf run` or `docker run` to a stack of its creator.

use std::collections::BTreeMap;

use tonic::{Code, Status};

use crate::access::{Call, audit::describe_command};
use wharf_cluster::{
    access::{STACK_LABEL, SocketUpdate, find_labelled_stack, find_service_owner, label_with_stack},
    command::Command,
    ids::RequestId,
    model::{RUN_STACK, ServiceName, ServiceSpec, VolumeSpec},
};

/// Labels a run with its stack, records its rights through Docker's socket, and checks it. Also creates its
/// missing volumes in this stack, because the volumes that a node creates belong to nobody.
pub(super) async fn assign_owner(
    call: &Call,
    request: RequestId,
    name: &str,
    spec: &mut ServiceSpec,
) -> Result<(), Status> {
    let state = call.published.state();
    call.prepare_spec(&state, None, spec, &BTreeMap::new(), SocketUpdate::Whole)?;
    if call.rights().is_admin() || state.request_outcome(request).is_some() {
        return Ok(());
    }
    if find_labelled_stack(&spec.labels).is_none() {
        // Generated names have an underscore, which says nothing about a stack.
        label_with_stack(call.rights(), "", &mut spec.template.container.labels);
    }
    let command = Command::Run { name: name.to_owned(), spec: spec.clone().into(), node: None };
    call.check(&state, &command)
        .map_err(|status| call.record_failure(describe_command(&state, &command), status))?;
    let service = ServiceName::new(RUN_STACK, name);
    let labels = [(STACK_LABEL.to_owned(), find_service_owner(&service, spec).to_owned())].into();
    let volume = VolumeSpec { labels, ..VolumeSpec::default() };
    let missing = spec.template.container.volume_names().filter(|name| state.volume(name).is_none());
    for (name, number) in missing.zip(1_u128..) {
        wharf_proto::convert::check_volume_name(name)?;
        let command = Command::CreateVolume { name: name.to_owned(), spec: volume.clone(), node: None };
        // The low bits of the id distinguish attempts with generated names.
        match call.propose(RequestId(request.0 ^ (number << 64)), command).await {
            Err(status) if status.code() != Code::Aborted => return Err(status),
            _ => {}
        }
    }
    Ok(())
}
