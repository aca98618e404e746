//! Uploads of blobs: in one request, in two, or in chunks that can be continued.
//!
//! The stored bytes of a chunk or blob are called its *content*. If a request is interrupted, the data
//! received so far becomes a chunk, so that the client can continue after it. The digest is computed while
//! the data arrives. Most uploads have one chunk, whose content becomes the blob without being read or copied
//! again. In a directory, this also applies to several chunks, which are appended to one file (see
//! `partial_uploads.rs`). Otherwise the chunks are *joined*: copied to new content (see `joining.rs`).
//!
//! Blobs are shared: each repository that has a blob contains a link to its content (see `links.rs`).
//!
//! ```text
//! start --> open --finish--> join chunks --> verify digest --> publish link --> delete upload's records
//!           |  ^             (if needed)          | mismatch
//!           +--+ append                           v
//!                                           delete upload
//! ```
//!
//! The link follows the verification, so readers never see a partial or wrong blob. The records are deleted
//! last, so that the content always belongs to an upload or to a blob.

use std::collections::HashMap;
use std::time::SystemTime;

use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use wharf_image::formats::digest::{Algorithm, Digest, Hasher};

use super::chunks::{MAX_CHUNKS, StoredChunk, Upload};
use super::joining::{ChunkContents, Join};
use super::links::DeadLink;
use super::partial_uploads::PartialUpload;
use super::receive::{ExpectedLength, Received};
use super::{ByteStream, Storage, StorageError, UploadId, age, layout};
use crate::name::RepoName;

/// Position of a chunk according to the request's headers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Chunk {
    /// Offset in the upload; the end of the upload if absent.
    pub offset: Option<u64>,
    /// Length in bytes.
    pub length: Option<u64>,
}

impl Storage {
    /// Starts an upload.
    pub async fn start_upload(&self, repo: &RepoName) -> Result<UploadId, StorageError> {
        let id = UploadId::new();
        self.objects.put_unsynced(&layout::upload_repo(id), repo.as_str().to_owned()).await?;
        Ok(id)
    }

    /// Returns the number of bytes that an upload has.
    pub async fn upload_size(&self, repo: &RepoName, id: UploadId) -> Result<u64, StorageError> {
        Ok(self.open_upload(repo, id).await?.size)
    }

    /// Appends a chunk to an upload. Returns the new size of the upload. If the client is interrupted, the
    /// data received so far is stored, and the error is returned. `algorithm` is the algorithm of the blob's
    /// digest; with another algorithm, the last request has to read the data again.
    pub async fn append(
        &self,
        repo: &RepoName,
        id: UploadId,
        chunk: Chunk,
        bytes: ByteStream<'_>,
        algorithm: Algorithm,
    ) -> Result<u64, StorageError> {
        let upload = self.open_upload(repo, id).await?;
        match self.receive_chunk(id, &upload, chunk, bytes, algorithm).await? {
            Some(received) => self.append_received(repo, id, &upload, received).await,
            None => Ok(upload.size),
        }
    }

    /// Appends the last chunk, and converts the upload to the blob `digest`.
    pub async fn append_and_finish(
        &self,
        repo: &RepoName,
        id: UploadId,
        chunk: Chunk,
        bytes: ByteStream<'_>,
        digest: &Digest,
    ) -> Result<(), StorageError> {
        let upload = self.open_upload(repo, id).await?;
        let Some(received) = self.receive_chunk(id, &upload, chunk, bytes, digest.algorithm()).await? else {
            // Earlier requests have sent all data.
            return self.finish(repo, id, &upload, digest).await;
        };
        // Most clients send the entire blob in this request. Then it needs no record of a chunk, and the
        // upload need not be closed.
        if upload.size == 0 && received.interruption.is_none() {
            self.check_digest(id, &received, digest).await?;
            self.publish_new(repo, &received.content, /* end_of_upload */ None, digest).await?;
            return self.delete_upload_records(id).await;
        }
        self.append_received(repo, id, &upload, received).await?;
        // `upload` lacks the new chunk, so `finish_upload` reads it again.
        self.finish_upload(repo, id, digest).await
    }

    /// Converts an upload to the blob `digest` if the digest matches. Otherwise deletes the upload.
    pub async fn finish_upload(
        &self,
        repo: &RepoName,
        id: UploadId,
        digest: &Digest,
    ) -> Result<(), StorageError> {
        let upload = self.open_upload(repo, id).await?;
        self.finish(repo, id, &upload, digest).await
    }

