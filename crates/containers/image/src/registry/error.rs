//! Errors of registries, and the decision which of them are transient, so that a retry may succeed.

use std::error::Error as _;
use std::time::Duration;
use wharf_tls::NO_SYSTEM_ROOTS;
use wharf_units::text::{clean_output_line, quote_word};

use reqwest::StatusCode;
use thiserror::Error;

use crate::formats::digest::Mismatch;
use crate::formats::manifest::ManifestError;
use crate::formats::reference::ImageName;

/// Longest message of a registry, in characters. The refusals of the cluster's own end with a command.
const MAX_DETAIL_LENGTH: usize = 1000;

/// Errors of a registry request.
#[derive(Debug, Clone, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum RegistryError {
    /// The repository, tag or digest does not exist.
    #[error("image {name} does not exist in registry {registry}: check its name and tag")]
    NotFound { name: String, registry: String },
    /// Credentials are missing, wrong or not sufficient.
    #[error("registry {registry} refuses access to {name}{}{}", format_detail(.detail), find_access_advice(*is_explained, *with_credentials))]
    Unauthorized {
        /// Name of the image.
        name: String,
        /// Registry that has refused the request.
        registry: String,
        /// Message from the registry.
        detail: String,
        /// Set if credentials were sent.
        with_credentials: bool,
        /// Set if the registry forbids the request instead of asking for a login, and `detail` says why.
        is_explained: bool,
    },
    /// Connections fail or time out, after all retries.
    #[error("registry {registry} is unreachable ({attempts} attempts): {cause}")]
    Unreachable { registry: String, attempts: u32, cause: String },
    /// The registry has answered with status 429, after all retries.
    #[error("registry {registry} has a rate limit, which is used up{}; wait, or raise it with a login, which is docker login on your own computer. For all nodes, run: wharf login {}", format_detail(.detail), quote_word(registry))]
    RateLimited { registry: String, detail: String },
    /// The TLS handshake fails: one side does not trust the other's certificate, or the registry does not
    /// support TLS.
    #[error(
        "cannot establish a TLS connection to registry {registry}: {cause}{}",
        find_tls_advice(registry, cause)
    )]
    Tls { registry: String, cause: String },
    /// The registry returned an error status.
    #[error("registry {registry} returned status {status}{}", format_detail(.detail))]
    Refused { registry: String, status: u16, detail: String },
    /// The registry cannot delete a single tag, and other tags refer to the same manifest.
    #[error("registry {registry} cannot delete a single tag, and other tags refer to the same image ({}): to delete the image with all its tags, delete {image}", .tags.join(", "))]
    SharedManifest {
        /// Registry that has the tag.
        registry: String,
        /// Other tags.
        tags: Vec<String>,
        /// Name of the image with its digest.
        image: String,
    },
    /// The data does not have the expected digest.
    #[error(transparent)]
    DigestMismatch(#[from] Box<Mismatch>),
    /// The manifest is invalid.
    #[error("image {name}: {cause}")]
    BadManifest { name: String, cause: ManifestError },
    /// The image exists, but only for other platforms.
    #[error("image {name} does not support {wanted}, only {available}")]
    MissingPlatform { name: String, wanted: String, available: String },
    /// The registry violated the protocol.
    #[error("registry {registry} violated the protocol: {what}")]
    Protocol { registry: String, what: String },
    /// The trusted certificates or the client certificate cannot be read.
    #[error("cannot set up TLS: {0}")]
    Setup(String),
}

