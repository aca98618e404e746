//! Confirmation prompts.

use crate::failure::{Failure, Result};
use std::io::{IsTerminal, Write, stderr, stdin};
use wharf_units::text::clean_message;

/// Asks the user for confirmation, unless `yes` is set.
///
/// # Errors
/// If the user declines, or there is no terminal to ask on.
pub(crate) async fn confirm(question: &str, yes: bool) -> Result<()> {
    if yes {
        return Ok(());
    }
    if !stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "{question} Confirm with --yes, as standard input is not a terminal"
        )));
    }
    eprint!("{} [y/N] ", clean_message(question));
    stderr().flush()?;
    if matches!(read_line().await?.trim().to_lowercase().as_str(), "y" | "yes") {
        Ok(())
    } else {
        Err(Failure::failed("cancelled; nothing was changed"))
    }
}

/// Reads a line of standard input on a separate thread, so that connections stay alive and Ctrl+C is handled.
pub(super) async fn read_line() -> Result<String> {
    let line = tokio::task::spawn_blocking(|| stdin().lines().next().transpose());
    Ok(line.await??.unwrap_or_default())
}
