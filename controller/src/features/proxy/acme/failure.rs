//! Errors of requests to an ACME CA, with the delay that a rate-limited or busy CA asks for (`Retry-After`).

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use http::{HeaderMap, header::RETRY_AFTER};
use instant_acme::Error;

/// Reason why a request has brought no certificate.
#[derive(Debug)]
pub(in crate::features::proxy) struct Failure {
    pub(in crate::features::proxy) problem: String,
    /// Set if the authority is busy, or one of its limits is reached: the pause that it asks for, or zero.
    pub(in crate::features::proxy) pause: Option<Duration>,
}

impl Failure {
    /// Returns whether the CA has only postponed the request, because it is busy or a rate limit is reached.
    pub(super) fn is_busy(&self) -> bool {
        self.pause.is_some()
    }

    /// Describes an answer with the status 429 or 503.
    pub(super) fn from_busy_answer(status: http::StatusCode, headers: &HeaderMap, body: &[u8]) -> Self {
        let document: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let detail = document["detail"].as_str().map_or_else(|| status.to_string(), str::to_owned);
        let pause = headers.get(RETRY_AFTER).and_then(|value| parse_pause(value.to_str().ok()?));
        Failure {
            problem: format!("the authority answers: {detail}"),
            pause: Some(pause.unwrap_or_default()),
        }
    }
}

/// Parses a number of seconds or a date.
fn parse_pause(text: &str) -> Option<Duration> {
    let until_date = || httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok();
    text.parse().ok().map(Duration::from_secs).or_else(until_date)
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problem)
    }
}

impl std::error::Error for Failure {}

impl From<String> for Failure {
    fn from(problem: String) -> Self {
        Failure { problem, pause: None }
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        format!("{error:#}").into()
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let problem = match error {
            Error::Api(problem) if problem.detail.is_some() => {
                let needs_binding =
                    problem.r#type.is_some_and(|kind| kind.ends_with(":externalAccountRequired"));
                let hint = if needs_binding { "; see: wharf proxy set --eab-kid" } else { "" };
                format!("the authority answers: {}{hint}", problem.detail.unwrap_or_default())
            }
            Error::Json(_) => {
                "the authority does not answer in ACME; check the URL of its directory".to_owned()
            }
            // The HTTP client in `account` returns a `Failure` for a busy CA, and the library wraps it in
            // this variant.
            Error::Other(cause) => match cause.downcast::<Failure>() {
                Ok(failure) => return *failure,
                Err(cause) => cause.to_string(),
            },
            other => other.to_string(),
        };
        problem.into()
    }
}
