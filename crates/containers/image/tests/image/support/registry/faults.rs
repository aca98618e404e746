//! Faults that the test registry can simulate, and kinds of authentication that it can require.

use std::sync::Arc;

use tokio::sync::Semaphore;

/// Fault for requests of one blob.
#[derive(Clone)]
pub(crate) enum Fault {
    /// A byte is changed.
    Corrupt,
    /// Only this number of bytes is sent, as if the blob were complete.
    Short(usize),
    /// The connection is closed after this number of bytes; the next request succeeds.
    BreakOnce(usize),
    /// This number of requests get the status 503.
    Unavailable(usize),
    /// The response waits for a permit.
    Hold(Arc<Semaphore>),
    /// The second half of the blob waits for a permit.
    HoldSecondHalf(Arc<Semaphore>),
    /// The connection is closed at a random byte of the requested range, this number of times.
    Cut(usize),
    /// The next request is rejected with this Retry-After header.
    Busy(String),
    /// Ranges are not supported, and the connection is closed once after this number of bytes.
    BreakOnceWithoutRanges(usize),
}

/// Authentication that the registry requires.
#[derive(Clone)]
pub(crate) enum Authentication {
    /// Credentials in `Authorization: Basic`.
    Basic { username: &'static str, password: &'static str },
    /// Token from `/token`, which requires these credentials.
    Token { username: &'static str, password: &'static str },
    /// Token from `/token`, which is anonymous unless it is requested with these credentials.
    OptionalLogin { username: &'static str, password: &'static str },
    /// Token from `/token`, which requires this identity token.
    IdentityToken(&'static str),
    /// Token with the scopes that the request needs. Anonymous tokens are issued for all repositories except
    /// this one.
    ScopedToken { forbidden_repository: &'static str },
}
