//! Login on another device: OAuth's device flow (RFC 8628). This program prints a code, which the person
//! enters at the provider, and polls the provider until the login is complete.

use super::provider::{Session, Tokens, describe_refusal, extract_tokens};
use anyhow::anyhow;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wharf_identity::oidc::Url;

/// Seconds between two requests if the provider names none, and their increase when it says `slow_down`.
const INTERVAL: u64 = 5;
/// Longest wait for the person, in seconds.
const MAX_WAIT: u64 = 1800;

/// Returns the tokens of the person who enters the code. `url` issues codes.
pub(super) async fn log_in(session: &Session<'_>, url: &Url) -> anyhow::Result<Tokens> {
    let parameters = session.list_start_parameters();
    let started =
        session.post(url, &parameters.each_ref().map(|(name, value)| (*name, value.as_str()))).await?.body;
    let find = |field: &str| started[field].as_str();
    // Google names this field `verification_url`.
    let page = find("verification_uri_complete").or(find("verification_uri")).or(find("verification_url"));
    let (Some(page), Some(user_code), Some(device_code)) = (page, find("user_code"), find("device_code"))
    else {
        return Err(anyhow!(
            "{}; if the client may not use the device flow, add --browser",
            describe_refusal(&started)
        ));
    };
    eprintln!("Open {page} on any device, and confirm the code {user_code}");
    let deadline = Instant::now()
        + Duration::from_secs(started["expires_in"].as_u64().unwrap_or(MAX_WAIT).min(MAX_WAIT));
    let mut interval = started["interval"].as_u64().unwrap_or(INTERVAL).clamp(1, MAX_WAIT);
    while Instant::now() < deadline {
        sleep(Duration::from_secs(interval)).await;
        let reply = session
            .request_tokens(&[
                ("grant_type", "urn:ietf:params:oauth:grant-type:device_code"),
                ("device_code", device_code),
            ])
            .await?;
        match reply.body["error"].as_str() {
            Some("authorization_pending") => {}
            Some("slow_down") => interval += INTERVAL,
            Some("expired_token") => break,
            _ => return extract_tokens(&reply),
        }
    }
    Err(anyhow!("the code has expired; run the command again"))
}
