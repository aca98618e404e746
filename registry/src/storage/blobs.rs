//! Reads, mounts and deletes blobs. The bytes of a blob are an object of their own, its *content*. A
//! repository contains only a *link* to this content, which all repositories with the blob share (see
//! `links`).

use std::io::SeekFrom;
use std::ops::Range;

use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, GetResult, GetResultPayload};
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio_util::io::ReaderStream;
use wharf_image::formats::digest::Digest;

use super::links::DeadLink;
use super::objects::Objects;
use super::{ByteStream, Storage, StorageError, layout};
use crate::name::RepoName;

/// Number of bytes read from a file at a time.
const READ_BYTES: usize = 256 * 1024;

/// Open blob, or a part of it.
pub struct Blob {
    /// Stream of the content.
    pub bytes: ByteStream<'static>,
    /// Range of the content in the blob.
    pub range: Range<u64>,
    /// Size of the entire blob.
    pub size: u64,
}

impl Storage {
    /// Returns the size of a blob in a repository.
    pub async fn blob_size(&self, repo: &RepoName, digest: &Digest) -> Result<u64, StorageError> {
        let unknown = || StorageError::BlobUnknown(*digest);
        let content = self.find_blob(repo, digest).await?.ok_or_else(unknown)?;
        Ok(self.objects.head(&content).await?.ok_or_else(unknown)?.size)
    }

    /// Returns the size of a blob for a client that relies on the blob, because it is about to push a
    /// manifest. Garbage collection then keeps the blob for another grace period. A blob that garbage
    /// collection is already deleting is reported as unknown, so that the client uploads it again.
    pub async fn confirm_blob(&self, repo: &RepoName, digest: &Digest) -> Result<u64, StorageError> {
        let unknown = || StorageError::BlobUnknown(*digest);
        let path = layout::blob_link(repo, digest);
        let (link, written) = self.objects.get_with_time(&path).await?.ok_or_else(unknown)?;
        let content = layout::find_content(digest, &String::from_utf8_lossy(&link));
        // `is_usable`: the content is not marked for deletion. `is_kept`: the link still exists, and its use
        // is recorded.
        let (meta, is_usable, is_kept) = tokio::try_join!(
            self.objects.head(&content),
            self.is_usable(&content),
            self.keep_in_use(repo, digest, &path, written),
        )?;
        match meta {
            Some(meta) if is_usable && is_kept => Ok(meta.size),
            _ => Err(unknown()),
        }
    }

    /// Opens a blob in a repository, or the part `range` of it, which must lie inside the blob.
    pub async fn blob(
        &self,
        repo: &RepoName,
        digest: &Digest,
        range: Option<Range<u64>>,
    ) -> Result<Blob, StorageError> {
        let unknown = || StorageError::BlobUnknown(*digest);
        let content = self.find_blob(repo, digest).await?.ok_or_else(unknown)?;
        self.objects.open_content(&content, range).await?.ok_or_else(unknown)
    }

    /// Adds a blob of the repository `from` to the repository `to`. Returns false if `from` does not contain
    /// it, or if its content is being deleted.
    pub async fn mount_blob(
        &self,
        from: &RepoName,
        to: &RepoName,
        digest: &Digest,
    ) -> Result<bool, StorageError> {
        let Some(content) = self.find_blob(from, digest).await? else { return Ok(false) };
        // The content has a link in `from`, so it is on the disk already, and nothing has to be synced before
        // the new link.
        let unsynced: &[Path] = &[];
        // This content may be marked for deletion too, so it must not replace an existing link to such
        // content.
        let linked = self.link_blob(to, digest, &content, unsynced, DeadLink::Keep).await?;
        Ok(linked.is_some())
    }

    /// Removes a blob from a repository. Its content remains for other repositories until the next garbage
    /// collection.
    pub async fn delete_blob(&self, repo: &RepoName, digest: &Digest) -> Result<(), StorageError> {
        let link = layout::blob_link(repo, digest);
        if self.objects.head(&link).await?.is_none() {
            return Err(StorageError::BlobUnknown(*digest));
        }
        self.objects.delete(&link).await
    }
}

impl Objects {
    /// Opens content, or the part `range` of it.
    pub(super) async fn open_content(
        &self,
        content: &Path,
        range: Option<Range<u64>>,
    ) -> Result<Option<Blob>, StorageError> {
        let options = GetOptions { range: range.map(GetRange::Bounded), ..GetOptions::default() };
        let Some(opened) = self.open(content, options).await? else { return Ok(None) };
        let range = opened.range.clone();
        let size = opened.meta.size;
        Ok(Some(Blob { bytes: open_stream(opened).await?, range, size }))
    }
}

/// Returns the content of an opened object as a stream. A file is read here in larger steps, because
/// `GetResult::into_stream` would switch to another thread for every 8 KiB.
async fn open_stream(result: GetResult) -> Result<ByteStream<'static>, StorageError> {
    let range = result.range;
    match result.payload {
        GetResultPayload::File(file, path) => {
            let mut file = tokio::fs::File::from_std(file);
            let io = move |cause| StorageError::Io { what: format!("cannot read {}", path.display()), cause };
            if range.start > 0 {
                file.seek(SeekFrom::Start(range.start)).await.map_err(io.clone())?;
            }
            let limited = file.take(range.end - range.start);
            Ok(ReaderStream::with_capacity(limited, READ_BYTES).map_err(io).boxed())
        }
        GetResultPayload::Stream(stream) => Ok(stream.map_err(StorageError::from).boxed()),
    }
}
