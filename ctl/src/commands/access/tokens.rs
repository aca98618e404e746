//! `wharf auth token`: the accounts of programs.

use super::{
    invitations::{create_account, store_with_secret, time_after},
    records,
};
use crate::{
    cli::AccessTokenCommand,
    client::Client,
    failure::{Failure, Result},
    output::{print_line, time::format_timestamp},
};
use std::time::Duration;
use wharf_cluster::model::{AccessKind, AccountKind};
use wharf_proto::v1::{AccessRecord, Account, access_record::Value};

pub(super) async fn run(client: &Client, command: AccessTokenCommand) -> Result<()> {
    match command {
        AccessTokenCommand::Add { name, roles, expires } => {
            if roles.roles.is_empty() && roles.groups.is_empty() {
                return Err(Failure::usage("a token needs --role or --group, such as --role deploy:shop"));
            }
            let account =
                Account { expires: expires.0.map(time_after), ..create_account(AccountKind::Token, roles) };
            let end = describe_end(&account);
            let token =
                store_with_secret(client, AccessRecord { name, ..AccessRecord::default() }, account, None)
                    .await?;
            eprintln!(
                "Programs use this token in the variable WHARF_TOKEN. It cannot be shown again. Expiry: {end}"
            );
            print_line(&token.to_string())
        }
        AccessTokenCommand::Ls(args) => {
            let mut tokens = records::list(client, AccessKind::Account).await?;
            tokens.retain(|record| get_token(record).is_some());
            records::print(&tokens, args.output, &["NAME", "ROLES", "GROUPS", "EXPIRES"], |record| {
                get_token(record).map_or_else(Vec::new, |token| {
                    vec![token.roles.join(", "), token.groups.join(", "), describe_end(token)]
                })
            })
        }
        AccessTokenCommand::Rm { names } => {
            for name in names {
                if records::find(client, AccessKind::Account, &name)
                    .await?
                    .as_ref()
                    .and_then(get_token)
                    .is_none()
                {
                    return Err(Failure::not_found(format!(
                        "there is no token {name}; to list the tokens: wharf auth token ls"
                    )));
                }
                records::remove(client, AccessKind::Account, &name).await?;
                print_line(&format!("token {name} removed"))?;
            }
            Ok(())
        }
    }
}

fn get_token(record: &AccessRecord) -> Option<&Account> {
    match &record.value {
        Some(Value::Account(account)) if account.kind == AccountKind::Token.to_string() => Some(account),
        _ => None,
    }
}

fn describe_end(token: &Account) -> String {
    match token.expires {
        None => "never".to_owned(),
        Some(end) if end <= time_after(Duration::ZERO) => "expired".to_owned(),
        Some(end) => format_timestamp(end),
    }
}
