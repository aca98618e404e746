//! `wharf user add`, `wharf user reset` and `wharf auth url`: what people need for their first login.
//!
//! An invitation is a one-time code, which contains the cluster's URL, the id of the account, and a secret.
//! This program generates the secret, and the cluster stores only its hash. With `--context-file`, this
//! program also redeems the code itself, and writes a ready context for the user.

use super::{
    admission::{admit, replace_addresses},
    records::{self, find_user},
};
use crate::{
    cli::{Admission, Expiry, GivenRoles, Invitation},
    client::{Client, into_controllers, into_stacks, list_request},
    failure::{Failure, Result, format_error},
    output::{advise_wharf, print_line, time::format_timestamp},
};
use std::{
    net::SocketAddr,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};
use wharf_identity::{AccessToken, ClientContext, ClusterUrl, LoginClient, OneTimeCode};
use wharf_model::AccountKind;
use wharf_proto::v1::{
    AccessRecord, Account, AccountSecret, Kind, access_record::Value, authenticate_request::Proof,
};

pub(super) async fn add_user(
    client: &Client,
    invitation: Invitation,
    roles: GivenRoles,
    admission: &Admission,
) -> Result<()> {
    let name = invitation.name.clone();
    let record = AccessRecord { name: name.clone(), ..AccessRecord::default() };
    let warnings = check_roles(client, &name, &roles).await?;
    let mut user = create_account(AccountKind::User, roles);
    replace_addresses(&mut user, &admission.allow);
    invite(client, record, user, invitation).await?;
    admit(client, &name, admission, AccountKind::User).await;
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
    Ok(())
}

/// Returns warnings about roles that may be a mistake: none at all, or a role for a stack that does not
/// exist. The stack may be created later, so these are not errors.
async fn check_roles(client: &Client, name: &str, given: &GivenRoles) -> Result<Vec<String>> {
    if given.roles.is_empty() && given.groups.is_empty() {
        return Ok(vec![format!("{name} has no role, and may do nothing; see: wharf user set --help")]);
    }
    let stacks = into_stacks(client.get(&list_request(Kind::Stack)).await?);
    let unknown = given.roles.iter().filter(|grant| {
        // A pattern such as `team-*` need not match any stack yet.
        let is_pattern = grant.stacks.to_string().ends_with('*');
        !is_pattern && !stacks.iter().any(|stack| grant.stacks.matches(&stack.name))
    });
    Ok(unknown
        .map(|grant| format!("there is no stack {} yet; check the role {grant}", grant.stacks))
        .collect())
}

pub(super) async fn reset_user(client: &Client, invitation: Invitation) -> Result<()> {
    let name = &invitation.name;
    let (record, user) = find_user(client, name).await?;
    if !user.provider.is_empty() {
        return Err(Failure::failed(format!(
            "{name} logs in at provider {}; to end the certificates: {}",
            user.provider,
            advise_wharf(["user", "rm", name])
        )));
    }
    let now = time_after(Duration::ZERO);
    if invitation.expires.is_none() && user.expires.is_some_and(|end| end <= now) {
        return Err(Failure::usage(format!("user {name} has expired; give a new end with --expires")));
    }
    invite(client, record, user, invitation).await
}

/// Stores a user with a new id and a new code. Certificates name the id, so all earlier ones end. Prints the
/// code, or redeems it for a context file.
async fn invite(
    client: &Client,
    record: AccessRecord,
    mut user: Account,
    invitation: Invitation,
) -> Result<()> {
    let Invitation { name, expires, code_ttl, context_file } = invitation;
    if let Some(file) = context_file.as_deref().filter(|file| file.exists()) {
        return Err(Failure::conflict(format!("{} exists already; name a new file", file.display())));
    }
    if let Some(Expiry(duration)) = expires {
        user.expires = duration.map(time_after);
    }
    // The code must not outlast the account.
    let code_end = time_after(code_ttl).min(user.expires.unwrap_or(u64::MAX));
    let code = OneTimeCode(store_with_secret(client, record, user, Some(code_end)).await?);
    let Some(file) = context_file else {
        eprintln!(
            "{name} logs in with this code by: wharf auth login\nIt works once, until {}.",
            format_timestamp(code_end)
        );
        return print_line(&code.to_string());
    };
    write_context(client, &name, code, &file).await.map_err(|failure| Failure {
        message: format!(
            "user {name} is stored, but has no context: {}; to try again: {}",
            failure.message,
            advise_wharf(["user", "reset", &name])
        ),
        ..failure
    })?;
    print_line(&format!(
        "wrote the context of {name} to {}; it contains a private key, and is for: wharf context add",
        file.display()
    ))
}

