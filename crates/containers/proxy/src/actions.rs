//! Runs the middlewares of a route: first in order for the request, and then in reverse order for the
//! response.
//!
//! A [`Step`] is the configuration of a middleware, as the agent sends it. An [`Action`] is a compiled step
//! with its state. A middleware can end a request early, with its own response or with a `Refusal`, which
//! becomes an error page. Only the middlewares that the request has passed then see that response.

mod basic_auth;
mod compress;
mod cors;
mod error_pages;
mod forward_auth;
mod in_flight;
mod rate_limit;
mod rewrite;

pub(crate) use in_flight::InFlight;

use anyhow::{Result, bail};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use ipnet::IpNet;
use wharf_routes::step::Step;

use crate::{
    body::ResponseBody,
    record::Record,
    request::{Exchange, Origin, Refusal, remove_with_lookalikes},
    upstream::Pools,
};
use basic_auth::BasicAuth;
use cors::Cors;
use error_pages::{ErrorPages, OriginalRequest};
use forward_auth::ForwardAuth;
use in_flight::InFlightLimit;
use rate_limit::RateLimit;
use rewrite::Rewrite;

/// Response of a middleware, or `None` if the request goes on.
type Outcome = Result<Option<Response<ResponseBody>>, Refusal>;
type Headers = Vec<(HeaderName, HeaderValue)>;

/// A compiled [`Step`] with its state.
pub(crate) enum Action {
    Rewrite(Rewrite),
    BasicAuth(BasicAuth),
    ForwardAuth(Box<ForwardAuth>),
    AllowAddresses { ranges: Vec<IpNet>, depth: usize, status: StatusCode },
    RateLimit(RateLimit),
    LimitInFlight(InFlightLimit),
    ErrorPages(Box<ErrorPages>),
    LimitBody(u64),
    SetRequestHeaders(Headers),
    SetResponseHeaders(Headers),
    RequireHttps(HeaderValue),
    Cors(Cors),
    Compress { min_bytes: u64, excluded_types: Vec<String> },
}

/// Details of a request that middlewares need for its response.
#[derive(Default)]
pub(crate) struct ResponseContext {
    /// Number of actions that the request has passed. Only these are applied to the response.
    passed: usize,
    accepts_gzip: bool,
    /// Value of the request's header `Origin`, for CORS.
    cors_origin: Option<HeaderValue>,
    /// `Set-Cookie` values from `forwardauth` services, which are added to the response.
    cookies: Vec<HeaderValue>,
    /// Stack with a copy of the request for each `ErrorPages` action that it has passed.
    originals: Vec<OriginalRequest>,
}

impl Action {
    pub(crate) fn compile(step: &Step, pools: &mut Pools) -> Result<Action> {
        Ok(match step {
            Step::BasicAuth(settings) => Action::BasicAuth(BasicAuth::new(settings)?),
            Step::ForwardAuth(settings) => Action::ForwardAuth(Box::new(ForwardAuth::new(settings, pools)?)),
            Step::AllowAddresses { ranges, depth, status } => {
                let status =
                    status.and_then(|code| StatusCode::from_u16(code).ok()).unwrap_or(StatusCode::FORBIDDEN);
                Action::AllowAddresses { ranges: ranges.clone(), depth: *depth, status }
            }
            Step::RateLimit { average, period, burst } => {
                Action::RateLimit(RateLimit::new(*average, *period, *burst))
            }
            Step::LimitInFlight { amount, group } => {
                Action::LimitInFlight(InFlightLimit::new(*amount, group.clone()))
            }
            Step::ErrorPages(settings) => Action::ErrorPages(Box::new(ErrorPages::new(settings, pools))),
            Step::LimitBody(bytes) => Action::LimitBody(*bytes),
            Step::SetRequestHeaders(headers) => Action::SetRequestHeaders(parse_headers(headers)?),
            Step::SetResponseHeaders(headers) => Action::SetResponseHeaders(parse_headers(headers)?),
            Step::RequireHttps(value) => Action::RequireHttps(parse_value(value)?),
            Step::Cors(settings) => Action::Cors(Cors::new(settings)?),
            Step::Compress { min_bytes, excluded_types } => {
                Action::Compress { min_bytes: *min_bytes, excluded_types: excluded_types.clone() }
            }
            Step::RedirectScheme { scheme, port, is_permanent } => Action::Rewrite(Rewrite::RedirectScheme {
                scheme: scheme.clone(),
                port: *port,
                is_permanent: *is_permanent,
            }),
            Step::RedirectRegex { replacement, is_permanent } => {
                Action::Rewrite(Rewrite::redirect(replacement, *is_permanent)?)
            }
            Step::StripPrefix(prefixes) => Action::Rewrite(Rewrite::StripPrefix(prefixes.clone())),
            Step::StripPrefixRegex(regexes) => Action::Rewrite(Rewrite::strip_regexes(regexes)?),
            Step::AddPrefix(prefix) => Action::Rewrite(Rewrite::AddPrefix(prefix.clone())),
            Step::ReplacePath(replacement) => Action::Rewrite(Rewrite::replace(replacement)?),
        })
    }
}

