//! HTTP layer of the registry client.
//!
//! * `base_url` decides how a registry is reached: by HTTPS or plain HTTP, at another address after a
//!   failover of the cluster's registry, or through a tunnel (a proxy for a registry that this machine cannot
//!   reach directly).
//! * `send_once` makes one attempt. After a 401 response, it obtains a token and repeats the request.
//!   `redirects` continues at other hosts, and `name_lookups` bears with a slow name server.
//! * `send` and `with_retries` retry transient failures with exponential backoff.
//! * `check_response` classifies a response as success, transient failure or permanent failure.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use backon::{BackoffBuilder, ExponentialBuilder};
use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use reqwest::header::{CONTENT_LENGTH, HeaderMap, HeaderName, RETRY_AFTER};
use reqwest::{Client, Method, Response, StatusCode, Url};
use tokio::sync::OnceCell;

use crate::formats::reference::ImageName;
use crate::registry::auth::{Access, Authorization, Credentials, PlainHttp, Tokens};
use crate::registry::body::RequestBody;
use crate::registry::clients::{Clients, build_clients};
use crate::registry::error::{Failure, NO_TLS, PermanentFailure, RegistryError, parse_error_message};
use crate::registry::name_lookups::{NameLookups, repeat_after_slow_lookups};
use crate::registry::tls::ClientCertificate;
use crate::registry::{RegistryOptions, RegistrySettings};

/// Maximum number of bytes read from an error response.
const MAX_ERROR_BODY: u64 = 16 * 1024;
/// Delay before the first retry. It doubles after each further failure.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum of this delay. A delay that the registry requests is added to it.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum time that a registry can request before a retry. If it requests more, the request fails.
pub(super) const MAX_REQUESTED_DELAY: Duration = Duration::from_secs(90);
/// The same for a rate limit, if the caller has a deadline. It should learn of the limit, not of a timeout.
pub(super) const SHORT_REQUESTED_DELAY: Duration = Duration::from_secs(1);
/// Timeout for detecting whether a registry on this machine supports TLS.
const LOOPBACK_TIMEOUT: Duration = Duration::from_secs(1);

/// Sender of requests to registries.
pub(super) struct Http {
    options: RegistryOptions,
    pub(super) settings: Arc<RwLock<RegistrySettings>>,
    /// Set if the registry logins that the cluster has distributed (`settings.logins`) must not be used.
    pub(super) ignores_logins: bool,
    pub(super) tokens: Tokens,
    pub(super) names: Arc<NameLookups>,
    /// Built for the first request.
    clients: OnceCell<Clients>,
    pub(super) certificate: Arc<ClientCertificate>,
    /// False if the client certificate is never presented. Its CAs are still trusted for servers.
    sends_certificate: bool,
    /// Registries on this machine. The value is true if the registry supports TLS.
    loopback_tls: Mutex<HashMap<String, bool>>,
}

/// Request that can be sent repeatedly.
pub(super) struct RequestSpec {
    pub method: Method,
    pub url: String,
    pub headers: Vec<(HeaderName, String)>,
    pub body: Option<RequestBody>,
    pub access: Access,
    /// Longest wait for the end of a rate limit.
    pub max_delay: Duration,
}

impl RequestSpec {
    pub(super) fn new(method: Method, url: String) -> Self {
        RequestSpec {
            method,
            url,
            headers: Vec::new(),
            body: None,
            access: Access::Pull,
            max_delay: MAX_REQUESTED_DELAY,
        }
    }
}

impl Http {
    pub(super) fn new(options: RegistryOptions, tokens: Tokens) -> Self {
        Http {
            options,
            settings: Arc::default(),
            ignores_logins: false,
            tokens,
            names: Arc::default(),
            clients: OnceCell::new(),
            certificate: Arc::default(),
            sends_certificate: true,
            loopback_tls: Mutex::default(),
        }
    }

    /// Returns a sender that uses neither the client certificate nor the logins of the cluster.
    pub(super) fn without_cluster_identity(&self) -> Self {
        // `certificate` is kept, because servers are verified with its CAs.
        Http { sends_certificate: false, ..self.without_cluster_logins() }
    }

    /// Returns a sender that uses the client certificate, also after its renewal, but not the logins of the
    /// cluster.
    pub(super) fn without_cluster_logins(&self) -> Self {
        let settings = self.settings.clone();
        let certificate = self.certificate.clone();
        Http {
            settings,
            certificate,
            ignores_logins: true,
            ..Http::new(self.options.clone(), Tokens::default())
        }
    }

