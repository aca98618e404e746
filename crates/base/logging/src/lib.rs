//! The log of the agent with its proxy, of the controller and of the registry. One event is one line of
//! visible characters, whatever users have written into its message and its fields.

use std::{
    fmt,
    io::{IsTerminal, stderr},
};
use tracing::field::{Field, Visit};
use tracing_subscriber::{
    EnvFilter,
    field::RecordFields,
    fmt::{FormatFields, format::Writer},
};
use wharf_units::text::clean_message_line;

/// Writes the events of this process that pass `filter` to standard error.
///
/// # Panics
/// If the process has a log already.
pub fn start_log(filter: EnvFilter) {
    tracing_subscriber::fmt()
        .with_ansi(stderr().is_terminal())
        // The logger must not report a failed write on the same output, because that second failure would
        // end the thread.
        .log_internal_errors(false)
        .fmt_fields(CleanFields)
        .with_writer(stderr)
        .with_env_filter(filter)
        .init();
}

/// Formats the fields of events and spans as `message name=value`.
struct CleanFields;

impl<'writer> FormatFields<'writer> for CleanFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut texts = FieldTexts(Vec::new());
        fields.record(&mut texts);
        writer.write_str(&clean_message_line(&texts.0.join(" ")))
    }
}

struct FieldTexts(Vec<String>);

impl Visit for FieldTexts {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.0.push(format!("{value:?}")),
            // Libraries that use the crate `log` send their module like this. The line names it already.
            name if name.starts_with("log.") => {}
            name => self.0.push(format!("{}={value:?}", name.trim_start_matches("r#"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{io::Read, sync::Arc};

    #[test]
    fn an_event_is_one_line() {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let writer = std::fs::File::from(std::os::fd::OwnedFd::from(writer));
        let log = tracing_subscriber::fmt().with_ansi(false).without_time().with_target(false);
        let log = log.fmt_fields(CleanFields).with_writer(Arc::new(writer)).finish();
        let value = "a\nINFO \x1b[31mb\u{202e}";
        tracing::subscriber::with_default(log, || {
            tracing::info_span!("task", %value).in_scope(|| tracing::warn!(%value, slot = 1, "no {value}"));
        });
        let shown = r"a\nINFO b\u{202e}";
        let expected = format!(" WARN task{{value={shown}}}: no {shown} value={shown} slot=1\n");
        let mut written = [0; 1024];
        let length = reader.read(&mut written).unwrap();
        assert_eq!(String::from_utf8_lossy(&written[..length]), expected);
    }
}
