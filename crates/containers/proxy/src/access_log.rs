//! Collects the lines of the access log in each thread, and writes them to its files in batches.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    time::{SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;
use wharf_files::if_exists;
use wharf_routes::control::{LOG_FILES, MAX_LOG_BYTES};
use wharf_units::to_utc;

/// Largest number of bytes that wait for the disk in one thread. Further lines are dropped.
const MAX_PENDING_BYTES: usize = 16 << 20;

/// Lines of one thread that are not written yet.
#[derive(Default)]
pub(crate) struct PendingLines {
    bytes: Vec<u8>,
    /// Start of the latest line up to the fraction of its time, and the second for which it is right.
    prefix: String,
    second: Option<u64>,
}

impl PendingLines {
    /// Begins a line with its field `StartUTC`, and returns the buffer in which the caller completes it.
    /// Returns `None` if too many lines wait.
    pub(crate) fn begin_line(&mut self, time: SystemTime) -> Option<&mut Vec<u8>> {
        if self.bytes.len() >= MAX_PENDING_BYTES {
            return None;
        }
        let elapsed = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        if self.second.replace(elapsed.as_secs()) != Some(elapsed.as_secs()) {
            self.prefix = to_utc(time).strftime(r#"{"StartUTC":"%Y-%m-%dT%H:%M:%S."#).to_string();
        }
        self.bytes.extend_from_slice(self.prefix.as_bytes());
        let digits = [100, 10, 1].map(|unit| b"0123456789"[(elapsed.subsec_millis() / unit % 10) as usize]);
        self.bytes.extend_from_slice(&digits);
        self.bytes.extend_from_slice(b"Z\"");
        Some(&mut self.bytes)
    }

    /// Returns whether [`flush`] has lines to write, or memory to free.
    pub(crate) fn needs_flush(&self) -> bool {
        self.bytes.capacity() > 0
    }
}

/// Writes the lines of a thread, which continues in the empty buffer `spare`. The two buffers take turns
/// while requests arrive, because new memory costs a page fault for every dozen lines.
pub(crate) fn flush(pending: &Mutex<PendingLines>, spare: &mut Vec<u8>) {
    let mut pending = pending.lock();
    if pending.bytes.is_empty() {
        (pending.bytes, *spare) = (Vec::new(), Vec::new());
        return;
    }
    // Even the first spare buffer has memory, so that `needs_flush` brings the call that frees both.
    spare.reserve(1);
    std::mem::swap(&mut pending.bytes, spare);
    drop(pending);
    // With a full disk, requests matter more than their log.
    let _ = append(spare);
    spare.clear();
}

/// Appends lines to the access log, and rotates it when it is full. The file is opened each time, because a
/// previous proxy process that is still running writes and rotates it, too.
fn append(lines: &[u8]) -> io::Result<()> {
    let [newest, older] = LOG_FILES;
    let mut file = File::options().append(true).create(true).mode(0o600).open(newest)?;
    file.write_all(lines)?;
    if file.metadata()?.len() < MAX_LOG_BYTES {
        return Ok(());
    }
    // ext4 and btrfs write a file to the disk at once if it replaces another. Under load, most files are
    // deleted before the kernel would write them.
    if_exists(fs::remove_file(older))?;
    fs::rename(newest, older)
}
