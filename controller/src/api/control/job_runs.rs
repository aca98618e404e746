//! Starts and cancels the runs of jobs with parameters.

use tonic::Status;

use super::stacks::parse_service_name;
use crate::access::{Call, write_request::write};
use wharf_model::check_values;
use wharf_proto::{
    convert::check_count,
    v1::{CancelRunsRequest, StartRunRequest, WriteResponse},
};
use wharf_replicated::command::Command;

pub(super) async fn start_run(call: &Call, request: StartRunRequest) -> Result<WriteResponse, Status> {
    let service = parse_service_name(&request.service)?;
    check_values(&request.values).map_err(|reason| Status::invalid_argument(reason.0))?;
    write(call, &request.request_id, Command::QueueRun { service, values: request.values }).await
}

pub(super) async fn cancel_runs(call: &Call, request: CancelRunsRequest) -> Result<WriteResponse, Status> {
    let service = parse_service_name(&request.service)?;
    check_count("runs", request.runs.len()).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let numbers = request.runs.into_iter().collect();
    write(call, &request.request_id, Command::CancelRuns { service, numbers }).await
}
