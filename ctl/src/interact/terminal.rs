//! Terminal of the user, whose keys and size are forwarded to a remote process.

use super::Endless;
use crate::failure::{Failure, Result};
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use std::{
    future::pending,
    io::{IsTerminal, stderr, stdin, stdout},
    os::fd::AsFd,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};
use wharf_proto::v1::{ClientFrame, WindowSize, client_frame::Frame};

/// Terminal that is forwarded to a remote process. Its original mode is restored on drop.
pub struct Terminal {
    /// Mode to restore, while the terminal is in raw mode.
    original: Option<Termios>,
    /// Set if standard input is forwarded. Only then does the terminal need raw mode.
    input: bool,
}

impl Terminal {
    /// Returns the terminal if `--tty` was given.
    ///
    /// # Errors
    /// If input is required and standard input is not a terminal.
    pub fn requested(tty: bool, input: bool) -> Result<Option<Self>> {
        if tty && input && !stdin().is_terminal() {
            return Err(Failure::usage("standard input is not a terminal: omit --tty"));
        }
        Ok(tty.then_some(Terminal { original: None, input }))
    }

    /// Returns the terminal if standard input is a terminal, for a task that has a terminal.
    pub(super) fn detect(input: bool) -> Option<Self> {
        stdin().is_terminal().then_some(Terminal { original: None, input })
    }

    /// Returns the size of the terminal, or `None` without a terminal.
    pub fn size() -> Option<WindowSize> {
        let size = terminal_size::terminal_size_of(stdout())
            .or_else(|| terminal_size::terminal_size_of(stdin()))
            .or_else(|| terminal_size::terminal_size_of(stderr()));
        let (columns, rows) = size?;
        Some(WindowSize { rows: rows.0.into(), columns: columns.0.into() })
    }

    /// Switches to raw mode, so that all keys are forwarded as input.
    pub(super) fn enter_raw_mode(&mut self) -> Result<()> {
        if !self.input {
            return Ok(());
        }
        let failed = |error: nix::Error| Failure::failed(format!("cannot configure the terminal: {error}"));
        let original = tcgetattr(stdin().as_fd()).map_err(failed)?;
        let mut raw = original.clone();
        cfmakeraw(&mut raw);
        tcsetattr(stdin().as_fd(), SetArg::TCSANOW, &raw).map_err(failed)?;
        self.original = Some(original);
        Ok(())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if let Some(original) = &self.original {
            // An error cannot be handled here.
            let _ = tcsetattr(stdin().as_fd(), SetArg::TCSADRAIN, original);
        }
    }
}

/// Sends the size of the terminal.
pub(super) async fn send_size(sender: &mpsc::Sender<ClientFrame>) {
    if let Some(size) = Terminal::size() {
        // Sending fails if the session has ended, which `print_frames` in `interact.rs` reports.
        let _ = sender.send(Frame::Resize(size).into()).await;
    }
}

/// Sends the size of the terminal whenever it changes. Returns only if changes cannot be observed
/// ([`Endless`]).
pub(super) async fn send_size_changes(sender: &mpsc::Sender<ClientFrame>, has_terminal: bool) -> Endless {
    let mut changes = signal(SignalKind::window_change())?;
    while has_terminal && changes.recv().await.is_some() {
        send_size(sender).await;
    }
    pending().await
}
