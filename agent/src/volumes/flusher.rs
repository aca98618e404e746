//! Lets the disk write large copies while further ones are made. Otherwise it would begin only when the point
//! or the moved volume is stored, for which the new tasks wait.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

/// Bytes that are copied between two requests to the disk.
const STEP: u64 = 32 << 20;

/// Thread, with its requests.
type Running = (SyncSender<()>, JoinHandle<io::Result<()>>);

pub(crate) struct Flusher {
    /// Directory on the disk.
    directory: PathBuf,
    /// Bytes since the last request.
    bytes: u64,
    thread: Option<Running>,
}

impl Flusher {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Flusher { directory, bytes: 0, thread: None }
    }

    /// Counts bytes that were written. Does not wait for the disk.
    pub(crate) fn add(&mut self, bytes: u64) -> io::Result<()> {
        self.bytes += bytes;
        if self.bytes < STEP {
            return Ok(());
        }
        self.bytes = 0;
        let running = self.thread.take().map_or_else(|| self.start_thread(), Ok)?;
        // A waiting request also covers these bytes, and `finish` reports why the thread has ended.
        let _ = self.thread.insert(running).0.try_send(());
        Ok(())
    }

    /// Waits for the requests, so that they do not prolong a pause. The copies must not be used after an
    /// error.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        let Some((sender, thread)) = self.thread.take() else { return Ok(()) };
        drop(sender);
        thread.join().map_err(|_| io::Error::other("a thread panicked"))?
    }

    fn start_thread(&self) -> io::Result<Running> {
        let directory = File::open(&self.directory)?;
        let (sender, requests) = sync_channel(1);
        let flush = move || -> io::Result<()> {
            Ok(requests.into_iter().try_for_each(|()| rustix::fs::syncfs(&directory))?)
        };
        Ok((sender, thread::Builder::new().spawn(flush)?))
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        // The round has failed already.
        let _ = self.finish();
    }
}
