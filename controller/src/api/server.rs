//! Serves all ports of a controller. All gRPC services share one TLS port. The gate (`access::gate`) in front
//! of them authorizes each call and selects the controller that handles it.
//!
//! The connections of that port are split after the TLS handshake:
//!
//! ```text
//! no client certificate        -> gRPC server for anonymous clients (joins, logins)
//! certificate, Raft protocol   -> gRPC server on the Raft thread
//! certificate, transfers       -> gRPC server with large windows for few streams
//! certificate, HTTP/1.1        -> Docker Engine API, if it is enabled
//! user, HTTP/2                 -> gRPC server with large windows
//! other certificate, HTTP/2    -> main gRPC server
//! ```
//!
//! The Docker Engine API also has listeners of its own. The metrics and the console share another port.

use std::sync::Arc;

use anyhow::{Context, Result};
use futures::{StreamExt, TryFutureExt};
use tokio::net::TcpListener;
use tonic::{body::Body, service::Routes, transport::Channel};
use tower::ServiceExt;

use crate::{
    access::gate::{Gate, OwnEndpoint},
    api::{
        agent::AgentService,
        certificates::CertificateService,
        console::{Console, ConsoleService},
        control::{ControlService, NodeService},
        engine::{self, EngineService},
        identity::IdentityService,
        metrics::{self, Collector, MetricsService},
        raft::RaftService,
        reflection::add_reflection,
        registry::RegistryService,
        write_batches::BatchingStream,
    },
    core::Core,
    features,
};
use wharf_identity::{
    ConnectionKind, CredentialsCell, Protocols, ServerStream, TlsIncoming, TlsPorts, anonymous_grpc_server,
    grpc_server, server_config,
};
use wharf_proto::v1::{
    agent_api_server::AgentApiServer, certificate_api_server::CertificateApiServer,
    console_api_server::ConsoleApiServer, engine_api_server::EngineApiServer,
    metrics_api_server::MetricsApiServer, registry_api_server::RegistryApiServer,
};

/// Serves until the controller stops and all connections are closed. `docker` are the listeners of the Docker
/// Engine API.
///
/// # Errors
/// When TLS cannot be configured or the server fails.
pub(crate) async fn serve(
    core: Arc<Core>,
    listener: TcpListener,
    docker: engine::Listeners,
    (collector, metrics_port): (Arc<Collector>, Option<TcpListener>),
    credentials: CredentialsCell,
    ports: TlsPorts,
) -> Result<()> {
    let protocols = if docker.uses_grpc_port { Protocols::All } else { Protocols::Http2AndRaft };
    let config = server_config(&credentials, protocols)?;
    let own_api = open_own_api(&core, &credentials);
    let engine = engine::Endpoint::new(core.clone(), own_api.clone(), &credentials);
    let engine = Arc::new(engine.context("cannot create the endpoint of the Docker Engine API")?);
    let console = Console::new(core.clone(), own_api, credentials.clone());
    let routes = features::ALL
        .iter()
        .fold(add_reflection(list_client_services(&core)), |routes, feature| {
            feature.add_agent_service(routes, &core)
        })
        .add_service(IdentityService::server(core.clone()))
        .add_service(CertificateApiServer::new(CertificateService { core: core.clone() }))
        .add_service(AgentApiServer::new(AgentService { core: core.clone() }))
        .add_service(NodeService::server(core.clone()))
        .add_service(RaftService::server(core.clone()))
        .add_service(RegistryApiServer::new(RegistryService { core: core.clone() }))
        .add_service(EngineApiServer::new(EngineService { core: core.clone(), endpoint: engine.clone() }))
        .add_service(crate::api::gateway::GatewayService::server(core.clone()))
        .add_service(MetricsApiServer::new(MetricsService(collector.clone())))
        .add_service(ConsoleApiServer::new(ConsoleService::new(console.clone())))
        .prepare();
    let stopping = core.stopping.clone();
    let gate = Gate::new(routes, core.clone());
    let incoming = ports.accept(listener, config, Some(credentials.clone()));
    // `split` returns the connections that meet the condition, and the remaining ones.
    let (authenticated, anonymous) = incoming.split(|stream| stream.peer().leaf().is_some());
    let (peers, api_clients) = authenticated.split(ServerStream::is_for_raft);
    let (transfers, api_clients) = api_clients.split(|stream| stream.kind() == ConnectionKind::Transfers);
    // Clients of gRPC choose HTTP/2 in the handshake. Docker's clients choose HTTP/1.1 or nothing.
    let is_for_docker: fn(&ServerStream) -> bool =
        if docker.uses_grpc_port { |stream| !stream.is_http2() } else { |_| false };
    let (docker_clients, grpc_clients) = api_clients.split(is_for_docker);
    let stopped = || core.stopping.clone().cancelled_owned();
    // Raft connections are served on the replica's own thread. On the main runtime, their messages would
    // queue behind the sessions of thousands of nodes for longer than the election timeout. This server ends
    // with the replica at the latest.
    let peers = peers.map(|stream| stream.and_then(ServerStream::move_to_current_runtime));
    core.raft.runtime.spawn(grpc_server().serve_with_incoming_shutdown(gate.clone(), peers, stopped()));
    let (users, members) = grpc_clients.split(|stream| stream.kind() == ConnectionKind::User);
    let serve_kind = |kind: ConnectionKind, connections: TlsIncoming| {
        let connections = connections.map(|stream| stream.map(BatchingStream::new));
        kind.create_server().serve_with_incoming_shutdown(gate.clone(), connections, stopped())
    };
    let main_server = serve_kind(ConnectionKind::Shared, members);
    let user_server = serve_kind(ConnectionKind::User, users);
    let transfer_server = serve_kind(ConnectionKind::Transfers, transfers);
    let anonymous_server =
        anonymous_grpc_server().serve_with_incoming_shutdown(gate.clone(), anonymous, stopped());
    let grpc = async {
        tokio::try_join!(main_server, user_server, transfer_server, anonymous_server)
            .context("the server failed")
    };
    let endpoint = engine::serve(engine, docker, docker_clients, &credentials, &ports, stopping).err_into();
    let metrics = metrics::serve(collector, console, metrics_port, &ports).err_into();
    tokio::try_join!(grpc, endpoint, metrics)?;
    Ok(())
}

/// Returns the in-process channel through which Docker's API and the console call this controller. Their
/// calls pass the gate too. The marker `OwnEndpoint` tells the gate that it may trust the header in which
/// they name their client.
fn open_own_api(core: &Arc<Core>, credentials: &CredentialsCell) -> Channel {
    let marker = OwnEndpoint { cluster: credentials.get().identity().cluster.as_str().into() };
    wharf_engine::local_channel(Gate::new(list_own_services(core), core.clone()).map_request(
        move |mut request: http::Request<Body>| {
            request.extensions_mut().insert(marker.clone());
            request
        },
    ))
}

/// Returns the services that parts of this controller call in the name of a client.
pub(crate) fn list_own_services(core: &Arc<Core>) -> Routes {
    list_client_services(core).prepare()
}

/// Returns the control API, and the services that features have for clients.
fn list_client_services(core: &Arc<Core>) -> Routes {
    let routes = Routes::new(ControlService::server(core.clone()));
    features::ALL.iter().fold(routes, |routes, feature| feature.add_client_service(routes, core))
}
