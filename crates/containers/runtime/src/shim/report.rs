//! Reports whether a container was created, from the processes that create it to the shim. They write lines
//! into a pipe, which all of them hold open until the container's command is executed:
//!
//! | line | meaning |
//! |---|---|
//! | `started <pid>` | the container's process exists; a `failed` line of another process overrides this |
//! | `failed <reason>` | a step has failed |
//! | `detail <text>` | libcontainer has logged an error |
//!
//! *Init* is Wharf's optional first process of a container (`docker run --init`), which starts the command.

use std::fmt::{self, Write as _};
use std::fs::File;
use std::io::Write as _;
use std::mem::ManuallyDrop;
use std::os::fd::{FromRawFd, RawFd};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

// Each line of a report begins with one of these words, which is its type.
const STARTED: &str = "started ";
const FAILED: &str = "failed ";
const DETAIL: &str = "detail ";
/// Descriptor on which a container's init reports the start of the command.
const INIT_REPORT: RawFd = 3;

/// Writing end of the pipe, shared by forked processes. The creator of the pipe owns the descriptor.
#[derive(Debug, Clone)]
pub(crate) struct StatusReport {
    fd: RawFd,
}

impl StatusReport {
    pub(crate) fn new(fd: RawFd) -> Self {
        Self { fd }
    }

    pub(crate) fn write_start(&self, pid: i32) {
        self.write_line(STARTED, &pid.to_string());
    }

    pub(crate) fn write_failure(&self, reason: &str) {
        self.write_line(FAILED, reason);
    }

    /// Passes the writing end to the program that this process executes next. A container's init closes it
    /// once the command is executed.
    pub(crate) fn pass_to_init(&self) -> nix::Result<()> {
        // SAFETY: both calls take plain numbers. Any other descriptor with this number would be closed by
        // exec anyway.
        let result = unsafe {
            if self.fd == INIT_REPORT {
                // `dup2` onto the same number would do nothing, so close-on-exec is cleared explicitly.
                libc::fcntl(INIT_REPORT, libc::F_SETFD, 0)
            } else {
                libc::dup2(self.fd, INIT_REPORT)
            }
        };
        nix::Error::result(result).map(drop)
    }

    /// Adds libcontainer's error messages to the report, also the messages of processes forked later. The
    /// errors that libcontainer returns often name only the failed step, while the cause is in its log
    /// messages.
    pub(crate) fn collect_errors(&self) {
        // Fails only if a subscriber is set already, which is then a `StatusReport` too.
        let _ = tracing::subscriber::set_global_default(self.clone());
    }

    fn write_line(&self, kind: &str, text: &str) {
        let line = format!("{kind}{}\n", text.replace('\n', " "));
        // SAFETY: the descriptor stays open while this process creates a container. The file is never
        // dropped, so the descriptor is not closed here.
        let mut file = ManuallyDrop::new(unsafe { File::from_raw_fd(self.fd) });
        // There is no other way to report an error.
        let _ = file.write_all(line.as_bytes());
    }
}

/// Receives libcontainer's log. Only error events are of interest, so spans are ignored.
impl Subscriber for StatusReport {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::ERROR && metadata.is_event()
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut text = EventText::default();
        event.record(&mut text);
        self.write_line(DETAIL, &format!("{}{}", text.message, text.fields));
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// Message and further fields of a log event, as text.
#[derive(Default)]
struct EventText {
    message: String,
    fields: String,
}

impl Visit for EventText {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, ", {name}: {value:?}"),
        };
    }
}

/// Result of creating a container.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Started(i32),
    Failed(String),
}

impl Outcome {
    /// Parses a complete report. The creation succeeded only if no process reported a failure.
    pub(crate) fn parse(text: &str) -> Self {
        let failures: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix(FAILED)).collect();
        let detail = text.lines().find_map(|line| line.strip_prefix(DETAIL));
        let pid = text.lines().find_map(|line| line.strip_prefix(STARTED)?.parse().ok());
        // If the command cannot be executed, the reason must begin as in Docker: `exec: "sh": permission
        // denied`. So such a failure takes precedence, and the text before `exec:` is dropped.
        for failure in &failures {
            if let Some(start) = failure.find("exec: \"") {
                return Self::Failed(failure[start..].to_owned());
            }
        }
        match (failures.first(), detail, pid) {
            (None, _, Some(pid)) => Self::Started(pid),
            (Some(&reason), ..) => {
                // Append the log message, without the parts that the reason already contains: libcontainer
                // often logs the error that it returns.
                let mut parts = vec![reason];
                parts.extend(detail.unwrap_or_default().split(": ").filter(|part| !reason.contains(part)));
                Self::Failed(parts.join(": "))
            }
            (None, Some(detail), None) => Self::Failed(detail.to_owned()),
            (None, None, None) => {
                Self::Failed("the process that creates the container was killed".to_owned())
            }
        }
    }
}

/// Returns the failure that a container's init reported, if any.
pub(crate) fn parse_failure(text: &str) -> Option<String> {
    text.lines().find_map(|line| line.strip_prefix(FAILED)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pid_without_a_failure_is_a_success() {
        assert_eq!(Outcome::parse("started 12\n"), Outcome::Started(12));
        assert_eq!(Outcome::parse("detail only a warning\nstarted 12\n"), Outcome::Started(12));
    }

    #[test]
    fn the_cause_is_added_to_the_failed_step() {
        // The first word of each line is its type, so the failed step is "to create".
        let text = "detail cannot open /x\nfailed to create\nfailed mount failed\n";
        assert_eq!(Outcome::parse(text), Outcome::Failed("to create: cannot open /x".into()));
        assert!(matches!(Outcome::parse(""), Outcome::Failed(_)));
        let text = "detail cannot wait: broken channel\nfailed to create: broken channel\n";
        assert_eq!(Outcome::parse(text), Outcome::Failed("to create: broken channel: cannot wait".into()));
    }

    #[test]
    fn a_failed_command_is_reported_as_in_docker() {
        let text = "started 5\nfailed x y exec: \"foo\": no such file or directory\n";
        assert_eq!(Outcome::parse(text), Outcome::Failed("exec: \"foo\": no such file or directory".into()));
    }
}
