//! Forwards an HTTP request of the browser to a controller. Each request gets its own gRPC stream, which
//! carries the bytes of an HTTP/1 connection.

use http::{Request, Response, StatusCode};
use hyper::{body::Incoming, client::conn::http1, upgrade};
use hyper_util::rt::TokioIo;
use tokio::io::{DuplexStream, copy_bidirectional};
use tokio_util::sync::CancellationToken;
use tonic::{Status, body::Body};
use wharf_proto::v1::console_api_client::ConsoleApiClient;

use crate::{
    client::Client,
    failure::{Failure, Result},
    tunnel::create_tunnel,
};

/// Opens a connection to the console of a controller. `call_service` repeats `call` at other controllers if
/// it fails temporarily.
pub(super) async fn open(client: &Client) -> Result<DuplexStream> {
    let attempts = std::cell::Cell::new(0);
    let call = async |channel| {
        let (tunnel, requests) = create_tunnel();
        let mut request = tonic::Request::new(requests);
        // A controller without a leader has only stale data. So the first round of attempts, one for each
        // address, demands a leader. Later attempts accept any controller.
        let attempt = attempts.get();
        attempts.set(attempt + 1);
        if attempt < client.addresses().len() {
            request.metadata_mut().insert(
                wharf_proto::NEEDS_LEADER_HEADER,
                tonic::metadata::MetadataValue::from_static("true"),
            );
        }
        let response = ConsoleApiClient::new(channel).tunnel(request).await?;
        Ok::<_, Status>(response.map(|responses| tunnel.connect(responses)))
    };
    client.call_service(call).await
}

/// Returns the controller's response. If that opens a WebSocket, its bytes are copied in the background
/// until `logout`.
pub(super) async fn forward(
    client: &Client,
    mut request: Request<Incoming>,
    logout: CancellationToken,
) -> Result<Response<Body>> {
    let lost = |error| {
        Failure::unreachable(format!("lost the connection to the controller: {error}; load the page again"))
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(open(client).await?)).await.map_err(lost)?;
    tokio::spawn(connection.with_upgrades());
    let browser = upgrade::on(&mut request);
    let mut response = sender.send_request(request).await.map_err(lost)?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let controller = upgrade::on(&mut response);
        tokio::spawn(logout.run_until_cancelled_owned(async move {
            if let Ok((browser, controller)) = tokio::try_join!(browser, controller) {
                // The page notices a broken connection, and reconnects.
                let _ = copy_bidirectional(&mut TokioIo::new(browser), &mut TokioIo::new(controller)).await;
            }
        }));
    }
    Ok(response.map(Body::new))
}
