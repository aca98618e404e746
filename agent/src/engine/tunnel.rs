//! Forwards connections of containers to the endpoint of the cluster: the Docker Engine API for all nodes,
//! which every controller serves.

use std::sync::Arc;

use anyhow::{Result, anyhow};
use http::StatusCode;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Streaming};
use wharf_engine::refuse_connection;
use wharf_identity::Dialer;
use wharf_model::ids::TaskId;
use wharf_proto::v1::EngineData;
use wharf_proto::v1::engine_api_client::EngineApiClient;

use super::peer;
use crate::error::format_error;
use crate::host::connection::{MAX_WAITING, copy_connection};
use crate::worker::Worker;

/// Metadata with the id of the task that has connected.
const TASK_HEADER: &str = "wharf-task";

/// Forwards a connection in both directions until the controller closes it. Only containers that mount the
/// socket of this endpoint may connect.
pub(super) async fn forward(worker: Arc<Worker>, dialer: Dialer, stream: UnixStream) {
    let Some(task) = peer::find_task(&worker, &stream).await else {
        let message = "this socket is only for containers that were created at the cluster's endpoint with a mount of \
                       /var/run/docker.sock; from elsewhere, use the context that `wharf context docker` creates";
        return refuse_connection(stream, StatusCode::FORBIDDEN, message).await;
    };
    let (sender, requests) = mpsc::channel(MAX_WAITING);
    let responses = match open_stream(&dialer, task, requests).await {
        Ok(responses) => responses,
        Err(error) => {
            let reason = format_error(&error);
            tracing::warn!(reason, "cannot connect a container to the endpoint of the cluster");
            let message = format!("cannot reach the cluster: {reason}");
            return refuse_connection(stream, StatusCode::SERVICE_UNAVAILABLE, &message).await;
        }
    };
    copy_connection(stream, sender, responses).await;
}

/// Opens a stream to a controller.
async fn open_stream(
    dialer: &Dialer,
    task: TaskId,
    requests: mpsc::Receiver<EngineData>,
) -> Result<Streaming<EngineData>> {
    let connected = dialer.connect().await?;
    let mut request = Request::new(ReceiverStream::new(requests));
    let id = task.to_string().parse().expect("a task's id consists of letters and digits");
    request.metadata_mut().insert(TASK_HEADER, id);
    let response = EngineApiClient::new(connected.channel).tunnel(request).await;
    response.map(tonic::Response::into_inner).map_err(|status| anyhow!("{}", status.message()))
}