    /// Converts an upload whose chunks are all stored to the blob `digest`.
    ///
    /// Before the blob is published, the upload is *closed*: a record at its end keeps other requests from
    /// adding to it or cancelling it (see `chunks.rs`).
    async fn finish(
        &self,
        repo: &RepoName,
        id: UploadId,
        upload: &Upload,
        digest: &Digest,
    ) -> Result<(), StorageError> {
        // Fast path: if the content of the last chunk contains all chunks, it becomes the blob without a
        // copy. This also requires that it was hashed with the right algorithm, and that no other request may
        // still append to it.
        let whole_chunk = self.find_whole_chunk(id, upload).await?;
        if let Some(chunk) = &whole_chunk
            && chunk.digest.algorithm() == digest.algorithm()
            && self.partial_uploads.end(id)
            && self.has_size(&chunk.content, upload.size).await?
        {
            return self.finish_chunk(repo, id, upload, chunk, digest).await;
        }
        // Slow path: join the chunks, or complete the join that runs in the background.
        let joined = match self.joins.take(id, upload.size, digest.algorithm()) {
            Some(join) => join.finish().await?,
            None => self.join_chunks(id, upload, digest.algorithm()).await?,
        };
        self.check_digest(id, &joined, digest).await?;
        let Some(end) = self.close_finished_upload(id, upload).await? else {
            self.objects.delete(&joined.content).await?;
            return Err(self.out_of_order(repo, id).await);
        };
        self.publish_new(repo, &joined.content, Some(end), digest).await?;
        // The chunks are not needed any more. But if one content has the entire upload, another request may
        // have made it a blob on the fast path, so only garbage collection can delete it.
        if whole_chunk.is_none() {
            self.delete_chunks(id, upload).await?;
        }
        self.delete_upload_records(id).await
    }

    /// Returns the last chunk of an upload if its content also contains all earlier chunks.
    async fn find_whole_chunk(
        &self,
        id: UploadId,
        upload: &Upload,
    ) -> Result<Option<StoredChunk>, StorageError> {
        let Some(&offset) = upload.offsets.last() else { return Ok(None) };
        let chunk = self.read_chunk(id, offset).await?;
        // `preceding` is the number of bytes before the chunk in its content.
        Ok(if chunk.preceding == offset { Some(chunk) } else { None })
    }

    /// Returns whether some content has this size. In a directory, it is larger if a request was interrupted
    /// while it appended to the content. In a bucket (no `root`), nothing is appended, so no check is needed.
    async fn has_size(&self, content: &Path, size: u64) -> Result<bool, StorageError> {
        if self.objects.root().is_none() {
            return Ok(true);
        }
        Ok(self.objects.head(content).await?.is_some_and(|object| object.size == size))
    }

    /// Converts a chunk whose content contains the entire upload to the blob `digest`.
    async fn finish_chunk(
        &self,
        repo: &RepoName,
        id: UploadId,
        upload: &Upload,
        chunk: &StoredChunk,
        digest: &Digest,
    ) -> Result<(), StorageError> {
        if chunk.digest != *digest {
            self.remove_upload(id).await?;
            return Err(digest_mismatch(digest, &chunk.digest));
        }
        let Some(end) = self.close_finished_upload(id, upload).await? else {
            return Err(self.out_of_order(repo, id).await);
        };
        // Unlike `publish_new`, this keeps the chunk's content even if it turns out to be a duplicate,
        // because an earlier attempt of this request may have linked it. Garbage collection deletes it if it
        // has no link.
        self.publish(repo, &chunk.content, Some(end), digest).await?;
        // The records are deleted last, so that a client can repeat the request if it receives no response.
        self.delete_upload_records(id).await
    }

    /// Deletes an upload and the received content if its digest is wrong.
    async fn check_digest(
        &self,
        id: UploadId,
        received: &Received,
        digest: &Digest,
    ) -> Result<(), StorageError> {
        let actual = received.digest();
        if actual == *digest {
            return Ok(());
        }
        self.objects.delete(&received.content).await?;
        self.remove_upload(id).await?;
        Err(digest_mismatch(digest, &actual))
    }

