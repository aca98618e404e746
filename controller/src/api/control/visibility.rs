//! Decides what a non-admin user gets in the responses to other calls than `Get` and `Watch`.

pub(super) use crate::access::views::is_visible;

use crate::access::{refuse, views};
use tonic::Status;
use wharf_model::Service;
use wharf_proto::v1;
use wharf_replicated::{
    access::{Action, Rights, find_service_owner},
    state::State,
};

/// Converts a service for the response to a write, if the client may read its values. This is checked here,
/// because a repeated request is answered without authorizing its command again, and the client may have lost
/// roles since.
pub(super) fn convert_written_service(
    state: &State,
    rights: &Rights,
    service: &Service,
) -> Result<v1::Service, Status> {
    let stack = find_service_owner(&service.name, &service.spec);
    rights.check(Action::ReadValues, stack).map_err(refuse)?;
    Ok(views::convert_service(state, service))
}
