//! Writes a blob from async code, such as a download, while others already read it.
//!
//! ```text
//! Ingest --Command--> writer thread --> temporary file --> PartialBlobReader
//!                           +----------SharedProgress-----------^
//! ```
//!
//! The writer thread hashes and writes the data. Readers, which unpack the layer or serve it to another node,
//! wait for `SharedProgress` to learn how many bytes are in the file. A reader fails if the download restarts
//! from the beginning, or ends without a commit.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;

use crate::filesystem::fs_error::FsError;
use crate::formats::digest::Digest;
use crate::storage::content::ContentError;
use crate::storage::content::writer::{BlobWriter, create_early_exit_error};

/// Maximum number of received chunks that wait to be written to disk.
const QUEUE_LENGTH: usize = 8;

/// Message to the writer thread.
enum Command {
    /// Append these bytes.
    Data(Bytes),
    /// Drop all bytes, and start again at offset 0.
    Reset,
    /// Verify the blob, move it into the store, and exit.
    Commit,
    /// Delete the file, and exit.
    Discard,
}

/// How the writer thread has ended, if not with an error.
enum WriterExit {
    Committed,
    /// The blob was discarded, or the `Ingest` was stopped or dropped.
    Stopped,
}

/// Progress of a blob's writer, shared with its readers.
#[derive(Default)]
struct SharedProgress {
    state: Mutex<WriterProgress>,
    changed: Condvar,
    /// Like `changed`, for async readers.
    changed_async: Notify,
}

#[derive(Default)]
struct WriterProgress {
    /// Number of bytes written since the last restart.
    written: u64,
    /// Number of restarts. After a restart, data that was read before may be wrong.
    restarts: u32,
    status: WriterStatus,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum WriterStatus {
    #[default]
    Running,
    /// The blob is verified and in the store.
    Committed,
    /// The writer has finished without a commit.
    Aborted,
}

impl SharedProgress {
    fn change(&self, change: impl FnOnce(&mut WriterProgress)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
        self.changed_async.notify_waiters();
    }
}

/// Guard that marks the writer as finished, also when its thread panics.
struct FinishOnDrop(Arc<SharedProgress>);

impl Drop for FinishOnDrop {
    fn drop(&mut self) {
        self.0.change(|state| {
            if state.status == WriterStatus::Running {
                state.status = WriterStatus::Aborted;
            }
        });
    }
}

/// Executes commands until the blob is committed or discarded, or the sender of the commands is dropped.
fn run_writer(
    mut writer: BlobWriter,
    digest: &Digest,
    size: u64,
    mut commands: mpsc::Receiver<Command>,
    progress: &SharedProgress,
) -> Result<WriterExit, ContentError> {
    while let Some(command) = commands.blocking_recv() {
        match command {
            Command::Data(bytes) => {
                if let Err(e) = writer.write_all(&bytes) {
                    // The disk is full or broken, so a partial download would only use space.
                    writer.discard();
                    return Err(FsError::new("write", Path::new(&digest.to_string()), e).into());
                }
                progress.change(|state| state.written = writer.written());
            }
            Command::Reset => {
                writer.reset()?;
                progress.change(|state| {
                    state.written = 0;
                    state.restarts += 1;
                });
            }
            Command::Commit => {
                writer.commit(Some(digest), Some(size))?;
                progress.change(|state| state.status = WriterStatus::Committed);
                return Ok(WriterExit::Committed);
            }
            Command::Discard => {
                writer.discard();
                return Ok(WriterExit::Stopped);
            }
        }
    }
    // Dropping `writer` keeps a download that can be resumed.
    Ok(WriterExit::Stopped)
}

/// Async writer of a blob. Dropping it stops the writer.
pub struct Ingest {
    /// Commands for the writer thread. Setting this to `None` closes the channel, which ends the thread.
    queue: Option<mpsc::Sender<Command>>,
    /// Writer thread, or `None` once its result was taken.
    task: Option<JoinHandle<Result<WriterExit, ContentError>>>,
    progress: Arc<SharedProgress>,
    /// Temporary file, for readers. `None` if it could not be opened.
    file: Option<Arc<File>>,
    digest: Digest,
    /// Expected size of the blob in bytes.
    size: u64,
    received: u64,
}

impl Ingest {
    /// Starts the writer thread. If `writer` is an error, the thread exits at once, and a later write or the
    /// commit returns that error.
    pub(super) fn start(digest: Digest, size: u64, writer: Result<BlobWriter, ContentError>) -> Self {
        let (queue, commands) = mpsc::channel(QUEUE_LENGTH);
        let progress = Arc::new(SharedProgress::default());
        let (received, file) = match &writer {
            Ok(writer) => (writer.written(), Some(writer.file())),
            Err(_) => (0, None),
        };
        progress.change(|state| state.written = received);
        let finish_on_drop = FinishOnDrop(progress.clone());
        let task = tokio::task::spawn_blocking(move || {
            run_writer(writer?, &digest, size, commands, &finish_on_drop.0)
        });
        Ingest { queue: Some(queue), task: Some(task), progress, file, digest, size, received }
    }

