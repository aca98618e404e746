//! Middleware for cross-origin resource sharing (CORS). It answers preflight requests itself, and adds the
//! CORS headers to all other responses.

use anyhow::Result;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header, request::Parts};
use regex::Regex;
use wharf_routes::step;

use super::{Headers, parse_headers, set_headers};
use crate::{body::ResponseBody, request::create_response, routes::compile_regex};

pub(crate) struct Cors {
    origins: Vec<String>,
    origin_regexes: Vec<Regex>,
    preflight_headers: Headers,
    response_headers: Headers,
}

impl Cors {
    pub(super) fn new(settings: &step::Cors) -> Result<Self> {
        Ok(Cors {
            origins: settings.origins.clone(),
            origin_regexes: settings
                .origin_regexes
                .iter()
                .map(|regex| compile_regex(regex))
                .collect::<Result<_, _>>()?,
            preflight_headers: parse_headers(&settings.preflight_headers)?,
            response_headers: parse_headers(&settings.response_headers)?,
        })
    }

    /// Returns the response to a preflight request, with which a browser asks for permission. Returns `None`
    /// for other requests.
    pub(super) fn answer_preflight(&self, head: &Parts) -> Option<Response<ResponseBody>> {
        let is_preflight = head.method == Method::OPTIONS
            && head.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
        if !is_preflight {
            return None;
        }
        let request_origin = head.headers.get(header::ORIGIN)?;
        let mut response = create_response(StatusCode::OK, "text/plain", String::new());
        set_headers(response.headers_mut(), &self.preflight_headers);
        self.allow_origin(Some(request_origin), response.headers_mut());
        Some(response)
    }

    pub(super) fn add_headers(&self, request_origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
        set_headers(headers, &self.response_headers);
        self.allow_origin(request_origin, headers);
    }

    /// Sets `Access-Control-Allow-Origin` to the request's `Origin` if that is allowed, or else to `*` if all
    /// origins are allowed.
    fn allow_origin(&self, request_origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
        let is_allowed = |text: &str| {
            self.origins.iter().any(|origin| origin == text)
                || self.origin_regexes.iter().any(|regex| regex.is_match(text))
        };
        let allowed_origin = request_origin.filter(|origin| origin.to_str().is_ok_and(is_allowed)).cloned();
        let wildcard =
            || self.origins.iter().any(|origin| origin == "*").then_some(HeaderValue::from_static("*"));
        if let Some(value) = allowed_origin.or_else(wildcard) {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, value);
        }
        headers.append(header::VARY, HeaderValue::from_static("Origin"));
    }
}
