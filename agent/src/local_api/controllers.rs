//! Forwards calls of the node's Docker socket to the `NodeApi` of a controller. Its methods have the same
//! names and messages as the methods of `ControlApi`, which the socket uses, so calls are forwarded without
//! decoding them.

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::HeaderMap;
use http::header::{CONTENT_TYPE, HeaderValue, TE};
use http_body_util::{BodyExt, Full};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::body::Body;
use tonic::codegen::Bytes;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::{Service, ServiceExt};
use wharf_identity::{Connected, Dialer, explain};
use wharf_proto::v1::{CheckStartRequest, node_api_client::NodeApiClient};

/// Longest time until a controller has answered a read. The election of a leader takes less.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time until a controller has answered a write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Factor by which these timeouts shrink after a call has timed out, so that users do not wait long again
/// while the controllers are unreachable.
const UNREACHABLE_DIVISOR: u32 = 5;
/// Delay before a call is repeated, possibly at another controller.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Connection to any controller.
pub(super) struct Controllers {
    dialer: Dialer,
    connected: Mutex<Option<Connected>>,
    /// Set while no controller responds.
    is_unreachable: AtomicBool,
}

impl Controllers {
    pub(super) fn new(dialer: Dialer) -> Self {
        Controllers { dialer, connected: Mutex::default(), is_unreachable: AtomicBool::new(false) }
    }

    /// Reads objects.
    ///
    /// # Errors
    /// If no controller answers in time. Other errors are in the response.
    pub(super) async fn read(&self, body: Bytes) -> Result<http::Response<Body>, Status> {
        self.call("Get", body, READ_TIMEOUT).await
    }

    /// Calls a method that writes. Requests have an id, so that a repeated one is executed once.
    ///
    /// # Errors
    /// If no controller answers in time. Other errors are in the response.
    pub(super) async fn write(&self, method: &str, body: Bytes) -> Result<http::Response<Body>, Status> {
        self.call(method, body, WRITE_TIMEOUT).await
    }

    /// Asks whether the container of a task may start. Without an answer, it may.
    ///
    /// # Errors
    /// If a controller says that the start would damage data.
    pub(super) async fn check_start(&self, task: String) -> Result<(), Status> {
        // The engine has just read the container, so this is up to date.
        if self.is_unreachable.load(Ordering::Relaxed) {
            return Ok(());
        }
        let ask =
            async { NodeApiClient::new(self.connect().await?).check_start(CheckStartRequest { task }).await };
        match timeout(READ_TIMEOUT, ask).await {
            Ok(Err(refusal)) if refusal.code() == Code::FailedPrecondition => Err(refusal),
            _ => Ok(()),
        }
    }

    /// Calls a method that returns a single message, and repeats the call if a controller fails.
    async fn call(&self, method: &str, body: Bytes, limit: Duration) -> Result<http::Response<Body>, Status> {
        let is_unreachable = self.is_unreachable.load(Ordering::Relaxed);
        let deadline = Instant::now() + if is_unreachable { limit / UNREACHABLE_DIVISOR } else { limit };
        let mut last_error = Status::unavailable("no controller responds");
        loop {
            let attempt = async {
                let response = self.send(method, body.clone()).await?;
                receive_all(response).await
            };
            match timeout_at(deadline, attempt).await {
                Ok(Ok(response)) => {
                    self.is_unreachable.store(false, Ordering::Relaxed);
                    return Ok(response);
                }
                Ok(Err(error)) => last_error = error,
                // The deadline has passed. The error of an earlier attempt says more than a timeout.
                Err(_) => {}
            }
            self.disconnect();
            if Instant::now() + RETRY_DELAY >= deadline {
                self.is_unreachable.store(true, Ordering::Relaxed);
                return Err(last_error);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Watches objects. The stream ends with an error if the controller fails, and the caller watches again.
    pub(super) async fn watch(&self, body: Bytes) -> Result<http::Response<Body>, Status> {
        let open = async {
            let response = self.send("Watch", body).await?;
            check_available(response.headers())?;
            Ok::<_, Status>(response)
        };
        match open.await {
            Ok(response) => {
                self.is_unreachable.store(false, Ordering::Relaxed);
                Ok(response)
            }
            Err(error) => {
                self.disconnect();
                Err(error)
            }
        }
    }

    async fn send(&self, method: &str, body: Bytes) -> Result<http::Response<Body>, Status> {
        let mut channel = self.connect().await?;
        let channel = channel.ready().await.map_err(|error| unreachable_controller(&error))?;
        channel.call(new_request(method, body)?).await.map_err(|error| unreachable_controller(&error))
    }

    async fn connect(&self) -> Result<Channel, Status> {
        let mut connected = self.connected.lock().await;
        if let Some(connected) = &*connected {
            return Ok(connected.channel.clone());
        }
        let new = self.dialer.connect().await.map_err(|error| unreachable_controller(&error))?;
        Ok(connected.insert(new).channel.clone())
    }

    /// Drops the connection, and moves its controller to the end of the list, so that the next call tries
    /// another controller first.
    fn disconnect(&self) {
        // This does not wait for the lock. A call that holds it is already connecting, which takes seconds
        // for each controller that drops packets.
        let Ok(mut connection) = self.connected.try_lock() else { return };
        let previous = connection.take();
        drop(connection);
        if let Some(connected) = previous {
            self.dialer.demote(&connected.address);
        }
    }
}

fn new_request(method: &str, body: Bytes) -> Result<http::Request<Body>, Status> {
    let request = http::Request::post(format!("/wharf.v1.NodeApi/{method}"))
        .version(http::Version::HTTP_2)
        .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
        .header(TE, HeaderValue::from_static("trailers"));
    request.body(Body::new(Full::new(body))).map_err(|error| Status::internal(error.to_string()))
}

/// Receives a complete response, so that the call can be repeated if the connection breaks meanwhile. Returns
/// an error if another controller, or the same one later, may be able to answer.
async fn receive_all(response: http::Response<Body>) -> Result<http::Response<Body>, Status> {
    let (parts, body) = response.into_parts();
    let body = body.collect().await.map_err(|error| unreachable_controller(&error))?;
    // The gRPC status is in the trailers, or in the headers if the response has no message.
    check_available(body.trailers().unwrap_or(&parts.headers))?;
    Ok(http::Response::from_parts(parts, Body::new(body)))
}

/// Returns the error in a response if another controller may be able to answer.
fn check_available(headers: &HeaderMap) -> Result<(), Status> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() == Code::Unavailable => Err(status),
        _ => Ok(()),
    }
}

fn unreachable_controller(error: &(dyn Error + 'static)) -> Status {
    let reason = explain(error).unwrap_or_else(|| error.to_string());
    Status::unavailable(format!("cannot reach a controller of the cluster: {reason}"))
}
