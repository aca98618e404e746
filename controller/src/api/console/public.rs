//! Answers the requests for the console's public host name. A node's proxy terminates TLS, and the node's
//! agent tunnels the connection to the leader.
//!
//! A browser without a session cookie gets the login page. There are two ways to obtain the cookie:
//!
//! * With an identity provider: `GET /login?provider=NAME` sets the attempt cookie and redirects to the
//!   provider, which redirects back to `/login-callback`.
//! * With a one-time link from `wharf console --link`: the login page sends the link's secret in `POST
//!   /login`.
//!
//! The webhooks of Git forges arrive at the same host name. Anybody can send all these requests, so fixed
//! limits bound the writes and the requests to providers that an anonymous client can cause.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{Stream, StreamExt};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{sync::Semaphore, time::timeout};
use tonic::{Status, Streaming, body::Body};

use super::{Console, sessions};
use crate::{
    access::gate::{Caller, find_actor},
    api::tunnel::open_tunnel,
    base::clock,
    core::Core,
    features::{
        login::{BrowserLogin, BrowserLogins, list_providers},
        sources::forges::webhooks,
    },
};
use wharf_console::{
    login::{confirm_logout, serve_asset, show_login},
    refuse_request,
};
use wharf_identity::Throttle;
use wharf_leader::routing::runs_proxy;
use wharf_model::ids::NodeId;
use wharf_proto::v1::EngineData;

/// Cookie with the secret of a login session. The prefix `__Host-` keeps other hosts of the domain from
/// setting it.
const SESSION_COOKIE: &str = "__Host-wharf-session";
/// Cookie of a browser during its login at an identity provider. The value is `SECRET.PROVIDER.PAGE`, each
/// part in hex: the secret of this attempt, the provider's name, and the page to show after the login.
const ATTEMPT_COOKIE: &str = "__Host-wharf-login";
/// Time within which a user must finish the login at the provider, in seconds.
const ATTEMPT_SECONDS: u64 = 15 * 60;
/// Path to which providers send browsers back.
const CALLBACK_PATH: &str = "/login-callback";
/// Longest address of a page to which a browser returns, in bytes. Browsers refuse large cookies.
const MAX_PAGE_BYTES: usize = 1024;
/// Largest form with the secret of a link, in bytes.
const MAX_FORM_BYTES: usize = 256;
/// Longest time for reading the header of a request, or the form with the secret of a link.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest number of connections of all nodes.
const MAX_CONNECTIONS: usize = 1024;
/// Largest number of concurrent login requests, and also of concurrent webhooks. Both are anonymous and may
/// be slow. An IP address may use at most 16 of each. The limit leaves the other connections of a node free
/// for logged-in users.
const MAX_ANONYMOUS_REQUESTS: usize = 96;
/// Interval at which a connection checks that it may stay open.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Answer = Result<Response<Body>, Status>;

/// Console under its host name.
pub(super) struct PublicConsole {
    core: Arc<Core>,
    console: Arc<Console>,
    providers: BrowserLogins,
    /// Limits the login requests per IP address.
    attempts: Throttle,
    connections: Arc<Semaphore>,
    open_logins: Semaphore,
    open_webhooks: Semaphore,
}

impl PublicConsole {
    pub(super) fn new(console: Arc<Console>) -> Arc<Self> {
        Arc::new(PublicConsole {
            core: console.core.clone(),
            console,
            providers: BrowserLogins::default(),
            attempts: Throttle::default(),
            connections: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            open_logins: Semaphore::new(MAX_ANONYMOUS_REQUESTS),
            open_webhooks: Semaphore::new(MAX_ANONYMOUS_REQUESTS),
        })
    }

