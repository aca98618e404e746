//! Finds a route to a registry that this machine cannot reach directly, for example from behind a firewall.
//!
//! The first request to a registry probes it. The probe fails if the registry is unreachable, or if it is a
//! standby: a replica of the cluster's registry that is not the primary. Then, or if the probe takes longer
//! than `TUNNEL_DELAY`, the caller's `open` function is asked for a [`Detour`]: a tunnel, or the address of
//! the replica that has taken over. The result is cached for later requests.
//!
//! A tunnel is an HTTP proxy for one registry, so TLS and the client certificate stay between this machine
//! and the registry.

use std::collections::HashMap;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use reqwest::{Client, StatusCode, Url};
use tokio::sync::OnceCell;

/// Time after which a tunnel is tried beside the direct connection. A firewall that drops packets gives no
/// error.
const TUNNEL_DELAY: Duration = Duration::from_millis(500);

/// Way to a registry that does not serve this machine at the address in its name.
#[derive(Clone)]
pub enum Detour {
    /// URL of a proxy, with its password.
    Tunnel(String),
    /// Address of the replica that serves the name after a failover.
    Moved(String),
}

/// Returns a detour to a registry, or the reason why there is none.
type Opener = dyn Fn(String) -> BoxFuture<'static, Result<Detour, String>> + Send + Sync;

/// Cache of the route to each registry. Clients that share this value share the routes.
pub struct Tunnels {
    open: Box<Opener>,
    /// Routes by the origin of the registry's URL.
    routes: Mutex<HashMap<String, Arc<OnceCell<Route>>>>,
}

#[derive(Clone)]
enum Route {
    Direct,
    Detour(Detour),
    /// The probe has failed or was slow, and `open` has found no detour, for this reason. Requests are sent
    /// directly.
    NoTunnel(String),
}

impl fmt::Debug for Tunnels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tunnels").finish_non_exhaustive()
    }
}

impl Tunnels {
    /// `open` gets a registry that does not respond, and returns a detour to it, or why there is none.
    pub fn new(
        open: impl Fn(String) -> BoxFuture<'static, Result<Detour, String>> + Send + Sync + 'static,
    ) -> Self {
        Tunnels { open: Box::new(open), routes: Mutex::default() }
    }

    /// Chooses the route to a registry with TLS, unless it is cached. Returns the host for its URLs, which
    /// differs from `registry` only after a failover. A tunnel does not change the host: the HTTP client gets
    /// it from `find_proxy`.
    pub(super) async fn choose_route(&self, client: &Client, registry: &str) -> String {
        let Some(Route::Detour(Detour::Moved(address))) = self.choose_once(client, registry).await else {
            return registry.to_owned();
        };
        // The new address may itself need a tunnel.
        self.choose_once(client, &address).await;
        address
    }

    /// Removes the cached route if it is `Detour::Moved`. The next request then probes the registry again,
    /// whose primary may have moved back.
    pub(super) fn forget_move(&self, registry: &str) {
        if let Some(url) = create_url(registry)
            && let Some(Route::Detour(Detour::Moved(_))) = self.get_route(&url)
        {
            self.routes.lock().remove(&url.origin().ascii_serialization());
        }
    }

    /// Returns the cached route, or finds and caches it. Concurrent callers share one probe. Returns `None`
    /// if `registry` is not a valid host.
    async fn choose_once(&self, client: &Client, registry: &str) -> Option<Route> {
        let url = create_url(registry)?;
        let route = self.routes.lock().entry(url.origin().ascii_serialization()).or_default().clone();
        Some(route.get_or_init(|| self.find_route(client, registry, url)).await.clone())
    }

    /// Probes the registry at `url`, and asks for a detour if needed.
    async fn find_route(&self, client: &Client, registry: &str, url: Url) -> Route {
        // A TCP connection would prove nothing: a private address can belong to another machine here, and
        // some VPNs accept every connection. Any response over TLS comes from the registry.
        let mut is_directly_reachable = pin!(async {
            // A standby replica of the registry responds with 503.
            client
                .get(url)
                .send()
                .await
                .is_ok_and(|response| response.status() != StatusCode::SERVICE_UNAVAILABLE)
        });
        let opened = match tokio::time::timeout(TUNNEL_DELAY, &mut is_directly_reachable).await {
            Ok(true) => return Route::Direct,
            Ok(false) => (self.open)(registry.to_owned()).await,
            // The probe is slow. It continues in parallel with `open`, and wins only if it succeeds first.
            Err(_) => tokio::select! {
                true = is_directly_reachable => return Route::Direct,
                opened = (self.open)(registry.to_owned()) => opened,
            },
        };
        match opened {
            Ok(detour) => Route::Detour(detour),
            Err(reason) => Route::NoTunnel(reason),
        }
    }

    /// Returns the proxy for a request. Other servers, to which a registry redirects, have none.
    pub(super) fn find_proxy(&self, url: &Url) -> Option<String> {
        match self.get_route(url)? {
            Route::Detour(Detour::Tunnel(proxy)) => Some(proxy),
            Route::Direct | Route::NoTunnel(_) | Route::Detour(Detour::Moved(_)) => None,
        }
    }

    /// Returns why a registry has no tunnel, if one was tried.
    pub(super) fn find_tunnel_error(&self, registry: &str) -> Option<String> {
        match self.get_route(&create_url(registry)?)? {
            Route::NoTunnel(reason) => Some(reason),
            Route::Direct | Route::Detour(_) => None,
        }
    }

    fn get_route(&self, url: &Url) -> Option<Route> {
        self.routes.lock().get(&url.origin().ascii_serialization())?.get().cloned()
    }
}

fn create_url(registry: &str) -> Option<Url> {
    Url::parse(&format!("https://{registry}/v2/")).ok()
}
