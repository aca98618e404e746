//! Error responses: a status, and a JSON body with an error code as defined by the distribution
//! specification.

use axum::body::Body;
use axum::response::Response;
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use serde_json::{Value, json};

use crate::access::{AccountError, PasswordError};
use crate::name::NameError;
use crate::route::RouteError;
use crate::storage::StorageError;

/// Error codes of the distribution specification and of Docker's registry, and the codes of the routes for
/// accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
#[allow(missing_docs, reason = "defined in the specification")]
pub enum Code {
    BlobUnknown,
    BlobUploadInvalid,
    BlobUploadUnknown,
    DigestInvalid,
    ManifestBlobUnknown,
    ManifestInvalid,
    ManifestUnknown,
    NameInvalid,
    NameUnknown,
    PaginationNumberInvalid,
    SizeInvalid,
    TagInvalid,
    #[serde(rename = "TOOMANYREQUESTS")]
    TooManyRequests,
    AccountExists,
    AccountInvalid,
    AccountUnknown,
    Unauthorized,
    Denied,
    Unsupported,
    Unknown,
}

impl Code {
    fn status(self) -> StatusCode {
        match self {
            Code::BlobUnknown
            | Code::BlobUploadUnknown
            | Code::ManifestUnknown
            | Code::NameUnknown
            | Code::AccountUnknown => StatusCode::NOT_FOUND,
            Code::AccountExists => StatusCode::CONFLICT,
            Code::Unauthorized => StatusCode::UNAUTHORIZED,
            Code::Denied => StatusCode::FORBIDDEN,
            Code::Unsupported => StatusCode::METHOD_NOT_ALLOWED,
            Code::TooManyRequests => StatusCode::TOO_MANY_REQUESTS,
            Code::Unknown => StatusCode::INTERNAL_SERVER_ERROR,
            Code::AccountInvalid
            | Code::BlobUploadInvalid
            | Code::DigestInvalid
            | Code::ManifestBlobUnknown
            | Code::ManifestInvalid
            | Code::NameInvalid
            | Code::PaginationNumberInvalid
            | Code::SizeInvalid
            | Code::TagInvalid => StatusCode::BAD_REQUEST,
        }
    }
}

/// Maximum number of missing blobs that are listed in one response.
const MAX_DETAILS: usize = 20;

/// Error response.
#[derive(Debug)]
pub struct ApiError {
    status: StatusCode,
    code: Code,
    message: String,
    details: Vec<Value>,
    headers: Vec<(HeaderName, HeaderValue)>,
    is_storage_failure: bool,
}

impl ApiError {
    /// Creates an error with the default status of its code.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        let status = code.status();
        let message = message.into();
        ApiError {
            status,
            code,
            message,
            details: Vec::new(),
            headers: Vec::new(),
            is_storage_failure: false,
        }
    }

    /// Replaces the status.
    #[must_use]
    pub fn with_status(mut self, status: StatusCode) -> Self {
        self.status = status;
        self
    }

    /// Adds a header. Invalid values are ignored.
    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.headers.push((name, value));
        }
        self
    }

    /// Returns whether the store failed, and not the request.
    pub fn is_storage_failure(&self) -> bool {
        self.is_storage_failure
    }

    /// Converts the error to a response.
    pub fn into_response(self) -> Response {
        let entry =
            |detail: Option<Value>| json!({"code": self.code, "message": self.message, "detail": detail});
        // The body has one error for each detail, such as a missing blob, and at least one.
        let errors: Vec<_> = if self.details.is_empty() {
            vec![entry(/* detail */ None)]
        } else {
            self.details.iter().map(|detail| entry(Some(detail.clone()))).collect()
        };
        let mut response = Response::new(Body::from(json!({"errors": errors}).to_string()));
        *response.status_mut() = self.status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response.headers_mut().extend(self.headers);
        response
    }
}

impl From<RouteError> for ApiError {
    fn from(error: RouteError) -> Self {
        let code = match error {
            RouteError::Unknown => {
                return ApiError::new(Code::Unsupported, error.to_string())
                    .with_status(StatusCode::NOT_FOUND);
            }
            RouteError::Name(_) => Code::NameInvalid,
            RouteError::Digest(_) => Code::DigestInvalid,
        };
        ApiError::new(code, error.to_string())
    }
}

