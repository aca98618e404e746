//! Answers clients that cannot use Docker's API at an endpoint, for example because they have no permission.
//! Controllers and agents then call this module instead of the API. Clients such as `docker` print the
//! message.

use std::{convert::Infallible, time::Duration};

use http::{Request, StatusCode};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::error::ApiError;

/// Time after which a refused client is disconnected, if it does not disconnect by itself.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Answers the requests of a connection with an error.
pub async fn refuse_connection<S>(stream: S, status: StatusCode, message: &str)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = service_fn(|_: Request<Incoming>| {
        let response = ApiError::new(status, message).into_response();
        async move { Ok::<_, Infallible>(response) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(TIMEOUT)
        .serve_connection(TokioIo::new(stream), service);
    match tokio::time::timeout(TIMEOUT, connection).await {
        // The client has disconnected, or the time is over.
        Ok(Ok(())) | Err(_) => {}
        Ok(Err(error)) => tracing::debug!(%error, "connection ended"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn clients_receive_the_message() {
        let (mut client, server) = tokio::io::duplex(4096);
        let refused =
            tokio::spawn(
                async move { refuse_connection(server, StatusCode::FORBIDDEN, "no certificate").await },
            );
        client.write_all(b"GET /_ping HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert!(
            answer.starts_with("HTTP/1.1 403") && answer.ends_with(r#"{"message":"no certificate"}"#),
            "{answer}"
        );
        refused.await.unwrap();
    }
}
