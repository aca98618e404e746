//! Decides what a non-admin user gets in the responses to other calls than `Get` and `Watch`.

pub(super) use crate::access::views::is_visible;

use crate::access::{refuse, views};
use tonic::Status;
use wharf_cluster::{
    access::{Action, Rights, find_service_owner},
    model::Service,
    state::State,
};
use wharf_proto::v1;

/// Returns a service for the response to a write. A repeated request is not checked again, and its caller may
/// have lost roles.
pub(super) fn convert_written_service(
    state: &State,
    rights: &Rights,
    service: &Service,
) -> Result<v1::Service, Status> {
    let stack = find_service_owner(&service.name, &service.spec);
    rights.check(Action::ReadValues, stack).map_err(refuse)?;
    Ok(views::convert_service(state, service))
}
