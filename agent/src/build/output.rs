//! Forwards the output of a build's command to the client while the command runs, by reading the log of its
//! container.

use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use wharf_build::exec::Output;
use wharf_runtime::logs::{Cursor, Start};

/// Interval at which the log is read.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of bytes of a command's output that are forwarded. Then, a note replaces the rest.
const MAX_BYTES: usize = 8 << 20;

/// Forwarding of a container's log to the output of a build.
pub(super) struct LogForwarder {
    /// Directory of the log.
    dir: PathBuf,
    output: Output,
    /// Read position in the log; `None` until the log was opened.
    cursor: Option<Cursor>,
    /// Number of bytes that were forwarded.
    forwarded: usize,
}

impl LogForwarder {
    /// Creates a forwarder from the log in `dir` to `output`.
    pub(super) fn new(dir: PathBuf, output: Output) -> Self {
        LogForwarder { dir, output, cursor: None, forwarded: 0 }
    }

    /// Forwards output until the future `until` is ready, and then forwards the remaining output.
    pub(super) async fn forward_until<T>(mut self, until: impl Future<Output = T>) -> T {
        let mut until = std::pin::pin!(until);
        loop {
            let result = tokio::time::timeout(POLL_INTERVAL, &mut until).await;
            // If the log cannot be read, output is missing, but the build continues.
            if let Err(error) = self.forward_new_entries() {
                tracing::debug!(dir = %self.dir.display(), %error, "cannot read the output of a command");
            }
            if let Ok(result) = result {
                return result;
            }
        }
    }

    /// Forwards everything that was written to the log since the last call.
    fn forward_new_entries(&mut self) -> io::Result<()> {
        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            None => self.cursor.insert(Cursor::open(&self.dir, Start::default())?),
        };
        loop {
            let entries = cursor.read()?;
            if entries.is_empty() {
                return Ok(());
            }
            for entry in entries {
                forward_line(&self.output, &mut self.forwarded, entry.line, entry.partial);
            }
        }
    }
}

/// Forwards a line, unless `MAX_BYTES` have been forwarded already. `is_partial` is set if the next entry of
/// the log continues the line.
fn forward_line(output: &Output, forwarded: &mut usize, mut line: Vec<u8>, is_partial: bool) {
    if *forwarded > MAX_BYTES {
        return;
    }
    if !is_partial {
        line.push(b'\n');
    }
    *forwarded += line.len();
    output(&line);
    if *forwarded > MAX_BYTES {
        output(b"[more output is not shown]\n");
    }
}
