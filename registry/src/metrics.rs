//! Metrics in the format of Prometheus. They contain no names of repositories or accounts, so everyone may
//! read them.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::Method;
use http_body::{Body as HttpBody, Frame, SizeHint};
use prometheus::core::Collector;
use prometheus::{
    HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, Opts, Registry, TextEncoder,
};

use crate::server::RunningRequest;

/// Upper limits of the histogram of durations, in seconds. Uploads of large layers take minutes.
const DURATION_BUCKETS: [f64; 12] = [0.001, 0.005, 0.02, 0.1, 0.5, 1.0, 2.0, 5.0, 15.0, 60.0, 300.0, 1200.0];

/// Metrics of a registry.
pub(crate) struct Metrics {
    registry: Registry,
    requests: IntCounterVec,
    durations: HistogramVec,
    received_bytes: IntCounter,
    sent_bytes: IntCounter,
    pub(crate) storage_errors: IntCounter,
    pub(crate) connections: IntGauge,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        const VALID: &str = "names and labels of metrics are valid and unique";
        let counter = |name: &str, help: &str| IntCounter::new(name, help).expect(VALID);
        let requests = Opts::new("wharf_registry_requests_total", "Requests by resource, method and status");
        let durations = HistogramOpts::new(
            "wharf_registry_request_duration_seconds",
            "Time from the headers of a request to the end of its response",
        );
        let metrics = Metrics {
            registry: Registry::new(),
            requests: IntCounterVec::new(requests, &["resource", "method", "status"]).expect(VALID),
            durations: HistogramVec::new(
                durations.buckets(DURATION_BUCKETS.to_vec()),
                &["resource", "method"],
            )
            .expect(VALID),
            received_bytes: counter("wharf_registry_received_bytes_total", "Bytes in bodies of requests"),
            sent_bytes: counter("wharf_registry_sent_bytes_total", "Bytes in bodies of responses"),
            storage_errors: counter(
                "wharf_registry_storage_errors_total",
                "Requests that failed because of the store",
            ),
            connections: IntGauge::new("wharf_registry_connections", "Open connections").expect(VALID),
        };
        let collectors: [Box<dyn Collector>; 6] = [
            Box::new(metrics.requests.clone()),
            Box::new(metrics.durations.clone()),
            Box::new(metrics.received_bytes.clone()),
            Box::new(metrics.sent_bytes.clone()),
            Box::new(metrics.storage_errors.clone()),
            Box::new(metrics.connections.clone()),
        ];
        for collector in collectors {
            metrics.registry.register(collector).expect(VALID);
        }
        metrics
    }

    /// Returns all metrics as text.
    pub(crate) fn encode(&self) -> Result<String, prometheus::Error> {
        TextEncoder::new().encode_to_string(&self.registry.gather())
    }

    /// Returns the body of a request, which counts the received bytes.
    pub(crate) fn count_received<B>(&self, body: B) -> Body
    where
        B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<axum::BoxError>,
    {
        Body::new(CountedBody { body, bytes: self.received_bytes.clone(), _guard: () })
    }
}

/// Measurement of a request, which ends when this is dropped.
pub(crate) struct Measurement {
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) started: Instant,
    pub(crate) resource: &'static str,
    pub(crate) method: Method,
    /// Marks the request's connection as busy.
    pub(crate) _running: RunningRequest,
}

impl Measurement {
    /// Counts a response. The measurement ends when its body was sent.
    pub(crate) fn count_response(self, response: Response) -> Response {
        let status = response.status();
        let labels = [self.resource, method_label(&self.method), status.as_str()];
        self.metrics.requests.with_label_values(&labels).inc();
        let bytes = self.metrics.sent_bytes.clone();
        response.map(|body| Body::new(CountedBody { body, bytes, _guard: self }))
    }
}

impl Drop for Measurement {
    fn drop(&mut self) {
        let labels = [self.resource, method_label(&self.method)];
        let duration = self.started.elapsed().as_secs_f64();
        self.metrics.durations.with_label_values(&labels).observe(duration);
    }
}

/// Returns the label for a method. Unknown methods share one label, because clients can send any word as a
/// method, and each label uses memory.
fn method_label(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::POST => "POST",
        Method::PUT => "PUT",
        Method::PATCH => "PATCH",
        Method::DELETE => "DELETE",
        _ => "other",
    }
}

/// Body that counts its bytes. The body of a response owns the request's `Measurement` as `_guard`, so that
/// the measurement ends when the body is dropped.
struct CountedBody<B, G> {
    body: B,
    bytes: IntCounter,
    _guard: G,
}

impl<B, G> HttpBody for CountedBody<B, G>
where
    B: HttpBody<Data = Bytes> + Unpin,
    G: Unpin,
{
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            self.bytes.inc_by(data.len() as u64);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
