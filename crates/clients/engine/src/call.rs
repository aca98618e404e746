//! `Call` is one HTTP request to Docker's API. Its methods read the query and the body in the lenient way of
//! Docker's daemon, because clients depend on that.

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http::{HeaderMap, Method, header::CONTENT_TYPE, request::Parts};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::upgrade::OnUpgrade;
use serde::de::DeserializeOwned;
use sync_wrapper::SyncWrapper;

use crate::{error::ApiError, json, version::ApiVersion};

/// Largest body of a request that is read into memory, such as the JSON of a new container.
const MAX_BODY_BYTES: usize = 4 << 20;

/// Request of a client.
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) version: ApiVersion,
    /// Decoded path without version and leading slash: `containers/web/json`.
    pub(crate) path: String,
    /// Decoded parameters of the query, in order.
    pub(crate) query: Vec<(String, String)>,
    pub(crate) headers: HeaderMap,
    /// The wrapper makes the call `Sync`, so that async functions can keep a shared reference to it while
    /// they wait.
    body: SyncWrapper<Body>,
    /// Gives access to the raw connection, if the client has asked to upgrade it to a stream (`docker
    /// attach`).
    pub(crate) upgrade: Option<OnUpgrade>,
}

impl Call {
    /// Creates a call from the parts of a request. `path` is the part of its path after the version.
    pub(crate) fn new(mut parts: Parts, version: ApiVersion, path: String, body: Body) -> Self {
        let upgrade = parts.extensions.remove::<OnUpgrade>();
        let query = parse_query(parts.uri.query().unwrap_or_default());
        let body = SyncWrapper::new(body);
        Call { method: parts.method, version, path, query, headers: parts.headers, body, upgrade }
    }

    /// Returns a parameter of the query, or `None` if it is missing or empty.
    pub(crate) fn param(&self, name: &str) -> Option<&str> {
        let (_, value) = self.query.iter().find(|(key, _)| key == name)?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }

    /// Returns all values of a parameter that may be repeated.
    pub(crate) fn params<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns a flag of the query. As in Docker, it is true for every value except an empty one, `0`, `no`,
    /// `false` and `none`.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.param(name).is_some_and(|value| {
            !matches!(value.trim().to_ascii_lowercase().as_str(), "" | "0" | "no" | "false" | "none")
        })
    }

    /// Parses a number of the query. Returns `None` if it is missing.
    pub(crate) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, ApiError> {
        let parse = |value: &str| {
            value.parse().map_err(|_| ApiError::invalid(format!("{name}: {value:?} is not a valid number")))
        };
        self.param(name).map(parse).transpose()
    }

    /// Returns whether the client can send input for a process: on an upgraded connection, or in the body.
    /// Some clients send their options again as a body with JSON, which is not input.
    pub(crate) fn can_stream_input(&mut self) -> bool {
        let has_json = self
            .headers
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/json"));
        self.upgrade.is_some() || (!has_json && !self.body.get_mut().is_end_stream())
    }

    /// Takes the body, to read it as a stream.
    pub(crate) fn take_body(&mut self) -> Body {
        std::mem::take(self.body.get_mut())
    }

    /// Reads the body into memory.
    pub(crate) async fn read_body(&mut self) -> Result<Bytes, ApiError> {
        match Limited::new(self.take_body(), MAX_BODY_BYTES).collect().await {
            Ok(collected) => Ok(collected.to_bytes()),
            Err(error) if error.downcast_ref::<LengthLimitError>().is_some() => {
                Err(ApiError::invalid(format!("the body has more than {MAX_BODY_BYTES} bytes")))
            }
            Err(error) => Err(ApiError::invalid(format!("cannot read the body: {error}"))),
        }
    }

    /// Reads and parses a JSON body as leniently as Go does (see [`json`]). An empty body gives the default
    /// value.
    pub(crate) async fn json<T: DeserializeOwned + Default>(&mut self) -> Result<T, ApiError> {
        match self.read_json().await? {
            None => Ok(T::default()),
            Some(document) => json::parse(&document),
        }
    }

    /// Reads a JSON body without parsing it. Returns `None` if the body is empty.
    pub(crate) async fn read_json(&mut self) -> Result<Option<Bytes>, ApiError> {
        let body = self.read_body().await?;
        if body.iter().all(u8::is_ascii_whitespace) {
            return Ok(None);
        }
        let content_type = self.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
        let media_type = content_type.split(';').next().unwrap_or_default().trim();
        if !media_type.eq_ignore_ascii_case("application/json") {
            return Err(ApiError::invalid(format!(
                "unsupported Content-Type {content_type:?}: the body must be application/json"
            )));
        }
        Ok(Some(body))
    }
}

/// Splits and decodes a query: `a=x+y&b` gives `("a", "x y")` and `("b", "")`.
fn parse_query(query: &str) -> Vec<(String, String)> {
    let decode = |text: &str| {
        let text = text.replace('+', " ");
        percent_encoding::percent_decode_str(&text).decode_utf8_lossy().into_owned()
    };
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    pairs
        .map(|pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decode(key), decode(value))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;
    use proptest::prelude::*;

    fn call(query: &str, content_type: Option<&str>, body: &'static str) -> Call {
        let mut request = Request::post(format!("/containers/create?{query}"));
        if let Some(content_type) = content_type {
            request = request.header(CONTENT_TYPE, content_type);
        }
        let (parts, body) = request.body(Body::from(body)).unwrap().into_parts();
        Call::new(parts, ApiVersion::MAX, "containers/create".to_owned(), body)
    }

    #[test]
    fn flags_are_true_unless_docker_says_otherwise() {
        let call = call("a=1&b=0&c=no&d=&e&f=anything&g=False&h=none&i=True", None, "");
        let set: String = ('a'..='j').filter(|name| call.flag(&name.to_string())).collect();
        assert_eq!(set, "afi");
    }

    #[test]
    fn parameters_are_decoded() {
        let call = call("t=a%2Fb%3A1&t=c+d&size=5&bad=x", None, "");
        assert_eq!(call.params("t").collect::<Vec<_>>(), ["a/b:1", "c d"]);
        assert_eq!(call.number::<u32>("size").unwrap(), Some(5));
        assert_eq!(call.number::<u32>("none").unwrap(), None);
        assert!(call.number::<u32>("bad").unwrap_err().message.contains("bad"));
    }

    #[test]
    fn input_needs_a_body_or_an_upgraded_connection() {
        assert!(!call("", None, "").can_stream_input());
        assert!(call("", None, "x").can_stream_input());
        assert!(!call("", Some("application/json"), "{}").can_stream_input());
    }

    #[tokio::test]
    async fn bodies_must_be_json() {
        let read = |content_type, body| async move {
            let mut call = call("", content_type, body);
            call.json::<Option<u32>>().await
        };
        assert_eq!(read(Some("application/json; charset=utf-8"), "5").await.unwrap(), Some(5));
        assert_eq!(read(None, " ").await.unwrap(), None);
        assert!(read(None, "5").await.is_err());
        assert!(read(Some("text/plain"), "5").await.is_err());
        assert!(read(Some("application/json"), "5 6").await.is_err());
    }

    proptest! {
        #[test]
        fn any_query_is_parsed_without_a_panic(query in "\\PC{0,60}") {
            prop_assert!(parse_query(&query).len() <= query.matches('&').count() + 1);
        }
    }
}
