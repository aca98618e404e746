//! Middleware that asks an authentication service whether a request may pass, like Traefik's `forwardauth`.
//!
//! The service receives a GET request with the client's headers. If it responds with 2xx, selected headers of
//! its response, such as the user's name, are added to the client's request, which then continues to its
//! task. Any other response, such as a redirect to a login page, is returned to the client.

use std::{future::poll_fn, pin::Pin, sync::Arc, time::Duration};

use anyhow::{Result, anyhow};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri, header};
use http_body::Body;
use regex::Regex;
use wharf_routes::step;

use super::{Outcome, parse_value};
use crate::{
    body::RequestBody,
    request::{Exchange, Refusal, remove_hop_headers, remove_with_lookalikes},
    routes::compile_regex,
    upstream::{self, Delivery, Pool, Pools},
};

/// Longest wait for the decision of the service, as in Traefik.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for the body of a response that lets a request pass.
const BODY_TIMEOUT: Duration = Duration::from_millis(50);

static PROXY_AUTHORIZATION: HeaderName = header::PROXY_AUTHORIZATION;

pub(crate) struct ForwardAuth {
    settings: step::ForwardAuth,
    pool: Arc<Pool>,
    host: HeaderValue,
    target: Uri,
    header_regex: Option<Regex>,
}

impl ForwardAuth {
    pub(super) fn new(settings: &step::ForwardAuth, pools: &mut Pools) -> Result<Self> {
        Ok(ForwardAuth {
            settings: settings.clone(),
            pool: pools.open(&settings.pool),
            host: parse_value(&settings.authority)?,
            target: settings
                .path
                .parse()
                .map_err(|_| anyhow!("the path of forwardauth.address is invalid"))?,
            header_regex: settings.response_header_regex.as_deref().map(compile_regex).transpose()?,
        })
    }

    /// Returns `None` if the service lets the request pass, and otherwise the service's response.
    pub(super) async fn ask(&self, exchange: &mut Exchange<'_>) -> Outcome {
        let delivery = Delivery {
            pool: &self.pool,
            preferred: None,
            replaces_host: false,
            uses_grpc: false,
            is_from_monitor: false,
        };
        let asking = upstream::send(&delivery, self.create_auth_request(exchange), exchange.record);
        let mut response = tokio::time::timeout(ANSWER_TIMEOUT, asking).await.map_err(|_| {
            let service = &self.settings.authority;
            let seconds = ANSWER_TIMEOUT.as_secs();
            let cause = format!("{service}, which forwardauth asks, has not answered in {seconds} seconds");
            Refusal::new(StatusCode::GATEWAY_TIMEOUT, cause)
        })??;
        remove_hop_headers(response.headers_mut());
        if !response.status().is_success() {
            return Ok(Some(response));
        }
        self.copy_identity_headers(response.headers(), &mut exchange.head.headers);
        let cookies = response.headers().get_all(header::SET_COOKIE).iter();
        exchange
            .response_context
            .cookies
            .extend(cookies.filter(|cookie| self.is_passed_cookie(cookie)).cloned());
        // The body is read and discarded, because only then can the connection be reused.
        let read_body = async {
            while let Some(Ok(_)) = poll_fn(|cx| Pin::new(response.body_mut()).poll_frame(cx)).await {}
        };
        let _ = tokio::time::timeout(BODY_TIMEOUT, read_body).await;
        Ok(None)
    }

    /// Copies the configured headers from the service's response to the client's request. The task trusts
    /// these headers, so any that the client has sent are removed first, also those with `_` instead of `-`.
    fn copy_identity_headers(&self, response_headers: &HeaderMap, request_headers: &mut HeaderMap) {
        let listed_names = &self.settings.response_headers;
        for name in listed_names {
            remove_with_lookalikes(request_headers, name);
        }
        let forged: Vec<_> = request_headers
            .keys()
            .filter(|name| self.matches_regex(&name.as_str().replace('_', "-")))
            .cloned()
            .collect();
        for name in forged {
            request_headers.remove(name);
        }
        for (name, value) in response_headers {
            if self.matches_regex(name.as_str()) || listed_names.iter().any(|listed| name == listed.as_str())
            {
                request_headers.append(name, value.clone());
            }
        }
    }

    /// Returns whether a `Set-Cookie` value of the service is added to the response for the client.
    fn is_passed_cookie(&self, cookie: &HeaderValue) -> bool {
        let names = &self.settings.response_cookies;
        names.iter().any(|name| cookie.as_bytes().starts_with(format!("{name}=").as_bytes()))
    }

    /// Returns whether the regular expression for identity headers selects a header. It never selects `Host`
    /// and `Content-Length`, which must keep describing the client's request.
    fn matches_regex(&self, name: &str) -> bool {
        !matches!(name, "host" | "content-length")
            && self.header_regex.as_ref().is_some_and(|regex| regex.is_match(name))
    }

    /// Builds the request to the service. It has no body, and contains the configured headers of the client's
    /// request, or all of them if none are configured.
    fn create_auth_request(&self, exchange: &Exchange<'_>) -> Request<RequestBody> {
        let head = &exchange.head;
        let wanted = &self.settings.request_headers;
        let is_passed = |name: &str| match name {
            "content-length" | "expect" | "connection" | "upgrade" => false,
            _ => {
                wanted.is_empty()
                    || name.starts_with("x-forwarded-")
                    || wanted.iter().any(|other| other == name)
            }
        };
        // `Proxy-Authorization` was removed from the request as a hop-by-hop header, but the service may need
        // it.
        let credentials = exchange.origin.proxy_credentials.iter().map(|value| (&PROXY_AUTHORIZATION, value));
        let passed = head.headers.iter().chain(credentials).filter(|(name, _)| is_passed(name.as_str()));
        let mut headers: HeaderMap = passed.map(|(name, value)| (name.clone(), value.clone())).collect();
        headers.insert(header::HOST, self.host.clone());
        // The service must decide about the request that the proxy is going to forward. So these headers are
        // overwritten, even if a trusted load balancer has sent them.
        headers.insert("x-forwarded-host", exchange.origin.authority.clone());
        for (name, value) in
            [("x-forwarded-method", head.method.to_string()), ("x-forwarded-uri", head.uri.to_string())]
        {
            headers.insert(name, parse_value(&value).unwrap_or(HeaderValue::from_static("")));
        }
        let mut request = Request::new(RequestBody::default());
        *request.uri_mut() = self.target.clone();
        *request.headers_mut() = headers;
        request
    }
}
