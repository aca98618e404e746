//! Reads which tags, manifests and blobs a repository contains, as the input for garbage collection. Clients
//! may push at the same time, so the order of the reads matters.

use std::collections::BTreeMap;
use std::time::SystemTime;

use futures::{StreamExt, TryStreamExt};
use object_store::ObjectMeta;
use object_store::path::Path;
use wharf_image::formats::digest::Digest;

use crate::manifest::Manifest;
use crate::name::RepoName;
use crate::storage::manifests::parse_tag;
use crate::storage::{PARALLEL_REQUESTS, Storage, StorageError, layout};

/// Tags, manifests and blobs of a repository.
#[derive(Default)]
pub(in crate::storage) struct Contents {
    /// Tags by name.
    pub(in crate::storage) tags: BTreeMap<String, TagEntry>,
    /// Manifests by digest.
    pub(in crate::storage) manifests: BTreeMap<Digest, ManifestEntry>,
    /// Times when the blobs were pushed or mounted.
    pub(super) blobs: BTreeMap<Digest, SystemTime>,
    /// Times when clients last relied on a blob or manifest. They may be about to push an image with it, or
    /// still pull an image that has lost its tag.
    pub(super) uses: BTreeMap<Digest, SystemTime>,
}

/// Tag of a repository.
#[derive(Clone)]
pub(in crate::storage) struct TagEntry {
    /// Manifest that the tag refers to.
    pub(in crate::storage) digest: Digest,
    /// Time when the tag was pushed.
    pub(super) pushed: SystemTime,
    /// Version of the object, if the store has versions.
    pub(super) version: Option<String>,
}

/// Manifest of a repository.
#[derive(Clone)]
pub(in crate::storage) struct ManifestEntry {
    /// Size in bytes.
    pub(in crate::storage) size: u64,
    /// Time when the manifest was pushed.
    pub(in crate::storage) pushed: SystemTime,
    /// Blobs and manifests that this manifest refers to. They may be missing.
    pub(super) dependencies: Vec<Digest>,
    /// Manifest to which this one belongs, for example as a signature.
    pub(super) subject: Option<Digest>,
    /// Version of the object, if the store has versions.
    pub(super) version: Option<String>,
}

impl Storage {
    /// Reads the contents of a repository. Fails if a manifest is damaged, because what it refers to is
    /// unknown.
    ///
    /// `previous` is an earlier result, which serves as a cache: tags and manifests with an unchanged version
    /// (ETag) are not downloaded again. Their times are still updated, because on an S3 server, pushing the
    /// same bytes again does not change the version.
    pub(in crate::storage) async fn read_contents(
        &self,
        repo: &RepoName,
        previous: &Contents,
    ) -> Result<Contents, StorageError> {
        // Tags are read first, because a push writes the tag last: after the new manifest, and after
        // recording the last use of the image that loses the tag. So for each tag that is seen here, the
        // manifest and that record are seen too.
        let tags = self.read_tags(repo, previous).await?;
        let (manifests, blobs) =
            tokio::try_join!(self.read_manifests(repo, previous), self.list_times(layout::blob_links(repo)))?;
        let uses = self.list_times(layout::uses(repo)).await?;
        Ok(Contents { tags, manifests, blobs, uses })
    }

    async fn read_tags(
        &self,
        repo: &RepoName,
        previous: &Contents,
    ) -> Result<BTreeMap<String, TagEntry>, StorageError> {
        let read = |object: ObjectMeta| async move {
            let Some(name) = object.location.filename() else { return Ok(None) };
            let pushed = object.last_modified.into();
            let cached = previous.tags.get(name).filter(|tag| is_version(&object, tag.version.as_ref()));
            if let Some(tag) = cached {
                return Ok(Some((name.to_owned(), TagEntry { pushed, ..tag.clone() })));
            }
            // The tag may have been deleted in the meantime.
            let Some(text) = self.objects.get_text(&object.location).await? else { return Ok(None) };
            let digest = parse_tag(&object.location, &text)?;
            let name = name.to_owned();
            Ok::<_, StorageError>(Some((name, TagEntry { digest, pushed, version: object.e_tag })))
        };
        let tags = self.objects.list(&layout::tags(repo)).map_ok(read);
        tags.try_buffer_unordered(PARALLEL_REQUESTS)
            .try_filter_map(|tag| async move { Ok(tag) })
            .try_collect()
            .await
    }

