//! Forwards signals of this process to the remote process.

use super::Endless;
use crate::failure::Failure;
use futures::stream::{BoxStream, SelectAll, StreamExt, unfold};
use std::future::pending;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
};
use wharf_proto::v1::{ClientFrame, client_frame::Frame};

/// Number of SIGINT and SIGTERM signals after which this process detaches from a command that ignores them.
const MAX_INTERRUPTS: u32 = 3;

/// Handling of signals to this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SignalMode {
    /// Signals terminate this process. With a terminal, keys such as Ctrl+C are forwarded as input instead of
    /// signals.
    Local,
    /// Signals are forwarded to the remote process.
    Forwarded,
    /// Signals are forwarded to a command that outlives this process. SIGHUP only terminates this process,
    /// and so does the third interrupt if the command ignores the previous ones.
    ForwardedToCommand,
}

/// Catches the signals of `mode` from now on, and returns their numbers. SIGHUP and SIGTERM are caught even
/// in the mode `Local`, so that the caller can restore the terminal before the exit.
///
/// # Errors
/// If a handler cannot be installed.
pub(super) fn catch(mode: SignalMode) -> std::io::Result<BoxStream<'static, i32>> {
    let mut handled = vec![SignalKind::hangup(), SignalKind::terminate()];
    // These signals keep their default effect on this process if they are not forwarded.
    if mode != SignalMode::Local {
        handled.extend([
            SignalKind::interrupt(),
            SignalKind::quit(),
            SignalKind::user_defined1(),
            SignalKind::user_defined2(),
        ]);
    }
    let mut received = SelectAll::new();
    for kind in handled {
        let number = kind.as_raw_value();
        let receive = move |mut signal: Signal| async move { signal.recv().await.map(|()| (number, signal)) };
        received.push(unfold(signal(kind)?, receive).boxed());
    }
    Ok(received.boxed())
}

/// Handles the caught signals according to `mode`. Only returns, with an error, when a signal must end this
/// process.
pub(super) async fn forward(
    mut received: BoxStream<'static, i32>,
    sender: &mpsc::Sender<ClientFrame>,
    mode: SignalMode,
) -> Endless {
    let mut interrupts = 0;
    while let Some(number) = received.next().await {
        let is_hangup = number == SignalKind::hangup().as_raw_value();
        if mode == SignalMode::Local || (mode == SignalMode::ForwardedToCommand && is_hangup) {
            // As in a shell, the exit code is 128 plus the number of the signal.
            return Err(Failure::exit(128 + number));
        }
        let sender = sender.clone();
        // Send in the background, so that a full queue does not delay the next signal. Sending fails if the
        // session has ended, which `print_frames` in `interact.rs` reports.
        drop(tokio::spawn(async move { sender.send(Frame::Signal(number).into()).await }));
        if [SignalKind::interrupt(), SignalKind::terminate()]
            .map(|kind| kind.as_raw_value())
            .contains(&number)
        {
            interrupts += 1;
        }
        if mode == SignalMode::ForwardedToCommand && interrupts == MAX_INTERRUPTS {
            let message = format!(
                "detached from the command after {MAX_INTERRUPTS} signals; it may still be running (see wharf top)"
            );
            return Err(Failure { message, ..Failure::exit(128 + number) });
        }
    }
    pending().await
}
