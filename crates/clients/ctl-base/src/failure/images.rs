//! Converts image errors to failures. Scripts can distinguish a missing image from an unreachable registry by
//! the exit code.

use crate::failure::{Failure, format_error};
use wharf_image::{ImagesError, PullError, PushError, TransferError, registry::RegistryError};

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        let message = format_error(&error);
        match error {
            RegistryError::NotFound { .. } => Failure::not_found(message),
            RegistryError::Unreachable { .. }
            | RegistryError::RateLimited { .. }
            | RegistryError::Tls { .. } => Failure::unreachable(message),
            _ => Failure::failed(message),
        }
    }
}

impl From<ImagesError> for Failure {
    fn from(error: ImagesError) -> Self {
        match error {
            ImagesError::NotFound(_) => Failure::not_found(error.to_string()),
            _ => Failure::failed(format_error(&error)),
        }
    }
}

impl From<PullError> for Failure {
    fn from(error: PullError) -> Self {
        match error {
            PullError::Registry(error) => error.into(),
            _ => Failure::failed(format_error(&error)),
        }
    }
}

impl From<PushError> for Failure {
    fn from(error: PushError) -> Self {
        match error {
            PushError::Local(error) => error.into(),
            PushError::Registry(error) => error.into(),
            _ => Failure::failed(format_error(&error)),
        }
    }
}

impl From<TransferError> for Failure {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::Registry(error) => error.into(),
            _ => Failure::failed(format_error(&error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::{FAILED, NOT_FOUND, UNREACHABLE};

    #[test]
    fn a_missing_image_and_an_unreachable_registry_have_different_exit_codes() {
        let missing = || RegistryError::NotFound { name: "app:1".to_owned(), registry: "r.io".to_owned() };
        let unreachable = RegistryError::Unreachable {
            registry: "r.io".to_owned(),
            attempts: 1,
            cause: "connection refused".to_owned(),
        };
        assert_eq!(Failure::from(PullError::from(missing())).exit_code, NOT_FOUND);
        assert_eq!(Failure::from(TransferError::from(missing())).exit_code, NOT_FOUND);
        assert_eq!(
            Failure::from(PushError::from(ImagesError::NotFound("app:1".to_owned()))).exit_code,
            NOT_FOUND
        );
        assert_eq!(Failure::from(PushError::from(unreachable)).exit_code, UNREACHABLE);
        let limit = RegistryError::RateLimited { registry: "docker.io".to_owned(), detail: String::new() };
        let limit = Failure::from(PullError::from(limit));
        assert_eq!(limit.exit_code, UNREACHABLE);
        assert!(limit.message.ends_with("wharf login docker.io"), "{}", limit.message);
        assert_eq!(Failure::from(PullError::NotLocal("app:1".to_owned())).exit_code, FAILED);
    }
}