impl RegistryError {
    /// Returns whether the registry cannot serve this machine now, but may later. Other places, such as
    /// mirrors, may then be asked in its place.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, RegistryError::Unreachable { .. } | RegistryError::RateLimited { .. })
    }

    /// Returns this error of a registry, or the rate limit that its mirror has reported. A machine that
    /// cannot reach the registry depends on the mirror, so the limit is what the user can change.
    pub(crate) fn or_limit_of(self, mirror_error: Option<RegistryError>) -> Self {
        match (self, mirror_error) {
            (RegistryError::Unreachable { .. }, Some(limit @ RegistryError::RateLimited { .. })) => limit,
            (error, _) => error,
        }
    }

    /// Returns whether the registry has given a definite negative answer, which a retry would repeat: the
    /// image does not exist, is not accessible, or has an invalid manifest. Returns false if the registry is
    /// unreachable or overloaded, because that says nothing about the image.
    #[must_use]
    pub fn denies_image(&self) -> bool {
        match self {
            RegistryError::NotFound { .. }
            | RegistryError::Unauthorized { .. }
            | RegistryError::MissingPlatform { .. }
            | RegistryError::BadManifest { .. } => true,
            // With status 408 (timeout) or 429 (too many requests), a later request may succeed.
            RegistryError::Refused { status, .. } => {
                (400..500).contains(status) && !matches!(status, 408 | 429)
            }
            _ => false,
        }
    }
}

fn find_access_advice(is_explained: bool, with_credentials: bool) -> &'static str {
    match (is_explained, with_credentials) {
        (true, _) => "",
        (false, true) => ": check the credentials given for it",
        (false, false) => ": it may need credentials, or the image does not exist",
    }
}

pub(super) fn format_detail(detail: &str) -> String {
    if detail.is_empty() { String::new() } else { format!(" ({detail})") }
}

/// TLS problems: text that identifies the error, and advice for the user. Errors of rustls are wrapped in
/// several other types of errors, so they are recognized by their text.
const TLS_PROBLEMS: [(&str, &str); 5] = [
    (
        "not valid for name",
        "use a name or address that the certificate contains, or give the registry a certificate for this one (wharf-registry --advertise)",
    ),
    (
        "invalid peer certificate",
        "add the CA certificate of the registry: on nodes with the option --registry-ca FILE of wharf-agent, and on other \
         machines to the certificates of the system",
    ),
    ("CertificateRequired", "the registry only accepts clients with a certificate of its cluster"),
    ("received fatal alert", "the registry rejects this client's certificate or TLS version"),
    (
        NO_TLS,
        "the registry does not seem to support TLS: if that is intended, run: wharf registry set HOST:PORT --plain-http",
    ),
];
/// TLS error when the server responds with plain HTTP.
pub(super) const NO_TLS: &str = "received corrupt message";

fn find_tls_advice(registry: &str, cause: &str) -> String {
    // On a machine without CA certificates, the cause itself has the advice.
    let advice = TLS_PROBLEMS.iter().find(|(error_text, _)| cause.contains(error_text));
    advice
        .map(|(_, advice)| format!("; {}", advice.replace("HOST:PORT", &quote_word(registry))))
        .unwrap_or_default()
}

/// Failure of one attempt.
#[derive(Debug)]
pub(super) enum Failure {
    /// Transient failure.
    Transient(String),
    /// Transient failure, with the time to wait that the registry requested.
    RetryAfter(String, Duration),
    /// Status 429, with the registry's message and the time to wait that it requested, which may be zero.
    RateLimited(String, Duration),
    /// Permanent failure.
    Permanent(PermanentFailure),
}

/// Permanent failure of a request.
#[derive(Debug)]
pub(super) enum PermanentFailure {
    Status {
        status: StatusCode,
        detail: String,
        with_credentials: bool,
    },
    /// The rate limit lasts for longer than the caller can wait. The text is the registry's message.
    RateLimited(String),
    /// The lookup of a host's name has failed, and has taken too long to repeat it.
    NoAddress(String),
    Tls(String),
    Protocol(String),
    Setup(String),
}

impl From<reqwest::Error> for Failure {
    fn from(e: reqwest::Error) -> Self {
        let cause = find_innermost_cause(&e);
        if e.is_builder() {
            Failure::Permanent(PermanentFailure::Protocol(cause))
        } else if cause.contains(NO_SYSTEM_ROOTS)
            || TLS_PROBLEMS.iter().any(|(error_text, _)| cause.contains(error_text))
        {
            Failure::Permanent(PermanentFailure::Tls(cause))
        } else if e.is_redirect() {
            Failure::Permanent(PermanentFailure::Protocol(format!("invalid redirect: {cause}")))
        } else if e.is_timeout() {
            Failure::Transient("the request timed out".into())
        } else {
            Failure::Transient(cause)
        }
    }
}

