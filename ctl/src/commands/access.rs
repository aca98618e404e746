//! Commands about access: users, groups, permits, quotas and `wharf auth`. `records` reads and writes what they store.

pub(super) mod groups;
pub(super) mod permits;
pub(super) mod quotas;
mod records;
mod rights;
pub(super) mod users;

use crate::{cli::AuthCommand, client::Client, failure::Result};

/// Runs a subcommand of `wharf auth`.
pub(super) async fn run_auth<'a>(
    open_client: impl Fn() -> Result<&'a Client>,
    command: AuthCommand,
) -> Result<()> {
    match command {
        AuthCommand::Whoami(args) => rights::print_identity(open_client()?, args.output).await,
        AuthCommand::CanI(args) => rights::print_abilities(open_client()?, args).await,
    }
}
