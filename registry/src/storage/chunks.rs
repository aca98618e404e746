//! Records of unfinished uploads. An upload is a list of chunks. For each chunk, a small object, the chunk's
//! record, is named after the chunk's offset and refers to the *content*: the object with its bytes. Several
//! chunks can share one content, see `partial_uploads.rs`.
//!
//! Records are only created, never replaced. Of two parallel requests that write at the same offset, only one
//! succeeds, so they cannot mix their data. In the same way, an upload is closed by creating a record at its
//! end offset, with the text `finished` or `removed`. This decides a race between finishing and cancelling:
//! only the content of a finished upload can become a blob, and only the content of a removed upload can be
//! deleted at once.

use std::fmt;

use object_store::path::Path;
use uuid::Uuid;
use wharf_image::formats::digest::Digest;

use super::{Storage, StorageError, layout};
use crate::name::RepoName;

/// Maximum number of chunks in an upload.
pub(super) const MAX_CHUNKS: usize = 10_000;
/// Number of other objects in the directory of an upload: `repo`, `used`, and the one that closes the upload.
const OTHER_OBJECTS: usize = 3;

const FINISHED: &str = "finished";
const REMOVED: &str = "removed";

/// ID of an upload. It cannot be guessed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UploadId(Uuid);

impl UploadId {
    /// Creates an ID.
    pub(super) fn new() -> Self {
        UploadId(Uuid::new_v4())
    }

    /// Parses an ID from a request.
    pub fn parse(text: &str) -> Result<Self, StorageError> {
        Uuid::try_parse(text).map(UploadId).map_err(|_| StorageError::UploadUnknown)
    }

    /// Returns the ID without hyphens.
    pub(super) fn simple(self) -> impl fmt::Display {
        self.0.simple()
    }
}

impl fmt::Display for UploadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.hyphenated().fmt(f)
    }
}

/// Stored chunk of an upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoredChunk {
    /// Path of the content.
    pub(super) content: Path,
    /// Number of bytes of earlier chunks at the start of the content.
    pub(super) preceding: u64,
    /// Size of the chunk in bytes.
    pub(super) size: u64,
    /// Digest of the content up to the end of this chunk.
    pub(super) digest: Digest,
}

impl StoredChunk {
    /// Returns the text of the chunk's record: `CONTENT SIZE DIGEST`, followed by `preceding` unless that is
    /// 0.
    fn format(&self) -> String {
        let StoredChunk { content, preceding, size, digest } = self;
        let text = format!("{} {size} {digest}", layout::format_link(content));
        if *preceding == 0 { text } else { format!("{text} {preceding}") }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(' ');
        let link = fields.next()?;
        let size = fields.next()?.parse().ok()?;
        let digest = fields.next()?;
        let digest = digest.parse().ok()?;
        let preceding = fields.next().map_or(Some(0), |preceding| preceding.parse().ok())?;
        Some(StoredChunk { content: layout::find_content(&digest, link), preceding, size, digest })
    }
}

/// Stage of an upload, which determines the possible requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UploadState {
    /// More chunks can be added.
    Open,
    /// A request has begun to convert the upload to a blob. It can be repeated.
    Finished,
    /// The upload is being deleted.
    Removed,
}

/// Chunks of an upload, without gaps.
pub(super) struct Upload {
    /// Offsets of the chunks, in order.
    pub(super) offsets: Vec<u64>,
    /// Number of bytes in all chunks.
    pub(super) size: u64,
    pub(super) state: UploadState,
}

impl Storage {
    /// Returns the chunks of an upload in a repository.
    pub(super) async fn open_upload(&self, repo: &RepoName, id: UploadId) -> Result<Upload, StorageError> {
        let path = layout::upload_repo(id);
        let (owner, upload) = tokio::try_join!(self.objects.get_text(&path), self.find_chunks(id))?;
        // An upload's ID is only valid in its repository.
        if owner.as_deref() == Some(repo.as_str()) && upload.state != UploadState::Removed {
            Ok(upload)
        } else {
            Err(StorageError::UploadUnknown)
        }
    }

