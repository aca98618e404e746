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
use wharf_cluster::{
    access::{Rights, find_socket_rights},
    ids::{NodeId, TaskId},
    state::State,
};
use wharf_engine::refuse_connection;
use wharf_proto::v1::{EngineData, engine_api_server::EngineApi};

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
        let named_task =
            request.metadata().get(TASK_HEADER).map(|value| value.to_str().unwrap_or_default().to_owned());
        let state = self.core.read_latest().await?.state;
        let endpoint = self.endpoint.clone();
        let caller_or_refusal = match find_container(&state, node, named_task.as_deref()) {
            Ok((task, rights)) if named_task.is_some() => Ok(Caller::from_container(
                endpoint.choose_container_identity(&rights),
                task,
                agent.remote_address(),
            )),
            // An older agent names no task. `find_container` accepts that only if all candidates are admins.
            Ok(_) => Ok(endpoint.local_admin()),
            Err(message) => Err(message),
        };
        let (server, responses) = open_tunnel(request.into_inner());
        tokio::spawn(async move {
            match caller_or_refusal {
                Ok(caller) => endpoint.serve(caller, server).await,
                // The refusal is an HTTP response. If this call failed instead, the agent would tell the
                // container that it cannot reach the cluster.
                Err(message) => refuse_connection(server, StatusCode::FORBIDDEN, message).await,
            }
        });
        let responses = responses.take_until(wait_for_departure(self.core.clone(), node, named_task));
        Ok(Response::new(Box::pin(responses)))
    }
}

/// Waits until the container is no longer on the node, because it was moved or the node was removed from the
/// cluster.
async fn wait_for_departure(core: Arc<Core>, node: Option<NodeId>, named_task: Option<String>) {
    // The first check is delayed, so that a refused client still receives the reason. Its connection then
    // ends by itself.
    let mut checks = tokio::time::interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
    loop {
        checks.tick().await;
        if find_container(&core.published.state(), node, named_task.as_deref()).is_err() {
            return;
        }
    }
}

/// Returns the container of a connection and its rights, or the reason for a refusal. `named_task` is the id
/// that the agent has sent.
fn find_container(
    state: &State,
    node: Option<NodeId>,
    named_task: Option<&str>,
) -> Result<(TaskId, Rights), &'static str> {
    // A node's load lists its tasks that have not ended.
    let tasks = node.and_then(|node| state.find_load(node)).into_iter().flat_map(|load| load.tasks.iter());
    let candidates = tasks.filter(|id| named_task.is_none_or(|named_task| named_task.parse() == Ok(**id)));
    let mut containers_with_socket = candidates.filter_map(|id| {
        let task = state.task(*id)?;
        Some((*id, find_socket_rights(state, &state.template_of(task)?.container)?))
    });
    let (task, rights) = containers_with_socket
        .next()
        .ok_or("no container on this node has mounted the socket of the cluster's endpoint")?;
    // Older agents do not name the container. Any container with the socket may then be the caller, so all of
    // them must have the rights of an admin.
    if named_task.is_none() {
        let are_all_admins = rights.is_admin() && containers_with_socket.all(|(_, rights)| rights.is_admin());
        if !are_all_admins {
            return Err("the agent of this node is too old for containers with limited rights: upgrade it");
        }
    }
    Ok((task, rights))
}
