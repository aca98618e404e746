//! Temporary file for a blob that is being downloaded. Any number of readers follow the download.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::Stream;
use tokio::sync::watch;

use super::download::DownloadError;

/// Maximum number of bytes that a reader gets at a time.
const READ_BYTES: u64 = 128 * 1024;

/// Progress of a download.
#[derive(Clone, Debug, Default)]
struct Progress {
    /// Size of the blob, once it is known.
    size: Option<u64>,
    received: u64,
    failure: Option<DownloadError>,
}

/// Reader of a download. Cheap to clone.
#[derive(Clone)]
pub(super) struct Spool {
    file: Arc<File>,
    progress: watch::Receiver<Progress>,
}

/// Writer of a download. Readers fail if it is dropped before the blob is complete.
pub(super) struct SpoolWriter {
    file: Arc<File>,
    progress: watch::Sender<Progress>,
}

/// Creates an empty file in `directory`. It has no name, so it disappears with its last reader.
pub(super) fn create(directory: &Path) -> io::Result<(SpoolWriter, Spool)> {
    // A registry that stores its images on an S3 server may not have the directory yet.
    std::fs::create_dir_all(directory)?;
    let file = Arc::new(tempfile::tempfile_in(directory)?);
    let (sender, receiver) = watch::channel(Progress::default());
    Ok((SpoolWriter { file: Arc::clone(&file), progress: sender }, Spool { file, progress: receiver }))
}

impl SpoolWriter {
    /// Returns the number of bytes received so far.
    pub(super) fn received(&self) -> u64 {
        self.progress.borrow().received
    }

    /// Returns whether the blob was received completely.
    pub(super) fn is_complete(&self) -> bool {
        let progress = self.progress.borrow();
        progress.size == Some(progress.received)
    }

    /// Reports the size of the blob to the readers. Returns false if they already know another size.
    pub(super) fn set_size(&self, size: u64) -> bool {
        let known = self.progress.borrow().size;
        if known.is_none() {
            self.progress.send_modify(|progress| progress.size = Some(size));
        }
        known.is_none_or(|known| known == size)
    }

    /// Appends data.
    pub(super) async fn write(&self, data: Bytes) -> io::Result<()> {
        let file = Arc::clone(&self.file);
        let offset = self.received();
        let length = data.len() as u64;
        let written = tokio::task::spawn_blocking(move || file.write_all_at(&data, offset)).await;
        written.unwrap_or_else(|panic| Err(io::Error::other(panic)))?;
        self.progress.send_modify(|progress| progress.received += length);
        Ok(())
    }

    /// Makes all readers fail with this error.
    pub(super) fn fail(&self, error: DownloadError) {
        self.progress.send_modify(|progress| progress.failure = Some(error));
    }
}

impl Spool {
    /// Waits until the size of the blob is known.
    pub(super) async fn size(&self) -> Result<u64, DownloadError> {
        let mut progress = self.progress.clone();
        let known = progress.wait_for(|progress| progress.size.is_some() || progress.failure.is_some()).await;
        match known.as_deref() {
            Ok(Progress { size: Some(size), .. }) => Ok(*size),
            Ok(Progress { failure: Some(error), .. }) => Err(error.clone()),
            Ok(_) | Err(_) => Err(DownloadError::Interrupted),
        }
    }

    /// Returns the content, and waits for data that is not yet received. `size` is the size of the blob.
    pub(super) fn read(self, size: u64) -> impl Stream<Item = Result<Bytes, DownloadError>> + Send + 'static {
        futures::stream::try_unfold((self, 0), move |(mut spool, offset)| async move {
            if offset == size {
                return Ok::<_, DownloadError>(None);
            }
            let available = spool.wait_for_data(offset).await?;
            let mut data = BytesMut::zeroed((available - offset).min(READ_BYTES) as usize);
            // The data was just written and is in the page cache, so reading it needs no separate thread.
            spool.file.read_exact_at(&mut data, offset)?;
            let end = offset + data.len() as u64;
            Ok(Some((data.freeze(), (spool, end))))
        })
    }

    /// Waits until more than `offset` bytes are received. Returns their number.
    async fn wait_for_data(&mut self, offset: u64) -> Result<u64, DownloadError> {
        let can_continue = |progress: &Progress| progress.received > offset || progress.failure.is_some();
        let progress = self.progress.wait_for(can_continue).await.map_err(|_| DownloadError::Interrupted)?;
        // Readers still get the data that was received before a failure.
        if progress.received > offset {
            return Ok(progress.received);
        }
        Err(progress.failure.clone().unwrap_or(DownloadError::Interrupted))
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt, TryStreamExt};

    use super::*;

    #[tokio::test]
    async fn readers_follow_the_writer_from_the_beginning() {
        let directory = tempfile::tempdir().unwrap();
        let (writer, spool) = create(directory.path()).unwrap();
        assert!(spool.size().now_or_never().is_none());
        assert!(writer.set_size(6) && !writer.set_size(7));
        assert_eq!(spool.size().await.unwrap(), 6);
        let mut early = Box::pin(spool.clone().read(6));
        assert!(early.next().now_or_never().is_none());
        writer.write(Bytes::from_static(b"abc")).await.unwrap();
        assert_eq!(early.next().await.unwrap().unwrap(), "abc");
        let late = spool.clone().read(6);
        writer.write(Bytes::from_static(b"def")).await.unwrap();
        drop(writer);
        assert_eq!(early.next().await.unwrap().unwrap(), "def");
        assert!(early.next().await.is_none());
        let all: Vec<Bytes> = late.try_collect().await.unwrap();
        assert_eq!(all.concat(), b"abcdef");
    }

    #[tokio::test]
    async fn readers_fail_with_the_download() {
        let directory = tempfile::tempdir().unwrap();
        let (writer, spool) = create(directory.path()).unwrap();
        writer.set_size(6);
        writer.write(Bytes::from_static(b"abc")).await.unwrap();
        let reader = spool.clone().read(6);
        writer.fail(DownloadError::TooLarge(5));
        let received: Vec<_> = reader.collect().await;
        assert_eq!(received[0].as_ref().unwrap(), "abc");
        assert!(matches!(received[1], Err(DownloadError::TooLarge(5))) && received.len() == 2);

        let (writer, spool) = create(directory.path()).unwrap();
        drop(writer);
        assert!(matches!(spool.size().await, Err(DownloadError::Interrupted)));
    }
}