impl From<NameError> for ApiError {
    fn from(error: NameError) -> Self {
        let code = match error {
            NameError::Repository => Code::NameInvalid,
            NameError::Reference => Code::TagInvalid,
        };
        ApiError::new(code, error.to_string())
    }
}

impl From<StorageError> for ApiError {
    fn from(error: StorageError) -> Self {
        let code = match &error {
            StorageError::BlobUnknown(_) => Code::BlobUnknown,
            StorageError::ManifestUnknown(_) => Code::ManifestUnknown,
            StorageError::NameUnknown(_) => Code::NameUnknown,
            StorageError::UploadUnknown => Code::BlobUploadUnknown,
            StorageError::OutOfOrder { .. } => {
                return ApiError::new(Code::BlobUploadInvalid, error.to_string())
                    .with_status(StatusCode::RANGE_NOT_SATISFIABLE);
            }
            StorageError::ChunkSize { .. } | StorageError::DependencySize { .. } => Code::SizeInvalid,
            StorageError::TooLarge(_) => {
                return ApiError::new(Code::SizeInvalid, error.to_string())
                    .with_status(StatusCode::PAYLOAD_TOO_LARGE);
            }
            StorageError::TooManyChunks(_) | StorageError::Body(_) => Code::BlobUploadInvalid,
            StorageError::DigestMismatch { .. } => Code::DigestInvalid,
            StorageError::ImmutableTag(_) => {
                return ApiError::new(Code::Denied, error.to_string()).with_status(StatusCode::CONFLICT);
            }
            StorageError::DependenciesMissing(missing) => {
                let mut api = ApiError::new(Code::ManifestBlobUnknown, error.to_string());
                api.details =
                    missing.iter().take(MAX_DETAILS).map(|d| json!({"digest": d.to_string()})).collect();
                return api;
            }
            StorageError::Damaged(_)
            | StorageError::Store(_)
            | StorageError::Io { .. }
            | StorageError::CollectionRunning
            | StorageError::RecordName(_)
            | StorageError::LayoutVersion(_)
            | StorageError::NoCredentials
            | StorageError::NoConditionalWrites
            | StorageError::InUse(_) => return report_storage_failure(&error),
        };
        ApiError::new(code, error.to_string())
    }
}

impl From<AccountError> for ApiError {
    fn from(error: AccountError) -> Self {
        let code = match error {
            AccountError::Name(_) | AccountError::Password(PasswordError::Length) => Code::AccountInvalid,
            AccountError::Exists(_) => Code::AccountExists,
            AccountError::Unknown(_) => Code::AccountUnknown,
            // The registry failed to hash the password.
            AccountError::Password(_) => Code::Unknown,
            AccountError::Storage(error) => return error.into(),
        };
        ApiError::new(code, error.to_string())
    }
}

/// Logs a failure of the store, and returns an error without its details. Clients must not see paths of this
/// machine; the operator finds them in the log.
fn report_storage_failure(error: &StorageError) -> ApiError {
    tracing::error!(%error, "request failed");
    let mut api = if is_disk_full(error) {
        ApiError::new(Code::Unknown, "the registry's disk is full: free some space or use another --data-dir")
            .with_status(StatusCode::INSUFFICIENT_STORAGE)
    } else {
        ApiError::new(Code::Unknown, "the registry's storage failed: see the log of the registry")
    };
    api.is_storage_failure = true;
    api
}

/// Returns whether an error is caused by a full disk.
fn is_disk_full(error: &StorageError) -> bool {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = match error {
        StorageError::Store(cause) => Some(cause),
        StorageError::Io { cause, .. } => Some(cause),
        _ => None,
    };
    while let Some(error) = cause {
        if let Some(io) = error.downcast_ref::<std::io::Error>() {
            use std::io::ErrorKind::{QuotaExceeded, StorageFull};
            if matches!(io.kind(), StorageFull | QuotaExceeded) {
                return true;
            }
        }
        cause = error.source();
    }
    false
}
