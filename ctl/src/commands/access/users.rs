//! `wharf user`: lists, changes and removes the accounts of people.

use super::{
    admission::{replace_addresses, update_firewalls},
    invitations,
    records::{self, find_user, get_user},
};
use crate::{
    cli::UserCommand,
    client::Client,
    failure::{Failure, Result},
    output::{print_line, time::format_timestamp},
    steps::accounts,
};
use std::time::{Duration, UNIX_EPOCH};
use wharf_model::AccessKind;
use wharf_proto::v1::{AccessRecord, Account, access_record::Value};

pub(crate) async fn run(client: &Client, command: UserCommand) -> Result<()> {
    match command {
        UserCommand::Add { invitation, roles, admission } => {
            invitations::add_user(client, invitation, roles, &admission).await
        }
        UserCommand::Reset(invitation) => invitations::reset_user(client, invitation).await,
        UserCommand::Ls(args) => {
            let mut users = accounts::list(client, AccessKind::Account).await?;
            users.retain(|record| get_user(record).is_some());
            records::print(&users, &args, &["NAME", "ROLES", "GROUPS", "STATE"], |record| {
                get_user(record).map_or_else(Vec::new, |user| {
                    vec![user.roles.join(", "), user.groups.join(", "), describe_state(user)]
                })
            })
        }
        UserCommand::Set { name, roles, add_group, remove_group, allow } => {
            let (record, mut user) = find_user(client, &name).await?;
            if !user.provider.is_empty() {
                return Err(Failure::failed(format!(
                    "the rules of provider {} set the roles of {name} at each login: change them, or the roles of a group",
                    user.provider
                )));
            }
            records::change_roles(&mut user.roles, &roles)?;
            records::change_list(&mut user.groups, "group", &add_group, &remove_group)?;
            let former = replace_addresses(&mut user, &allow);
            records::store(client, AccessRecord { value: Some(Value::Account(user)), ..record }).await?;
            update_firewalls(client, &allow, &former).await;
            print_line(&format!("user {name} updated"))
        }
        UserCommand::Rm { names, close } => {
            for name in names {
                let (_, user) = find_user(client, &name).await?;
                records::remove(client, AccessKind::Account, &name).await?;
                update_firewalls(client, &[], &user.addresses).await;
                print_line(&format!("user {name} removed"))?;
                if !user.provider.is_empty() {
                    eprintln!(
                        "{name} can log in again while the rules of provider {} allow it",
                        user.provider
                    );
                }
            }
            update_firewalls(client, &[], &Vec::from_iter(close.iter().map(ToString::to_string))).await;
            Ok(())
        }
    }
}

/// Returns the column `STATE` of a user. *Locked out* means that the user has missed a rotation of the
/// cluster's CA.
fn describe_state(user: &Account) -> String {
    let is_past = |millis: u64| (UNIX_EPOCH + Duration::from_millis(millis)).elapsed().is_ok();
    // For a user of a provider, `secret` identifies the subject at the provider, and is not a one-time code.
    let unused_code = if user.provider.is_empty() { user.secret.as_ref() } else { None };
    match (user.expires, unused_code) {
        (Some(end), _) if is_past(end) => "expired".to_owned(),
        _ if user.locked_out => "locked out".to_owned(),
        (_, Some(code)) if code.expires.is_some_and(is_past) => "code expired".to_owned(),
        (_, Some(_)) => "code not used yet".to_owned(),
        (Some(end), None) => format!("active until {}", format_timestamp(end)),
        (None, None) => "active".to_owned(),
    }
}
