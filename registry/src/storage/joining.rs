//! Concatenates ("joins") the chunks of an upload in an S3 bucket, where an object cannot be appended to.
//!
//! Each chunk is first stored as an object of its own, but a blob has to be one object. A tokio task
//! copies the chunks to that object while further chunks arrive, so that the last request of the upload has
//! little left to copy. This is only an optimization: the work is lost in a restart, and other replicas do
//! not see it. The last request then joins the chunks itself.

use std::collections::{HashMap, HashSet};

use futures::TryStreamExt;
use object_store::path::Path;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use wharf_image::formats::digest::Algorithm;

use super::object_writer::ObjectWriter;
use super::objects::Objects;
use super::receive::Received;
use super::{StorageError, UploadId};

/// Objects with the data of chunks, each with the number of bytes at its start that belong to the upload.
pub(super) type ChunkContents = Vec<(Path, u64)>;

/// Object to which background tasks copy the chunks of an upload. Each task waits for the previous task, and
/// takes over its writer.
pub(super) struct Join {
    /// Path of the object, which becomes the content of the blob.
    content: Path,
    algorithm: Algorithm,
    /// Number of bytes that the object will have when `task` has ended.
    size: u64,
    task: JoinHandle<Result<ObjectWriter, StorageError>>,
}

impl Join {
    /// Starts a join without data. Its first task only hands over the writer, so that `append` always has a
    /// task to wait for.
    pub(super) fn new(content: Path, algorithm: Algorithm, writer: ObjectWriter) -> Self {
        Join { content, algorithm, size: 0, task: tokio::spawn(async { Ok(writer) }) }
    }

    /// Copies further chunks when the previous ones are copied.
    pub(super) fn append(self, objects: Objects, chunks: ChunkContents) -> Self {
        let size = self.size + chunks.iter().map(|(_, size)| size).sum::<u64>();
        let previous = self.task;
        let task = tokio::spawn(async move {
            let mut writer = previous.await.unwrap_or_else(|_| Err(StorageError::UploadUnknown))?;
            for (content, size) in chunks {
                let opened = objects.open_content(&content, Some(0..size)).await?;
                let mut bytes = opened.ok_or(StorageError::UploadUnknown)?.bytes;
                while let Some(data) = bytes.try_next().await? {
                    writer.write(data).await?;
                }
            }
            Ok(writer)
        });
        Join { size, task, ..self }
    }

    /// Waits until all chunks are copied, and completes the content.
    pub(super) async fn finish(self) -> Result<Received, StorageError> {
        let writer = self.task.await.unwrap_or_else(|_| Err(StorageError::UploadUnknown))?;
        let hasher = writer.finish().await?;
        // The object is new, so no earlier data precedes the joined chunks.
        Ok(Received { content: self.content, preceding: 0, size: self.size, hasher, interruption: None })
    }

    /// Deletes the copied data in the background.
    fn discard(self) {
        tokio::spawn(async {
            if let Ok(Ok(writer)) = self.task.await {
                writer.abort().await;
            }
        });
    }
}

/// Unfinished uploads whose chunks are being joined.
#[derive(Default)]
pub(super) struct Joins(Mutex<HashMap<UploadId, Join>>);

impl Joins {
    /// Removes and returns the join of an upload. Discards it and returns `None` unless it has exactly `size`
    /// bytes, which means all chunks, and is hashed with `algorithm`.
    pub(super) fn take(&self, id: UploadId, size: u64, algorithm: Algorithm) -> Option<Join> {
        let join = self.0.lock().remove(&id)?;
        if join.size == size && join.algorithm == algorithm {
            return Some(join);
        }
        join.discard();
        None
    }

    pub(super) fn insert(&self, id: UploadId, join: Join) {
        if let Some(other) = self.0.lock().insert(id, join) {
            other.discard();
        }
    }

    /// Discards the content of an upload that was deleted.
    pub(super) fn forget(&self, id: UploadId) {
        if let Some(join) = self.0.lock().remove(&id) {
            join.discard();
        }
    }

    /// Discards the joins of all uploads that are not in `uploads`. Another replica may have finished or
    /// deleted them.
    pub(super) fn retain(&self, uploads: &HashSet<UploadId>) {
        let lost: Vec<UploadId> = self.0.lock().keys().filter(|id| !uploads.contains(id)).copied().collect();
        for id in lost {
            self.forget(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use futures::StreamExt;
    use object_store::memory::InMemory;

    use super::*;
    use crate::storage::{Chunk, Limits, Storage};
    use wharf_image::formats::digest::Digest;

    #[tokio::test]
    async fn chunks_are_joined_before_the_last_request() {
        let storage = Storage {
            objects: Objects::in_bucket(Arc::new(InMemory::new())),
            limits: Limits::default(),
            immutable_tags: Default::default(),
            partial_uploads: Default::default(),
            joins: Joins::default(),
            _lock: None,
        };
        let repo = "app".parse().unwrap();
        let id = storage.start_upload(&repo).await.unwrap();
        for part in ["first ", "second ", "third"] {
            let bytes = futures::stream::iter([Ok(Bytes::from_static(part.as_bytes()))]).boxed();
            storage.append(&repo, id, Chunk::default(), bytes, Algorithm::Sha256).await.unwrap();
        }
        let is_joined = || storage.joins.0.lock()[&id].task.is_finished();
        while !is_joined() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        // The last request does not read the chunks any more.
        let upload = storage.open_upload(&repo, id).await.unwrap();
        for (content, _) in storage.find_contents(id, &upload).await.unwrap() {
            storage.objects.delete(&content).await.unwrap();
        }
        let digest = Digest::of(b"first second third");
        storage.finish_upload(&repo, id, &digest).await.unwrap();
        let blob = storage.blob(&repo, &digest, None).await.unwrap();
        assert_eq!(blob.bytes.try_collect::<Vec<_>>().await.unwrap().concat(), b"first second third");
    }
}