    /// Adds content that only this request knows to a repository. Deletes it if the store already has the
    /// same content.
    async fn publish_new(
        &self,
        repo: &RepoName,
        content: &Path,
        end_of_upload: Option<Path>,
        digest: &Digest,
    ) -> Result<(), StorageError> {
        let is_linked = self.publish(repo, content, end_of_upload, digest).await?;
        if is_linked { Ok(()) } else { self.objects.delete(content).await }
    }

    /// Adds content to a repository as the blob `digest`. Returns false if the store already had the same
    /// content: the repository then links to that, and nothing links to `content`. `end_of_upload` is the
    /// object that closes the upload, if it was closed.
    async fn publish(
        &self,
        repo: &RepoName,
        content: &Path,
        end_of_upload: Option<Path>,
        digest: &Digest,
    ) -> Result<bool, StorageError> {
        // These objects have to reach the disk before the link.
        let mut unsynced: Vec<_> = end_of_upload.into_iter().collect();
        // Deduplicate: the index `known/` leads to content that an earlier push has stored for this digest.
        // If that content is being deleted, the new content is used instead.
        let path = layout::known_link(digest);
        if let Some(link) = self.objects.get_text(&path).await? {
            let known = layout::find_content(digest, &link);
            if known != *content
                && self.link_blob(repo, digest, &known, &unsynced, DeadLink::Keep).await?.is_some()
            {
                return Ok(false);
            }
        }
        unsynced.push(content.clone());
        let linked = self.link_blob(repo, digest, content, &unsynced, DeadLink::Replace).await?;
        // Without a link, the upload was deleted in the meantime.
        let linked = linked.ok_or(StorageError::UploadUnknown)?;
        self.objects.put_unsynced(&path, layout::format_link(&linked)).await?;
        Ok(true)
    }

    /// Receives a chunk for the end of an upload. Returns `None` if the request has no data.
    async fn receive_chunk(
        &self,
        id: UploadId,
        upload: &Upload,
        chunk: Chunk,
        bytes: ByteStream<'_>,
        algorithm: Algorithm,
    ) -> Result<Option<Received>, StorageError> {
        if chunk.offset.is_some_and(|offset| offset != upload.size) {
            return Err(StorageError::OutOfOrder { size: upload.size });
        }
        let max = self.limits.max_blob.saturating_sub(upload.size);
        if chunk.length.is_some_and(|length| length > max) {
            return Err(StorageError::TooLarge(self.limits.max_blob));
        }
        if upload.offsets.len() >= MAX_CHUNKS && chunk.length != Some(0) {
            return Err(StorageError::TooManyChunks(MAX_CHUNKS));
        }
        let length = ExpectedLength { declared: chunk.length, max };
        self.receive(id, Some(upload.size), bytes, length, algorithm).await
    }

    /// Adds received data to an upload. Returns the new size, or the error that interrupted the request.
    async fn append_received(
        &self,
        repo: &RepoName,
        id: UploadId,
        upload: &Upload,
        received: Received,
    ) -> Result<u64, StorageError> {
        let digest = received.digest();
        let Received { content, preceding, size, hasher, interruption } = received;
        let chunk = StoredChunk { content: content.clone(), preceding, size, digest };
        if !self.add_chunk(id, upload, &chunk).await? {
            // Another request has changed the upload first. New content is deleted. Content that was appended
            // to must stay, because it contains earlier chunks; the extra data at its end is ignored.
            if preceding == 0 {
                self.objects.delete(&content).await?;
            }
            return Err(self.out_of_order(repo, id).await);
        }
        let new_size = upload.size + size;
        let is_bucket = self.objects.root().is_none();
        if is_bucket {
            // A failure is harmless, because the last request then joins the chunks itself.
            if let Err(error) = self.join_in_background(id, upload, &chunk, hasher.algorithm()).await {
                tracing::warn!(%id, %error, "cannot join the chunks of an upload in advance");
            }
        } else if preceding == upload.size {
            // This file contains the whole upload, so the next chunk can be appended to it.
            self.partial_uploads.insert(id, PartialUpload { content, size: new_size, hasher });
        }
        match interruption {
            Some(error) => Err(error),
            None => Ok(new_size),
        }
    }

    /// Returns the error for a request that another request for the same upload has overtaken.
    async fn out_of_order(&self, repo: &RepoName, id: UploadId) -> StorageError {
        match self.upload_size(repo, id).await {
            Ok(size) => StorageError::OutOfOrder { size },
            Err(error) => error,
        }
    }

