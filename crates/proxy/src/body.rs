//! Bodies of requests and responses. Each part is passed on when it arrives, and the next is read when the receiver has taken it.

mod request;
mod response;

pub(crate) use request::{RequestBody, Upload};
pub(crate) use response::{BodySource, ResponseBody};

/// Error of a body, in the form that hyper takes.
pub(crate) type BodyError = Box<dyn std::error::Error + Send + Sync>;
