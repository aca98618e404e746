//! gRPC service for agents. Each agent serves the Docker Engine API on a socket of its node, and uses this
//! service for the requests of the socket's users. An agent reads and changes only what concerns its own
//! node. A container is stored as a service with a single task, so `remove_service` removes a container.

mod local_names;
mod scope;

pub(super) use local_names::{find_container, own_name};
pub(super) use scope::NodeScope;

use std::sync::Arc;

use tonic::{Request, Response, Status};

use super::{
    ApiResult,
    containers::{self, Creator},
    get, networks,
    selection::Reader,
    stacks, storage, watch,
};
use crate::{
    access::{
        Call, ResponseStream,
        gate::{Actor, Caller},
        write_request::{Lookup, conflict, look_up},
    },
    core::Core,
    features::plans::check_container_start,
};
use local_names::find_volume_name;
use wharf_proto::convert::check_volume_name;
use wharf_proto::v1::{
    CheckStartRequest, CheckStartResponse, ConnectTaskRequest, CreateContainerRequest,
    CreateContainerResponse, CreateNetworkRequest, CreateVolumeRequest, DisconnectTaskRequest, GetRequest,
    GetResponse, RemoveNetworkRequest, RemoveServiceRequest, RemoveVolumeRequest, RenameContainerRequest,
    WatchResponse, WriteResponse,
    node_api_server::{NodeApi, NodeApiServer},
};
use wharf_replicated::{access::Rights, state::State};

/// Handles requests of agents on behalf of the users of their Docker sockets.
pub struct NodeService {
    core: Arc<Core>,
}

impl NodeService {
    /// Creates the gRPC service.
    #[must_use]
    pub fn server(core: Arc<Core>) -> NodeApiServer<Self> {
        NodeApiServer::new(NodeService { core })
    }

    /// Splits a request into the scope that limits the sending agent to its node, the context for proposing
    /// commands in the name of that node, and the message.
    fn identify_scope<T>(&self, request: Request<T>) -> Result<(NodeScope, Call, T), Status> {
        let state = self.core.published.state();
        let scope = NodeScope::of_caller(&request, &state)?;
        let name = format!("node {}", state.node_name(scope.node()));
        let address = Caller::from_extensions(&request)?.remote_address().ip();
        // The users of a node have no roles. `Rights::ADMIN` passes all checks of roles, so each method below
        // must limit the request with the scope instead.
        let actor = Actor { name: name.into(), account: None, rights: Rights::ADMIN, address };
        let first_index = self.core.published.view().index;
        Ok((
            scope,
            Call { core: self.core.clone(), actor, trace: None, caller: None, first_index },
            request.into_inner(),
        ))
    }

    /// Fails if `check` does not allow a write. Returns the earlier response if the write is a retry of one
    /// that was executed: its object may not exist any more, so `check` cannot find it.
    fn check_write(
        &self,
        request_id: &[u8],
        check: impl FnOnce(&State) -> Result<(), Status>,
    ) -> Result<Option<Response<WriteResponse>>, Status> {
        Ok(match look_up(&self.core, request_id, check)? {
            Lookup::Found(()) => None,
            Lookup::AlreadyExecuted(response) => Some(Response::new(response)),
        })
    }
}

#[tonic::async_trait]
impl NodeApi for NodeService {
    type WatchStream = ResponseStream<WatchResponse>;

    async fn get(&self, request: Request<GetRequest>) -> ApiResult<GetResponse> {
        let (scope, call, request) = self.identify_scope(request)?;
        get::read(&call, request, Reader::Node(scope)).await
    }

    async fn watch(&self, request: Request<GetRequest>) -> ApiResult<Self::WatchStream> {
        let (scope, call, request) = self.identify_scope(request)?;
        watch::follow(&call.core, request, Reader::Node(scope)).await
    }

    async fn create_container(
        &self,
        request: Request<CreateContainerRequest>,
    ) -> ApiResult<CreateContainerResponse> {
        let (scope, call, request) = self.identify_scope(request)?;
        let request = scope.limit_container(&self.core.published.state(), request)?;
        containers::create(&call, request, Creator::NodeUser(scope.node())).await.map(Response::new)
    }

    async fn rename_container(&self, request: Request<RenameContainerRequest>) -> ApiResult<WriteResponse> {
        let (scope, call, request) = self.identify_scope(request)?;
        let check = |state: &State| scope.check_new_name(state, &request.service, &request.name);
        if let Some(earlier_response) = self.check_write(&request.request_id, check)? {
            return Ok(earlier_response);
        }
        containers::rename(&call, request).await.map(Response::new)
    }