    /// Copies all chunks of an upload to new content.
    async fn join_chunks(
        &self,
        id: UploadId,
        upload: &Upload,
        algorithm: Algorithm,
    ) -> Result<Received, StorageError> {
        let contents = self.find_contents(id, upload).await?;
        let chunks = futures::stream::iter(contents).then(move |(content, size)| async move {
            let opened = self.objects.open_content(&content, Some(0..size)).await?;
            Ok::<_, StorageError>(opened.ok_or(StorageError::UploadUnknown)?.bytes)
        });
        let length = ExpectedLength { declared: Some(upload.size), max: upload.size };
        // Without a previous size, `receive` writes new content instead of appending.
        if let Some(joined) = self
            .receive(id, /* previous_size */ None, chunks.try_flatten().boxed(), length, algorithm)
            .await?
        {
            return Ok(joined);
        }
        // There was no data: the blob is empty.
        let content = layout::new_content(id);
        self.objects.put(&content, "").await?;
        Ok(Received { content, preceding: 0, size: 0, hasher: Hasher::new(algorithm), interruption: None })
    }

    /// Returns the objects that together contain all chunks, in order. One content can contain several
    /// chunks, so the search goes backwards from the last chunk, and skips the chunks that are covered
    /// already.
    pub(super) async fn find_contents(
        &self,
        id: UploadId,
        upload: &Upload,
    ) -> Result<ChunkContents, StorageError> {
        let mut contents = Vec::new();
        // The contents found so far cover the upload from the offset `end` on.
        let mut end = upload.size;
        for &offset in upload.offsets.iter().rev() {
            if offset < end {
                let chunk = self.read_chunk(id, offset).await?;
                let start = offset.saturating_sub(chunk.preceding);
                contents.push((chunk.content, end - start));
                end = start;
            }
        }
        contents.reverse();
        Ok(contents)
    }

    /// Starts to join a new chunk in a bucket with the earlier ones. `upload` does not contain it yet.
    async fn join_in_background(
        &self,
        id: UploadId,
        upload: &Upload,
        chunk: &StoredChunk,
        algorithm: Algorithm,
    ) -> Result<(), StorageError> {
        // Most uploads have a single chunk, which needs no copy.
        if upload.size == 0 {
            return Ok(());
        }
        let mut chunks = vec![(chunk.content.clone(), chunk.size)];
        let join = match self.joins.take(id, upload.size, algorithm) {
            Some(join) => join,
            None => {
                // No join covers the earlier chunks, so a new one has to copy them first.
                let content = layout::new_content(id);
                chunks = [self.find_contents(id, upload).await?, chunks].concat();
                Join::new(content.clone(), algorithm, self.new_object_writer(content, algorithm))
            }
        };
        self.joins.insert(id, join.append(self.objects.clone(), chunks));
        Ok(())
    }

    /// Deletes an upload.
    pub async fn cancel_upload(&self, repo: &RepoName, id: UploadId) -> Result<(), StorageError> {
        self.open_upload(repo, id).await?;
        self.remove_upload(id).await
    }

    /// Deletes uploads that received no data for the configured time. Returns their number.
    pub async fn purge_uploads(&self, now: SystemTime) -> Result<usize, StorageError> {
        // The last use of an upload is the time of its newest object. Its objects have the paths
        // `uploads/ID/NAME`.
        let mut last_uses = HashMap::new();
        let mut listed = self.objects.list(&layout::uploads());
        while let Some(object) = listed.try_next().await? {
            let id = object.location.parts().nth(1).map(|id| UploadId::parse(id.as_ref()));
            if let Some(Ok(id)) = id {
                let time = SystemTime::from(object.last_modified);
                let last_use = last_uses.entry(id).or_insert(time);
                *last_use = time.max(*last_use);
            }
        }
        // Other replicas may have finished or deleted uploads that this process is still joining.
        self.joins.retain(&last_uses.keys().copied().collect());
        last_uses.retain(|_, last_use| age(*last_use, now) >= self.limits.upload_ttl);
        for &id in last_uses.keys() {
            self.remove_upload(id).await?;
        }
        Ok(last_uses.len())
    }
}

fn digest_mismatch(expected: &Digest, actual: &Digest) -> StorageError {
    StorageError::DigestMismatch { expected: Box::new(*expected), actual: Box::new(*actual) }
}
