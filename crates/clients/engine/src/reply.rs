//! Creates HTTP responses in the forms that clients of the Docker Engine API expect.

use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::{HeaderValue, StatusCode, header::CONTENT_TYPE};
use serde::Serialize;

use crate::error::ApiError;

/// Response, or an error.
pub(crate) type Reply = Result<Response, ApiError>;

/// Returns a response with a status and no body.
pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

/// Returns a response with a JSON body.
pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Reply {
    let body = serde_json::to_vec(value).map_err(|error| encoding_failed(&error))?;
    Ok(with_json(status, body))
}

/// Returns a response whose body is a JSON list with a value for each object. A value is freed before the
/// next one is created, which saves time in long lists.
pub(crate) fn json_list<T, V: Serialize>(objects: &[T], convert: impl Fn(&T) -> V) -> Reply {
    let mut body = vec![b'['];
    for object in objects {
        // Every value except the first needs a comma.
        if body.len() > 1 {
            body.push(b',');
        }
        serde_json::to_writer(&mut body, &convert(object)).map_err(|error| encoding_failed(&error))?;
    }
    body.push(b']');
    Ok(with_json(StatusCode::OK, body))
}

fn encoding_failed(error: &serde_json::Error) -> ApiError {
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, format!("cannot encode the response: {error}"))
}

fn with_json(status: StatusCode, body: Vec<u8>) -> Response {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    set_content_type(&mut response, "application/json");
    response
}

/// Returns a response whose body is a sequence of JSON objects, which are sent as they arrive. The headers
/// are sent at once. Clients require a chunked body, so its length must stay unknown.
pub(crate) fn json_stream(objects: impl Stream<Item = serde_json::Value> + Send + 'static) -> Response {
    let lines = objects.map(|object| Ok::<_, std::convert::Infallible>(Bytes::from(format!("{object}\r\n"))));
    let mut response = Response::new(Body::from_stream(lines));
    set_content_type(&mut response, "application/json");
    response
}

/// Sets the type of the content.
pub(crate) fn set_content_type(response: &mut Response, media_type: &'static str) {
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lists_of_any_length_are_valid_json() {
        for length in 0..4 {
            let objects: Vec<usize> = (0..length).collect();
            let response = json_list(&objects, |object| object * 2).unwrap();
            let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
            let values: Vec<usize> = serde_json::from_slice(&body).unwrap();
            assert_eq!(values, (0..length).map(|object| object * 2).collect::<Vec<_>>());
        }
    }
}