    /// Returns the number of bytes received since the start or the last [`Ingest::reset`], including the
    /// bytes of an earlier partial download. A resumed download continues at this offset.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Returns a reader that starts at the beginning of the blob and waits for data that is not yet received.
    /// Returns `None` if the blob's file could not be opened.
    pub(crate) fn reader(&self) -> Option<PartialBlobReader> {
        let file = self.file.clone()?;
        let restarts = self.progress.state.lock().restarts;
        Some(PartialBlobReader { progress: self.progress.clone(), file, offset: 0, restarts })
    }

    /// Writes more bytes. Fails immediately if the blob becomes larger than expected.
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), ContentError> {
        let received = self.received + bytes.len() as u64;
        if received > self.size {
            return Err(ContentError::SizeMismatch {
                digest: self.digest,
                expected: self.size,
                actual: received,
                at_least: true,
            });
        }
        self.send(Command::Data(bytes)).await?;
        self.received = received;
        Ok(())
    }

    /// Discards the received data, for servers that cannot resume a download.
    pub async fn reset(&mut self) -> Result<(), ContentError> {
        self.send(Command::Reset).await?;
        self.received = 0;
        Ok(())
    }

    /// Verifies size and digest and makes the blob visible.
    pub async fn commit(mut self) -> Result<(), ContentError> {
        self.send(Command::Commit).await?;
        self.wait_for_result().await
    }

    /// Stops the writer and removes its data before returning.
    pub async fn discard(self) {
        if let Some(queue) = &self.queue {
            // A writer that has already exited has removed its file.
            let _ = queue.send(Command::Discard).await;
        }
        self.stop().await;
    }

    /// Stops the writer. On return, the data is either kept for a later attempt, if it can be resumed, or
    /// removed. Dropping the writer does the same in the background.
    pub async fn stop(mut self) {
        self.queue = None;
        if let Some(task) = self.task.take() {
            // The writer failed or was stopped; in both cases its file is closed now.
            let _ = task.await;
        }
    }

    async fn send(&mut self, command: Command) -> Result<(), ContentError> {
        match &self.queue {
            Some(queue) if queue.send(command).await.is_ok() => Ok(()),
            // The writer thread has exited, and its result says why.
            _ => self.wait_for_result().await,
        }
    }

    /// Waits for the writer thread to exit. Succeeds only if it has committed the blob.
    async fn wait_for_result(&mut self) -> Result<(), ContentError> {
        self.queue = None;
        let outcome = match self.task.take() {
            Some(task) => task.await.ok(),
            None => None,
        };
        match outcome {
            Some(Ok(WriterExit::Committed)) => Ok(()),
            Some(Err(e)) => Err(e),
            // `None` means that the thread has panicked, or that its result was taken before.
            Some(Ok(WriterExit::Stopped)) | None => {
                Err(FsError::new("write", Path::new("a blob"), create_early_exit_error()).into())
            }
        }
    }
}

/// Reader of a blob that is still being written. A read blocks until there is data. It returns the end of the
/// file only after the blob is committed, and an error if the writer ends in any other way.
#[derive(Clone)]
pub(crate) struct PartialBlobReader {
    progress: Arc<SharedProgress>,
    file: Arc<File>,
    offset: u64,
    /// Number of restarts when this reader was created. After a further restart, reading fails.
    restarts: u32,
}

impl PartialBlobReader {
    /// Moves the reader to `offset`. It then reads the writer's current attempt, so earlier restarts do not
    /// make it fail.
    pub(crate) fn open_at(self, offset: u64) -> Self {
        let restarts = self.progress.state.lock().restarts;
        PartialBlobReader { offset, restarts, ..self }
    }

    /// Waits until a read would not block. This occupies no thread.
    pub(crate) async fn wait_until_readable(&self) {
        loop {
            // Created before the check, so that no change in between is missed.
            let notified = self.progress.changed_async.notified();
            if self.has_progress() {
                return;
            }
            notified.await;
        }
    }

    fn has_progress(&self) -> bool {
        let state = self.progress.state.lock();
        state.restarts != self.restarts
            || state.written > self.offset
            || state.status != WriterStatus::Running
    }

    /// Waits until the writer has finished. Returns whether the blob was committed.
    pub(crate) fn wait_for_commit(&self) -> bool {
        let mut state = self.progress.state.lock();
        while state.status == WriterStatus::Running {
            self.progress.changed.wait(&mut state);
        }
        state.status == WriterStatus::Committed
    }
}

impl Read for PartialBlobReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let available = {
            let mut state = self.progress.state.lock();
            loop {
                if state.restarts != self.restarts {
                    return Err(io::Error::other("the download was restarted"));
                }
                if state.written > self.offset {
                    break state.written - self.offset;
                }
                match state.status {
                    WriterStatus::Committed => return Ok(0),
                    WriterStatus::Aborted => return Err(io::Error::other("the download was interrupted")),
                    WriterStatus::Running => self.progress.changed.wait(&mut state),
                }
            }
        };
        let length = buf.len().min(usize::try_from(available).unwrap_or(usize::MAX));
        let n = self.file.read_at(&mut buf[..length], self.offset)?;
        if n == 0 {
            // The file was truncated in the meantime, because the download was restarted.
            return Err(io::Error::other("the download was restarted"));
        }
        self.offset += n as u64;
        Ok(n)
    }
}