    /// Returns the chunks of an upload in any state. The last record determines the state and the size. An
    /// unknown upload looks like an open one without chunks.
    pub(super) async fn find_chunks(&self, id: UploadId) -> Result<Upload, StorageError> {
        let names = self
            .objects
            .list_names(&layout::upload(id), /* after */ None, MAX_CHUNKS + OTHER_OBJECTS)
            .await?
            .names;
        // Only records have numbers as names. They are in numerical order, because they have leading zeros.
        let mut offsets: Vec<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
        let Some(&last_offset) = offsets.last() else {
            return Ok(Upload { offsets, size: 0, state: UploadState::Open });
        };
        let last_record = self.objects.get_text(&layout::upload_chunk(id, last_offset)).await?;
        if let Some(chunk) = last_record.as_deref().and_then(StoredChunk::parse) {
            return Ok(Upload { offsets, size: last_offset + chunk.size, state: UploadState::Open });
        }
        // The last record is not a chunk, so it closes the upload. A missing or invalid record counts as
        // `REMOVED`: the upload was deleted, or the power failed before the text was written.
        let is_finished = last_record.as_deref() == Some(FINISHED);
        let state = if is_finished { UploadState::Finished } else { UploadState::Removed };
        offsets.pop();
        Ok(Upload { offsets, size: last_offset, state })
    }

    /// Reads one of the chunks of an upload.
    pub(super) async fn read_chunk(&self, id: UploadId, offset: u64) -> Result<StoredChunk, StorageError> {
        let text = self.objects.get_text(&layout::upload_chunk(id, offset)).await?;
        text.as_deref().and_then(StoredChunk::parse).ok_or(StorageError::UploadUnknown)
    }

    /// Adds a chunk at the end of an upload. Returns false if another request has changed the upload.
    pub(super) async fn add_chunk(
        &self,
        id: UploadId,
        upload: &Upload,
        chunk: &StoredChunk,
    ) -> Result<bool, StorageError> {
        let path = layout::upload_chunk(id, upload.size);
        let text = chunk.format();
        if self.objects.create_unsynced(&path, text.clone()).await? {
            return Ok(true);
        }
        // The record may be this request's own: the S3 client retries after a lost response, and then finds
        // the object that its first attempt has created.
        Ok(self.objects.get_text(&path).await?.is_some_and(|existing| existing == text))
    }

    /// Closes an upload whose content becomes a blob. Returns the path of the object that closes it, or
    /// `None` if another request has changed the upload. After a power failure, this object must exist if the
    /// blob exists, so the caller has to create the blob's link with
    /// [`Objects::create_after`](super::objects::Objects::create_after).
    pub(super) async fn close_finished_upload(
        &self,
        id: UploadId,
        upload: &Upload,
    ) -> Result<Option<Path>, StorageError> {
        let path = layout::upload_chunk(id, upload.size);
        // An existing record `finished` is accepted too, so that the request can be repeated.
        let is_closed = self.objects.create_unsynced(&path, FINISHED).await?
            || self.objects.get_text(&path).await?.is_some_and(|existing| existing == FINISHED);
        Ok(is_closed.then_some(path))
    }

    /// Deletes an upload, and its content unless it may have become a blob.
    pub(super) async fn remove_upload(&self, id: UploadId) -> Result<(), StorageError> {
        let upload = loop {
            let upload = self.find_chunks(id).await?;
            if upload.state != UploadState::Open {
                break upload;
            }
            // Closing fails if another request has written at this offset first. The upload is then read
            // again.
            let end = layout::upload_chunk(id, upload.size);
            if self.objects.create_unsynced(&end, REMOVED).await? {
                break upload;
            }
        };
        if upload.state != UploadState::Finished {
            self.delete_chunks(id, &upload).await?;
        }
        self.delete_upload_records(id).await
    }

    /// Deletes the records of an upload, and what this process remembers about it. Its content must have
    /// become a blob, or be deleted.
    pub(super) async fn delete_upload_records(&self, id: UploadId) -> Result<(), StorageError> {
        self.partial_uploads.forget(id);
        self.joins.forget(id);
        self.objects.delete_below(&layout::upload(id)).await
    }

    /// Deletes the content of all chunks.
    pub(super) async fn delete_chunks(&self, id: UploadId, upload: &Upload) -> Result<(), StorageError> {
        let mut contents = Vec::new();
        for &offset in &upload.offsets {
            match self.read_chunk(id, offset).await {
                Ok(chunk) => contents.push(chunk.content),
                // Another request deletes the upload, too.
                Err(StorageError::UploadUnknown) => {}
                Err(error) => return Err(error),
            }
        }
        self.objects.delete_all(contents).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_stored_as_text() {
        let digest = Digest::of(b"x");
        let content = layout::new_content(UploadId::new());
        for preceding in [0, 12] {
            let chunk = StoredChunk { content: content.clone(), preceding, size: 7, digest };
            assert_eq!(StoredChunk::parse(&chunk.format()), Some(chunk));
        }
        for wrong in ["", FINISHED, "x", "x 7", "x y z", "x 7 sha256:1", &format!("x 7 {digest} y")] {
            assert_eq!(StoredChunk::parse(wrong), None, "{wrong}");
        }
    }
}
