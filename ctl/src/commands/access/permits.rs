//! `wharf permit`: settings and objects that admins allow for some stacks.

use super::records;
use crate::{
    cli::PermitCommand,
    client::Client,
    failure::{Failure, Result},
    output::print_line,
};
use wharf_cluster::{access::Privilege, model::AccessKind};
use wharf_proto::v1::{AccessRecord, Permit, access_record::Value};

pub(crate) async fn run(client: &Client, command: PermitCommand) -> Result<()> {
    match command {
        PermitCommand::Ls(args) => {
            let permits = records::list(client, AccessKind::Permit).await?;
            records::print(&permits, args.output, &["STACKS", "ALLOWED"], |permit| {
                vec![get_allowed(permit).join(", ")]
            })
        }
        PermitCommand::Add { stacks, allowed } => {
            for entry in &allowed {
                Privilege::check_entry(entry).map_err(Failure::usage)?;
            }
            // Each pattern of stacks has one record, which is named after the pattern.
            let name = stacks.to_string();
            let record = records::find(client, AccessKind::Permit, &name).await?;
            change(client, record.unwrap_or(AccessRecord { name, ..AccessRecord::default() }), &allowed, &[])
                .await
        }
        PermitCommand::Rm { stacks, allowed } => {
            let record = records::find(client, AccessKind::Permit, &stacks.to_string()).await?;
            let record = record.ok_or_else(|| {
                Failure::not_found(format!("there is no permit for {stacks}; to list them: wharf permit ls"))
            })?;
            // Without arguments, everything is removed.
            let removed = if allowed.is_empty() { get_allowed(&record).to_vec() } else { allowed };
            change(client, record, &[], &removed).await
        }
    }
}

/// Changes what a permit allows, and prints the result. A permit that allows nothing any more is removed.
async fn change(client: &Client, record: AccessRecord, added: &[String], removed: &[String]) -> Result<()> {
    let stacks = record.name.clone();
    let mut allowed = get_allowed(&record).to_vec();
    records::change_list(&mut allowed, "permit", added, removed)?;
    if allowed.is_empty() {
        records::remove(client, AccessKind::Permit, &stacks).await?;
        return print_line(&format!("permits for {stacks} removed"));
    }
    let list = allowed.join(", ");
    records::store(client, AccessRecord { value: Some(Value::Permit(Permit { allowed })), ..record }).await?;
    print_line(&format!("{stacks} may use: {list}"))
}

fn get_allowed(record: &AccessRecord) -> &[String] {
    match &record.value {
        Some(Value::Permit(permit)) => &permit.allowed,
        _ => &[],
    }
}
