//! The part of OTLP's messages that spans with text attributes need. The numbers of the fields are from
//! `opentelemetry.proto.trace.v1`.

use std::time::{SystemTime, UNIX_EPOCH};

use prost::Message;

/// Code of a span that has failed.
const STATUS_ERROR: i32 = 2;

#[derive(Message)]
struct ExportRequest {
    #[prost(message, optional, tag = "1")]
    resource_spans: Option<ResourceSpans>,
}

#[derive(Message)]
struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, optional, tag = "2")]
    scope_spans: Option<ScopeSpans>,
}

#[derive(Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Message)]
struct ScopeSpans {
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

#[derive(Message)]
struct Span {
    #[prost(bytes = "vec", tag = "1")]
    trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(int32, tag = "6")]
    kind: i32,
    #[prost(fixed64, tag = "7")]
    start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    status: Option<Status>,
}

#[derive(Message)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
    #[prost(int32, tag = "3")]
    code: i32,
}

#[derive(Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AnyValue>,
}

#[derive(Message)]
struct AnyValue {
    #[prost(string, optional, tag = "1")]
    string_value: Option<String>,
}

/// Encodes the request with these spans. `resource` describes the program.
pub(crate) fn encode_request(resource: &[(String, String)], spans: &[crate::Span]) -> Vec<u8> {
    let resource_spans = ResourceSpans {
        resource: Some(Resource { attributes: convert_attributes(resource) }),
        scope_spans: Some(ScopeSpans { spans: spans.iter().map(convert_span).collect() }),
    };
    ExportRequest { resource_spans: Some(resource_spans) }.encode_to_vec()
}

fn convert_span(span: &crate::Span) -> Span {
    let to_nanos = |time: SystemTime| {
        u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()).unwrap_or(u64::MAX)
    };
    Span {
        trace_id: span.context.trace.to_vec(),
        span_id: span.context.span.to_vec(),
        parent_span_id: span.parent.map(Vec::from).unwrap_or_default(),
        name: span.name.clone(),
        kind: span.kind as i32,
        start_time_unix_nano: to_nanos(span.start),
        end_time_unix_nano: to_nanos(span.end.max(span.start)),
        attributes: convert_attributes(&span.attributes),
        status: span.error.clone().map(|message| Status { message, code: STATUS_ERROR }),
    }
}

fn convert_attributes(attributes: &[(impl AsRef<str>, String)]) -> Vec<KeyValue> {
    let convert = |key: &str, value: &str| KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { string_value: Some(value.to_owned()) }),
    };
    attributes.iter().map(|(key, value)| convert(key.as_ref(), value)).collect()
}
