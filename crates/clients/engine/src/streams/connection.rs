//! Takes over the connection of a client for the input and output of a program, as in `docker attach`.
//! Without a request to upgrade the connection, the bodies of the request and of the response are used.

use std::io;

use axum::{body::Body, response::Response};
use futures::TryStreamExt;
use http::{
    HeaderValue, StatusCode,
    header::{CONNECTION, UPGRADE},
};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::{ReaderStream, StreamReader};

use crate::{call::Call, reply, version::ApiVersion};

/// Bytes of output that wait for a client without an upgraded connection.
const BODY_BUFFER: usize = 64 << 10;
const RAW: &str = "application/vnd.docker.raw-stream";
const MULTIPLEXED: &str = "application/vnd.docker.multiplexed-stream";

/// Input from a client.
pub(crate) type ClientInput = Box<dyn AsyncRead + Send + Unpin>;
/// Output to a client.
pub(crate) type ClientOutput = Box<dyn AsyncWrite + Send + Unpin>;

/// Connection that becomes a stream when the response has been sent.
pub(crate) enum Connection {
    /// The client has asked for an upgrade, and the raw connection is used.
    Upgrade(OnUpgrade),
    /// The input is the body of the request, and the output is the body of the response.
    Bodies(ClientInput, ClientOutput),
}

/// Returns the content type of a stream. In a `multiplexed` stream, a header before each chunk says whether
/// it is standard output or standard error. Clients before API version 1.42 know only the type `RAW`, and get
/// it for both forms.
pub(crate) fn media_type(multiplexed: bool, version: ApiVersion) -> &'static str {
    if multiplexed && version >= ApiVersion(42) { MULTIPLEXED } else { RAW }
}

/// Returns the response that starts a stream, and the connection for it.
pub(crate) fn accept(call: &mut Call, multiplexed: bool) -> (Response, Connection) {
    let protocol = call.headers.get(UPGRADE).cloned();
    if let (Some(upgrade), Some(protocol)) = (call.upgrade.take(), protocol) {
        let mut response = reply::empty(StatusCode::SWITCHING_PROTOCOLS);
        reply::set_content_type(&mut response, media_type(multiplexed, call.version));
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        response.headers_mut().insert(UPGRADE, protocol);
        return (response, Connection::Upgrade(upgrade));
    }
    let input = call.take_body().into_data_stream().map_err(io::Error::other);
    // This pipe feeds the body of the response. Dropping the writer ends the body, and writes fail once the
    // client has disconnected.
    let (writer, reader) = tokio::io::duplex(BODY_BUFFER);
    let mut response = Response::new(Body::from_stream(ReaderStream::with_capacity(reader, BODY_BUFFER)));
    // As in Docker, a response without an upgrade has the type `RAW` even if it is multiplexed.
    reply::set_content_type(&mut response, RAW);
    (response, Connection::Bodies(Box::new(StreamReader::new(input)), Box::new(writer)))
}

impl Connection {
    /// Waits until the response has been sent, and returns both directions.
    ///
    /// # Errors
    /// If the client has disconnected.
    pub(crate) async fn open(self) -> io::Result<(ClientInput, ClientOutput)> {
        match self {
            Connection::Upgrade(upgrade) => {
                let upgraded = upgrade.await.map_err(io::Error::other)?;
                let (input, output) = tokio::io::split(TokioIo::new(upgraded));
                Ok((Box::new(input), Box::new(output)))
            }
            Connection::Bodies(input, output) => Ok((input, output)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Request, header::CONTENT_TYPE};
    use http_body_util::BodyExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn without_an_upgrade_the_stream_is_in_the_bodies() {
        let (parts, body) = Request::post("/x").body(Body::from("in")).unwrap().into_parts();
        let mut call = Call::new(parts, ApiVersion::MAX, "x".to_owned(), body);
        let (response, connection) = accept(&mut call, true);
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(response.headers()[CONTENT_TYPE], RAW);
        let (mut input, mut output) = connection.open().await.unwrap();
        let mut read = String::new();
        input.read_to_string(&mut read).await.unwrap();
        output.write_all(b"out").await.unwrap();
        output.shutdown().await.unwrap();
        drop(output);
        assert_eq!(
            (read.as_str(), response.into_body().collect().await.unwrap().to_bytes().as_ref()),
            ("in", &b"out"[..])
        );
    }

    #[test]
    fn the_type_depends_on_the_terminal_and_the_version() {
        assert_eq!(media_type(true, ApiVersion(42)), MULTIPLEXED);
        assert_eq!(media_type(true, ApiVersion(41)), RAW);
        assert_eq!(media_type(false, ApiVersion::MAX), RAW);
    }
}
