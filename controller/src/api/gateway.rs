//! The gRPC service for clients that reach nothing but a controller's port: it carries their connections to
//! the registry, and adds the names by which they know the controllers to the controllers' certificates.

use std::{pin::Pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt, future::join_all};
use tokio::{io::copy_bidirectional, net::TcpStream, time::timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Response, Status, Streaming, metadata::MetadataMap};

use crate::{
    access::{
        Call, audit,
        gate::Caller,
        refuse,
        renew::{MAX_NAMES, update_own_certificate},
    },
    api::tunnel::open_tunnel,
    base::shared_limit::{ShareSizes, SharedLimit},
    core::Core,
};
use wharf_identity::{Role, SubjectName, fetch_certificate};
use wharf_model::ids::ControllerId;
use wharf_proto::{
    REGISTRY_HEADER,
    v1::{
        AddControllerNamesRequest, AddControllerNamesResponse, EngineData,
        gateway_api_client::GatewayApiClient,
        gateway_api_server::{GatewayApi, GatewayApiServer},
    },
};
use wharf_replicated::{access::Action, state::State};
use wharf_units::CommandLine;

/// Shares of the connections to registries. They must not use up the controller's file descriptors.
const TUNNEL_SHARES: ShareSizes = ShareSizes { account: 64, users: 192, clients: 256 };
/// Longest wait for a registry or for another controller.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// Handles the calls of such clients.
pub(crate) struct GatewayService {
    core: Arc<Core>,
    tunnels: SharedLimit,
}

impl GatewayService {
    /// Creates the gRPC service.
    pub(crate) fn server(core: Arc<Core>) -> GatewayApiServer<Self> {
        GatewayApiServer::new(GatewayService { core, tunnels: SharedLimit::new(TUNNEL_SHARES) })
    }

    /// Connects to the registry with this name in image names, if it is the cluster's own.
    async fn connect_to_registry(&self, host: &str) -> Result<TcpStream, Status> {
        // Only admins and registries change these settings, so a caller cannot choose an address.
        let lists_host = |state: &State| {
            state.registries().any(|registry| *registry.host == *host || registry.moved_to() == Some(host))
        };
        // This controller's state may lag behind, so the latest state is read before the host is refused.
        let is_listed =
            lists_host(&self.core.published.state()) || lists_host(&self.core.read_latest().await?.state);
        if !is_listed {
            let host = format!("{host:.300}");
            let command = CommandLine::wharf(["registry", "set", &host, "--cache"]);
            return Err(Status::failed_precondition(format!(
                "the cluster has no registry {host}; if that is its own, an admin runs: {command}"
            )));
        }
        let has_port = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let address = if has_port { host.to_owned() } else { format!("{host}:443") };
        // Only a registry with a certificate of this cluster is accepted, because it authorizes each client
        // itself. A foreign registry might trust every connection from the controller's network.
        let credentials = self.core.own_certificate.cell.get();
        fetch_certificate(&address, Role::Registry, &credentials).await.map_err(|error| {
            Status::failed_precondition(format!("the controller finds no registry of its cluster: {error}"))
        })?;
        let connected = timeout(PEER_TIMEOUT, TcpStream::connect(&address)).await;
        let connected = connected.unwrap_or_else(|elapsed| Err(elapsed.into()));
        connected.and_then(|tcp| tcp.set_nodelay(true).map(|()| tcp)).map_err(|error| {
            Status::failed_precondition(format!("the controller cannot reach {address}: {error}"))
        })
    }

    /// Repeats a call at another controller, in the name of its caller.
    async fn forward_names(
        &self,
        id: ControllerId,
        caller: &Caller,
        message: AddControllerNamesRequest,
    ) -> Result<(), Status> {
        let mut headers = http::HeaderMap::new();
        caller.set_forwarded_for(&mut headers);
        let request =
            Request::from_parts(MetadataMap::from_headers(headers), http::Extensions::new(), message);
        let mut api = GatewayApiClient::new(self.core.peers.channel(id.0)?);
        let response = timeout(PEER_TIMEOUT, api.add_controller_names(request)).await;
        response.map_err(|_| Status::unavailable("it does not respond"))?.map(drop)
    }
}

