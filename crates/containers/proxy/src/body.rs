//! Streaming bodies of requests and responses, with backpressure: the next chunk is read only when the
//! receiver has taken the previous chunk.

mod request;
mod response;

pub(crate) use request::{RequestBody, Upload};
pub(crate) use response::{BodySource, ResponseBody};

/// Error of a body, in the form that hyper takes.
pub(crate) type BodyError = Box<dyn std::error::Error + Send + Sync>;
