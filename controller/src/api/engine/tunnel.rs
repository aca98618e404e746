//! Connections of containers to the cluster's endpoint, the Docker API of the controllers. The container's
//! agent forwards them, because it knows the controllers and has a certificate.

use std::{pin::Pin, sync::Arc, time::Duration};

use futures::StreamExt;
use http::StatusCode;
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

use super::Endpoint;
use crate::{access::gate::Caller, api::tunnel::open_tunnel, core::Core};
use wharf_engine::refuse_connection;
use wharf_model::ids::{NodeId, TaskId};
use wharf_proto::v1::{EngineData, engine_api_server::EngineApi};
use wharf_replicated::{
    access::{Rights, find_socket_rights},
    state::State,
};

/// Interval at which the controller checks whether the container of an open connection is still on its node.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Header in which an agent names the task whose container has connected.
const TASK_HEADER: &str = "wharf-task";

/// Accepts connections that agents forward.
pub(crate) struct EngineService {
    pub(crate) core: Arc<Core>,
    pub(crate) endpoint: Arc<Endpoint>,
}

#[tonic::async_trait]
impl EngineApi for EngineService {
    type TunnelStream = Pin<Box<dyn Stream<Item = Result<EngineData, Status>> + Send>>;

    async fn tunnel(
        &self,
        request: Request<Streaming<EngineData>>,
    ) -> Result<Response<Self::TunnelStream>, Status> {
        let agent = Caller::from_extensions(&request)?;
        let node = agent.identity().and_then(|identity| identity.id.parse::<NodeId>().ok());
        let task =
            request.metadata().get(TASK_HEADER).and_then(|id| id.to_str().ok()?.parse::<TaskId>().ok());
        let state = self.core.read_latest().await?.state;
        let endpoint = self.endpoint.clone();
        let caller_or_refusal = find_container(&state, node, task).map(|(task, rights)| {
            Caller::from_container(endpoint.choose_container_identity(&rights), task, agent.remote_address())
        });
        let (server, responses) = open_tunnel(request.into_inner());
        tokio::spawn(async move {
            match caller_or_refusal {
                Ok(caller) => endpoint.serve(caller, server).await,
                // The refusal is an HTTP response. If this call failed instead, the agent would tell the
                // container that it cannot reach the cluster.
                Err(message) => refuse_connection(server, StatusCode::FORBIDDEN, message).await,
            }
        });
        let responses = responses.take_until(wait_for_departure(self.core.clone(), node, task));
        Ok(Response::new(Box::pin(responses)))
    }
}

/// Waits until the container is no longer on the node, because it was moved or the node was removed from the
/// cluster.
async fn wait_for_departure(core: Arc<Core>, node: Option<NodeId>, task: Option<TaskId>) {
    // The first check is delayed, so that a refused client still receives the reason. Its connection then
    // ends by itself.
    let mut checks = tokio::time::interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
    loop {
        checks.tick().await;
        if find_container(&core.published.state(), node, task).is_err() {
            return;
        }
    }
}

/// Returns the container that the agent of `node` has named and its rights, or the reason for a refusal.
fn find_container(
    state: &State,
    node: Option<NodeId>,
    task: Option<TaskId>,
) -> Result<(TaskId, Rights), &'static str> {
    // A node's load lists its tasks that have not ended.
    let tasks = node.and_then(|node| state.find_load(node)).into_iter().flat_map(|load| load.tasks.iter());
    tasks
        .filter(|id| task == Some(**id))
        .find_map(|id| {
            let template = state.template_of(state.task(*id)?)?;
            Some((*id, find_socket_rights(state, &template.container)?))
        })
        .ok_or("no container on this node has mounted the socket of the cluster's endpoint")
}
