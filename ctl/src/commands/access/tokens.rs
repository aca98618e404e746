//! `wharf auth token`: the accounts of programs. Each has one secret. The *text* of a token, which the
//! program gets, contains the cluster's URL, the account's id and that secret. The cluster stores only a hash
//! of the secret.

use super::{
    admission::{admit, replace_addresses, update_firewalls},
    invitations::{create_account, find_url, store_with_secret, time_after},
    records,
};
use crate::{
    cli::{AccessTokenCommand, Expiry},
    client::Client,
    failure::{Failure, Result},
    output::{advise_wharf, print_line, time::format_timestamp},
    steps::accounts,
};
use std::time::Duration;
use wharf_identity::AccessToken;
use wharf_model::{AccessKind, AccountKind, AddressRange};
use wharf_proto::v1::{AccessRecord, Account, AccountSecret, access_record::Value};

pub(super) async fn run(client: &Client, command: AccessTokenCommand) -> Result<()> {
    match command {
        AccessTokenCommand::Add { name, roles, expires, admission } => {
            if roles.roles.is_empty() && roles.groups.is_empty() {
                return Err(Failure::usage("a token needs --role or --group, such as --role deploy:shop"));
            }
            if find_token(client, &name).await?.is_some() {
                return Err(Failure::conflict(format!(
                    "token {name} exists already; to give it a new text: {}",
                    advise_wharf(["auth", "token", "reset", &name])
                )));
            }
            let mut account =
                Account { expires: expires.0.map(time_after), ..create_account(AccountKind::Token, roles) };
            replace_addresses(&mut account, &admission.allow);
            let end = describe_end(&account);
            // The account expires, so its secret needs no expiry of its own.
            let token = store_with_secret(
                client,
                AccessRecord { name: name.clone(), ..AccessRecord::default() },
                account,
                /* expires */ None,
            )
            .await?;
            print_token(&token, &end)?;
            admit(client, &name, &admission, AccountKind::Token).await;
            Ok(())
        }
        AccessTokenCommand::Reset { name, expires, allow } => {
            reset_token(client, &name, expires, &allow).await
        }
        AccessTokenCommand::Ls(args) => {
            let mut tokens = accounts::list(client, AccessKind::Account).await?;
            tokens.retain(|record| get_token(record).is_some());
            records::print(&tokens, &args, &["NAME", "ROLES", "GROUPS", "EXPIRES"], |record| {
                get_token(record).map_or_else(Vec::new, |token| {
                    vec![
                        token.roles.join(", "),
                        token.groups.join(", "),
                        // Locked out: the token has missed a rotation of the cluster's CA.
                        if token.locked_out { "locked out".to_owned() } else { describe_end(token) },
                    ]
                })
            })
        }
        AccessTokenCommand::Rm { names } => {
            for name in names {
                // Users are accounts too, and this command must not remove one.
                let (_, token) = find_token(client, &name).await?.ok_or_else(|| describe_missing(&name))?;
                records::remove(client, AccessKind::Account, &name).await?;
                update_firewalls(client, &[], &token.addresses).await;
                print_line(&format!("token {name} removed"))?;
            }
            Ok(())
        }
    }
}

/// Replaces the secret of a token. The account's id stays, because a container that this token has given
/// Docker's socket has its rights through that id.
async fn reset_token(
    client: &Client,
    name: &str,
    expires: Option<Expiry>,
    allow: &[AddressRange],
) -> Result<()> {
    let (record, mut account) = find_token(client, name).await?.ok_or_else(|| describe_missing(name))?;
    match expires {
        Some(Expiry(duration)) => account.expires = duration.map(time_after),
        None if account.expires.is_some_and(|end| end <= time_after(Duration::ZERO)) => {
            return Err(Failure::usage(format!("token {name} has expired; give a new end with --expires")));
        }
        None => {}
    }
    let generated =
        AccessToken::generate(find_url(client).await?).map_err(|error| Failure::failed(error.to_string()))?;
    let token = AccessToken { account: account.id.clone(), ..generated };
    account.secret = Some(AccountSecret { hash: token.hash_secret(), expires: None });
    let former = replace_addresses(&mut account, allow);
    let end = describe_end(&account);
    records::store(client, AccessRecord { value: Some(Value::Account(account)), ..record }).await?;
    eprintln!("The old text and its certificates no longer work.");
    print_token(&token, &end)?;
    update_firewalls(client, allow, &former).await;
    Ok(())
}

fn print_token(token: &AccessToken, end: &str) -> Result<()> {
    eprintln!("Programs use this token in the variable WHARF_TOKEN. It cannot be shown again. Expiry: {end}");
    print_line(&token.to_string())
}

async fn find_token(client: &Client, name: &str) -> Result<Option<(AccessRecord, Account)>> {
    let record = records::find(client, AccessKind::Account, name).await?;
    Ok(record.and_then(|record| get_token(&record).cloned().map(|token| (record, token))))
}

fn describe_missing(name: &str) -> Failure {
    Failure::not_found(format!(
        "there is no token {name}; to list the tokens: {}",
        advise_wharf(["auth", "token", "ls"])
    ))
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
