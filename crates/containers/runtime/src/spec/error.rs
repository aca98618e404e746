//! Errors in a container spec.

/// Reason why a container spec cannot be used on this host.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum SpecError {
    /// A field has an invalid value.
    #[error("{field}: {reason}")]
    Field {
        /// Name of the field in Compose files.
        field: &'static str,
        /// Description of the problem and the valid values.
        reason: String,
    },
    /// The host lacks a feature.
    #[error("this host {0}")]
    Host(String),
    /// A file named in the spec cannot be used.
    #[error("{path}: {reason}")]
    File {
        path: String,
        #[source]
        reason: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl SpecError {
    pub(crate) fn field(field: &'static str, reason: impl Into<String>) -> Self {
        Self::Field { field, reason: reason.into() }
    }
}
