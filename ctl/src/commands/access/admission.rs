//! Steps that an account needs besides its roles: rules in the firewalls of the controllers, and the permits
//! that its stacks already use. Scripts read the code or token from standard output, so these steps print
//! only to standard error.

use super::permit_entries;
use crate::{
    cli::Admission,
    client::Client,
    failure::{Failure, Result},
    output::advise,
    prompts::confirm,
};
use std::io::{IsTerminal, stdin};
use wharf_machines::account_rules;
use wharf_model::{AccountKind, AddressRange};
use wharf_proto::v1::{Account, GetRightsRequest};
use wharf_replicated::access::Privilege;
use wharf_units::{CommandLine, text::quote_word};

/// Gives an account the addresses of `--allow`, if there are any, and returns those that it had before.
pub(super) fn replace_addresses(account: &mut Account, allow: &[AddressRange]) -> Vec<String> {
    if allow.is_empty() {
        return Vec::new();
    }
    std::mem::replace(&mut account.addresses, allow.iter().map(ToString::to_string).collect())
}

/// Lets in a new account. Failures are only warnings, because a script must keep the secret that has just
/// been printed.
pub(super) async fn admit(client: &Client, name: &str, admission: &Admission, kind: AccountKind) {
    if admission.allow.is_empty() {
        let (change, effect): (&[&str], &str) = if kind == AccountKind::Token {
            (&["auth", "token", "reset"], "That replaces the token, so do it before you store this one.\n")
        } else {
            (&["user", "set"], "")
        };
        let command = advise(&CommandLine::wharf(change.iter().copied()).args([name, "--allow", "ADDRESS"]));
        eprintln!(
            "If the controllers have firewalls, admit the address of {name}: {command}\n\
             {effect}For changing addresses, --allow everybody is safe: the port requires a certificate or a login."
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
/// agrees. `--add-permits` (`is_confirmed`) agrees only to the harmless ones.
async fn offer_permits(client: &Client, name: &str, is_confirmed: bool) -> Result<()> {
    let request = &GetRightsRequest { account: name.to_owned(), list_missing_permits: true };
    let rights = client.call(|mut api| async move { api.get_rights(request.clone()).await }).await?;
    for (stack, permit) in rights.missing_permits {
        let words = permit.allowed.iter().map(|entry| quote_word(entry)).collect::<Vec<_>>().join(" ");
        let shown = quote_word(&stack);
        eprintln!("Stack {shown} uses {words}, so {name} cannot apply it without permits.");
        let (agreed, open): (Vec<String>, Vec<String>) =
            permit.allowed.into_iter().partition(|entry| is_confirmed && Privilege::is_harmless_entry(entry));
        if !agreed.is_empty() {
            add_permits(client, &stack, &agreed).await?;
        }
        if open.is_empty() {
            continue;
        }
        if !open.iter().all(|entry| Privilege::is_harmless_entry(entry)) {
            eprintln!(
                "Permits can give root on a node, or the data of other stacks; see: wharf permit add --help"
            );
        }
        let words = open.iter().map(|entry| quote_word(entry)).collect::<Vec<_>>().join(" ");
        let question = format!("Add {words}, for all users of {shown}?");
        // A script that gives `--add-permits` expects no question, even if it has a terminal.
        if !is_confirmed && stdin().is_terminal() && confirm(&question, /* yes */ false).await.is_ok() {
            add_permits(client, &stack, &open).await?;
        } else {
            let missing = if is_confirmed { "--add-permits gives no such permits. " } else { "" };
            eprintln!("{missing}To add them: {}", format_command(&stack, &open));
        }
    }
    Ok(())
}

async fn add_permits(client: &Client, stack: &str, entries: &[String]) -> Result<()> {
    let line = permit_entries::add(client, stack.to_owned(), entries).await.map_err(|failure| {
        Failure::failed(format!("{}; to try again: {}", failure.message, format_command(stack, entries)))
    })?;
    eprintln!("{line}");
    Ok(())
}

fn format_command(stack: &str, entries: &[String]) -> String {
    advise(&CommandLine::wharf(["permit", "add", stack]).args(entries))
}
