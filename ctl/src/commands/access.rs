//! Commands about access: users, groups, permits, quotas and `wharf auth`. `records` reads and writes what
//! they store.

pub(super) mod admission;
pub(super) mod groups;
mod invitations;
mod login;
mod permit_entries;
pub(super) mod permits;
mod providers;
pub(super) mod quotas;
mod records;
pub(super) mod rights;
mod tokens;
pub(super) mod users;

use crate::{cli::AuthCommand, client::Client, failure::Result, login::GlobalOptions, output::print_line};

/// Runs a subcommand of `wharf auth`.
pub(super) async fn run_auth<'a>(
    open_client: impl Fn() -> Result<&'a Client>,
    options: GlobalOptions<'_>,
    command: AuthCommand,
) -> Result<()> {
    match command {
        AuthCommand::Login(args) => login::log_in(options, args).await,
        AuthCommand::Url => print_line(&invitations::find_url(open_client()?).await?.to_string()),
        AuthCommand::Token(command) => tokens::run(open_client()?, command).await,
        AuthCommand::Provider(command) => providers::run(open_client()?, command).await,
        AuthCommand::Rule(command) => providers::run_rule(open_client()?, command).await,
        AuthCommand::Whoami { output } => rights::print_identity(open_client()?, output).await,
        AuthCommand::CanI(args) => rights::print_abilities(open_client()?, args).await,
    }
}
