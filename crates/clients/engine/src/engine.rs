//! `Engine` is one endpoint of Docker's API: the socket of a node, or the endpoint of the whole cluster
//! (`Scope`). All request handlers get it. It holds the connection to Wharf's control API, into whose calls
//! the handlers translate the requests, and the state that outlives a request, such as events and builds.

use std::{ops::Deref, sync::Arc};

use http::HeaderMap;
use tonic::{body::Body, transport::Channel};
use tower::ServiceExt;
use wharf_client::{Api, Client, Transport, create_api};
use wharf_model::ids::TaskId;
use wharf_proto::kinds::FromObject;
use wharf_proto::v1::GetRequest;

use crate::{
    buildkit::{BuildKit, DigestCache},
    error::ApiError,
    events::Events,
    exec::Execs,
    volumes::Mountpoints,
};

/// Returns a connection whose calls have these headers. They tell the control API for which client the
/// endpoint calls it.
fn add_headers(channel: &Channel, headers: HeaderMap) -> Transport {
    let headers = Arc::new(headers);
    Transport::new(channel.clone().map_request(move |mut request: http::Request<Body>| {
        request.headers_mut().extend(headers.iter().map(|(name, value)| (name.clone(), value.clone())));
        request
    }))
}

/// Containers that an endpoint manages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Containers of the node with this id, as a local Docker daemon does. Routes for swarms answer as on a
    /// worker.
    Node(String),
    /// Containers and objects of the whole cluster.
    Cluster,
}

/// Endpoint of the Docker Engine API.
pub struct Engine {
    transport: Transport,
    /// Task of the client, if that is a container which has mounted the socket.
    pub(crate) client_task: Option<TaskId>,
    /// Digests of the files that the client has sent for earlier builds.
    pub(crate) digests: DigestCache,
    shared: Arc<SharedState>,
}

impl Deref for Engine {
    type Target = SharedState;

    fn deref(&self) -> &SharedState {
        &self.shared
    }
}

/// State that the connections of an endpoint share.
pub struct SharedState {
    channel: Channel,
    /// Client for the watches, which outlive connections.
    pub(crate) watch_client: Client,
    pub(crate) scope: Scope,
    /// Path on the nodes of a socket that serves this endpoint. A container that mounts Docker's socket gets
    /// this one instead.
    pub(crate) socket: String,
    /// Commands in containers, which clients create before they start them.
    pub(crate) execs: Execs,
    /// Recent events, and their subscribers.
    pub(crate) events: Events,
    /// Paths of volumes on nodes.
    pub(crate) mountpoints: Mountpoints,
    /// Builds with BuildKit's API.
    pub(crate) buildkit: BuildKit,
}

impl Engine {
    /// Creates an endpoint that uses this connection to the control API. `socket` is the path on nodes of a
    /// socket that serves the same endpoint.
    #[must_use]
    pub fn new(channel: Channel, scope: Scope, socket: &str) -> Arc<Self> {
        Self::for_client(channel, HeaderMap::new(), scope, socket)
    }

    /// Creates an endpoint whose calls to the control API have these headers, which identify the client.
    #[must_use]
    pub fn for_client(channel: Channel, headers: HeaderMap, scope: Scope, socket: &str) -> Arc<Self> {
        let transport = add_headers(&channel, headers);
        let shared = SharedState {
            execs: Execs::default(),
            events: Events::default(),
            mountpoints: Mountpoints::default(),
            buildkit: BuildKit::default(),
            watch_client: Client::over(transport.clone()),
            channel,
            scope,
            socket: socket.to_owned(),
        };
        Arc::new(Engine {
            transport,
            client_task: None,
            digests: DigestCache::default(),
            shared: Arc::new(shared),
        })
    }

    /// Returns an endpoint for another client. It shares all state with this one, but its calls to the
    /// control API have other headers. `client_task` is set if the client is a container. `digests` must be
    /// the view of this client.
    #[must_use]
    pub fn with_headers(
        &self,
        headers: HeaderMap,
        client_task: Option<TaskId>,
        digests: DigestCache,
    ) -> Arc<Self> {
        let transport = add_headers(&self.channel, headers);
        Arc::new(Engine { transport, client_task, digests, shared: self.shared.clone() })
    }

    /// Returns a client of the control API.
    pub(crate) fn api(&self) -> Api {
        create_api(self.transport.clone())
    }

    /// Returns a client for sessions and watches, with the same permissions as [`Engine::api`].
    pub(crate) fn client(&self) -> Client {
        Client::over(self.transport.clone())
    }

    /// Returns the id of the node whose containers the endpoint manages, or an empty string for all nodes, as
    /// requests of the control API expect it.
    pub(crate) fn node(&self) -> &str {
        match &self.scope {
            Scope::Node(id) => id,
            Scope::Cluster => "",
        }
    }

    /// Reads objects of the cluster.
    pub(crate) async fn get<T: FromObject>(&self, request: GetRequest) -> Result<Vec<T>, ApiError> {
        Ok(self.client().list(&request).await?)
    }
}