    /// Serves an HTTP connection that a node's proxy tunnels through a gRPC call. `requests` carries the
    /// bytes from the browsers, and the returned stream carries the bytes to them.
    pub(super) async fn accept(
        self: Arc<Self>,
        node: NodeId,
        requests: Streaming<EngineData>,
    ) -> Result<impl Stream<Item = Result<EngineData, Status>> + use<>, Status> {
        let core = self.core.clone();
        if !may_forward(&core, node) {
            return Err(Status::failed_precondition(
                "the console has no host name, or this node runs no proxy",
            ));
        }
        let permit = (self.connections.clone().try_acquire_owned())
            .map_err(|_| Status::resource_exhausted("the console has too many connections; try again"))?;
        let thread = self.console.find_thread().await?.clone();
        let (stream, responses) = open_tunnel(requests);
        // A proxy reuses a connection for the requests of all browsers, until one request upgrades it to a
        // WebSocket. From then on, the connection belongs to that user, and it is closed when the user's
        // login ends.
        let owner: Arc<OnceLock<Caller>> = Arc::default();
        let websocket_owner = owner.clone();
        let service = service_fn(move |request| {
            let public = self.clone();
            let owner = owner.clone();
            async move {
                let mut response = public.answer_securely(request).await;
                // `answer_visitor` attaches the caller only to a response that upgrades the connection.
                if let Some(caller) = response.extensions_mut().remove::<Caller>() {
                    owner.get_or_init(|| caller);
                }
                Ok::<_, Infallible>(response)
            }
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT);
        thread.spawn(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
        // The stream, and with it the connection, ends when this future returns. The future also holds the
        // permit.
        Ok(responses.take_until(async move {
            let is_logged_in =
                |caller: &Caller| find_actor(&core.published.state(), caller, clock::now()).is_ok();
            while may_forward(&core, node)
                && websocket_owner.get().is_none_or(is_logged_in)
                && !core.stopping.is_cancelled()
            {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            drop(permit);
        }))
    }

    /// Refuses a request that has not used HTTPS or is for another host. Answers all others, with an HSTS
    /// header.
    async fn answer_securely(&self, request: Request<Incoming>) -> Response<Body> {
        let host = self.core.published.state().proxy_settings().console_host.clone();
        let Some(origin) = find_origin(request.headers(), &host) else {
            return refuse_request(&Status::not_found("the console has another address"));
        };
        let mut response = self.answer(&origin, request).await;
        response
            .headers_mut()
            .insert(header::STRICT_TRANSPORT_SECURITY, HeaderValue::from_static("max-age=31536000"));
        response
    }

    async fn answer(&self, origin: &str, request: Request<Incoming>) -> Response<Body> {
        // The proxy sets this header, whatever the browser has sent.
        let ip =
            read_header(request.headers(), "x-real-ip").parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let address = SocketAddr::new(ip, 0);
        let method = request.method().clone();
        let uri = request.uri().clone();
        let is_read = method == Method::GET && !request.headers().contains_key(header::UPGRADE);
        // CSRF protection. `SameSite` is not enough: browsers also send the cookies with requests from other
        // hosts of the same domain, which may belong to any user.
        let is_cross_origin = !is_read && read_header(request.headers(), "origin") != origin;
        let query = parse_fields(uri.query().unwrap_or_default());
        match (&method, uri.path()) {
            // Forges are not browsers and send no `Origin`, so webhooks come before the CSRF check.
            (&Method::POST, path) if path.starts_with(webhooks::PATH) => {
                match self.open_webhooks.try_acquire() {
                    Ok(_permit) => webhooks::answer(&self.core, ip, request).await,
                    Err(_) => {
                        refuse_request(&Status::resource_exhausted("too many webhooks are open; try again"))
                    }
                }
            }
            _ if is_cross_origin => refuse_request(&Status::permission_denied(
                "only the pages of the console may send this request",
            )),
            (&Method::GET, "/login") if !query.contains_key("provider") => {
                self.show_login(/* refusal */ None, "/")
            }
            (&Method::GET | &Method::POST, "/login") | (&Method::GET, CALLBACK_PATH) => {
                self.answer_login(origin, address, &query, request).await
            }
            _ => self.answer_visitor(address, request).await,
        }
    }

    /// Answers a step of a login. The throttle counts the request until it ends, so that slow requests from
    /// one IP address cannot take all permits of `open_logins`.
    async fn answer_login(
        &self,
        origin: &str,
        address: SocketAddr,
        query: &BTreeMap<String, String>,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let or_login_page =
            |answer: Answer| answer.unwrap_or_else(|status| self.show_login(Some(&status), "/"));
        let Some(_attempt) = self.attempts.try_acquire(address.ip()) else {
            return or_login_page(Err(Status::resource_exhausted(
                "too many logins come from your address; try again",
            )));
        };
        let Ok(_permit) = self.open_logins.try_acquire() else {
            return or_login_page(Err(Status::resource_exhausted("too many logins are open; try again")));
        };
        if request.method() == Method::POST {
            or_login_page(self.redeem_link(origin, address, request.into_body()).await)
        } else if request.uri().path() == CALLBACK_PATH {
            let attempt = find_cookie(request.headers(), ATTEMPT_COOKIE).to_owned();
            let response = or_login_page(self.return_from_provider(origin, address, &attempt, query).await);
            // A lifetime of 0 deletes the cookie.
            set_cookie(response, ATTEMPT_COOKIE, "", 0)
        } else {
            or_login_page(self.send_to_provider(origin, query).await)
        }
    }

    /// Serves a page of the console if the request has a valid session cookie, and the login page otherwise.
    async fn answer_visitor(&self, address: SocketAddr, mut request: Request<Incoming>) -> Response<Body> {
        let secret = find_cookie(request.headers(), SESSION_COOKIE);
        let visitor = sessions::find_visitor(&self.core.published.state(), secret, address);
        let Some((caller, actor)) = visitor else {
            let page = request.uri().path_and_query().map_or("/", |page| page.as_str());
            let refusal = Status::unauthenticated("");
            return serve_asset(request.uri()).unwrap_or_else(|| self.show_login(Some(&refusal), page));
        };
        if request.method() == Method::POST && request.uri().path() == "/logout" {
            return match sessions::close(&self.core, &caller, &actor).await {
                Ok(()) => set_cookie(confirm_logout(Ok(())), SESSION_COOKIE, "", 0),
                Err(status) => confirm_logout(Err(&status)),
            };
        }
        if let Some(asset) = serve_asset(request.uri()) {
            return asset;
        }
        // The pages identify the user by `caller`, so they do not need the session's secret.
        request.headers_mut().remove(header::COOKIE);
        let mut response = self.console.answer(&caller, request).await;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            // `accept` takes the caller from here, to close the WebSocket when this login ends.
            response.extensions_mut().insert(caller);
        }
        response
    }

    /// Returns the page with the ways to log in. After the login, the browser is sent to `page`. Providers
    /// that only issue tokens to CI jobs are not offered.
    fn show_login(&self, refusal: Option<&Status>, page: &str) -> Response<Body> {
        let providers = list_providers(&self.core.published.state()).into_iter();
        let names: Vec<String> =
            providers.filter(|provider| !provider.for_jobs).map(|provider| provider.name).collect();
        show_login(refusal, &names, page)
    }

    /// Begins a login: redirects the browser to the provider, and stores the attempt in `ATTEMPT_COOKIE`.
    async fn send_to_provider(&self, origin: &str, query: &BTreeMap<String, String>) -> Answer {
        let provider = query.get("provider").cloned().unwrap_or_default();
        let page = query.get("page").filter(|page| page.len() <= MAX_PAGE_BYTES).map_or("/", String::as_str);
        let login = BrowserLogin {
            provider,
            secret: sessions::generate_secret()?,
            redirect: format!("{origin}{CALLBACK_PATH}"),
        };
        let url = self.providers.begin(&self.core.published.state(), &login).await?;
        let attempt = [login.secret.as_str(), login.provider.as_str(), page].map(hex::encode).join(".");
        Ok(set_cookie(redirect(url.as_str()), ATTEMPT_COOKIE, &attempt, ATTEMPT_SECONDS))
    }

    /// Finishes a login with the provider's response in `query`. `attempt` is the value of `ATTEMPT_COOKIE`.
    async fn return_from_provider(
        &self,
        origin: &str,
        address: SocketAddr,
        attempt: &str,
        query: &BTreeMap<String, String>,
    ) -> Answer {
        let parts = attempt.split('.').filter_map(|part| String::from_utf8(hex::decode(part).ok()?).ok());
        let Ok([secret, provider, page]) = <[String; 3]>::try_from(parts.collect::<Vec<_>>()) else {
            return Err(Status::unauthenticated(
                "this browser has begun no login, or it has taken too long; try again",
            ));
        };
        let login = BrowserLogin { provider, secret, redirect: format!("{origin}{CALLBACK_PATH}") };
        let account = self.providers.finish(&self.core, address, &login, query).await?;
        let secret = sessions::open_for_account(&self.core, &account).await?;
        Ok(admit(origin, &page, &secret))
    }

    async fn redeem_link(&self, origin: &str, address: SocketAddr, form: Incoming) -> Answer {
        let form = timeout(READ_TIMEOUT, Limited::new(form, MAX_FORM_BYTES).collect()).await;
        let form = form
            .ok()
            .and_then(Result::ok)
            .ok_or_else(|| Status::invalid_argument("the form is incomplete"))?;
        let link =
            parse_fields(&String::from_utf8_lossy(&form.to_bytes())).remove("link").unwrap_or_default();
        Ok(admit(origin, "/", &sessions::redeem_link(&self.core, &link, address).await?))
    }
}

/// Returns whether a node may have a connection for browsers to this controller.
fn may_forward(core: &Core, node: NodeId) -> bool {
    let state = core.published.state();
    core.is_leading()
        && !state.proxy_settings().console_host.is_empty()
        && state.node(node).is_some_and(|node| runs_proxy(&state, node))
}

/// Returns the scheme, host and port of a request, if it has used HTTPS and is for `host`.
fn find_origin(headers: &HeaderMap, host: &str) -> Option<String> {
    let authority = read_header(headers, "host").to_ascii_lowercase();
    let port = authority.strip_prefix(host)?;
    let is_port =
        port.is_empty() || port.strip_prefix(':').is_some_and(|number| number.parse::<u16>().is_ok());
    (is_port && read_header(headers, "x-forwarded-proto") == "https")
        .then(|| format!("https://{}", authority.strip_suffix(":443").unwrap_or(&authority)))
}

fn read_header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn parse_fields(text: &str) -> BTreeMap<String, String> {
    form_urlencoded::parse(text.as_bytes()).into_owned().collect()
}

/// Returns the value of a cookie, or an empty string. The header is split as bytes, because other hosts of
/// the domain may have set cookies that are not valid UTF-8.
fn find_cookie<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    let cookies = headers
        .get_all(header::COOKIE)
        .into_iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let mut cookies =
        cookies.filter_map(|cookie| std::str::from_utf8(cookie.trim_ascii()).ok()?.split_once('='));
    cookies.find(|(known, _)| *known == name).map_or("", |(_, value)| value)
}

fn set_cookie(mut response: Response<Body>, name: &str, value: &str, seconds: u64) -> Response<Body> {
    // With `SameSite=Strict`, browsers would omit the cookie when a user follows a link in a notification, or
    // returns from the provider.
    let cookie = format!("{name}={value}; Max-Age={seconds}; Path=/; Secure; HttpOnly; SameSite=Lax");
    if let Ok(cookie) = HeaderValue::try_from(cookie) {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    response
}

/// Gives a browser the cookie of its login, and sends it to a page of the console.
fn admit(origin: &str, page: &str, secret: &str) -> Response<Body> {
    // `page` comes from the browser. Only a path is accepted, so that the redirect cannot lead to another
    // host.
    let is_local_path = page.starts_with('/') && page.bytes().all(|byte| byte.is_ascii_graphic());
    let response = redirect(&format!("{origin}{}", if is_local_path { page } else { "/" }));
    set_cookie(response, SESSION_COOKIE, secret, sessions::SESSION_SECONDS)
}

fn redirect(url: &str) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SEE_OTHER;
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Ok(location) = HeaderValue::try_from(url) {
        headers.insert(header::LOCATION, location);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_headers(pairs: &[(&'static str, &[u8])]) -> HeaderMap {
        let convert = |(name, value): &(&'static str, &[u8])| {
            (header::HeaderName::from_static(name), HeaderValue::from_bytes(value).unwrap())
        };
        pairs.iter().map(convert).collect()
    }

    #[test]
    fn only_https_at_the_host_name_has_an_origin() {
        let find = |host: &str, scheme: &str| {
            let headers =
                create_headers(&[("host", host.as_bytes()), ("x-forwarded-proto", scheme.as_bytes())]);
            find_origin(&headers, "wharf.test")
        };
        assert_eq!(find("Wharf.test:443", "https").as_deref(), Some("https://wharf.test"));
        assert_eq!(find("wharf.test:8443", "https").as_deref(), Some("https://wharf.test:8443"));
        assert_eq!(find("wharf.test", "http"), None);
        for host in ["wharf.test.other.test", "wharf.test:1@other.test", "other.test", ""] {
            assert_eq!(find(host, "https"), None, "{host}");
        }
    }

    #[test]
    fn cookies_of_other_hosts_do_not_hide_the_login() {
        let headers =
            create_headers(&[("cookie", b"a=\xff; x__Host-wharf-session=1; __Host-wharf-session=2")]);
        assert_eq!((find_cookie(&headers, SESSION_COOKIE), find_cookie(&headers, ATTEMPT_COOKIE)), ("2", ""));
    }

    #[test]
    fn a_login_leads_only_to_pages_of_the_console() {
        let find_target = |page| admit("https://wharf.test", page, "s").headers()[header::LOCATION].clone();
        assert_eq!(find_target("/stack?name=a"), "https://wharf.test/stack?name=a");
        for page in [".other.test", "@other.test", "https://other.test", "/a\nb"] {
            assert_eq!(find_target(page), "https://wharf.test/", "{page}");
        }
    }
}
