//! Middleware that replaces error responses with pages from another service, like Traefik's `errors`.

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, Request, Response, StatusCode, Uri, header, request::Parts};
use wharf_routes::step;

use crate::{
    body::{RequestBody, ResponseBody},
    record::Record,
    request::remove_hop_headers,
    upstream::{self, Delivery, Pool, Pools},
};

/// Longest wait for a page. After it, the client gets the original response.
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct ErrorPages {
    settings: step::ErrorPages,
    pool: Arc<Pool>,
}

/// Copy of the parts of a client's request that are needed to request its error page.
pub(super) struct OriginalRequest {
    target: Uri,
    headers: HeaderMap,
}

impl OriginalRequest {
    pub(super) fn copy(head: &Parts) -> Self {
        // The omitted headers would make the service wait for a body, or respond with less than the whole
        // page.
        let is_passed = |name: &str| {
            !name.starts_with("if-")
                && !matches!(name, "content-length" | "expect" | "connection" | "upgrade" | "range")
        };
        let passed = head.headers.iter().filter(|(name, _)| is_passed(name.as_str()));
        OriginalRequest {
            target: head.uri.clone(),
            headers: passed.map(|(name, value)| (name.clone(), value.clone())).collect(),
        }
    }
}

impl ErrorPages {
    pub(super) fn new(settings: &step::ErrorPages, pools: &mut Pools) -> Self {
        ErrorPages { settings: settings.clone(), pool: pools.open(&settings.backend.pool) }
    }

    /// Returns the page that replaces a response with this `status` and these `headers`. Returns `None` if
    /// the response is kept: its status is not configured, it is for gRPC, or the page cannot be fetched.
    pub(super) async fn fetch(
        &self,
        original: OriginalRequest,
        status: StatusCode,
        headers: &HeaderMap,
        record: &mut Record,
    ) -> Option<Response<ResponseBody>> {
        let settings = &self.settings;
        let code = status.as_u16();
        let contains_code = |(first, last): &(u16, u16)| (*first..=*last).contains(&code);
        if !settings.statuses.iter().any(contains_code) || record.is_grpc() {
            return None;
        }
        // `rewrites` maps ranges of statuses to the status that the client receives instead.
        let new_code =
            settings.rewrites.iter().find(|(range, _)| contains_code(range)).map_or(code, |(_, to)| *to);
        let url: String = form_urlencoded::byte_serialize(original.target.to_string().as_bytes()).collect();
        // `query` is the path of the page with placeholders, such as `/{status}.html`.
        let target = settings
            .query
            .replace("{status}", &new_code.to_string())
            .replace("{originalStatus}", &code.to_string());
        let mut request = Request::new(RequestBody::default());
        *request.uri_mut() = target.replace("{url}", &url).parse().ok()?;
        *request.headers_mut() = original.headers;
        let delivery = Delivery {
            pool: &self.pool,
            preferred: None,
            replaces_host: settings.backend.replaces_host,
            uses_grpc: false,
            is_from_monitor: false,
        };
        // The access log must name the task that has caused the error. `upstream::send` overwrites
        // `record.server`, so it is saved and restored.
        let server = record.server.take();
        let page = tokio::time::timeout(PAGE_TIMEOUT, upstream::send(&delivery, request, record)).await;
        record.server = server;
        let Ok(Ok(mut page)) = page else {
            record.problem.get_or_insert("the service with the error pages does not answer".into());
            return None;
        };
        remove_hop_headers(page.headers_mut());
        *page.status_mut() = StatusCode::from_u16(new_code).ok()?;
        // These headers of the original response are kept. Without `WWW-Authenticate`, a browser would not
        // ask for a password.
        for name in [header::WWW_AUTHENTICATE, header::RETRY_AFTER] {
            for value in headers.get_all(&name) {
                page.headers_mut().append(&name, value.clone());
            }
        }
        Some(page)
    }
}