    /// Returns `https://HOST/v2/REPOSITORY/REST`, or the same with `http` if the registry is accessed over
    /// plain HTTP. If the registry is a cache of an upstream registry, the parameter `ns` names the upstream,
    /// as containerd sends it to mirrors.
    pub(super) async fn repository_url(&self, name: &ImageName, rest: &str) -> String {
        let url = format!("{}/v2/{}/{rest}", self.base_url(name.registry()).await, name.repository());
        match name.upstream() {
            Some(upstream) => format!("{url}?ns={upstream}"),
            None => url,
        }
    }

    /// Returns `https://HOST/v2/REST`, or the same with `http`.
    pub(super) async fn api_url(&self, registry: &str, rest: &str) -> String {
        format!("{}/v2/{rest}", self.base_url(registry).await)
    }

    /// Returns `https://HOST`, or the same with `http`. The host is the registry itself, or the replica that
    /// has taken over after a failover. The first call for a registry can send requests to find out whether
    /// it supports TLS, or needs a tunnel.
    pub(super) async fn base_url(&self, registry: &str) -> String {
        self.find_base_url(registry, |clients| &clients.default).await
    }

    /// Chooses the route to a registry, unless it is known. The connection of the probe then serves requests
    /// with a body, which saves an upload its handshakes.
    pub(super) async fn choose_route_for_upload(&self, registry: &str) {
        self.find_base_url(registry, |clients| &clients.upload).await;
    }

    async fn find_base_url(&self, registry: &str, select_client: fn(&Clients) -> &Client) -> String {
        // Docker Hub's registry has another host name than in image names.
        let default_host = if registry == "docker.io" { "registry-1.docker.io" } else { registry };
        let moved_to = self.settings.read().addresses.get(registry).cloned();
        let mut host = moved_to.unwrap_or_else(|| default_host.to_owned());
        // Plain HTTP is used if the options or the cluster's settings say so, or for a local registry without
        // TLS.
        let uses_plain_http = self.options.plain_http.contains(registry)
            || self.settings.read().plain_http.contains(registry)
            || (is_loopback(registry) && !self.loopback_has_tls(&host).await);
        let may_need_tunnel = !uses_plain_http && !is_loopback(registry) && registry != "docker.io";
        if may_need_tunnel
            && let Some(tunnels) = &self.options.tunnels
            && let Ok(clients) = self.clients().await
        {
            // This also sets up a tunnel if one is needed. The HTTP client then uses it as its proxy.
            host = tunnels.choose_route(select_client(clients), registry).boxed().await;
        }
        format!("{}://{host}", if uses_plain_http { "http" } else { "https" })
    }

    /// Detects whether a registry on this machine supports TLS, and caches the answer.
    async fn loopback_has_tls(&self, registry: &str) -> bool {
        if let Some(cached) = self.loopback_tls.lock().get(registry) {
            return *cached;
        }
        // If the client cannot be built, the answer does not matter: the caller's request fails with that
        // error.
        let Ok(client) = self.client().await else { return true };
        let response = client.get(format!("https://{registry}/v2/")).timeout(LOOPBACK_TIMEOUT).send().await;
        let has_tls = match response.map_err(Failure::from) {
            Ok(_) => true,
            // Any TLS error shows that the server speaks TLS, except for the one that a plain HTTP response
            // causes.
            Err(Failure::Permanent(PermanentFailure::Tls(cause))) => !cause.contains(NO_TLS),
            // Some servers without TLS close the connection during the handshake.
            Err(Failure::Transient(cause)) if cause.contains("handshake eof") => false,
            // If the registry is unreachable, nothing is cached, because it may still be starting.
            Err(_) => return false,
        };
        self.loopback_tls.lock().insert(registry.to_owned(), has_tls);
        has_tls
    }

    pub(super) async fn client(&self) -> Result<&Client, Failure> {
        Ok(&self.clients().await?.default)
    }

    async fn clients(&self) -> Result<&Clients, Failure> {
        let build = || {
            let (certificate, names) = (self.certificate.clone(), self.names.clone());
            std::future::ready(build_clients(&self.options, certificate, self.sends_certificate, names))
        };
        let built = self.clients.get_or_try_init(build).await;
        built.map_err(|e| Failure::Permanent(PermanentFailure::Setup(format!("{e:#}"))))
    }

