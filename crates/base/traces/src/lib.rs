//! Sends spans to a collector of OpenTelemetry, by OTLP over HTTP.
//!
//! * `span`: spans, and the header `traceparent` that links them across programs
//! * `exporter`: the standard environment variables, and the request; `otlp`: its messages

mod exporter;
mod otlp;
mod span;

pub use exporter::Exporter;
pub use span::{HEADER, Span, SpanContext, SpanKind};
