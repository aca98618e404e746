//! Interprets the HTTP response to a notification: whether it was accepted, whether a retry can succeed, and
//! when. Failure reasons quote at most an error code from the body, because servers may repeat the secret URL
//! there.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;

use crate::{
    Failure, FailureKind,
    hook::{Format, Hook},
};
use wharf_model::ids::Timestamp;

/// Longest time that a server can make a message wait.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// Shortest interval of calls that healthchecks.io accepts.
const MIN_PING_INTERVAL: Duration = Duration::from_secs(12);
/// Errors of Slack's API that persist until a person changes something.
const SLACK_REFUSALS: [&str; 8] = [
    "account_inactive",
    "channel_not_found",
    "invalid_auth",
    "is_archived",
    "missing_scope",
    "not_in_channel",
    "token_expired",
    "token_revoked",
];

/// HTTP response.
#[derive(Clone, Debug, Default)]
pub struct Response {
    /// Status code.
    pub status: u16,
    /// Value of the header `Retry-After`.
    pub retry_after: Option<String>,
    /// Beginning of the body.
    pub body: Vec<u8>,
}

impl Response {
    /// Returns the body, or null if it is not JSON.
    pub(crate) fn parse_json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Checks the status. `refusals` contains service-specific advice for some statuses, which replaces the
    /// default advice.
    pub(crate) fn check_status(&self, refusals: &[(u16, &str)], now: Timestamp) -> Result<(), Failure> {
        let status = self.status;
        let default_advice = match status {
            200..=299 => return Ok(()),
            300..=399 => "redirects are not followed, so use the URL to which it leads",
            401 | 403 => "check the token or password in the URL",
            400 | 404 | 410 => "check the URL",
            429 => "it gets too many messages",
            _ => "",
        };
        let advice =
            refusals.iter().find(|(known, _)| *known == status).map_or(default_advice, |(_, advice)| *advice);
        let separator = if advice.is_empty() { "" } else { "; " };
        let kind = match status {
            400 | 413 | 422 => FailureKind::Content,
            401 | 403 | 404 | 410 => FailureKind::Permanent,
            _ => FailureKind::Temporary,
        };
        let failure =
            Failure::new(format!("the server responds with the status {status}{separator}{advice}"));
        Err(Failure { kind, retry_after: self.find_retry_after(now), ..failure })
    }

    fn find_retry_after(&self, now: Timestamp) -> Option<Duration> {
        // The header contains a number of seconds or a date.
        let parse_header = |text: &str| {
            if let Ok(seconds) = text.parse::<f64>() {
                return Some(seconds);
            }
            let since_epoch = httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
            Some(since_epoch.saturating_sub(Duration::from_millis(now.0)).as_secs_f64())
        };
        // Telegram, Discord and Matrix also name the delay in the body, each in another field.
        let body = self.parse_json();
        let in_body = body["parameters"]["retry_after"].as_f64().or(body["retry_after"].as_f64());
        let in_body = in_body.or(body["retry_after_ms"].as_f64().map(|millis| millis / 1000.0));
        let seconds = self.retry_after.as_deref().and_then(parse_header).or(in_body)?;
        Duration::try_from_secs_f64(seconds.min(MAX_RETRY_AFTER.as_secs_f64())).ok()
    }
}

/// Checks that a response confirms a message.
///
/// # Errors
/// When the server has not accepted the message.
pub fn check_response(hook: &Hook, response: &Response, now: Timestamp) -> Result<(), Failure> {
    let refusals: &[(u16, &str)] = match hook.format {
        Format::Telegram { .. } => &[
            (400, "check the id of the chat"),
            (403, "the bot may not write to the chat; add it again, or remove the chat from the URL"),
        ],
        Format::Pushover => &[(400, "check the token, the user key and the devices in the URL")],
        _ => &[],
    };
    response.check_status(refusals, now)?;
    // Some services report errors with the status 200, so their bodies are checked, too.
    match hook.format {
        Format::Slack => check_slack_body(&response.parse_json()),
        Format::Call => check_ping_body(&response.body),
        // Users host these servers themselves, often behind a proxy with a login. So an HTML body is probably
        // that login page.
        Format::Gotify | Format::Mattermost | Format::Ntfy
            if response.body.trim_ascii().starts_with(b"<") =>
        {
            Err(Failure::new(
                "the server responds with a web page; check the URL, and that no login page is before it",
            ))
        }
        _ => Ok(()),
    }
}

/// Fails for a body such as `{"ok": false, "error": "invalid_auth"}`.
fn check_slack_body(body: &Value) -> Result<(), Failure> {
    if body["ok"] != false {
        return Ok(());
    }
    let is_word = |word: &&str| word.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    let word = body["error"].as_str().filter(is_word).unwrap_or("an error");
    let kind = if SLACK_REFUSALS.contains(&word) { FailureKind::Permanent } else { FailureKind::Temporary };
    Err(Failure { kind, ..Failure::new(format!("Slack responds with {word}")) })
}

/// Checks the response to a heartbeat. healthchecks.io responds to a ping that it ignores with the status 200
/// and a body such as `OK (not found)`.
fn check_ping_body(body: &[u8]) -> Result<(), Failure> {
    match body.trim_ascii().strip_prefix(b"OK (") {
        None => Ok(()),
        Some(b"not found)") => {
            Err(Failure::permanent("the server has no such check; check the id in the URL"))
        }
        Some(b"rate limited)") => Err(Failure {
            retry_after: Some(MIN_PING_INTERVAL),
            ..Failure::new("the server ignores calls that come so often; use --every 15s or longer")
        }),
        Some(_) => Err(Failure::new("the server responds that it has ignored the call; check the URL")),
    }
}