    async fn remove_service(&self, request: Request<RemoveServiceRequest>) -> ApiResult<WriteResponse> {
        let (scope, call, request) = self.identify_scope(request)?;
        let check = |state: &State| scope.check_container(state, &request.service);
        if let Some(earlier_response) = self.check_write(&request.request_id, check)? {
            return Ok(earlier_response);
        }
        stacks::remove_service(&call, request).await.map(Response::new)
    }

    async fn create_volume(&self, request: Request<CreateVolumeRequest>) -> ApiResult<WriteResponse> {
        let (scope, call, request) = self.identify_scope(request)?;
        check_volume_name(&request.name)?;
        // A standby would store the node's data on another node, and a directory belongs to a stack.
        if request.spec.as_ref().is_some_and(|spec| spec.standby.is_some() || spec.directory.is_some()) {
            return Err(Status::permission_denied(
                "a node may create neither standbys nor directories of projects",
            ));
        }
        let name = find_volume_name(&self.core.published.state(), scope.node(), &request.name);
        let request = CreateVolumeRequest { name, node: scope.node().to_string(), ..request };
        storage::create_volume(&call, request).await.map(Response::new)
    }

    async fn remove_volume(&self, request: Request<RemoveVolumeRequest>) -> ApiResult<WriteResponse> {
        let (scope, call, request) = self.identify_scope(request)?;
        // The agent usually sends a stored name, which it has taken from a list. It sends a name that needs
        // translation only to remove the anonymous volumes of a container that could not be created.
        let state = self.core.published.state();
        let name = match state.volume(&request.name) {
            Some(_) => request.name,
            None => find_volume_name(&state, scope.node(), &request.name),
        };
        // `node` is cleared. With a node, the request would delete the volume's copy on that node, which
        // `check` does not cover.
        let request = RemoveVolumeRequest { name, node: String::new(), ..request };
        let check = |state: &State| scope.check_volume_removal(state, &request.name);
        if let Some(earlier_response) = self.check_write(&request.request_id, check)? {
            return Ok(earlier_response);
        }
        storage::remove_volume(&call, request).await.map(Response::new)
    }

    async fn create_network(&self, request: Request<CreateNetworkRequest>) -> ApiResult<WriteResponse> {
        let (scope, call, request) = self.identify_scope(request)?;
        scope::check_new_network(&request)?;
        let state = self.core.published.state();
        if scope.shows_network(&state, &request.name) {
            let message = format!("there is already a network {}", request.name);
            return Err(conflict(message));
        }
        let request = CreateNetworkRequest { name: own_name(&state, scope.node(), &request.name), ..request };
        networks::create(&call, request).await.map(Response::new)
    }

    async fn remove_network(&self, request: Request<RemoveNetworkRequest>) -> ApiResult<WriteResponse> {
        let (scope, call, request) = self.identify_scope(request)?;
        let check = |state: &State| scope.check_network_removal(state, &request.name);
        if let Some(earlier_response) = self.check_write(&request.request_id, check)? {
            return Ok(earlier_response);
        }
        networks::remove(&call, request).await.map(Response::new)
    }

    async fn connect_task(&self, request: Request<ConnectTaskRequest>) -> ApiResult<WriteResponse> {
        let (scope, call, request) = self.identify_scope(request)?;
        let check = |state: &State| {
            scope.check_task(state, &request.task)?;
            scope.check_network(state, &request.network)
        };
        if let Some(earlier_response) = self.check_write(&request.request_id, check)? {
            return Ok(earlier_response);
        }
        networks::connect(&call, request).await.map(Response::new)
    }

    async fn disconnect_task(&self, request: Request<DisconnectTaskRequest>) -> ApiResult<WriteResponse> {
        let (scope, call, request) = self.identify_scope(request)?;
        let check = |state: &State| scope.check_task(state, &request.task);
        if let Some(earlier_response) = self.check_write(&request.request_id, check)? {
            return Ok(earlier_response);
        }
        networks::disconnect(&call, request).await.map(Response::new)
    }

    async fn check_start(&self, request: Request<CheckStartRequest>) -> ApiResult<CheckStartResponse> {
        let (scope, call, request) = self.identify_scope(request)?;
        scope.check_task(&self.core.published.state(), &request.task)?;
        let task = request.task.parse().map_err(|_| Status::invalid_argument("task: is no id of a task"))?;
        check_container_start(&self.core.published.state(), call.rights(), task)?;
        Ok(Response::new(CheckStartResponse {}))
    }
}
