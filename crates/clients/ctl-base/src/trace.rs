//! OpenTelemetry span of this command. Each write request carries the span's context, so that the controllers
//! continue the trace.

use std::{sync::OnceLock, time::SystemTime};

use wharf_traces::{Exporter, HEADER, Span, SpanContext, SpanKind};

use crate::failure::Result;

/// Context of the span, if the command is part of a trace.
static CONTEXT: OnceLock<SpanContext> = OnceLock::new();

/// Span of the running command, and its collector.
pub struct CommandTrace {
    span: Span,
    /// Sends the span to the collector. It is an error if the environment variables that configure it are
    /// invalid; `finish` reports that.
    exporter: anyhow::Result<Exporter>,
}

impl CommandTrace {
    /// Begins the span of a command. Returns `None` if the environment names no collector.
    ///
    /// If `TRACEPARENT` names a span, as CI systems do, that span is the parent.
    pub fn begin(command: &str) -> Option<Self> {
        let parent = std::env::var("TRACEPARENT").ok().and_then(|text| SpanContext::parse(&text));
        let trace = Exporter::from_environment("wharf").transpose().map(|exporter| {
            let span = Span {
                kind: SpanKind::Client,
                ..Span::begin(format!("wharf {command}"), parent, SystemTime::now())
            };
            CommandTrace { span, exporter }
        });
        let own_context = match &trace {
            Some(CommandTrace { span, exporter: Ok(_) }) => Some(span.context),
            _ => None,
        };
        // If the command cannot export a span of its own, its requests carry the parent's context.
        if let Some(context) = own_context.or(parent) {
            CONTEXT.get_or_init(|| context);
        }
        trace
    }

    /// Ends the span and sends it.
    pub async fn finish(self, result: &Result<()>) {
        let error = match result {
            // A failure with code 0, such as a closed standard output, is not an error.
            Err(failure) if failure.exit_code != 0 => Some(format!("exit code {}", failure.exit_code)),
            _ => None,
        };
        let span = Span { end: SystemTime::now(), error, ..self.span };
        let sent = match self.exporter {
            Ok(exporter) if span.context.is_sampled => exporter.export(&[span]).await,
            Ok(_) => Ok(()),
            Err(invalid_settings) => Err(invalid_settings),
        };
        // The environment variables may be meant for other programs, so an error is only a warning.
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