fn parse_value(text: &str) -> Result<HeaderValue> {
    Ok(HeaderValue::from_bytes(text.as_bytes())?)
}

fn parse_name(text: &str) -> Result<HeaderName> {
    Ok(HeaderName::try_from(text)?)
}

fn parse_headers(headers: &[(String, String)]) -> Result<Headers> {
    headers.iter().map(|(name, value)| Ok((parse_name(name)?, parse_value(value)?))).collect()
}

/// Sets headers. An empty value removes one.
fn set_headers(target: &mut HeaderMap, headers: &Headers) {
    for (name, value) in headers {
        remove_with_lookalikes(target, name.as_str());
        if !value.is_empty() {
            // This fails only with tens of thousands of headers.
            let _ = target.try_insert(name, value.clone());
        }
    }
}

/// Applies the middlewares to a request, until one of them answers or refuses it.
pub(crate) async fn apply_to_request(actions: &[Action], exchange: &mut Exchange<'_>) -> Outcome {
    exchange.response_context.accepts_gzip = compress::accepts_gzip(&exchange.head);
    exchange.response_context.cors_origin = exchange.head.headers.get(header::ORIGIN).cloned();
    for action in actions {
        let answer = match action {
            Action::Rewrite(rewrite) => rewrite.apply(exchange)?,
            Action::BasicAuth(auth) => auth.check(exchange).await,
            Action::ForwardAuth(auth) => auth.ask(exchange).await?,
            Action::RateLimit(limit) => limit.check(exchange),
            Action::Cors(cors) => cors.answer_preflight(&exchange.head),
            Action::AllowAddresses { ranges, depth, status } => {
                check_address(ranges, *depth, exchange)
                    .map_err(|cause| Refusal::new(*status, cause.to_string()))?;
                None
            }
            Action::LimitInFlight(limit) => {
                limit.admit(exchange)?;
                None
            }
            Action::ErrorPages(_) => {
                exchange.response_context.originals.push(OriginalRequest::copy(&exchange.head));
                None
            }
            Action::LimitBody(bytes) => {
                exchange.max_body = exchange.max_body.min(*bytes);
                None
            }
            Action::SetRequestHeaders(headers) => {
                set_headers(&mut exchange.head.headers, headers);
                None
            }
            Action::SetResponseHeaders(_) | Action::RequireHttps(_) | Action::Compress { .. } => None,
        };
        if answer.is_some() {
            return Ok(answer);
        }
        exchange.response_context.passed += 1;
    }
    Ok(None)
}

/// Checks that the client's address is in one of the ranges. With a `depth` of 0, that is the address of the
/// connection. Otherwise it is an entry of `X-Forwarded-For`, counted from the right: 1 is the last entry.
fn check_address(ranges: &[IpNet], depth: usize, exchange: &Exchange<'_>) -> Result<()> {
    let address = match depth.checked_sub(1) {
        None => Some(&exchange.record.client().address),
        Some(skipped) => exchange.origin.forwarded_for.iter().nth_back(skipped),
    };
    match address {
        Some(address) if ranges.iter().any(|range| range.contains(address)) => Ok(()),
        Some(address) => bail!("{address} is not in the allowed ranges"),
        None => bail!("no trusted proxy has named the client; see: wharf proxy set --trusted-proxies"),
    }
}

/// Applies the middlewares that a request has passed to its response, in reverse order.
pub(crate) async fn apply_to_response(
    actions: &[Action],
    mut response_context: ResponseContext,
    origin: &Origin,
    response: &mut Response<ResponseBody>,
    record: &mut Record,
) {
    for cookie in response_context.cookies {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    for action in actions[..response_context.passed].iter().rev() {
        match action {
            Action::SetResponseHeaders(headers) => set_headers(response.headers_mut(), headers),
            Action::RequireHttps(value) if origin.is_https => {
                response.headers_mut().insert(header::STRICT_TRANSPORT_SECURITY, value.clone());
            }
            Action::ErrorPages(pages) => {
                let Some(original) = response_context.originals.pop() else { continue };
                if let Some(page) = pages.fetch(original, response.status(), response.headers(), record).await
                {
                    *response = page;
                }
            }
            Action::Cors(cors) => {
                cors.add_headers(response_context.cors_origin.as_ref(), response.headers_mut());
            }
            Action::Compress { min_bytes, excluded_types } => {
                compress::apply(response, response_context.accepts_gzip, *min_bytes, excluded_types);
            }
            _ => {}
        }
    }
}
