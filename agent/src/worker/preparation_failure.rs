//! Failures before the start of a container, classified by whether a retry can succeed.

use super::storage::mounts;
use crate::images::ImageError;
use crate::network::NetworkError;
use crate::spec::SpecError;

/// Reason why a task ended before its start, or why the program of a standalone container was not started.
/// The agent does not prepare an ended task again: the controllers may create another task.
pub(super) struct PreparationFailure {
    /// Set if a retry would fail too. The task is then `rejected` instead of `failed`.
    pub(super) is_permanent: bool,
    pub(super) error: anyhow::Error,
    /// Set if a published port is in use.
    pub(super) is_port_taken: bool,
}

impl PreparationFailure {
    pub(super) fn new(is_permanent: bool, error: impl Into<anyhow::Error>) -> Self {
        PreparationFailure { is_permanent, error: error.into(), is_port_taken: false }
    }

    /// Creates a failure that may not occur again.
    pub(super) fn temporary(error: impl Into<anyhow::Error>) -> Self {
        let is_permanent = false;
        PreparationFailure::new(is_permanent, error)
    }
}

impl From<SpecError> for PreparationFailure {
    fn from(error: SpecError) -> Self {
        // An invalid spec stays invalid.
        let is_permanent = true;
        PreparationFailure::new(is_permanent, error)
    }
}

impl From<ImageError> for PreparationFailure {
    fn from(error: ImageError) -> Self {
        PreparationFailure::new(error.is_permanent(), error)
    }
}

impl From<NetworkError> for PreparationFailure {
    fn from(error: NetworkError) -> Self {
        let is_port_taken = error.is_port_taken();
        PreparationFailure { is_port_taken, ..PreparationFailure::new(error.is_permanent(), error) }
    }
}

impl From<mounts::MountError> for PreparationFailure {
    fn from(error: mounts::MountError) -> Self {
        PreparationFailure::new(error.is_permanent(), error)
    }
}
