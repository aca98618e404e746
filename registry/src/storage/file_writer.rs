//! Writes content to a file of the store while it arrives, and computes its digest. While one part is hashed
//! and written, the next one is received.

use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use tokio::task::{JoinHandle, spawn_blocking};
use wharf_image::formats::digest::{Algorithm, Hasher};

use super::StorageError;
use super::files::StagedFile;
use super::partial_uploads::PartialUpload;

/// Number of bytes that are hashed and written together.
const PART_BYTES: usize = 1024 * 1024;

/// Writer of one file.
pub(super) struct FileWriter {
    /// Data that is collected for the next part.
    part: Vec<Bytes>,
    /// Number of bytes in `part`.
    buffered: usize,
    /// The file and the hash. While a part is written, the tokio task in `running` owns them, and returns
    /// them when it ends. After a failure, both fields are `None`.
    state: Option<State>,
    /// Blocking tokio task that writes the previous part.
    running: Option<JoinHandle<io::Result<State>>>,
}

struct State {
    path: PathBuf,
    /// Size of the existing file that the data is appended to, or `None` for a new file.
    previous_size: Option<u64>,
    /// File with the previous parts. It is created with the first one.
    file: Option<StagedFile>,
    hasher: Hasher,
}

impl FileWriter {
    pub(super) fn new(path: PathBuf, algorithm: Algorithm) -> Self {
        Self::with_state(State { path, previous_size: None, file: None, hasher: Hasher::new(algorithm) })
    }

    /// Creates a writer that appends to the content of an upload, which is in the file `path`.
    pub(super) fn append(path: PathBuf, partial: PartialUpload) -> Self {
        let PartialUpload { size, hasher, .. } = partial;
        Self::with_state(State { path, previous_size: Some(size), file: None, hasher })
    }

    fn with_state(state: State) -> Self {
        FileWriter { part: Vec::new(), buffered: 0, state: Some(state), running: None }
    }

    /// Appends data.
    pub(super) async fn write(&mut self, data: Bytes) -> Result<(), StorageError> {
        self.buffered += data.len();
        self.part.push(data);
        if self.buffered < PART_BYTES {
            return Ok(());
        }
        let state = self.wait_for_previous_part().await?;
        self.buffered = 0;
        let part = std::mem::take(&mut self.part);
        self.running = Some(spawn_blocking(move || state.write(&part)));
        Ok(())
    }

    /// Waits until the content is on the disk, gives a new file its name, and returns the state of the hash.
    /// After an error, a new file does not exist. The name can still be lost in a power failure: it is synced
    /// later, before another object refers to the file.
    pub(super) async fn finish(mut self) -> Result<Hasher, StorageError> {
        let state = self.wait_for_previous_part().await?;
        let finish = move || {
            let State { file, hasher, .. } = state.write(&self.part)?;
            if let Some(file) = file {
                file.sync()?;
                file.rename()?;
            }
            Ok::<_, io::Error>(hasher)
        };
        spawn_blocking(finish).await.unwrap_or_else(|error| Err(error.into())).map_err(convert_write_error)
    }

    /// Gives up writing. A new file is deleted. A file that was appended to keeps the extra data, but no
    /// chunk refers to it.
    pub(super) async fn abort(mut self) {
        // A new file is deleted together with the state.
        drop(self.wait_for_previous_part().await);
    }

    async fn wait_for_previous_part(&mut self) -> Result<State, StorageError> {
        if let Some(task) = self.running.take() {
            return task.await.unwrap_or_else(|error| Err(error.into())).map_err(convert_write_error);
        }
        self.state.take().ok_or_else(|| convert_write_error(io::Error::other("an earlier part failed")))
    }
}

impl State {
    fn write(mut self, part: &[Bytes]) -> io::Result<Self> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(match self.previous_size {
                Some(size) => StagedFile::open_end(self.path.clone(), size)?,
                None => StagedFile::create(self.path.clone())?,
            }),
        };
        for data in part {
            self.hasher.update(data);
            file.write(data)?;
        }
        Ok(self)
    }
}

fn convert_write_error(cause: io::Error) -> StorageError {
    StorageError::Io { what: "cannot store an upload".into(), cause }
}
