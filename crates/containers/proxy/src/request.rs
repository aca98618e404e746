//! Handles one request: checks it, selects its route, applies the middlewares, forwards it to a task, and
//! returns the response.
//!
//! A step that fails returns a `Refusal`, which becomes an error page. The request's `Record` collects the
//! data for the access log and the metrics. Its `Origin` describes the client, and the host and scheme that
//! the client has asked for.

mod headers;
mod pages;
mod path;

pub(crate) use headers::{Origin, remove_hop_headers, remove_with_lookalikes};
pub(crate) use pages::{Refusal, create_redirect, create_response};
pub(crate) use path::replace_path;
pub use path::{NormalPath, normalize_path};

use std::{
    convert::Infallible,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use http::{HeaderValue, Method, Request, Response, StatusCode, Version, header, request::Parts};
use hyper::{body::Incoming, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use wharf_routes::{control::Entrance, table::Options};

use crate::{
    actions::{self, ResponseContext},
    body::{RequestBody, ResponseBody},
    connection::{Activity, Client},
    record::Record,
    routes::{MatchInput, Route, Routes},
    upstream::{self, Delivery},
};

/// Path below which a CA requests the answers to its ACME challenges (HTTP-01).
const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// Path for the health checks of load balancers, with any host.
const HEALTH_PATH: &str = "/.well-known/wharf/health";

/// Request on its way through the middlewares.
pub(crate) struct Exchange<'a> {
    pub(crate) head: Parts,
    pub(crate) origin: Origin,
    pub(crate) options: &'a Options,
    /// Largest size of the body in bytes.
    pub(crate) max_body: u64,
    pub(crate) response_context: ResponseContext,
    pub(crate) record: &'a mut Record,
}

/// Answers a request. Its connection counts as being in use from this call on.
pub(crate) fn handle(
    client: &Arc<Client>,
    request: Request<Incoming>,
) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> + use<> {
    let routes = client.slot.proxy.routes.read().clone();
    let (head, body) = request.into_parts();
    let mut record = Box::new(Record::begin(Activity::begin(client), &head, routes.options.access_log));
    let body = RequestBody::new(body, &mut record);
    async move {
        let is_http1 = head.version < Version::HTTP_2;
        let is_head = head.method == Method::HEAD;
        let mut response = answer(&routes, head, body, &mut record)
            .await
            .unwrap_or_else(|refusal| refusal.into_response(&mut record));
        record.status = response.status();
        *response.version_mut() = Version::HTTP_11;
        if let Some(tunnel) = response.body_mut().tunnel.take() {
            tokio::spawn(copy_both_ways(*tunnel, record));
            return Ok(response);
        }
        // The response to `HEAD` must have no body. hyper removes it by itself only in HTTP/1.
        if is_head && !is_http1 {
            *response.body_mut() = ResponseBody::from_text(String::new());
        }
        // The connection cannot be reused in two cases: a new proxy process has replaced this one, or the
        // unread rest of the body would be taken for the next request.
        if is_http1
            && (record.client().slot.proxy.is_retiring() || record.client().has_unread_body.load(Relaxed))
        {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response.body_mut().record = Some(record);
        Ok(response)
    }
}

async fn answer(
    routes: &Routes,
    mut head: Parts,
    body: RequestBody,
    record: &mut Record,
) -> Result<Response<ResponseBody>, Refusal> {
    if head.method == Method::CONNECT {
        return Err(Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "the proxy opens no tunnels"));
    }
    let upgrade = headers::find_upgrade(&mut head);
    let origin = headers::prepare(&mut head, record.client(), &routes.options)?;
    record.host = Some(origin.authority.clone());
    record.address = origin.address;
    // `prepare` has removed the hop-by-hop headers. The headers of a valid upgrade are restored before the
    // route is selected, because rules may match on them.
    let upgrade = if let Some((protocol, pending)) = upgrade {
        head.headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        head.headers.insert(header::UPGRADE, protocol);
        Some(pending)
    } else {
        None
    };
    let proxy = record.client().slot.proxy;
    if let Some(text) =
        head.uri.path().strip_prefix(CHALLENGE_PATH).and_then(|token| proxy.certificates.find_answer(token))
    {
        return Ok(create_response(StatusCode::OK, "text/plain", text));
    }
    if head.uri.path() == HEALTH_PATH {
        // Balancers ask every few seconds, which would push the visitors' requests out of the log.
        record.omit_from_log();
        let outdated = proxy.pools.lock().are_outdated().then_some("no agent, and tasks are gone");
        return Ok(pages::report_health(routes.find_unhealthy_reason().or(outdated)));
    }
    routes.handshakes.check(record.client(), &origin)?;
    let Some(route) = find_route(routes, &mut head, &origin, record.client())? else {
        return create_redirect(
            &head,
            &origin.format_url("https", routes.options.https_port, &head.uri),
            /* is_permanent */ true,
        );
    };
    record.route = Some(route.clone());
    // Requests of uptime monitors are recognised by a rule. It is evaluated now, because middlewares may
    // change the path.
    let is_from_monitor = route.is_from_monitor(&head, &origin, record.client().address);
    let max_body = if routes.options.max_body == 0 { u64::MAX } else { routes.options.max_body };
    let mut exchange = Exchange {
        head,
        origin,
        options: &routes.options,
        max_body,
        response_context: ResponseContext::default(),
        record,
    };
    let middleware_response = if route.actions.is_empty() {
        Ok(None)
    } else {
        Box::pin(actions::apply_to_request(&route.actions, &mut exchange)).await
    };
    let Exchange { head, origin, max_body, response_context, record, .. } = exchange;
    let result = match middleware_response {
        Err(refusal) => Err(refusal),
        Ok(Some(response)) => Ok(response),
        Ok(None) => forward(route, head, body.limit(max_body), upgrade, is_from_monitor, record).await,
    };
    let mut response = result.unwrap_or_else(|refusal| refusal.into_response(record));
    if !route.actions.is_empty() {
        Box::pin(actions::apply_to_response(
            &route.actions,
            response_context,
            &origin,
            &mut response,
            record,
        ))
        .await;
    }
    Ok(response)
}

/// Normalizes the path of a request, and returns its route. Returns `None` if an HTTP request has a route
/// only for HTTPS, and so must be redirected.
fn find_route<'a>(
    routes: &'a Routes,
    head: &mut Parts,
    origin: &Origin,
    client: &Client,
) -> Result<Option<&'a Arc<Route>>, Refusal> {
    let invalid = |cause| Refusal::new(StatusCode::BAD_REQUEST, cause);
    let Some(NormalPath { encoded, strict, loose }) = normalize_path(head.uri.path()).map_err(invalid)?
    else {
        // The path is already normal.
        return find_route_of_path(routes, head, head.uri.path(), origin, client);
    };
    replace_path(head, &encoded)?;
    let route = find_route_of_path(routes, head, &strict, origin, client)?;
    // `strict` and `loose` are the two ways in which servers interpret the path. If they lead to different
    // routes, the request could bypass the middlewares that protect one of them.
    let find_loose_route = || find_route_of_path(routes, head, &loose, origin, client).ok().flatten();
    if loose != strict && find_loose_route().map(Arc::as_ptr) != route.map(Arc::as_ptr) {
        return Err(invalid(
            "the route depends on how a server reads %2F, a backslash or a semicolon in the path",
        ));
    }
    Ok(route)
}

