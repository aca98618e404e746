//! Adds and removes users. A new user gets a one-time code for `wharf auth login`. As with `wharf user add`,
//! the cluster stores only the hash of that code.

use std::time::Duration;

use maud::html;
use tonic::Status;
use wharf_client::request_id;
use wharf_identity::{AccessToken, ClusterUrl, OneTimeCode};
use wharf_model::{AccessKind, AccountKind, Grant};
use wharf_proto::v1::{
    AccessRecord, Account, AccountSecret, Controller, Kind, ListAccessRequest, RemoveAccessRequest,
    StoreAccessRequest, access_record::Value,
};
use wharf_units::CommandLine;

use super::{Reply, describe_unknown_stacks};
use crate::{
    api::{Result, Visitor, list_request, read_clock},
    html::render_notice,
    pages::access::render_invitation,
    route::Fields,
};

/// Time for which the code of a new user works.
const CODE_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// Adds a user, and shows the one-time code. The code also contains the controllers' addresses, the hash of
/// the CA certificate, and `registry`, the preferred registry for short image names.
pub(super) async fn add(visitor: &Visitor, form: &Fields, registry: Option<&str>) -> Result<Reply> {
    let name = form.get("name").trim();
    let roles = parse_roles(form.get("role"), form.get("stacks"))?;
    let groups: Vec<String> =
        form.list("group").filter(|group| !group.is_empty()).map(str::to_owned).collect();
    if roles.is_empty() && groups.is_empty() {
        return Err(Status::invalid_argument(
            "choose a role or a group; without one, the user may do nothing",
        ));
    }
    let controllers: Vec<Controller> = visitor.get(list_request(Kind::Controller)).await?;
    let addresses = controllers.into_iter().map(|controller| controller.address);
    let cluster = ClusterUrl {
        addresses: addresses.filter(|address| !address.is_empty()).collect(),
        ca_hash: visitor.authority,
        registry: registry.map(str::to_owned),
    };
    let code =
        OneTimeCode(AccessToken::generate(cluster).map_err(|error| Status::internal(error.to_string()))?);
    // `wharf auth login` must be able to parse the code, so check this before the user is stored.
    if code.to_string().parse::<OneTimeCode>().is_err() {
        return Err(Status::failed_precondition(
            "the addresses of the controllers do not fit into a code; use: wharf user add",
        ));
    }
    let expires = read_clock() + CODE_LIFETIME.as_secs() * 1000;
    let account = Account {
        id: code.0.account.clone(),
        kind: AccountKind::User.to_string(),
        roles,
        groups,
        secret: Some(AccountSecret { hash: code.0.hash_secret(), expires: Some(expires) }),
        ..Account::default()
    };
    // The record has the default version 0, which means "new". So an existing user is not replaced.
    let record = AccessRecord {
        name: name.to_owned(),
        value: Some(Value::Account(account)),
        ..AccessRecord::default()
    };
    let request = StoreAccessRequest { request_id: request_id(), record: Some(record), try_provider: false };
    let unknown = describe_unknown_stacks(visitor, form.get("stacks")).await?;
    visitor.api().store_access(request).await?;
    Ok(Reply::Show(html! {
        (render_invitation(name, &code.to_string(), expires))
        @if let Some(unknown) = unknown { (render_notice(Err(&format!("{name} is added, but {unknown}.")))) }
    }))
}

/// Returns one role for each of the stacks, which commas or spaces separate: `deploy` and `a, b` yield
/// `deploy:a` and `deploy:b`. An empty `role` means that the user gets roles only from groups.
fn parse_roles(role: &str, stacks: &str) -> Result<Vec<String>> {
    let stacks: Vec<&str> = stacks.split([',', ' ']).filter(|stack| !stack.is_empty()).collect();
    let roles = match (role, stacks.is_empty()) {
        ("", true) => Vec::new(),
        ("admin", true) => vec![role.to_owned()],
        ("", false) => return Err(Status::invalid_argument("choose the role for these stacks")),
        ("admin", false) => {
            return Err(Status::invalid_argument(
                "an admin has all stacks; choose deploy, or name no stacks",
            ));
        }
        (_, true) => {
            return Err(Status::invalid_argument(format!(
                "name the stacks of the role {role}, or * for all"
            )));
        }
        (_, false) => stacks.iter().map(|stack| format!("{role}:{stack}")).collect(),
    };
    for role in &roles {
        role.parse::<Grant>().map_err(|error| Status::invalid_argument(error.to_string()))?;
    }
    Ok(roles)
}

pub(super) async fn remove(visitor: &Visitor, name: &str) -> Result<Reply> {
    let kind = AccessKind::Account.to_string();
    let request = ListAccessRequest { kind: kind.clone(), name: String::new() };
    let accounts = visitor.api().list_access(request).await?.into_inner().records;
    let request = RemoveAccessRequest { request_id: request_id(), kind, name: name.to_owned() };
    visitor.api().remove_access(request).await?;
    Ok(Reply::done(&describe_removal(name, &accounts)))
}

/// Says that an account is removed, and which addresses were admitted for it alone. Controllers cannot change
/// the firewalls of their machines.
fn describe_removal(name: &str, accounts: &[AccessRecord]) -> String {
    let (mut own, mut others) = (Vec::new(), Vec::new());
    for record in accounts {
        if let Some(Value::Account(account)) = &record.value {
            let addresses = if record.name == name { &mut own } else { &mut others };
            addresses.extend(account.addresses.iter().map(String::as_str));
        }
    }
    own.retain(|address| !others.contains(address));
    if own.is_empty() {
        return format!("{name} is removed.");
    }
    let options = own.iter().flat_map(|address| ["--close", *address]);
    let command = CommandLine::wharf(["user", "rm"]).args(options);
    format!(
        "{name} is removed, but the firewalls of the controllers still admit {}. To close them, run: {command}",
        own.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_says_which_addresses_stay_admitted() {
        let create = |name: &str, addresses: &[&str]| {
            let addresses = addresses.iter().map(ToString::to_string).collect();
            let value = Some(Value::Account(Account { addresses, ..Account::default() }));
            AccessRecord { name: name.to_owned(), value, ..AccessRecord::default() }
        };
        let accounts = [create("ann", &["192.0.2.1", "192.0.2.2"]), create("bob", &["192.0.2.2"])];
        assert!(describe_removal("ann", &accounts).ends_with("run: wharf user rm --close 192.0.2.1"));
        assert_eq!(describe_removal("bob", &accounts), "bob is removed.");
    }

    #[test]
    fn a_role_never_reaches_further_than_the_form_says() {
        assert_eq!(parse_roles("view", "shop, team-*").unwrap(), ["view:shop", "view:team-*"]);
        assert_eq!(parse_roles("admin", " ").unwrap(), ["admin"]);
        for (role, stacks) in
            [("deploy", ""), ("admin", "shop"), ("", "shop"), ("view", "a/b"), ("root", "a")]
        {
            assert!(parse_roles(role, stacks).is_err(), "{role} {stacks}");
        }
    }
}
