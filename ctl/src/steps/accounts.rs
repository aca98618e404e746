//! Reads the records of accounts, and tells which of them a firewall keeps out.

use crate::{
    client::Client,
    failure::Result,
    output::{advise, time::now_millis},
};
use wharf_model::{AccessKind, AccountKind};
use wharf_proto::v1::{AccessRecord, ListAccessRequest, access_record::Value};
use wharf_units::{CommandLine, text::quote_word};

/// Requests the record with this name, or all records of the kind if the name is empty.
pub(crate) async fn request(client: &Client, kind: AccessKind, name: &str) -> Result<Vec<AccessRecord>> {
    let request = &ListAccessRequest { kind: kind.to_string(), name: name.to_owned() };
    let response = client.call(|mut api| async move { api.list_access(request.clone()).await });
    Ok(response.await?.records)
}

/// Returns all records of a kind that the user may see.
pub(crate) async fn list(client: &Client, kind: AccessKind) -> Result<Vec<AccessRecord>> {
    request(client, kind, "").await
}

/// Returns a line for `wharf status` about each expired account that the firewalls still admit. Only a client
/// reaches them, through SSH. These are only hints, so a failed request gives none.
pub(crate) async fn fetch_firewall_hints(client: &Client) -> Vec<String> {
    let records = crate::steps::accounts::list(client, AccessKind::Account).await.unwrap_or_default();
    let describe = |record: AccessRecord| {
        let Some(Value::Account(account)) = record.value else { return None };
        let has_expired = account.expires.is_some_and(|end| end <= now_millis());
        if !has_expired || account.addresses.is_empty() {
            return None;
        }
        let is_token = account.kind == AccountKind::Token.to_string();
        let removal: &[&str] = if is_token { &["auth", "token", "rm"] } else { &["user", "rm"] };
        Some(format!(
            "{} has expired, but the firewalls of the controllers still admit {}; to close them: {}",
            quote_word(&record.name),
            account.addresses.join(", "),
            advise(&CommandLine::wharf(removal.iter().copied()).arg(record.name.as_str()))
        ))
    };
    records.into_iter().filter_map(describe).collect()
}
