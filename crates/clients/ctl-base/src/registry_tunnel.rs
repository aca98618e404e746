//! Reaches the cluster's registry through a controller, if this machine does not reach it directly.
//!
//! A *tunnel* is a gRPC call in which a controller relays one TCP connection to the registry. The HTTP client
//! for registries can use a proxy, but no other kind of connection. So the command serves an HTTP proxy on a
//! loopback port while it runs, and opens a tunnel for each `CONNECT` request. That proxy leads only to one
//! registry, and has a password because other users can connect to the port.
//!
//! A registry can have replicas: one *primary*, which serves clients, and *standbys*, which can take over.

use crate::{
    failure::{Failure, Result},
    tunnel::create_tunnel,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::FutureExt;
use http::{Method, Request, Response, StatusCode, header::PROXY_AUTHORIZATION};
use hyper::{body::Incoming, server::conn::http1, service::service_fn, upgrade};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{convert::Infallible, net::Ipv4Addr, sync::Arc, time::Duration};
use subtle::ConstantTimeEq;
use tokio::{
    io::{DuplexStream, copy_bidirectional},
    net::TcpListener,
    time::{Instant, sleep, timeout},
};
use tonic::metadata::AsciiMetadataValue;
use wharf_client::{
    Client, Transport,
    objects::{into_registries, list_request},
};
use wharf_image::registry::{Detour, Tunnels};
use wharf_proto::{
    REGISTRY_HEADER,
    v1::{GetRequest, Kind, gateway_api_client::GatewayApiClient},
};

/// Longest wait for a controller to list the registries, or to open the trial tunnel. Commands for images
/// also work without controllers, so they must not wait for one forever.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for a standby to take over, if the controllers cannot reach the primary either.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay after a failure to accept or to open a connection.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Returns the hook that the registry client calls when a registry does not respond. No tunnel is opened
/// before that.
pub fn create_tunnels(client: Client) -> Tunnels {
    Tunnels::new(move |registry| {
        find_detour(client.clone(), registry).map(|detour| detour.map_err(|failure| failure.message)).boxed()
    })
}

/// Finds another way to the registry `host`, which does not respond to this machine.
///
/// * If the primary has another address than `host`, as after a failover, returns that address.
/// * Otherwise, starts a proxy that tunnels through a controller, and returns its URL.
///
/// While the controllers cannot reach the primary either, and a standby could take over, tries again until
/// `FAILOVER_TIMEOUT` has passed.
async fn find_detour(client: Client, host: String) -> Result<Detour> {
    let deadline = Instant::now() + FAILOVER_TIMEOUT;
    // A stale read is enough: an outdated address is harmless, because only the current primary serves
    // requests.
    let request = GetRequest { stale: true, ..list_request(Kind::Registry) };
    loop {
        let listed = timeout(OPEN_TIMEOUT, client.get(&request)).await;
        let listed = listed.map_err(|_| Failure::unreachable("no controller responds"))?;
        // A failed request is treated like an empty list, because `open_proxy` then gives the better reason.
        let registries = into_registries(listed.unwrap_or_default());
        let registry = registries.into_iter().find(|registry| registry.host == host).unwrap_or_default();
        let must_stop_waiting = || registry.standbys.is_empty() || Instant::now() > deadline;
        let has_moved = !registry.primary.is_empty() && registry.primary != host;
        if has_moved {
            // This proxy is not started. It only shows whether the controllers reach the primary.
            let is_reachable = open_proxy(client.clone(), &registry.primary).await.is_ok();
            if is_reachable || must_stop_waiting() {
                return Ok(Detour::Moved(registry.primary));
            }
        } else {
            let proxy = open_proxy(client.clone(), &host).await;
            if proxy.is_ok() || must_stop_waiting() {
                return start_proxy(proxy?).await.map(Detour::Tunnel);
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Proxy for one registry.
struct Proxy {
    client: Client,
    registry: AsciiMetadataValue,
    /// Expected value of the header `Proxy-Authorization`.
    authorization: String,
    /// Credentials of `authorization` as `USER:PASSWORD`, for the proxy's URL.
    login: String,
}

/// Creates a proxy without serving it, and checks with a trial tunnel that a controller reaches the registry.
async fn open_proxy(client: Client, registry: &str) -> Result<Proxy> {
    let registry = registry.parse().map_err(|_| Failure::usage(format!("{registry:?} is not a host")))?;
    let login = format!("wharf:{}", uuid::Uuid::new_v4().simple());
    let proxy =
        Proxy { client, registry, authorization: format!("Basic {}", STANDARD.encode(&login)), login };
    // The HTTP client would not report why a proxy refuses a connection, so the trial finds the reason first.
    let trial = timeout(OPEN_TIMEOUT, proxy.open_tunnel()).await;
    trial.map_err(|_| Failure::unreachable("no controller responds"))??;
    Ok(proxy)
}

/// Serves a proxy, and returns its URL.
async fn start_proxy(proxy: Proxy) -> Result<String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let url = format!("http://{}@{}", proxy.login, listener.local_addr()?);
    tokio::spawn(Arc::new(proxy).serve(listener));
    Ok(url)
}

impl Proxy {
    /// Asks a controller to connect to the registry, and returns the local end of that connection.
    async fn open_tunnel(&self) -> Result<DuplexStream> {
        // A call consumes its stream of requests, so each attempt of `call_service` creates a new tunnel.
        let call = |transport: Transport| {
            let (tunnel, requests) = create_tunnel();
            let mut request = tonic::Request::new(requests);
            request.metadata_mut().insert(REGISTRY_HEADER, self.registry.clone());
            async move {
                let response = GatewayApiClient::new(transport).tunnel_registry(request).await;
                response.map(|response| response.map(|responses| tunnel.connect(responses)))
            }
        };
        Ok(self.client.call_service(call).await?)
    }

    async fn serve(self: Arc<Self>, listener: TcpListener) {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                // There are too many open files, until some connections end.
                sleep(RETRY_DELAY).await;
                continue;
            };
            // A failure is ignored, because it only makes small requests slower.
            let _ = stream.set_nodelay(true);
            let proxy = self.clone();
            let service = service_fn(move |request| proxy.clone().answer(request).boxed());
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(stream), service);
            tokio::spawn(connection.with_upgrades());
        }
    }

    /// Answers a `CONNECT` request that has the password by relaying its connection through a new tunnel. The
    /// host in the request is ignored. Refuses all other requests.
    async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> std::result::Result<Response<String>, Infallible> {
        let mut response = Response::default();
        let sent = request.headers().get(PROXY_AUTHORIZATION).map(http::HeaderValue::as_bytes);
        let is_allowed: bool = sent.unwrap_or_default().ct_eq(self.authorization.as_bytes()).into();
        if !is_allowed || request.method() != Method::CONNECT {
            *response.status_mut() = StatusCode::FORBIDDEN;
        } else if let Ok(mut tunnel) = self.open_tunnel().await {
            tokio::spawn(async move {
                if let Ok(connection) = upgrade::on(request).await {
                    // The registry client sees a broken connection, and repeats its request.
                    let _ = copy_bidirectional(&mut TokioIo::new(connection), &mut tunnel).await;
                }
            });
        } else {
            *response.status_mut() = StatusCode::BAD_GATEWAY;
        }
        Ok(response)
    }
}
