//! Tracing span of this command. Each write carries the span's context, so that the controllers continue the
//! trace.

use std::{sync::OnceLock, time::SystemTime};

use wharf_traces::{Exporter, HEADER, Span, SpanContext, SpanKind};

use crate::failure::Result;

/// Context of the span, if the command is part of a trace.
static CONTEXT: OnceLock<SpanContext> = OnceLock::new();

/// Span of the running command, and its collector.
pub struct CommandTrace {
    span: Span,
    /// The error is the reason why the variables are unusable.
    exporter: anyhow::Result<Exporter>,
}

impl CommandTrace {
    /// Begins the span if the environment names a collector. CI systems name their own span in `TRACEPARENT`.
    pub fn begin(command: &str) -> Option<Self> {
        let parent = std::env::var("TRACEPARENT").ok().and_then(|text| SpanContext::parse(&text));
        let trace = Exporter::from_environment("wharf").transpose().map(|exporter| {
            let span = Span {
                kind: SpanKind::Client,
                ..Span::begin(format!("wharf {command}"), parent, SystemTime::now())
            };
            CommandTrace { span, exporter }
        });
        let own = trace.as_ref().filter(|trace| trace.exporter.is_ok()).map(|trace| trace.span.context);
        // Without a span of its own, the command passes the parent's context on.
        if let Some(context) = own.or(parent) {
            CONTEXT.get_or_init(|| context);
        }
        trace
    }

    /// Ends the span and sends it.
    pub async fn finish(self, result: &Result<()>) {
        let error = result
            .as_ref()
            .err()
            .filter(|failure| failure.exit_code != 0)
            .map(|failure| format!("exit code {}", failure.exit_code));
        let span = Span { end: SystemTime::now(), error, ..self.span };
        let sent = match self.exporter {
            Ok(exporter) if span.context.is_sampled => exporter.export(&[span]).await,
            exporter => exporter.map(drop),
        };
        // The variables may be meant for other programs, so they must not make the command fail.
        if let Err(reason) = sent {
            eprintln!("warning: {reason:#}");
        }
    }
}

/// Names the span of this command in the headers of a request.
pub fn add_header(headers: &mut tonic::metadata::MetadataMap) {
    if let Some(value) = CONTEXT.get().and_then(|context| context.to_string().parse().ok()) {
        headers.insert(HEADER, value);
    }
}
