//! `wharf permit`: settings and objects that admins allow for some stacks.

use super::{
    permit_entries::{add, change, get_allowed},
    records,
};
use crate::{
    cli::PermitCommand,
    client::Client,
    failure::{Failure, Result},
    output::{advise_wharf, print_line},
    steps::accounts,
};
use wharf_model::AccessKind;

pub(crate) async fn run(client: &Client, command: PermitCommand) -> Result<()> {
    match command {
        PermitCommand::Ls(args) => {
            let permits = accounts::list(client, AccessKind::Permit).await?;
            records::print(&permits, &args, &["STACKS", "ALLOWED"], |permit| {
                vec![get_allowed(permit).join(", ")]
            })
        }
        PermitCommand::Add { stacks, allowed } => {
            print_line(&add(client, stacks.to_string(), &allowed).await?)
        }
        PermitCommand::Rm { stacks, allowed } => {
            let record = records::find(client, AccessKind::Permit, &stacks.to_string()).await?;
            let record = record.ok_or_else(|| {
                Failure::not_found(format!(
                    "there is no permit for {stacks}; to list them: {}",
                    advise_wharf(["permit", "ls"])
                ))
            })?;
            // Without arguments, everything is removed.
            let removed = if allowed.is_empty() { get_allowed(&record).to_vec() } else { allowed };
            print_line(&change(client, record, &[], &removed).await?)
        }
    }
}
