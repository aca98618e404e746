//! Reads, writes and prints *access records*. The cluster stores each user, token, group, permit, quota and
//! identity provider as such a record, with a name and a version.

use crate::{
    cli::{ListArgs, RoleChanges},
    client::{Client, request_id},
    failure::{Failure, NOT_FOUND, Result},
    output::{advise_wharf, print_line, print_list},
    steps::accounts::request,
};
use wharf_model::{AccessKind, AccountKind, keywords::Keyword};
use wharf_proto::v1::{AccessRecord, Account, RemoveAccessRequest, StoreAccessRequest, access_record::Value};

/// Returns a record, or `None` if it does not exist.
pub(super) async fn find(client: &Client, kind: AccessKind, name: &str) -> Result<Option<AccessRecord>> {
    match request(client, kind, name).await {
        Err(failure) if failure.exit_code == NOT_FOUND => Ok(None),
        records => Ok(records?.into_iter().find(|record| record.name == name)),
    }
}

/// Stores a record. Its version must be 0 for a new record, and otherwise the version that was read, so that
/// a concurrent change is not overwritten.
pub(super) async fn store(client: &Client, record: AccessRecord) -> Result<()> {
    store_checked(client, record, /* try_provider */ false).await
}

/// Stores a record. With `try_provider`, the leader first reads the keys of the provider in it.
pub(super) async fn store_checked(client: &Client, record: AccessRecord, try_provider: bool) -> Result<()> {
    let request = StoreAccessRequest { request_id: request_id(), record: Some(record), try_provider };
    client.write(request, async |mut api, request| api.store_access(request).await).await.map(drop)
}

pub(super) async fn remove(client: &Client, kind: AccessKind, name: &str) -> Result<()> {
    let request =
        RemoveAccessRequest { request_id: request_id(), kind: kind.to_string(), name: name.to_owned() };
    client.write(request, async |mut api, request| api.remove_access(request).await).await.map(drop)
}

/// Prints records. `create_row` returns the cells after the name.
pub(super) fn print(
    records: &[AccessRecord],
    args: &ListArgs,
    headers: &[&str],
    create_row: impl Fn(&AccessRecord) -> Vec<String>,
) -> Result<()> {
    print_list(records, args, headers, |record| [vec![record.name.clone()], create_row(record)].concat())
}

/// Adds entries to a list and removes others. Removing an entry that is not in the list is an error: after a
/// typo, the user would otherwise believe that a permission is gone.
pub(super) fn change_list(
    list: &mut Vec<String>,
    noun: &str,
    added: &[impl ToString],
    removed: &[impl ToString],
) -> Result<()> {
    for entry in removed.iter().map(ToString::to_string) {
        if !list.contains(&entry) {
            let known = if list.is_empty() {
                "there are none".to_owned()
            } else {
                format!("there are: {}", list.join(", "))
            };
            return Err(Failure::not_found(format!("cannot remove the {noun} {entry}; {known}")));
        }
        list.retain(|other| *other != entry);
    }
    for entry in added.iter().map(ToString::to_string) {
        if !list.contains(&entry) {
            list.push(entry);
        }
    }
    Ok(())
}

pub(super) fn change_roles(roles: &mut Vec<String>, changes: &RoleChanges) -> Result<()> {
    change_list(roles, "role", &changes.added, &changes.removed)
}

/// Removes records, and prints a line for each one.
pub(super) async fn remove_all(client: &Client, kind: AccessKind, names: &[String]) -> Result<()> {
    for name in names {
        remove(client, kind, name).await?;
        print_line(&format!("{kind} {name} removed"))?;
    }
    Ok(())
}

/// Returns the account of a record, unless it is a token.
pub(super) fn get_user(record: &AccessRecord) -> Option<&Account> {
    match &record.value {
        Some(Value::Account(account))
            if AccountKind::from_keyword(&account.kind) != Some(AccountKind::Token) =>
        {
            Some(account)
        }
        _ => None,
    }
}

pub(super) async fn find_user(client: &Client, name: &str) -> Result<(AccessRecord, Account)> {
    let record = find(client, AccessKind::Account, name).await?;
    let found = record.and_then(|record| Some((record.clone(), get_user(&record)?.clone())));
    found.ok_or_else(|| {
        Failure::not_found(format!(
            "there is no user {name}; to list the users: {}",
            advise_wharf(["user", "ls"])
        ))
    })
}
