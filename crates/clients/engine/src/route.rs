//! Finds the function for a path of the Docker Engine API. Names of images contain slashes, so paths are
//! split by hand.

use std::{future::ready, sync::Arc};

use axum::{body::Body, response::Response};
use futures::{FutureExt, future::BoxFuture};
use http::{
    HeaderName, HeaderValue, Method, Request, StatusCode,
    header::{CONTENT_LENGTH, SERVER},
};
use percent_encoding::percent_decode_str;

use crate::{
    buildkit,
    call::Call,
    containers,
    engine::Engine,
    error::ApiError,
    events, exec, images, networks,
    reply::{self, Reply},
    swarm, system,
    version::{ApiVersion, DOCKER_VERSION},
    volumes,
};

const API_VERSION_HEADER: HeaderName = HeaderName::from_static("api-version");

/// Answers a request. Errors become responses, too.
pub(crate) async fn handle(engine: Arc<Engine>, request: Request<Body>) -> Response {
    // Recording events costs the controllers time, so it starts only with the first request.
    engine.start_events();
    let method = request.method().clone();
    let uri = request.uri().clone();
    let (parts, body) = request.into_parts();
    let answer = match split_version(uri.path()) {
        Ok((version, path)) => {
            let call = Call::new(parts, version.unwrap_or(ApiVersion::MAX), path, body);
            dispatch(&engine, call).await
        }
        Err(error) => Err(error),
    };
    let mut response = answer.unwrap_or_else(|error| {
        tracing::debug!(%method, path = uri.path(), status = error.status.as_u16(), %error, "request failed");
        error.into_response()
    });
    let headers = response.headers_mut();
    // `docker stats` of version 20.10 reads the operating system from the header `Server`, and needs this
    // form.
    let server = format!("Docker/{DOCKER_VERSION} (linux)");
    for (name, value) in [(API_VERSION_HEADER, ApiVersion::MAX.to_string()), (SERVER, server)] {
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.insert(name, value);
        }
    }
    headers.insert("Ostype", HeaderValue::from_static("linux"));
    // Without this header, `docker` refuses its commands for checkpoints.
    headers.insert("Docker-Experimental", HeaderValue::from_static("true"));
    if method == Method::HEAD {
        // Clients expect a length, which hyper adds only to responses of other methods.
        headers.entry(CONTENT_LENGTH).or_insert(HeaderValue::from_static("0"));
        *response.body_mut() = Body::empty();
    }
    response
}

/// Splits a path such as `/v1.41/info` into version and decoded rest.
fn split_version(path: &str) -> Result<(Option<ApiVersion>, String), ApiError> {
    let path = percent_decode_str(path)
        .decode_utf8()
        .map_err(|_| ApiError::invalid("the path is not valid UTF-8"))?;
    let path = path.strip_prefix('/').unwrap_or(&path);
    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    let Some(version) = first.strip_prefix('v').and_then(|text| text.parse::<ApiVersion>().ok()) else {
        return Ok((None, path.to_owned()));
    };
    if version < ApiVersion::MIN {
        return Err(ApiError::invalid(format!(
            "client version {version} is too old. Minimum supported API version is {}, please upgrade your client \
             to a newer version",
            ApiVersion::MIN
        )));
    }
    if version > ApiVersion::MAX {
        return Err(ApiError::invalid(format!(
            "client version {version} is too new. Maximum supported API version is {}",
            ApiVersion::MAX
        )));
    }
    Ok((Some(version), rest.to_owned()))
}

/// Calls the handler for a path. Each handler's future is boxed, because agents run with small stacks.
/// Unboxed, the largest of these futures would be part of the future of this function and of all its callers.
fn dispatch(engine: &Arc<Engine>, call: Call) -> BoxFuture<'_, Reply> {
    if call.method == Method::OPTIONS {
        return ready(Ok(reply::empty(StatusCode::OK))).boxed();
    }
    let area = call.path.split('/').next().unwrap_or_default().to_owned();
    match area.as_str() {
        "containers" | "commit" => containers::route(engine, call).boxed(),
        "exec" => exec::route(engine, call).boxed(),
        "images" | "build" | "distribution" => images::route(engine, call).boxed(),
        "grpc" | "session" => buildkit::route(engine, call).boxed(),
        "networks" => networks::route(engine, call).boxed(),
        "volumes" => volumes::route(engine, call).boxed(),
        "events" => events::route(engine, call).boxed(),
        "swarm" | "services" | "tasks" | "nodes" | "secrets" | "configs" => {
            swarm::route(engine, call).boxed()
        }
        _ => system::route(engine, call).boxed(),
    }
}

/// Returns the error for an unknown path or method. Docker answers both with 404.
pub(crate) fn not_found() -> ApiError {
    ApiError::not_found("page not found")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{channel::local_channel, engine::Scope};
    use proptest::prelude::*;

    #[tokio::test]
    async fn a_request_needs_little_space_on_the_stack() {
        let services = tower::service_fn(|_: Request<tonic::body::Body>| {
            ready(Ok(tonic::Status::unimplemented("").into_http()))
        });
        let engine = Engine::new(local_channel(services), Scope::Cluster, "/run/docker.sock");
        let answer = handle(engine, Request::new(Body::empty()));
        // Without optimization, the stack holds several copies.
        assert!(size_of_val(&answer) < 8 << 10, "{} bytes", size_of_val(&answer));
    }

    #[test]
    fn paths_may_start_with_a_version() {
        let split = |path: &str| split_version(path).unwrap();
        assert_eq!(split("/v1.41/containers/json"), (Some(ApiVersion(41)), "containers/json".to_owned()));
        assert_eq!(split("/_ping"), (None, "_ping".to_owned()));
        assert_eq!(split("/images/host%3A5000%2Fa%2Fb/json"), (None, "images/host:5000/a/b/json".to_owned()));
        assert_eq!(split("/version"), (None, "version".to_owned()));
        for (path, limit) in [("/v1.23/info", "1.24"), ("/v1.52/info", "1.51")] {
            let error = split_version(path).unwrap_err();
            assert!(error.status == StatusCode::BAD_REQUEST && error.message.contains(limit), "{error}");
        }
    }

    proptest! {
        #[test]
        fn any_path_is_split_without_a_panic(path in "/?[v1.%/a-f\\PC]{0,40}") {
            let _ = split_version(&path);
        }
    }
}
