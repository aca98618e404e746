//! Prompts for confirmations and for passwords.

use crate::failure::{Failure, Result};
use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};
use std::{
    io::{IsTerminal, Write, stderr, stdin},
    os::fd::AsFd,
};
use wharf_units::text::clean_message;

/// Asks the user for confirmation, unless `yes` is set.
///
/// # Errors
/// If the user declines, or there is no terminal to ask on.
pub async fn confirm(question: &str, yes: bool) -> Result<()> {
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

/// Echo mode of the terminal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Echo {
    /// The user sees the typed text.
    Shown,
    /// The typed text stays invisible, as for a password.
    Hidden,
}

/// Reads a line from the terminal.
pub async fn prompt(question: &str, echo: Echo) -> Result<String> {
    if !stdin().is_terminal() {
        return Err(Failure::usage("standard input is not a terminal: use -u USER and --password-stdin"));
    }
    eprint!("{question}");
    stderr().flush()?;
    // The guard is held here and not in the thread, so that the terminal is restored after Ctrl+C.
    let hidden = if echo == Echo::Hidden { Some(HiddenInput::start()?) } else { None };
    let answer = read_line().await?;
    drop(hidden);
    Ok(answer.trim_end_matches('\r').to_owned())
}

/// Disables the echo of the terminal until it is dropped. It holds the original settings.
struct HiddenInput(Termios);

impl HiddenInput {
    fn start() -> Result<Self> {
        let failed = |error: nix::Error| Failure::failed(format!("cannot configure the terminal: {error}"));
        let original = tcgetattr(stdin().as_fd()).map_err(failed)?;
        let mut hidden = original.clone();
        hidden.local_flags.remove(LocalFlags::ECHO);
        tcsetattr(stdin().as_fd(), SetArg::TCSAFLUSH, &hidden).map_err(failed)?;
        Ok(HiddenInput(original))
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        // An error cannot be handled here.
        let _ = tcsetattr(stdin().as_fd(), SetArg::TCSADRAIN, &self.0);
        // The line break that ended the input was not shown either.
        eprintln!();
    }
}
