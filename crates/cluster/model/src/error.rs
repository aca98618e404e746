//! Errors of checks and plans. The errors of commands are `wharf_replicated::state::Rejection` and
//! `wharf_replicated::access::Refusal`.

use thiserror::Error;

/// Reason why a text or a setting is never valid. The caller adds where it was found.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct InvalidValue(pub String);

impl From<InvalidValue> for String {
    fn from(error: InvalidValue) -> Self {
        error.0
    }
}

/// Reason why something is not possible in the current state. The caller adds what was tried.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct Obstacle(pub String);