/// Logs in with the code, and writes the resulting credentials as a context file.
async fn write_context(client: &Client, name: &str, code: OneTimeCode, file: &Path) -> Result<()> {
    // The login uses the addresses that work from this machine. The file gets those in the code, which are
    // for others.
    let cluster = ClusterUrl { addresses: client.addresses(), ..code.0.cluster.clone() };
    let logged_in =
        LoginClient { cluster, timeout: client.timeout }.authenticate(Proof::Code(code.to_string())).await?;
    let context = ClientContext::new(
        super::invitations::format_context_name(name),
        code.0.cluster.addresses,
        &logged_in.credentials,
    );
    context.save(file).map_err(|error| Failure::failed(format_error(&error)))
}

/// Returns an account with these roles. The caller adds its id, secret and expiry.
pub(super) fn create_account(kind: AccountKind, given: GivenRoles) -> Account {
    let roles = given.roles.iter().map(ToString::to_string).collect();
    Account { kind: kind.to_string(), roles, groups: given.groups, ..Account::default() }
}

/// Stores an account with a new id and a new secret, and returns a token that contains both. `expires` is the
/// time at which the secret expires.
pub(super) async fn store_with_secret(
    client: &Client,
    record: AccessRecord,
    account: Account,
    expires: Option<u64>,
) -> Result<AccessToken> {
    let token =
        AccessToken::generate(find_url(client).await?).map_err(|error| Failure::failed(error.to_string()))?;
    let account = Account {
        id: token.account.clone(),
        secret: Some(AccountSecret { hash: token.hash_secret(), expires }),
        ..account
    };
    records::store(client, AccessRecord { value: Some(Value::Account(account)), ..record }).await?;
    Ok(token)
}

/// Returns the URL with which others reach this cluster: through the addresses of this context, or the
/// addresses of the controllers.
pub(super) async fn find_url(client: &Client) -> Result<ClusterUrl> {
    let controllers = into_controllers(client.get(&list_request(Kind::Controller)).await?);
    // The URL contains the hash of the cluster's newest CA. Credentials are outdated if a rotation of the CA
    // has begun or ended since they were issued, so they must be renewed first.
    if client.credentials.is_outdated() {
        client.renew_certificate().await?;
    }
    if client.credentials.is_outdated() {
        let context = &client.context;
        return Err(Failure::failed(format!(
            "the cluster has a new authority, which context {context} lacks; run: wharf auth login --context {context}"
        )));
    }
    let advertised: Vec<String> = controllers
        .into_iter()
        .map(|controller| controller.address)
        .filter(|address| !address.is_empty())
        .collect();
    let url = ClusterUrl {
        addresses: choose_addresses(client.addresses(), advertised),
        ca_hash: client.credentials.get().ca_hash(),
        registry: client.registry.clone(),
    };
    // Parsing rejects an invalid address now. Otherwise it would end up in a code or token that nobody can
    // use.
    url.to_string().parse().map_err(|_| {
        Failure::failed(format!(
            "an address in {url} is not HOST:PORT; correct it with: wharf context set {}",
            client.context
        ))
    })
}

/// Returns the addresses that others should try: first those that only this context has, such as DNS names,
/// and then those that the controllers advertise.
fn choose_addresses(of_context: Vec<String>, advertised: Vec<String>) -> Vec<String> {
    let is_loopback = |address: &str| {
        address.starts_with("localhost:")
            || address.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback())
    };
    let mut addresses = of_context;
    addresses.retain(|address| !advertised.contains(address));
    // Loopback addresses are useless on other machines, so they are only kept if the controllers advertise
    // nothing.
    if !advertised.is_empty() {
        addresses.retain(|address| !is_loopback(address));
    }
    addresses.extend(advertised);
    addresses
}

/// Returns the time after a duration from now, in milliseconds since the epoch.
pub(super) fn time_after(duration: Duration) -> u64 {
    u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().saturating_add(duration).as_millis())
        .unwrap_or(u64::MAX)
}

/// Longest name of a context that comes from the name of an account.
const MAX_NAME_LENGTH: usize = 64;

/// Returns the name of the context for an account.
pub(super) fn format_context_name(account: &str) -> String {
    account
        .chars()
        .take(MAX_NAME_LENGTH)
        .map(|c| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' })
        .collect()
}
