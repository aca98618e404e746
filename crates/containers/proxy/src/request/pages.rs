//! Responses that the proxy generates itself: error pages, redirects, and the answer to health checks. An
//! error page tells visitors only the kind of problem. Its cause appears only in the access log.

use std::borrow::Cow;

use http::{HeaderValue, Method, Response, StatusCode, header, request::Parts};

use crate::{body::ResponseBody, record::Record};

const HINT: &str =
    "<p><small>If you run this site: <code>wharf proxy logs --problems</code> shows the cause.</small></p>\n";

/// Reason why a request does not reach a task, or gets no answer from it.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    cause: Cow<'static, str>,
    is_maintenance: bool,
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, cause: impl Into<Cow<'static, str>>) -> Self {
        Refusal { status, cause: cause.into(), is_maintenance: false }
    }

    /// Returns the refusal of a site that a person has stopped.
    pub(crate) fn for_maintenance() -> Self {
        let cause = "the service is stopped; to start it: wharf start, or wharf scale if it has 0 replicas";
        Refusal { is_maintenance: true, ..Refusal::new(StatusCode::SERVICE_UNAVAILABLE, cause) }
    }

    /// Returns the page for the visitor, and leaves the cause in the record.
    pub(crate) fn into_response(self, record: &mut Record) -> Response<ResponseBody> {
        let code = self.status.as_u16();
        let (title, hint) = if self.is_maintenance {
            ("Down for maintenance".to_owned(), "")
        } else {
            (format!("{code} {}", self.status.canonical_reason().unwrap_or_default()), HINT)
        };
        let text = match code {
            _ if self.is_maintenance => "This site is down for maintenance. Please come back later.",
            401 => "This page needs a user name and a password.",
            403 => "This page is not open to your address.",
            404 => "No site is set up for this address.",
            413 => "The upload is larger than this site allows.",
            429 => "You have sent too many requests. Please wait a moment.",
            502 | 504 => "The application behind this site does not answer. Please try again in a moment.",
            503 => "This site is not available at the moment. Please try again later.",
            _ => "The server cannot use this request.",
        };
        let page = format!(
            "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
             <meta name=\"color-scheme\" content=\"light dark\"><title>{title}</title>\n\
             <body style=\"font:1.1rem/1.5 system-ui,sans-serif;max-width:34rem;margin:15vh auto;padding:0 1rem\">\n\
             <h1>{title}</h1>\n<p>{text}</p>\n{hint}"
        );
        record.problem = Some(self.cause);
        let mut response = create_response(self.status, "text/html; charset=utf-8", page);
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if self.is_maintenance {
            // Search engines keep a page that says when to come back.
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("300"));
        }
        response
    }
}

pub(crate) fn create_response(
    status: StatusCode,
    content_type: &'static str,
    text: String,
) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::from_text(text));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Answers the health check of a load balancer.
pub(super) fn report_health(unhealthy_reason: Option<&str>) -> Response<ResponseBody> {
    let status = if unhealthy_reason.is_some() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    let mut response =
        create_response(status, "text/plain", format!("{}\n", unhealthy_reason.unwrap_or("ok")));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Returns a redirect that keeps the method of the request.
pub(crate) fn create_redirect(
    head: &Parts,
    url: &str,
    is_permanent: bool,
) -> Result<Response<ResponseBody>, Refusal> {
    let status = match (head.method == Method::GET, is_permanent) {
        (true, true) => StatusCode::MOVED_PERMANENTLY,
        (true, false) => StatusCode::FOUND,
        (false, true) => StatusCode::PERMANENT_REDIRECT,
        (false, false) => StatusCode::TEMPORARY_REDIRECT,
    };
    let location = HeaderValue::try_from(url)
        .map_err(|_| Refusal::new(StatusCode::BAD_REQUEST, "the URL of the redirect is invalid"))?;
    let mut response =
        create_response(status, "text/plain", status.canonical_reason().unwrap_or_default().to_owned());
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}
