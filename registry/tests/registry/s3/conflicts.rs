//! Proxy in front of an S3 server that rejects conditional writes with status 409, as AWS does while another
//! request changes the same object.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::response::Response;
use reqwest::{Client, StatusCode};
use tokio::net::TcpListener;

const CONFLICT: &str = "<Error><Code>ConditionalRequestConflict</Code></Error>";

/// Running proxy.
pub struct ConflictProxy {
    pub address: SocketAddr,
    /// Number of conditional writes of such objects.
    pub writes: Arc<AtomicUsize>,
}

impl ConflictProxy {
    /// Starts the proxy for the server at `url`. It rejects the first two conditional writes of objects whose
    /// path contains `path`.
    pub async fn start(url: String, path: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let writes = Arc::new(AtomicUsize::new(0));
        let client = Client::builder().no_proxy().build().unwrap();
        let counter = writes.clone();
        let forward = move |request: Request| {
            let client = client.clone();
            let url = url.clone();
            let counter = counter.clone();
            async move {
                let (parts, body) = request.into_parts();
                let is_conditional = parts.headers.contains_key("if-none-match");
                if is_conditional
                    && parts.uri.path().contains(path)
                    && counter.fetch_add(1, Ordering::Relaxed) < 2
                {
                    let mut response = Response::new(Body::from(CONFLICT));
                    *response.status_mut() = StatusCode::CONFLICT;
                    return response;
                }
                // The header `Host` stays unchanged, because it is signed.
                let body = to_bytes(body, usize::MAX).await.unwrap();
                let request =
                    client.request(parts.method, format!("{url}{}", parts.uri)).headers(parts.headers);
                let received = request.body(body).send().await.unwrap();
                let status = received.status();
                let headers = received.headers().clone();
                let mut response = Response::new(Body::from(received.bytes().await.unwrap()));
                *response.status_mut() = status;
                *response.headers_mut() = headers;
                response
            }
        };
        let router = Router::new().fallback(forward);
        tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        ConflictProxy { address, writes }
    }
}
