//! Errors of actions on images, with the codes that clients get.

use thiserror::Error;
use tonic::Code;
use wharf_image::registry::RegistryError;
use wharf_image::{
    BundleError, FindImageError, ImageNameError, ImagesError, LayerError, PullError, PushError, TransferError,
};
use wharf_proto::v1::Refusal;

/// Result of an action on images.
pub(crate) type ImageResult<T = ()> = Result<T, UserImageError>;

/// Reason why an action on images failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{message}")]
pub(crate) struct UserImageError {
    /// Code for the client.
    pub(crate) code: Code,
    /// Reason for the user.
    pub(crate) message: String,
    /// Exit code of the command with which a build has failed.
    pub(crate) exit_code: Option<i32>,
}

impl UserImageError {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        UserImageError { code, message: message.into(), exit_code: None }
    }

    /// Returns an error of the node itself.
    #[allow(clippy::needless_pass_by_value, reason = "map_err passes errors by value")]
    pub(crate) fn internal(error: impl ToString) -> Self {
        UserImageError::new(Code::Internal, error.to_string())
    }

    /// Returns an error for a request that can never succeed.
    #[allow(clippy::needless_pass_by_value, reason = "map_err passes errors by value")]
    pub(crate) fn invalid(error: impl ToString) -> Self {
        UserImageError::new(Code::InvalidArgument, error.to_string())
    }
}

impl From<Refusal> for UserImageError {
    fn from(refusal: Refusal) -> Self {
        UserImageError::new(Code::from_i32(refusal.code), refusal.message)
    }
}

impl From<FindImageError> for UserImageError {
    fn from(error: FindImageError) -> Self {
        let code = match &error {
            FindImageError::NotFound(_) => Code::NotFound,
            FindImageError::Ambiguous(_) => Code::InvalidArgument,
        };
        UserImageError::new(code, error.to_string())
    }
}

impl From<ImageNameError> for UserImageError {
    fn from(error: ImageNameError) -> Self {
        UserImageError::invalid(format!("invalid reference format: {error}"))
    }
}

impl From<RegistryError> for UserImageError {
    fn from(error: RegistryError) -> Self {
        let code = match &error {
            RegistryError::NotFound { .. } => Code::NotFound,
            RegistryError::Unauthorized { .. } => Code::Unauthenticated,
            RegistryError::Unreachable { .. } | RegistryError::RateLimited { .. } => Code::Unavailable,
            _ => Code::Internal,
        };
        UserImageError::new(code, error.to_string())
    }
}

impl From<PullError> for UserImageError {
    fn from(error: PullError) -> Self {
        match error {
            // Without credentials, Docker Hub answers "unauthorized" also for images that do not exist, and
            // Docker's clients then expect `NotFound`.
            PullError::Registry(error @ RegistryError::Unauthorized { with_credentials: false, .. }) => {
                UserImageError::new(Code::NotFound, error.to_string())
            }
            PullError::Registry(error) => error.into(),
            PullError::WrongPlatform { .. } | PullError::NotLocal(_) => {
                UserImageError::new(Code::NotFound, error.to_string())
            }
            error => UserImageError::internal(error),
        }
    }
}

impl From<PushError> for UserImageError {
    fn from(error: PushError) -> Self {
        match error {
            PushError::Registry(error) => error.into(),
            error => UserImageError::internal(error),
        }
    }
}

impl From<TransferError> for UserImageError {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::Registry(error) => error.into(),
            error => UserImageError::internal(error),
        }
    }
}

impl From<BundleError> for UserImageError {
    fn from(error: BundleError) -> Self {
        match error {
            BundleError::BadArchive(_) | BundleError::NoImages | BundleError::Missing(_) => {
                UserImageError::invalid(error)
            }
            error => UserImageError::internal(error),
        }
    }
}

impl From<LayerError> for UserImageError {
    fn from(error: LayerError) -> Self {
        match error {
            LayerError::BadArchive(..) | LayerError::BadStream(_) => UserImageError::invalid(error),
            LayerError::Bundle(error) => error.into(),
            error => UserImageError::internal(error),
        }
    }
}

impl From<ImagesError> for UserImageError {
    fn from(error: ImagesError) -> Self {
        UserImageError::internal(error)
    }
}
