//! Asks another service whether a request may pass.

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

    /// Returns the response of the service, unless it lets the request pass.
    pub(super) async fn ask(&self, exchange: &mut Exchange<'_>) -> Outcome {
        let delivery = Delivery {
            pool: &self.pool,
            preferred: None,
            replaces_host: false,
            uses_grpc: false,
            is_of_monitor: false,
        };
        let asking = upstream::send(&delivery, self.create_question(exchange), exchange.record);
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
        // The task relies on these headers, so the client's own never pass.
        let headers = &mut exchange.head.headers;
        self.settings.response_headers.iter().for_each(|name| remove_with_lookalikes(headers, name));
        let forged: Vec<_> = headers
            .keys()
            .filter(|name| self.matches_regex(&name.as_str().replace('_', "-")))
            .cloned()
            .collect();
        forged.into_iter().for_each(|name| drop(headers.remove(name)));
        for (name, value) in response.headers() {
            if self.matches_regex(name.as_str())
                || self.settings.response_headers.iter().any(|wanted| name == wanted.as_str())
            {
                headers.append(name, value.clone());
            }
        }
        let is_wanted = |cookie: &&HeaderValue| {
            self.settings
                .response_cookies
                .iter()
                .any(|name| cookie.as_bytes().starts_with(format!("{name}=").as_bytes()))
        };
        exchange
            .notes
            .cookies
            .extend(response.headers().get_all(header::SET_COOKIE).iter().filter(is_wanted).cloned());
        // A connection can only be used again if its response was read.
        let read_body = async {
            while let Some(Ok(_)) = poll_fn(|cx| Pin::new(response.body_mut()).poll_frame(cx)).await {}
        };
        let _ = tokio::time::timeout(BODY_TIMEOUT, read_body).await;
        Ok(None)
    }

    /// The host and the length belong to the request, whatever the expression says.
    fn matches_regex(&self, name: &str) -> bool {
        !matches!(name, "host" | "content-length")
            && self.header_regex.as_ref().is_some_and(|regex| regex.is_match(name))
    }

    fn create_question(&self, exchange: &Exchange<'_>) -> Request<RequestBody> {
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
        let credentials = exchange.origin.proxy_credentials.iter().map(|value| (&PROXY_AUTHORIZATION, value));
        let passed = head.headers.iter().chain(credentials).filter(|(name, _)| is_passed(name.as_str()));
        let mut headers: HeaderMap = passed.map(|(name, value)| (name.clone(), value.clone())).collect();
        headers.insert(header::HOST, self.host.clone());
        // The service must decide about this request, whatever a load balancer has passed on from the client.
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
