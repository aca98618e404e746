//! Steps that an account needs besides its roles: rules in the firewalls of the controllers, and the permits
//! that its stacks already use. Scripts read the code or token from standard output, so these steps print
//! only to standard error.

use super::{permits, records::explain_old_version};
use crate::{
    cli::Admission,
    client::Client,
    commands::{confirm, machine::account_rules},
    failure::{Failure, Result},
    output::advise,
};
use std::io::{IsTerminal, stdin};
use wharf_cluster::model::AddressRange;
use wharf_proto::v1::{Account, GetRightsRequest};
use wharf_units::{CommandLine, text::quote_word};

/// Kinds of permits that give nothing on a node or in another stack.
const HARMLESS_PERMITS: [&str; 2] = ["host:", "backup:cluster"];

/// Gives an account the addresses of `--allow`, if there are any, and returns those that it had before.
pub(super) fn replace_addresses(account: &mut Account, allow: &[AddressRange]) -> Vec<String> {
    if allow.is_empty() {
        return Vec::new();
    }
    std::mem::replace(&mut account.addresses, allow.iter().map(ToString::to_string).collect())
}

/// Lets in a new account. `change` is the command that gives it addresses later. Failures are only warnings,
/// because a script must keep the secret that has just been printed.
pub(super) async fn admit(client: &Client, name: &str, admission: &Admission, change: &[&str]) {
    if admission.allow.is_empty() {
        let command = advise(&CommandLine::wharf(change.iter().copied()).args([name, "--allow", "ADDRESS"]));
        eprintln!(
            "If the controllers have firewalls, admit the address of {name}: {command}\n\
             For changing addresses, --allow everybody is safe: the port requires a certificate or a login."
        );
    }
    update_firewalls(client, &admission.allow, &[]).await;
    if let Err(failure) = offer_permits(client, name, admission.add_permits).await {
        eprintln!("warning: the stacks of {name} may lack permits: {}", failure.message);
    }
}

/// Changes the firewalls after a stored account has got the addresses in `added`, or lost those in `former`.
pub(super) async fn update_firewalls(client: &Client, added: &[AddressRange], former: &[String]) {
    if added.is_empty() && former.is_empty() {
        return;
    }
    let former: Vec<AddressRange> = former.iter().filter_map(|text| text.parse().ok()).collect();
    if let Err(failure) = account_rules::update_firewalls(client, added, &former).await {
        eprintln!("warning: the firewalls of the controllers were not changed: {}", failure.message);
    }
}

/// Lists the permits without which the account cannot apply its running stacks, and adds them if the admin
/// agrees.
async fn offer_permits(client: &Client, name: &str, is_confirmed: bool) -> Result<()> {
    let request = &GetRightsRequest { account: name.to_owned(), list_missing_permits: true };
    let rights = client
        .call(|mut api| async move { api.get_rights(request.clone()).await.map_err(explain_old_version) })
        .await?;
    for (stack, permit) in rights.missing_permits {
        let words = permit.allowed.iter().map(|entry| quote_word(entry)).collect::<Vec<_>>().join(" ");
        let shown = quote_word(&stack);
        let command = advise(&CommandLine::wharf(["permit", "add", &stack]).args(&permit.allowed));
        eprintln!("Stack {shown} uses {words}, so {name} cannot apply it without permits.");
        let is_harmless = |entry: &String| HARMLESS_PERMITS.iter().any(|kind| entry.starts_with(*kind));
        if !permit.allowed.iter().all(is_harmless) {
            eprintln!(
                "Permits can give root on a node, or the data of other stacks; see: wharf permit add --help"
            );
        }
        let question = format!("Add these permits, for all users of {shown}?");
        if is_confirmed || (stdin().is_terminal() && confirm(&question, /* yes */ false).await.is_ok()) {
            let line = permits::add(client, stack, &permit.allowed).await.map_err(|failure| {
                Failure::failed(format!("{}; to try again: {command}", failure.message))
            })?;
            eprintln!("{line}");
        } else {
            eprintln!("To add them: {command}");
        }
    }
    Ok(())
}
