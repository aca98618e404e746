//! Parsers for the keywords in requests.

use super::Invalid;
use wharf_model::{Availability, DesiredState, FileKind, JoinRole, keywords::Keyword};

/// Parses the keyword in a field of a message.
pub(super) fn parse_keyword<T: Keyword>(field: &str, text: &str) -> Result<T, Invalid> {
    T::from_keyword(text).ok_or_else(|| {
        let known: Vec<&str> = T::KEYWORDS.iter().map(|(keyword, _)| *keyword).collect();
        Invalid::new(field, format!("\"{text}\" is not one of {}", known.join(", ")))
    })
}

/// Parses `active`, `cordoned` or `drained`.
///
/// # Errors
/// When the text is none of these.
pub fn parse_availability(text: &str) -> Result<Availability, Invalid> {
    parse_keyword("availability", text)
}

/// Parses `ready`, `running`, `shutdown` or `remove`.
///
/// # Errors
/// When the text is none of these.
pub fn parse_desired_state(text: &str) -> Result<DesiredState, Invalid> {
    parse_keyword("desired", text)
}

/// Parses `secret` or `config`.
///
/// # Errors
/// When the text is neither.
pub fn parse_file_kind(text: &str) -> Result<FileKind, Invalid> {
    parse_keyword("kind", text)
}

/// Parses `agent`, `controller` or `registry`.
///
/// # Errors
/// When the text is none of these.
pub fn parse_join_role(text: &str) -> Result<JoinRole, Invalid> {
    parse_keyword("role", text)
}
