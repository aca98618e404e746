//! A registry that names the digests of its images, but delivers none, as Docker Hub does at its rate limit.

use super::server::{SHOP, Server};
use axum::{
    Router,
    extract::Request,
    http::{Method, StatusCode},
    response::{IntoResponse, Response},
};
use tokio::net::TcpListener;
use wharf_tests::Engine;

/// Docker and the agent need no TLS for an address of their own machine.
const ADDRESS: &str = "127.0.0.1:5100";

/// Accepts pushes without storing them, confirms each digest, and refuses all downloads.
async fn respond(request: Request) -> Response {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let size = axum::body::to_bytes(request.into_body(), usize::MAX).await.map_or(0, |body| body.len());
    let named = path.rsplit('/').next().filter(|last| last.starts_with("sha256:"));
    let digest = named.map_or_else(|| format!("sha256:{}", "a".repeat(64)), str::to_owned);
    let headers = [
        ("docker-content-digest", digest),
        ("docker-upload-uuid", "upload".to_owned()),
        ("location", "/v2/ledger/blobs/uploads/upload".to_owned()),
        ("range", format!("0-{}", size.saturating_sub(1))),
    ];
    match method {
        Method::GET if path != "/v2/" => {
            (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "21600")]).into_response()
        }
        Method::POST | Method::PATCH => (StatusCode::ACCEPTED, headers).into_response(),
        Method::PUT => (StatusCode::CREATED, headers).into_response(),
        _ => (headers, "{}").into_response(),
    }
}

#[test]
fn dockers_copy_replaces_an_image_that_a_rate_limit_withholds() {
    let server = Server::start(Engine::Debian13);
    let (ready, ready_signal) = std::sync::mpsc::channel();
    let _registry = server.cluster.agent_host(0).spawn(async move {
        let listener = TcpListener::bind(ADDRESS).await.expect("the port is free");
        ready.send(()).expect("the test waits for the registry");
        axum::serve(listener, Router::new().fallback(respond)).await.expect("the registry serves requests");
    });
    ready_signal.recv().expect("the registry starts");
    // The push gives Docker's image a digest in that registry.
    let image = format!("{ADDRESS}/ledger:1");
    server.dockerds[0].run_line(&format!("tag ledger:1 {image}"));
    server.dockerds[0].run_line(&format!("push {image}"));
    let writer = server.start_shop(&SHOP.replace("ledger:1", &image));

    let expected = ["has a rate limit", "planning again with Docker's copy", "is pushed as", "shop: adopted"];
    let printed = server.expect("adopt --yes", 0, &expected);
    server.expect_shop_on_wharf(&writer);
    server.check_files_change_nothing(&printed, 1);
}
