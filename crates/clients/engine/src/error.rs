//! Errors of Docker's API: a status code and a message, which clients print.

use axum::{body::Body, response::Response};
use http::{StatusCode, header::CONTENT_TYPE};
use tonic::{Code, Status};
use wharf_proto::v1::Cause;

/// Error with its HTTP status.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ApiError {
    /// Status of the response.
    pub(crate) status: StatusCode,
    /// Message for the user.
    pub(crate) message: String,
    /// Exit code of the command with which a build has failed. `docker build` exits with it, too.
    pub(crate) exit_code: Option<i32>,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        ApiError { status, message: message.into(), exit_code: None }
    }

    /// Returns an error for a request that can never succeed.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    /// Returns an error for a problem that the client has not caused.
    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// Returns an error for a part of the API that Wharf does not support.
    pub(crate) fn unsupported(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, message)
    }

    /// Converts the error into a response. Clients require JSON.
    pub(crate) fn into_response(self) -> Response {
        let body = serde_json::json!({ "message": self.message }).to_string();
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = self.status;
        response.headers_mut().insert(CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
        response
    }
}

/// Returns an error with the status 400 and `message` if `is_invalid` is true.
pub(crate) fn reject_if(is_invalid: bool, message: impl std::fmt::Display) -> Result<(), ApiError> {
    if is_invalid { Err(ApiError::invalid(message.to_string())) } else { Ok(()) }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        let code = match status.code() {
            Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            // Wharf reports "is not running" and "is paused" as a failed precondition.
            Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted => StatusCode::CONFLICT,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable | Code::DeadlineExceeded => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let exit_code = Cause::read(&status).exit_code;
        ApiError { exit_code, ..ApiError::new(code, status.message()) }
    }
}

impl From<wharf_client::Error> for ApiError {
    fn from(error: wharf_client::Error) -> Self {
        Status::from(error).into()
    }
}