#[tonic::async_trait]
impl GatewayApi for GatewayService {
    type TunnelRegistryStream = Pin<Box<dyn Stream<Item = Result<EngineData, Status>> + Send>>;

    async fn tunnel_registry(
        &self,
        request: Request<Streaming<EngineData>>,
    ) -> Result<Response<Self::TunnelRegistryStream>, Status> {
        let call = Call::from_request(&self.core, &request)?;
        call.rights().check_anywhere(Action::Read).map_err(refuse)?;
        let host = request.metadata().get(REGISTRY_HEADER).and_then(|value| value.to_str().ok());
        let host = host.map(str::to_owned);
        let host = host.ok_or_else(|| Status::invalid_argument(format!("{REGISTRY_HEADER}: is missing")))?;
        let permit = self.tunnels.acquire(&call.to_holder()).map_err(|reason| {
            Status::resource_exhausted(format!(
                "this controller carries too many connections to the registry: {reason}"
            ))
        })?;
        let mut registry = self.connect_to_registry(&host).await?;
        let (mut client, responses) = open_tunnel(request.into_inner());
        let copy = async move {
            // An error needs no handling: the client sees a broken connection, and repeats its request.
            let _ = copy_bidirectional(&mut client, &mut registry).await;
        };
        let copy = tokio::spawn(self.core.stopping.clone().run_until_cancelled_owned(copy));
        // When the caller loses its permissions, the gate that authorizes calls drops the response stream.
        // The closure makes that stream own the copying tokio task and the permit, so that dropping it also
        // ends the other direction.
        let held = (AbortOnDropHandle::new(copy), permit);
        Ok(Response::new(Box::pin(responses.map(move |response| {
            let _held = &held;
            response
        }))))
    }

    /// Adds host names or addresses to this controller's certificate, and asks the other controllers to do
    /// the same.
    async fn add_controller_names(
        &self,
        request: Request<AddControllerNamesRequest>,
    ) -> Result<Response<AddControllerNamesResponse>, Status> {
        let call = Call::from_request(&self.core, &request)?;
        let caller = Caller::from_extensions(&request)?;
        let message = request.get_ref();
        // One place in the certificate is for the advertised address.
        if message.names.len() >= MAX_NAMES {
            return Err(Status::invalid_argument(format!("names: give fewer than {MAX_NAMES}")));
        }
        let names: Result<Vec<_>, _> =
            message.names.iter().map(|name| SubjectName::from_address(name)).collect();
        let names = names.map_err(|error| Status::invalid_argument(format!("names: {error}")))?;
        let own_credentials = &self.core.own_certificate.cell;
        let has_all_names = || names.iter().all(|name| own_credentials.get().leaf().names.contains(name));
        let is_new = !has_all_names();
        update_own_certificate(&self.core, &names);
        if !has_all_names() {
            return Err(Status::unavailable(
                "this controller cannot sign a new certificate now; see its log",
            ));
        }
        if is_new {
            let object = names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            audit::record_later(&self.core, call.attribute(audit::describe("certificate.names", object)));
        }
        if !caller.is_forwarded() {
            // A load balancer or a DNS name can lead to any controller, so all of them need the names.
            let ids: Vec<ControllerId> =
                self.core.published.state().controllers().map(|controller| controller.id).collect();
            let mut calls = Vec::new();
            for id in ids.into_iter().filter(|id| *id != self.core.id) {
                calls.push(async move {
                    if let Err(status) = self.forward_names(id, caller, message.clone()).await {
                        tracing::warn!(%id, reason = status.message(), "cannot add names to the certificate of a controller");
                    }
                });
            }
            join_all(calls).await;
        }
        Ok(Response::new(AddControllerNamesResponse {}))
    }
}
