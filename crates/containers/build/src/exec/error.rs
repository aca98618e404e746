//! Errors of builds.

use thiserror::Error;
use wharf_image::{ImagesError, LayerError};

use crate::dockerfile::DockerfileError;

/// Reason why a build failed.
#[derive(Debug, Clone, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum BuildError {
    /// Error in the Dockerfile or in one of its steps.
    #[error(transparent)]
    Dockerfile(#[from] DockerfileError),
    /// The image cannot be assembled from its layers.
    #[error(transparent)]
    Layer(#[from] LayerError),
    /// The cache cannot be exported to its registry.
    #[error("cannot export the cache to {name}: {cause}")]
    Cache { name: String, cause: String },
    /// The image cannot be uploaded to its registry.
    #[error("cannot push {name}: {cause}")]
    Push { name: String, cause: String },
    /// Error of the local image store.
    #[error(transparent)]
    Images(#[from] ImagesError),
}