/// Returns the innermost cause. reqwest wraps causes several levels deep, and only the last one is specific.
fn find_innermost_cause(e: &reqwest::Error) -> String {
    // The text of the outermost error contains the URL, which may contain a secret signature. So an error
    // without a cause gets a fixed text.
    if e.source().is_none() { "the request failed".to_owned() } else { wharf_tls::http::find_cause(e) }
}

impl Failure {
    /// Converts the last failure of a request for the image `name` into the public error. `Unreachable` is
    /// the only variant that shows the number of `attempts`.
    pub(super) fn into_error(self, name: &ImageName, attempts: u32) -> RegistryError {
        let registry = name.registry().to_owned();
        let failure = match self {
            Failure::Transient(cause) | Failure::RetryAfter(cause, _) => {
                return RegistryError::Unreachable { registry, attempts, cause };
            }
            Failure::RateLimited(detail, _) => PermanentFailure::RateLimited(detail),
            Failure::Permanent(failure) => failure,
        };
        match failure {
            // The cluster's cache passes on the limit of the registry behind it, which needs the login.
            PermanentFailure::RateLimited(detail) => match name.upstream() {
                Some(upstream) => RegistryError::RateLimited { registry: upstream.to_owned(), detail },
                None => RegistryError::RateLimited { registry, detail },
            },
            PermanentFailure::NoAddress(cause) => RegistryError::Unreachable { registry, attempts, cause },
            PermanentFailure::Tls(cause) => RegistryError::Tls { registry, cause },
            PermanentFailure::Protocol(what) => RegistryError::Protocol { registry, what },
            PermanentFailure::Setup(what) => RegistryError::Setup(what),
            PermanentFailure::Status { status, detail, with_credentials } => match status {
                StatusCode::NOT_FOUND => RegistryError::NotFound { name: name.familiar(), registry },
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                    // A single word such as "denied" explains nothing.
                    let is_explained = status == StatusCode::FORBIDDEN && detail.contains(' ');
                    let name = name.familiar();
                    RegistryError::Unauthorized { name, registry, detail, with_credentials, is_explained }
                }
                _ => RegistryError::Refused { registry, status: status.as_u16(), detail },
            },
        }
    }
}

/// Returns the messages in an error response, on one line and of limited length.
pub(super) fn parse_error_message(body: &[u8]) -> String {
    #[derive(serde::Deserialize)]
    struct Body {
        errors: Vec<Item>,
    }
    #[derive(serde::Deserialize)]
    struct Item {
        #[serde(default)]
        code: String,
        #[serde(default)]
        message: String,
    }
    let text = match serde_json::from_slice::<Body>(body) {
        Ok(body) => {
            let item = |e: &Item| if e.message.is_empty() { e.code.clone() } else { e.message.clone() };
            body.errors.iter().map(item).collect::<Vec<_>>().join("; ")
        }
        Err(_) => String::new(),
    };
    clean_output_line(&text).chars().take(MAX_DETAIL_LENGTH).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_arrives_whole_and_without_a_guess() {
        let reason = format!("{}wharf permit add shop push:shop/web", "a reason; ".repeat(40));
        let body = format!(r#"{{"errors": [{{"message": "{reason}"}}]}}"#);
        let name: ImageName = "r.test/shop/web:1".parse().unwrap();
        for (status, is_last) in [(StatusCode::FORBIDDEN, true), (StatusCode::UNAUTHORIZED, false)] {
            let detail = parse_error_message(body.as_bytes());
            let failure = PermanentFailure::Status { status, detail, with_credentials: false };
            let text = Failure::Permanent(failure).into_error(&name, 1).to_string();
            assert_eq!(text.ends_with(&format!("({reason})")), is_last, "{text}");
        }
    }
}