    /// Sends a request and retries transient failures.
    pub(super) async fn send(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
        spec: &RequestSpec,
    ) -> Result<Response, RegistryError> {
        self.with_retries(name, || self.send_once(name, credentials, spec).boxed()).await
    }

    /// Runs `attempt` until it succeeds, fails permanently, or reaches the maximum number of attempts.
    pub(super) async fn with_retries<'a, T>(
        &self,
        name: &ImageName,
        mut attempt: impl FnMut() -> BoxFuture<'a, Result<T, Failure>>,
    ) -> Result<T, RegistryError> {
        let mut failed = 0;
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(failure) => {
                    failed += 1;
                    if let Some(error) = self.wait_before_retry(name, failed, failure).await {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// Decides whether to retry after `failed` failed attempts, of which the last one ended with `failure`.
    /// If so, waits for the backoff delay and returns `None`. Returns the final error without waiting if:
    ///
    /// * the failure is permanent,
    /// * the registry requests a longer delay than `MAX_REQUESTED_DELAY`, or
    /// * the maximum number of attempts is reached.
    pub(super) async fn wait_before_retry(
        &self,
        name: &ImageName,
        failed: u32,
        failure: Failure,
    ) -> Option<RegistryError> {
        let requested_delay = match &failure {
            Failure::RetryAfter(_, retry_delay) | Failure::RateLimited(_, retry_delay) => *retry_delay,
            _ => Duration::ZERO,
        };
        let is_permanent = matches!(failure, Failure::Permanent(_)) || requested_delay > MAX_REQUESTED_DELAY;
        if is_permanent || failed >= self.options.attempts.max(1) {
            return Some(self.add_tunnel_error(failure.into_error(name, failed)));
        }
        if let Some(tunnels) = &self.options.tunnels {
            // If the request went to a replica that had taken over, the next attempt looks for the primary
            // again.
            tunnels.forget_move(name.registry());
        }
        tracing::debug!(registry = name.registry(), failed, ?failure, "retrying");
        let delays =
            ExponentialBuilder::new().with_min_delay(MIN_RETRY_DELAY).with_max_delay(MAX_RETRY_DELAY);
        // The last of `failed` growing delays is the delay for this attempt.
        let delay = delays.with_max_times(failed as usize).build().last().unwrap_or(MIN_RETRY_DELAY);
        // The delay varies by up to a quarter, so that nodes do not retry at the same time.
        tokio::time::sleep(requested_delay + delay.mul_f64(0.75 + fastrand::f64() / 2.0)).await;
        None
    }

    /// If the registry is unreachable and a tunnel to it could not be opened, adds the reason to the error.
    fn add_tunnel_error(&self, mut error: RegistryError) -> RegistryError {
        if let RegistryError::Unreachable { registry, cause, .. } = &mut error
            && let Some(tunnels) = &self.options.tunnels
            && let Some(obstacle) = tunnels.find_tunnel_error(registry)
        {
            *cause = format!("{cause}; no tunnel leads there either: {obstacle}");
        }
        error
    }

    /// Makes one attempt.
    pub(super) async fn send_once(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
        spec: &RequestSpec,
    ) -> Result<Response, Failure> {
        let attempt = || self.send_authorized(name, credentials, spec).boxed();
        // A part of a body may have arrived, so only the caller knows how to repeat its request.
        let sent =
            if spec.body.is_some() { attempt().await } else { repeat_after_slow_lookups(attempt).await };
        sent.map_err(|failure| match failure {
            Failure::RateLimited(detail, delay) if delay > spec.max_delay => {
                Failure::Permanent(PermanentFailure::RateLimited(detail))
            }
            other => other,
        })
    }

    /// Sends a request with the cached authorization, if any. After a 401 response, it answers the registry's
    /// challenge, and sends the request a second time.
    async fn send_authorized(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
        spec: &RequestSpec,
    ) -> Result<Response, Failure> {
        // The scheme and host are determined again for each attempt, because another replica may have become
        // the registry's primary. So only the rest is taken from the URL: `https://HOST/v2/a?b` gives
        // `v2/a?b`.
        let path_and_query = spec.url.splitn(4, '/').nth(3);
        let url = match path_and_query {
            Some(path) => format!("{}/{path}", self.base_url(name.registry()).await),
            None => spec.url.clone(),
        };
        let origin = Url::parse(&url).ok().map(|url| url.origin());
        let is_from_registry = |response: &Response| origin == Some(response.url().origin());
        let cached = self.tokens.get(name, &spec.access, credentials);
        let mut response = self.transmit(spec, &url, Some(name), cached.as_ref()).await?;
        if response.status() == StatusCode::UNAUTHORIZED && is_from_registry(&response) {
            let renewed = self.authorize(name, &spec.access, credentials, response.headers()).await?;
            // Repeating the request with the authorization that was just refused would be useless.
            if let Some(renewed) = renewed
                && cached.as_ref() != Some(&renewed)
            {
                response = self.transmit(spec, &url, Some(name), Some(&renewed)).await?;
            }
        }
        if is_from_registry(&response) {
            return self.check(response, credentials.is_some()).await;
        }
        let response = self.follow_redirects(name, spec, response).boxed().await?;
        self.check(response, /* with_credentials */ false).await
    }

    /// Answers the challenge in the `headers` of a 401 response.
    pub(super) async fn authorize(
        &self,
        name: &ImageName,
        access: &Access,
        credentials: Option<&Credentials>,
        headers: &HeaderMap,
    ) -> Result<Option<Authorization>, Failure> {
        let client = self.client().await?;
        // If a registry is accessed over plain HTTP, its token server may use plain HTTP too.
        let is_used_by_registry = self.base_url(name.registry()).await.starts_with("http:");
        let hosts = self.options.plain_http.union(&self.settings.read().plain_http).cloned().collect();
        let plain_http = PlainHttp { is_used_by_registry, hosts };
        self.tokens.authorize(client, name, access, credentials, headers, &plain_http).await
    }

    /// Sends a request to another server than the registry, and checks the response.
    pub(super) async fn send_without_credentials(&self, spec: &RequestSpec) -> Result<Response, Failure> {
        let response = self.transmit(spec, &spec.url, /* image */ None, /* authorization */ None).await?;
        self.check(response, /* with_credentials */ false).await
    }

    /// Sends a request to `url` with the given authorization, and returns the response whatever its status.
    /// `image` is the image in whose registry the URL lies, or `None` for a request to another server.
    pub(super) async fn transmit(
        &self,
        spec: &RequestSpec,
        url: &str,
        image: Option<&ImageName>,
        authorization: Option<&Authorization>,
    ) -> Result<Response, Failure> {
        let clients = self.clients().await?;
        let client = if spec.body.is_some() { &clients.upload } else { &clients.default };
        let mut request = client.request(spec.method.clone(), url);
        for (key, value) in &spec.headers {
            request = request.header(key, value);
        }
        // The cluster's registry needs a further header for private images, see `node_rights.rs`.
        if let Some((key, value)) = image.and_then(|name| self.find_permission_header(name, url)) {
            request = request.header(key, value);
        }
        if let Some(authorization) = authorization {
            request = authorization.apply(request);
        }
        match &spec.body {
            Some(body) => body.send(request, self.options.write_timeout).await,
            // A POST without a body states its length of 0 explicitly.
            None if spec.method == Method::POST => {
                Ok(request.header(CONTENT_LENGTH, 0).body(Bytes::new()).send().await?)
            }
            None => Ok(request.send().await?),
        }
    }

    /// Checks a response. The body of an error response has to be received within the read timeout.
    async fn check(&self, response: Response, with_credentials: bool) -> Result<Response, Failure> {
        let checked = check_response(response, with_credentials);
        let checked = tokio::time::timeout(self.options.read_timeout, checked).await;
        checked.unwrap_or_else(|_| Err(Failure::Transient("the response timed out".into())))
    }

    /// Returns whether a URL belongs to the registry. Credentials are not sent to other hosts.
    pub(super) async fn is_registry_url(&self, name: &ImageName, url: &Url) -> bool {
        let base = Url::parse(&self.base_url(name.registry()).await);
        base.is_ok_and(|base| base.origin() == url.origin())
    }
}

/// Returns successful responses unchanged and converts others to transient or permanent failures.
pub(super) async fn check_response(response: Response, with_credentials: bool) -> Result<Response, Failure> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let retry_delay = parse_retry_after(response.headers());
    let body = read_body(response, MAX_ERROR_BODY).await.unwrap_or_default();
    let detail = parse_error_message(&body);
    if status == StatusCode::TOO_MANY_REQUESTS {
        return Err(Failure::RateLimited(detail, retry_delay.unwrap_or_default()));
    }
    let is_transient = (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
        || status == StatusCode::REQUEST_TIMEOUT;
    if is_transient {
        let detail = if detail.is_empty() { String::new() } else { format!(" ({detail})") };
        let cause = format!("it returned status {}{detail}", status.as_u16());
        return Err(match retry_delay {
            Some(retry_delay) => Failure::RetryAfter(cause, retry_delay),
            None => Failure::Transient(cause),
        });
    }
    Err(Failure::Permanent(PermanentFailure::Status { status, detail, with_credentials }))
}

/// Returns the delay that a registry requests, in seconds or as a date.
fn parse_retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    match value.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => {
            Some(httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::now()).unwrap_or_default())
        }
    }
}