/// Returns the route of a request with this decoded path, or `None` if the request must be redirected to
/// HTTPS.
fn find_route_of_path<'a>(
    routes: &'a Routes,
    head: &Parts,
    path: &str,
    origin: &Origin,
    client: &Client,
) -> Result<Option<&'a Arc<Route>>, Refusal> {
    let subject = MatchInput { head, host: &origin.host(), path, address: client.address };
    // If a load balancer has ended TLS, an HTTPS request arrives at the HTTP port. Then the routes for HTTPS
    // are tried first, and the routes for HTTP after them.
    let mut route = None;
    if origin.is_https {
        route = routes.find(&subject, /* is_https */ true);
    }
    if route.is_none() && client.slot.entrance == Entrance::Http {
        route = routes.find(&subject, /* is_https */ false);
    }
    match route {
        Some(route) => Ok(Some(route)),
        None if !origin.is_https && routes.find(&subject, /* is_https */ true).is_some() => Ok(None),
        None => Err(Refusal::new(StatusCode::NOT_FOUND, "no route matches; see: wharf get routes")),
    }
}

/// Passes a request to a task of its route.
async fn forward(
    route: &Route,
    head: Parts,
    body: Result<RequestBody, Refusal>,
    upgrade: Option<OnUpgrade>,
    is_from_monitor: bool,
    record: &mut Record,
) -> Result<Response<ResponseBody>, Refusal> {
    let pool = route
        .pool
        .as_ref()
        .map_err(|reason| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, reason.0.clone()))?;
    // With sticky sessions, a cookie contains the id of the client's previous task in hexadecimal.
    let sticky = route.backend().and_then(|backend| backend.sticky.as_ref());
    let preferred = sticky
        .and_then(|cookie| u64::from_str_radix(headers::find_cookie(&head.headers, &cookie.name)?, 16).ok());
    let delivery = Delivery {
        pool,
        preferred,
        replaces_host: route.backend().is_some_and(|backend| backend.replaces_host),
        uses_grpc: record.is_grpc(),
        is_from_monitor,
    };
    let mut response = upstream::send(&delivery, Request::from_parts(head, body?), record).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let unasked = || {
            Refusal::new(StatusCode::BAD_GATEWAY, "the task has switched the protocol without being asked")
        };
        let sides = (upgrade.ok_or_else(unasked)?, hyper::upgrade::on(&mut response));
        response.body_mut().tunnel = Some(Box::new(sides));
    } else {
        remove_hop_headers(response.headers_mut());
    }
    if let Some(cookie) = sticky
        && let Some(server) = &record.server
        && preferred != Some(server.id)
        && let Ok(value) =
            HeaderValue::try_from(format!("{}={:x}{}", cookie.name, server.id, cookie.attributes))
    {
        response.headers_mut().append(header::SET_COOKIE, value);
    }
    Ok(response)
}

/// Connects a client and a task that have switched to another protocol, such as WebSocket.
async fn copy_both_ways((client, task): (OnUpgrade, OnUpgrade), mut record: Box<Record>) {
    let (Ok(client), Ok(task)) = (client.await, task.await) else { return };
    // An error is one of the usual ways for such a connection to end.
    if let Ok((_, received)) =
        tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(task)).await
    {
        record.response_bytes = received;
    }
}
