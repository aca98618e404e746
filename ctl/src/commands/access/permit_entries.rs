//! Changes the entries of a permit, for `wharf permit` and for new accounts.

use super::records;
use crate::{
    client::Client,
    failure::{Failure, Result},
};
use wharf_model::AccessKind;
use wharf_proto::v1::{AccessRecord, Permit, access_record::Value};
use wharf_replicated::access::Privilege;

/// Adds entries to the permit for a pattern of stacks, and returns a line with the result.
pub(super) async fn add(client: &Client, stacks: String, allowed: &[String]) -> Result<String> {
    for entry in allowed {
        Privilege::check_entry(entry).map_err(Failure::usage)?;
    }
    // Each pattern of stacks has one record, which is named after the pattern.
    let record = records::find(client, AccessKind::Permit, &stacks).await?;
    change(client, record.unwrap_or(AccessRecord { name: stacks, ..AccessRecord::default() }), allowed, &[])
        .await
}

/// Changes what a permit allows, and returns a line with the result. A permit that allows nothing any more is
/// removed.
pub(super) async fn change(
    client: &Client,
    record: AccessRecord,
    added: &[String],
    removed: &[String],
) -> Result<String> {
    let stacks = record.name.clone();
    let mut allowed = get_allowed(&record).to_vec();
    records::change_list(&mut allowed, "permit", added, removed)?;
    if allowed.is_empty() {
        records::remove(client, AccessKind::Permit, &stacks).await?;
        return Ok(format!("permits for {stacks} removed"));
    }
    let list = allowed.join(", ");
    records::store(client, AccessRecord { value: Some(Value::Permit(Permit { allowed })), ..record }).await?;
    Ok(format!("{stacks} may use: {list}"))
}

pub(super) fn get_allowed(record: &AccessRecord) -> &[String] {
    match &record.value {
        Some(Value::Permit(permit)) => &permit.allowed,
        _ => &[],
    }
}
