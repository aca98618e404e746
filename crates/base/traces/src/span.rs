//! Spans, and their context in the form of W3C Trace Context.

use std::{fmt, time::SystemTime};

use ring::rand::{SecureRandom, SystemRandom};

/// Header with the context of the caller's span.
pub const HEADER: &str = "traceparent";

/// Ids of a span and of its trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanContext {
    pub(crate) trace: [u8; 16],
    pub(crate) span: [u8; 8],
    /// False if the first program of the trace has decided not to record it.
    pub is_sampled: bool,
}

impl SpanContext {
    /// Parses the value of [`HEADER`]: `VERSION-TRACE_ID-SPAN_ID-FLAGS` in hexadecimal digits. Returns `None`
    /// if it is invalid; the caller then begins a new trace.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.trim().split('-');
        let [version] = decode(parts.next()?)?;
        let trace = decode(parts.next()?)?;
        let span = decode(parts.next()?)?;
        let [flags] = decode(parts.next()?)?;
        // Version 0xff is invalid. Version 0 has exactly four fields, and later versions may add more.
        let is_version_valid = version != 0xff && (version > 0 || parts.next().is_none());
        // Ids of all zeros are invalid.
        if !is_version_valid || trace == [0; 16] || span == [0; 8] {
            return None;
        }
        Some(SpanContext { trace, span, is_sampled: flags & 1 == 1 })
    }
}

/// Decodes exactly `N` bytes from hexadecimal digits. The standard allows only lower case.
fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    if text.bytes().any(|digit| digit.is_ascii_uppercase()) {
        return None;
    }
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    Some(bytes)
}

fn generate_id<const N: usize>() -> [u8; N] {
    let mut id = [1; N];
    // If this fails, the id stays all ones, which is valid but not unique. Traces are then mixed up, but that
    // must not stop the work that they describe.
    let _ = SystemRandom::new().fill(&mut id);
    id
}

impl fmt::Display for SpanContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "00-{}-{}-{:02x}",
            hex::encode(self.trace),
            hex::encode(self.span),
            u8::from(self.is_sampled)
        )
    }
}

/// Role of a span. The numbers are defined by OTLP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    /// Work within a program.
    Internal = 1,
    /// Handling of a request.
    Server = 2,
    /// Request to another program.
    Client = 3,
}

/// Step of a trace.
#[derive(Clone, Debug)]
pub struct Span {
    /// Its ids.
    pub context: SpanContext,
    /// Id of the span that it is a part of.
    pub parent: Option<[u8; 8]>,
    /// Short name of the step.
    pub name: String,
    /// Its role.
    pub kind: SpanKind,
    /// Time of its start.
    pub start: SystemTime,
    /// Time of its end.
    pub end: SystemTime,
    /// Details by their keys.
    pub attributes: Vec<(&'static str, String)>,
    /// Reason why the step has failed.
    pub error: Option<String>,
}

impl Span {
    /// Begins a span. Without a parent, it begins a trace.
    pub fn begin(name: impl Into<String>, parent: Option<SpanContext>, start: SystemTime) -> Self {
        let context = SpanContext {
            trace: parent.map_or_else(generate_id, |parent| parent.trace),
            span: generate_id(),
            is_sampled: parent.is_none_or(|parent| parent.is_sampled),
        };
        let parent = parent.map(|parent| parent.span);
        let kind = SpanKind::Internal;
        Span {
            context,
            parent,
            name: name.into(),
            kind,
            start,
            end: start,
            attributes: Vec::new(),
            error: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_contexts_continue_a_trace() {
        let valid = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        assert_eq!(SpanContext::parse(valid).unwrap().to_string(), valid);
        assert!(!SpanContext::parse(&valid.replace("b7-01", "b7-02")).unwrap().is_sampled);
        assert!(SpanContext::parse(&format!("01{}-more", &valid[2..])).is_some());
        for invalid in [
            valid.to_uppercase(),
            format!("{valid}-more"),
            format!("ff{}", &valid[2..]),
            valid.replace("00f067aa0ba902b7", "0000000000000000"),
            valid.replace('4', "é"),
            valid[..40].to_owned(),
            String::new(),
        ] {
            assert_eq!(SpanContext::parse(&invalid), None, "{invalid}");
        }
    }
}