/// Reads a response body of at most `limit` bytes.
pub(super) async fn read_body(mut response: Response, limit: u64) -> Result<Bytes, Failure> {
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await? {
        if (body.len() + chunk.len()) as u64 > limit {
            return Err(Failure::Permanent(PermanentFailure::Protocol(format!(
                "it sent more than {limit} bytes"
            ))));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body.freeze())
}

/// Returns whether `HOST` or `HOST:PORT` is this machine.
#[must_use]
pub fn is_loopback(registry: &str) -> bool {
    let host = match registry.strip_prefix('[').and_then(|r| r.split_once(']')) {
        Some((host, _)) => host,
        None => registry.rsplit_once(':').map_or(registry, |(host, _)| host),
    };
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_loopback_addresses() {
        for yes in ["localhost", "localhost:5000", "127.0.0.1:5000", "127.9.9.9", "[::1]:5000"] {
            assert!(is_loopback(yes), "{yes}");
        }
        for no in ["docker.io", "localhost.example.com:5000", "10.0.0.1", "[fe80::1]:5000"] {
            assert!(!is_loopback(no), "{no}");
        }
    }

    /// Requests a manifest once from a server on this machine, whose name is looked up with `names`. The
    /// timeout for connecting is one second.
    async fn request_by_name(names: NameLookups) -> Result<Response, RegistryError> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = format!("localhost:{}", listener.local_addr().unwrap().port());
        let app: axum::Router = axum::Router::new().fallback(|| async { "{}" });
        tokio::spawn(async move { axum::serve(listener, app).await.unwrap() });
        let options = RegistryOptions {
            plain_http: [host.clone()].into(),
            connect_timeout: Duration::from_secs(1),
            attempts: 1,
            ..RegistryOptions::default()
        };
        let http = Http { names: Arc::new(names), ..Http::new(options, Tokens::default()) };
        let name: ImageName = format!("{host}/app").parse().unwrap();
        let spec = RequestSpec::new(Method::GET, http.repository_url(&name, "manifests/latest").await);
        http.send(&name, /* credentials */ None, &spec).await
    }

    #[tokio::test]
    async fn a_name_lookup_may_take_longer_than_the_timeout_for_connecting() {
        let names = NameLookups::new(|_| {
            Box::pin(async {
                tokio::time::sleep(Duration::from_secs(2)).await;
                Ok(vec![std::net::SocketAddr::from(([127, 0, 0, 1], 0))])
            })
        });
        assert_eq!(request_by_name(names).await.unwrap().status(), StatusCode::OK);
    }

    #[tokio::test]
    async fn the_failure_of_a_slow_name_lookup_is_reported() {
        let names = NameLookups::new(|_| {
            Box::pin(async {
                tokio::time::sleep(Duration::from_secs(2)).await;
                Err(std::io::Error::other("no such name"))
            })
        });
        let error = request_by_name(names).await.unwrap_err();
        assert!(error.is_transient() && error.to_string().ends_with("no such name"), "{error}");
    }

    #[tokio::test]
    async fn uses_plain_http_only_if_configured() {
        let plain_http = ["r.lan:5000".to_owned()].into();
        let http = Http::new(RegistryOptions { plain_http, ..RegistryOptions::default() }, Tokens::default());
        let url = async |name: &str| http.repository_url(&name.parse().unwrap(), "x").await;
        assert_eq!(url("r.lan:5000/a").await, "http://r.lan:5000/v2/a/x");
        assert_eq!(url("r.lan/a").await, "https://r.lan/v2/a/x");
        assert_eq!(url("nginx").await, "https://registry-1.docker.io/v2/library/nginx/x");
    }
}
