//! Ends the silence of a restored cluster.

use tonic::Status;

use crate::access::{Call, write_request::write};
use wharf_proto::v1::{ActivateClusterRequest, WriteResponse};
use wharf_replicated::command::Command;

/// Lets the cluster act on the outside world. Changes nothing if it does that already.
pub(super) async fn activate(call: &Call, request: ActivateClusterRequest) -> Result<WriteResponse, Status> {
    write(call, &request.request_id, Command::ActivateCluster).await
}
