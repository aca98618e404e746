//! `wharf auth whoami` and `wharf auth can-i`: the roles of a user, and what they allow.

use crate::{
    cli::{CanI, Format},
    client::Client,
    failure::{Failure, Result},
    operations::rights::request_rights,
    output::{Table, print_line, print_name, print_value, time::format_timestamp},
};
use wharf_replicated::access::{Action, Rights};

pub(super) async fn print_identity(client: &Client, format: Format) -> Result<()> {
    let (identity, rights) = request_rights(client, "").await?;
    match format {
        Format::Json | Format::Yaml => print_value(&identity, format),
        Format::Name => print_name(&identity.name),
        Format::Table | Format::Wide => {
            let mut table = Table::without_headers();
            let expires = identity.expires.map(format_timestamp).unwrap_or_default();
            let rows = [
                ("Name:", identity.name),
                ("Roles:", rights.to_string()),
                ("Groups:", identity.groups.join(", ")),
                ("Expires:", expires),
            ];
            for (label, value) in rows.into_iter().filter(|(_, value)| !value.is_empty()) {
                table.add_row(vec![label.to_owned(), value]);
            }
            print_line(table.render().trim_end())
        }
    }
}

/// Prints each action with the stacks in which it is allowed.
fn print_all_actions(rights: &Rights) -> Result<()> {
    let mut table = Table::new(&["ACTION", "ROLE", "STACKS", "MEANING"]);
    for action in Action::ALL {
        let mut stacks: Vec<String> = rights.list_patterns(action).map(ToString::to_string).collect();
        stacks.sort();
        stacks.dedup();
        let stacks = if !stacks.is_empty() {
            stacks.join(", ")
        } else if rights.is_admin() {
            "*".to_owned()
        } else {
            "(not allowed)".to_owned()
        };
        table.add_row(vec![
            action.name().to_owned(),
            action.role().to_string(),
            stacks,
            action.description().to_owned(),
        ]);
    }
    print_line(table.render().trim_end())
}

/// Runs `wharf auth can-i`. With an action, prints `yes` or `no`, and exits with 1 after `no`. Without an
/// action, prints a table of all.
pub(super) async fn print_abilities(client: &Client, args: CanI) -> Result<()> {
    let (_, rights) = request_rights(client, &args.account.unwrap_or_default()).await?;
    let Some(action) = Action::ALL.into_iter().find(|action| Some(action.name()) == args.action.as_deref())
    else {
        return print_all_actions(&rights);
    };
    let decision = match args.stack {
        // Managing concerns the whole cluster, so a stack does not matter for it.
        Some(stack) if action != Action::Manage => rights.check(action, &stack),
        _ => rights.check_anywhere(action),
    };
    print_line(if decision.is_ok() { "yes" } else { "no" })?;
    decision.map_err(|_| Failure::exit(1))
}
