//! `wharf-registry user`: manages accounts directly in the registry's storage, also while the registry runs.

use std::sync::Arc;

use anyhow::{Context, Result};
use wharf_units::read_text;

use super::args::{StoreArgs, UserCommand};
use crate::{AccountChange, Accounts, Limits, NewPassword, Pattern, Storage};

/// Maximum size of a password from standard input, in bytes.
const MAX_PASSWORD_BYTES: usize = 16 * 1024;

/// Runs a subcommand of `wharf-registry user`.
pub(crate) async fn run(command: UserCommand) -> Result<()> {
    match command {
        UserCommand::Add { name, grants, password_stdin, store } => {
            let password = read_password(password_stdin)?;
            let generated = open_accounts(&store).await?.create(&name, grants.into(), password).await?;
            eprintln!("created the account {name}");
            print_password(generated.as_deref());
        }
        UserCommand::Ls { store } => {
            for (name, grants) in open_accounts(&store).await?.list().await? {
                let lists = [("pull", &grants.pull), ("push", &grants.push), ("delete", &grants.delete)];
                let lists = lists.iter().filter(|(_, patterns)| !patterns.is_empty());
                let lists = lists.map(|(action, patterns)| format!("{action} {}", join_patterns(patterns)));
                println!("{name}: {}", lists.collect::<Vec<_>>().join("; "));
            }
        }
        UserCommand::Set { name, grants, store } => {
            let change = AccountChange { grants: Some(grants.into()), password: None };
            open_accounts(&store).await?.change(&name, change).await?;
            eprintln!("changed the account {name}");
        }
        UserCommand::Password { name, password_stdin, store } => {
            let change = AccountChange { grants: None, password: Some(read_password(password_stdin)?) };
            let generated = open_accounts(&store).await?.change(&name, change).await?;
            eprintln!("changed the password of the account {name}");
            print_password(generated.as_deref());
        }
        UserCommand::Rm { names, store } => {
            let accounts = open_accounts(&store).await?;
            for name in names {
                accounts.remove(&name).await?;
                eprintln!("removed the account {name}");
            }
        }
    }
    Ok(())
}

async fn open_accounts(store: &StoreArgs) -> Result<Accounts> {
    let storage = Storage::open_shared(&store.location(), Limits::default()).await?;
    Ok(Accounts::new(Arc::new(storage)))
}

fn join_patterns(patterns: &[Pattern]) -> String {
    patterns.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

fn read_password(from_stdin: bool) -> Result<NewPassword> {
    if !from_stdin {
        return Ok(NewPassword::Generated);
    }
    let text = read_text(std::io::stdin().lock(), MAX_PASSWORD_BYTES)
        .context("cannot read the password from standard input")?;
    Ok(NewPassword::Chosen(text.trim_end_matches(['\r', '\n']).to_owned()))
}

/// Prints a generated password. It is the only text on standard output, so that scripts can store it.
fn print_password(generated: Option<&str>) {
    if let Some(password) = generated {
        eprintln!("this password is not shown again:");
        println!("{password}");
    }
}
