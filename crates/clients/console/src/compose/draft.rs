//! Input and result of parsing the text of the editor. They are Protobuf messages, because the parser runs in
//! a child process.

use std::collections::BTreeMap;

use prost::Message;
use wharf_compose::{Diagnostic, Severity};
use wharf_proto::v1::{PlanIntent, Project, StackSpec};

/// Input of the user, and the project that it changes.
#[derive(Clone, Message)]
pub(super) struct Edit {
    /// Fields of the editor's HTML form, URL-encoded.
    #[prost(string, tag = "1")]
    pub(super) form: String,
    /// Stored files of the stack, of which the text replaces one. Absent if the text is the whole project.
    #[prost(message, optional, tag = "2")]
    pub(super) project: Option<Project>,
    /// Variables with their exact values. They have precedence over those of the env file.
    #[prost(btree_map = "string, string", tag = "3")]
    pub(super) environment: BTreeMap<String, String>,
}

/// Stack that an [`Edit`] describes. It can only be used if no finding is an error.
#[derive(Message)]
pub(super) struct Draft {
    #[prost(message, required, tag = "1")]
    pub(super) spec: StackSpec,
    #[prost(message, required, tag = "2")]
    pub(super) intent: PlanIntent,
    #[prost(message, repeated, tag = "3")]
    pub(super) findings: Vec<Finding>,
    /// True if SOPS has encrypted some of its files.
    #[prost(bool, tag = "4")]
    pub(super) needs_key: bool,
}

impl Draft {
    pub(super) fn from_errors(findings: Vec<Finding>) -> Self {
        Draft { findings, ..Draft::default() }
    }

    pub(super) fn has_errors(&self) -> bool {
        self.findings.iter().any(|finding| finding.is_error)
    }
}

/// Error or warning.
#[derive(Message)]
pub(crate) struct Finding {
    #[prost(bool, tag = "1")]
    pub(crate) is_error: bool,
    #[prost(string, tag = "2")]
    pub(crate) message: String,
    #[prost(string, optional, tag = "3")]
    pub(crate) hint: Option<String>,
    /// Place in the editor, counted from 1; 0 if there is none.
    #[prost(uint64, tag = "4")]
    pub(crate) line: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) column: u64,
}

impl Finding {
    pub(super) fn error(message: impl Into<String>) -> Self {
        Finding { is_error: true, ..Finding::warning(message) }
    }

    pub(super) fn warning(message: impl Into<String>) -> Self {
        Finding { message: message.into(), ..Finding::default() }
    }

    /// Converts a diagnostic. `other_file` is the name of its file, unless that is the one in the editor.
    pub(super) fn from_diagnostic(diagnostic: Diagnostic, other_file: Option<&str>) -> Self {
        let Diagnostic { severity, line, column, message, hint, .. } = diagnostic;
        let finding = Finding { is_error: severity == Severity::Error, message, hint, line: 0, column: 0 };
        match (line, other_file) {
            // Line 0 means that the diagnostic has no position.
            (0, _) => finding,
            (_, None) => Finding { line: line as u64, column: column as u64, ..finding },
            (_, Some(file)) => {
                Finding { message: format!("{file}, line {line}: {}", finding.message), ..finding }
            }
        }
    }
}
