//! Writes the copies of small files on a second thread. Creating them takes as long as reading the originals.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use crate::volumes::points::store::create_file;

/// Number of files that the thread gets at once.
const BATCH_SIZE: usize = 32;
const QUEUED_BATCHES: usize = 4;

/// Paths of new files, with their contents.
type Batch = Vec<(PathBuf, Vec<u8>)>;
/// Thread, with its queue.
type Running = (SyncSender<Batch>, JoinHandle<io::Result<()>>);

/// A file is certain to exist only after [`Writer::finish`].
#[derive(Default)]
pub(super) struct Writer {
    batch: Batch,
    /// Started for the first full batch.
    thread: Option<Running>,
}

impl Writer {
    /// May fail for an earlier file.
    pub(super) fn add(&mut self, path: PathBuf, content: Vec<u8>) -> io::Result<()> {
        self.batch.push((path, content));
        if self.batch.len() < BATCH_SIZE {
            return Ok(());
        }
        let running = self.thread.take().map_or_else(start_thread, Ok)?;
        let (sender, _) = self.thread.insert(running);
        // The thread ends early only with an error.
        if sender.send(std::mem::take(&mut self.batch)).is_ok() { Ok(()) } else { self.join() }
    }

    /// Waits until all files are written. They need not have reached the disk.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.join()?;
        write_batch(std::mem::take(&mut self.batch))
    }

    fn join(&mut self) -> io::Result<()> {
        let Some((sender, thread)) = self.thread.take() else { return Ok(()) };
        drop(sender);
        thread.join().map_err(|_| io::Error::other("a thread panicked"))?
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // The round has failed already, and its files are deleted next.
        let _ = self.join();
    }
}

fn start_thread() -> io::Result<Running> {
    let (sender, batches) = sync_channel::<Batch>(QUEUED_BATCHES);
    Ok((sender, thread::Builder::new().spawn(move || batches.into_iter().try_for_each(write_batch))?))
}

fn write_batch(batch: Batch) -> io::Result<()> {
    batch.into_iter().try_for_each(|(path, content)| create_file(&path)?.write_all(&content))
}
