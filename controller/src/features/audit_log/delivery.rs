//! Loop of the leader that sends the audit log to an HTTP server, as lines of JSON. The state has the number
//! of the last accepted entry, so each entry arrives at least once, also after a change of the leader. Writes
//! never wait for the server.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result, anyhow, bail, ensure};
use backon::{BackoffBuilder, ExponentialBuilder};
use reqwest::{
    Client, Url,
    header::{self, HeaderValue},
};

use super::{DeliveryError, api::convert_record};
use crate::core::{Core, propose::WriteError};
use wharf_model::AuditServer;
use wharf_replicated::{command::Command, state::State};
use wharf_tls::{
    http::{create_delivery_client, deliver},
    parse_authorities,
};

/// Interval at which the leader looks for new entries.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Longest delay after failures.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);
/// Longest duration of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Size at which a request gets no further entries. Many servers refuse more than 1 MiB.
const BATCH_BYTES: usize = 512 << 10;
/// Binds the encrypted value of the header `Authorization` to its purpose.
pub(super) const ENCRYPTION_CONTEXT: &str = "audit/authorization";

/// Sends entries while this controller leads.
pub(crate) async fn run(core: Arc<Core>) -> Result<(), WriteError> {
    let backoff = ExponentialBuilder::new()
        .with_min_delay(POLL_INTERVAL * 2)
        .with_max_delay(MAX_RETRY_DELAY)
        .without_max_times();
    let mut client = None;
    let mut retry_delays = backoff.build();
    core.extension::<DeliveryError>().0.lock().take();
    loop {
        let state = core.published.state();
        let batch = create_batch(&state);
        // The state is released, so that a slow request does not keep an old version of it in memory.
        drop(state);
        let Some(Batch { server, body, last_sequence: sequence }) = batch else {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        // After a full batch, more entries are probably waiting, so the next one is sent at once.
        let is_full = body.len() >= BATCH_BYTES;
        let delay = match send(&core, &mut client, &server, body).await {
            Ok(()) => {
                core.extension::<DeliveryError>().0.lock().take();
                core.proposer
                    .propose_all(vec![Command::ConfirmAuditDelivery { url: server.url.clone(), sequence }])
                    .await?;
                retry_delays = backoff.build();
                if is_full { Duration::ZERO } else { POLL_INTERVAL }
            }
            Err(error) => {
                let problem = format!("{error:#}");
                let previous = core.extension::<DeliveryError>().0.lock().replace(problem.clone());
                if previous.as_ref() != Some(&problem) {
                    tracing::warn!(problem, "cannot send the audit log to its server; retrying");
                }
                retry_delays.next().unwrap_or(MAX_RETRY_DELAY)
            }
        };
        tokio::time::sleep(delay).await;
    }
}

/// Entries for one request.
struct Batch {
    server: Arc<AuditServer>,
    /// One line of JSON for each entry.
    body: Vec<u8>,
    /// Sequence number of the last entry.
    last_sequence: u64,
}

/// Returns the next entries to send, or `None` if there is no log server, or it has accepted all entries.
fn create_batch(state: &State) -> Option<Batch> {
    let server = state.audit_server().filter(|server| server.delivered < state.last_audit_sequence())?;
    let mut body = Vec::new();
    let mut last_sequence = server.delivered;
    for record in state.audit_records_after(server.delivered) {
        // Texts and numbers can always be written to memory.
        let _ = serde_json::to_writer(&mut body, &convert_record(state, &record));
        body.push(b'\n');
        last_sequence = record.sequence;
        if body.len() >= BATCH_BYTES {
            break;
        }
    }
    Some(Batch { server: server.clone(), body, last_sequence })
}

/// Sends one request. `cached` holds the CA certificates (PEM) and the HTTP client of the previous request.
/// That client is reused while the server's CA certificates stay the same.
async fn send(
    core: &Core,
    cached: &mut Option<(String, Client)>,
    server: &AuditServer,
    body: Vec<u8>,
) -> Result<()> {
    let client = match cached.take().filter(|(ca_pem, _)| *ca_pem == server.ca_pem) {
        Some((_, client)) => client,
        None => {
            let ca_pem = server.ca_pem.clone();
            tokio::task::spawn_blocking(move || create_delivery_client(&ca_pem, REQUEST_TIMEOUT)).await??
        }
    };
    let mut request =
        client.post(&server.url).header(header::CONTENT_TYPE, "application/x-ndjson").body(body);
    *cached = Some((server.ca_pem.clone(), client));
    if let Some(encrypted) = &server.authorization {
        let key = core
            .vault
            .key_for_stored_data(&core.published.state())
            .map_err(|status| anyhow!("{}", status.message()))?;
        let plain = key.decrypt(ENCRYPTION_CONTEXT, encrypted.bytes()).map_err(|error| anyhow!("{error}"))?;
        request = request.header(header::AUTHORIZATION, plain);
    }
    Ok(deliver(request).await?)
}

/// Checks the settings of a server.
pub(super) fn check_settings(url: &str, ca_pem: &str, authorization: &str) -> Result<()> {
    if url.len() > 2048 || ca_pem.len() > 256 << 10 || authorization.len() > 8192 {
        bail!("the URL, the authorities or the authorization are too long");
    }
    let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.context("url: must be a URL that begins with https:// or http://")?;
    ensure!(
        url.username().is_empty() && url.password().is_none(),
        "url: must have no user and no password, because it is stored unencrypted; use --authorization-file"
    );
    HeaderValue::from_str(authorization).ok().context("authorization: must be one line")?;
    Ok(parse_authorities(ca_pem).map(drop)?)
}