    async fn read_manifests(
        &self,
        repo: &RepoName,
        previous: &Contents,
    ) -> Result<BTreeMap<Digest, ManifestEntry>, StorageError> {
        let read = |object: ObjectMeta| async move {
            let damaged = || StorageError::Damaged(object.location.to_string());
            let digest = layout::find_digest(&object.location).ok_or_else(damaged)?;
            let pushed = object.last_modified.into();
            let cached = previous.manifests.get(&digest);
            if let Some(manifest) = cached.filter(|cached| is_version(&object, cached.version.as_ref())) {
                return Ok(Some((digest, ManifestEntry { pushed, ..manifest.clone() })));
            }
            let Some(stored) = self.read_manifest(repo, &digest).await? else {
                // Either a client has deleted the manifest in the meantime, or its content is missing.
                let exists = self.objects.head(&object.location).await?.is_some();
                return if exists { Err(damaged()) } else { Ok(None) };
            };
            let manifest =
                Manifest::parse(&stored.content, Some(&stored.media_type)).map_err(|_| damaged())?;
            let entry = ManifestEntry {
                size: stored.content.len() as u64,
                pushed,
                dependencies: manifest.dependencies.into_iter().map(|dependency| dependency.digest).collect(),
                subject: manifest.subject,
                version: object.e_tag.clone(),
            };
            Ok::<_, StorageError>(Some((digest, entry)))
        };
        let manifests = self.objects.list(&layout::manifests(repo)).map_ok(read);
        manifests
            .try_buffer_unordered(PARALLEL_REQUESTS)
            .try_filter_map(|manifest| async move { Ok(manifest) })
            .try_collect()
            .await
    }

    /// Lists the digests in the names of objects, and the times when the objects were written.
    async fn list_times(&self, directory: Path) -> Result<BTreeMap<Digest, SystemTime>, StorageError> {
        let objects = self.objects.list(&directory).map(|object| {
            let object = object?;
            let damaged = || StorageError::Damaged(object.location.to_string());
            let digest = layout::find_digest(&object.location).ok_or_else(damaged)?;
            Ok::<_, StorageError>((digest, SystemTime::from(object.last_modified)))
        });
        objects.try_collect().await
    }
}

/// Returns whether an object still has the ETag `version`. Without an ETag, it counts as changed.
fn is_version(object: &ObjectMeta, version: Option<&String>) -> bool {
    version.is_some() && object.e_tag.as_ref() == version
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Limits, Location};

    #[tokio::test]
    async fn content_that_was_pushed_again_is_new() {
        let dir = tempfile::tempdir().unwrap();
        let location = Location::Directory(dir.path().to_owned());
        let storage = Storage::open(&location, Limits::default()).await.unwrap();
        let repo = "app".parse().unwrap();
        let tag = "v1".parse().unwrap();
        let media_type = "application/vnd.oci.image.index.v1+json";
        let content = r#"{"schemaVersion": 2, "manifests": []}"#;
        let manifest = Manifest::parse(content.as_bytes(), Some(media_type)).unwrap();
        let digest = Digest::of(content.as_bytes());
        storage.put_manifest(&repo, &manifest, content.into(), &digest, &[tag]).await.unwrap();
        let mut earlier = storage.read_contents(&repo, &Contents::default()).await.unwrap();
        // An S3 server would give the same version to an older object with the same content.
        earlier.tags.get_mut("v1").unwrap().pushed = SystemTime::UNIX_EPOCH;
        earlier.manifests.get_mut(&digest).unwrap().pushed = SystemTime::UNIX_EPOCH;
        let now = storage.read_contents(&repo, &earlier).await.unwrap();
        assert!(now.tags["v1"].pushed > SystemTime::UNIX_EPOCH);
        assert!(now.manifests[&digest].pushed > SystemTime::UNIX_EPOCH);
    }
}
