//! Reaches the cluster's registry through a controller, if this machine does not reach it directly.
//!
//! The HTTP client for registries can use a proxy, but no other kind of connection. So the command serves a
//! proxy on a loopback port while it runs. That proxy leads only to one registry, and has a password because
//! other users can connect to the port.

use crate::{
    client::{explain_unknown_call, into_registries, list_request},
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
use wharf_client::{Client, Transport};
use wharf_image::registry::{Detour, Tunnels};
use wharf_proto::{
    REGISTRY_HEADER,
    v1::{GetRequest, Kind, gateway_api_client::GatewayApiClient},
};

/// Longest wait for the first tunnel. Commands for images also work without controllers, and then wait for
/// nothing.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait until a standby replaces a registry that the controllers do not reach either.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay after a failure to accept or to open a connection.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Returns the tunnels through the controllers of a client. None is opened before a registry fails to
/// respond.
pub fn create_tunnels(client: Client) -> Tunnels {
    Tunnels::new(move |registry| {
        find_detour(client.clone(), registry)
            .map(|started| started.map_err(|failure| failure.message))
            .boxed()
    })
}

/// Finds another way to a registry that does not respond. If a standby has become its primary, returns that
/// address. Otherwise returns a tunnel through a controller. If the controllers cannot reach the primary
/// either and the registry has standbys, waits for a failover.
async fn find_detour(client: Client, host: String) -> Result<Detour> {
    let deadline = Instant::now() + FAILOVER_TIMEOUT;
    // A stale address is harmless, because only the primary serves.
    let request = GetRequest { stale: true, ..list_request(Kind::Registry) };
    loop {
        let listed = timeout(OPEN_TIMEOUT, client.get(&request)).await;
        let listed = listed.map_err(|_| Failure::unreachable("no controller responds"))?;
        // After an error, the attempt to open a tunnel gives the better reason.
        let registries = into_registries(listed.unwrap_or_default());
        let registry = registries.into_iter().find(|registry| registry.host == host).unwrap_or_default();
        if !registry.primary.is_empty() && registry.primary != host {
            let is_reached = open_proxy(client.clone(), &registry.primary).await.is_ok();
            if is_reached || registry.standbys.is_empty() || Instant::now() > deadline {
                return Ok(Detour::Moved(registry.primary));
            }
        } else {
            let proxy = open_proxy(client.clone(), &host).await;
            if proxy.is_ok() || registry.standbys.is_empty() || Instant::now() > deadline {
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
    /// The same as `USER:PASSWORD`.
    login: String,
}

/// Returns a proxy if a controller carries connections to the registry.
async fn open_proxy(client: Client, registry: &str) -> Result<Proxy> {
    let registry = registry.parse().map_err(|_| Failure::usage(format!("{registry:?} is not a host")))?;
    let login = format!("wharf:{}", uuid::Uuid::new_v4().simple());
    let proxy =
        Proxy { client, registry, authorization: format!("Basic {}", STANDARD.encode(&login)), login };
    // The HTTP client would not report why a proxy refuses a connection.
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
    async fn open_tunnel(&self) -> Result<DuplexStream> {
        let call = |transport: Transport| {
            let (tunnel, requests) = create_tunnel();
            let mut request = tonic::Request::new(requests);
            request.metadata_mut().insert(REGISTRY_HEADER, self.registry.clone());
            async move {
                match GatewayApiClient::new(transport).tunnel_registry(request).await {
                    Ok(response) => Ok(response.map(|responses| tunnel.connect(responses))),
                    Err(status) => {
                        Err(explain_unknown_call(status, "carries no connections to its registry yet"))
                    }
                }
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
            // Without this option, small requests are only slower.
            let _ = stream.set_nodelay(true);
            let proxy = self.clone();
            let service = service_fn(move |request| proxy.clone().answer(request).boxed());
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(stream), service);
            tokio::spawn(connection.with_upgrades());
        }
    }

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
