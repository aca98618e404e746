//! Stores, reads and deletes manifests, and the tags that refer to them.
//!
//! Garbage collection deletes an untagged manifest when its *grace period* is over, which `record_use` starts
//! again. It deletes from a repository only during a *sweep* (see `sweeps.rs`).

use std::time::SystemTime;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use wharf_image::formats::digest::Digest;

use super::{PARALLEL_REQUESTS, Storage, StorageError, layout};
use crate::manifest::{Dependency, Manifest};
use crate::name::{Reference, RepoName, Tag};

/// Manifest as it was pushed.
pub struct StoredManifest {
    /// Digest of the manifest.
    pub digest: Digest,
    /// Media type of the manifest.
    pub media_type: String,
    /// Content of the manifest.
    pub content: Bytes,
    /// Time when the manifest was pushed.
    pub pushed: SystemTime,
}

impl Storage {
    /// Stores a manifest and sets `tags` to it. Everything that the manifest refers to must exist in the
    /// repository.
    pub async fn put_manifest(
        &self,
        repo: &RepoName,
        manifest: &Manifest,
        content: Bytes,
        digest: &Digest,
        tags: &[Tag],
    ) -> Result<(), StorageError> {
        for tag in tags {
            self.check_mutable(repo, tag, Some(digest)).await?;
        }
        // A concurrent sweep may delete the dependencies, the manifest or the tags, so everything is repeated
        // until no sweep has run. `wait_for_sweep` returns the last sweep, so two different results show that
        // one has run.
        loop {
            let sweep = self.wait_for_sweep(repo).await?;
            self.check_dependencies(repo, &manifest.dependencies).await?;
            // The manifest is written before its referrers entry and its tags, so that a crash leaves no
            // dangling reference.
            self.put_cached_manifest(repo, manifest, content.clone(), digest).await?;
            if let Some(subject) = &manifest.subject {
                self.put_referrer(repo, subject, manifest, digest, content.len() as u64).await?;
            }
            // After a sweep, the image may be incomplete, so no tag may point to it yet.
            if self.wait_for_sweep(repo).await? != sweep {
                continue;
            }
            for tag in tags {
                self.put_tag(repo, tag, digest).await?;
            }
            if tags.is_empty() || self.wait_for_sweep(repo).await? == sweep {
                return Ok(());
            }
        }
    }

    /// Stores a manifest without a tag. Does not check whether the repository contains what the manifest
    /// refers to: the cache copies the manifest of an image first, and blobs when a client requests them. A
    /// push calls this function through [`Storage::put_manifest`], which checks that first.
    pub async fn put_cached_manifest(
        &self,
        repo: &RepoName,
        manifest: &Manifest,
        content: Bytes,
        digest: &Digest,
    ) -> Result<(), StorageError> {
        let object = [manifest.media_type.as_bytes(), &b"\n"[..], &content[..]].concat();
        self.objects.put(&layout::manifest(repo, digest), object).await
    }

    async fn put_tag(&self, repo: &RepoName, tag: &Tag, digest: &Digest) -> Result<(), StorageError> {
        let path = layout::tag(repo, tag);
        if self.is_immutable(tag) {
            // The tag is only created, never replaced. If several clients push it at the same time, one of
            // them succeeds.
            while !self.objects.create(&path, digest.to_string()).await? {
                // If the tag is gone again, try again: another replica, for which the tag need not be
                // immutable, has deleted it.
                if self.find_tag(repo, tag).await?.is_some() {
                    return self.check_mutable(repo, tag, Some(digest)).await;
                }
            }
            return Ok(());
        }
        if let Some(previous) = self.find_tag(repo, tag).await?
            && previous != *digest
        {
            // The previous image may still be pulled, so its grace period begins now.
            self.record_use(repo, &previous).await;
        }
        self.objects.put(&path, digest.to_string()).await
    }

    /// Returns whether a tag cannot be moved or deleted.
    pub(super) fn is_immutable(&self, tag: &Tag) -> bool {
        self.immutable_tags.read().iter().any(|pattern| pattern.matches(tag.as_str()))
    }

    /// Fails if setting a tag to `target` would change an existing immutable tag. `None` stands for deleting
    /// the tag.
    async fn check_mutable(
        &self,
        repo: &RepoName,
        tag: &Tag,
        target: Option<&Digest>,
    ) -> Result<(), StorageError> {
        if !self.is_immutable(tag) {
            return Ok(());
        }
        match self.find_tag(repo, tag).await? {
            Some(digest) if Some(&digest) != target => {
                Err(StorageError::ImmutableTag(tag.as_str().to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the repository has all blobs and manifests in `wanted`, with the declared sizes.
    async fn check_dependencies(&self, repo: &RepoName, wanted: &[Dependency]) -> Result<(), StorageError> {
        let sizes = futures::stream::iter(wanted.to_vec()).map(|dependency| async move {
            let size = self.find_size(repo, &dependency).await?;
            Ok::<_, StorageError>((dependency, size))
        });
        let sizes: Vec<_> = sizes.buffered(PARALLEL_REQUESTS).try_collect().await?;
        let mut missing = Vec::new();
        for (Dependency { digest, size, .. }, actual) in sizes {
            match actual {
                None => missing.push(digest),
                Some(actual) if actual == size => {}
                Some(actual) => {
                    return Err(StorageError::DependencySize { digest, declared: size, actual });
                }
            }
        }
        if missing.is_empty() { Ok(()) } else { Err(StorageError::DependenciesMissing(missing)) }
    }

    /// Returns the actual size of a blob or manifest, or `None` if the repository does not have it.
    async fn find_size(&self, repo: &RepoName, dependency: &Dependency) -> Result<Option<u64>, StorageError> {
        let size = if dependency.is_manifest {
            let found = self.manifest(repo, &Reference::Digest(dependency.digest)).await;
            found.map(|manifest| manifest.content.len() as u64)
        } else {
            self.blob_size(repo, &dependency.digest).await
        };
        match size {
            Ok(size) => Ok(Some(size)),
            Err(StorageError::BlobUnknown(_) | StorageError::ManifestUnknown(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the digest that a tag refers to.
    async fn find_tag(&self, repo: &RepoName, tag: &Tag) -> Result<Option<Digest>, StorageError> {
        let path = layout::tag(repo, tag);
        self.objects.get_text(&path).await?.map(|text| parse_tag(&path, &text)).transpose()
    }

    /// Returns the digest that a reference refers to.
    async fn resolve(&self, repo: &RepoName, reference: &Reference) -> Result<Digest, StorageError> {
        match reference {
            Reference::Digest(digest) => Ok(*digest),
            Reference::Tag(tag) => self.find_tag(repo, tag).await?.ok_or_else(|| unknown_manifest(reference)),
        }
    }

    /// Reads a manifest.
    pub async fn manifest(
        &self,
        repo: &RepoName,
        reference: &Reference,
    ) -> Result<StoredManifest, StorageError> {
        let digest = self.resolve(repo, reference).await?;
        self.read_manifest(repo, &digest).await?.ok_or_else(|| unknown_manifest(reference))
    }

    /// Reads a manifest for a client that may rely on it, for example because it is about to push an index.
    /// Garbage collection then keeps the manifest for its grace period.
    pub async fn confirm_manifest(
        &self,
        repo: &RepoName,
        reference: &Reference,
    ) -> Result<StoredManifest, StorageError> {
        let Reference::Digest(digest) = reference else {
            // An index refers to manifests by digest. So a client that asks for a tag is not preparing an
            // index, and need not wait for a sweep.
            return self.pull_manifest(repo, reference).await;
        };
        let stored = self.manifest(repo, reference).await?;
        let path = layout::manifest(repo, digest);
        if self.keep_in_use(repo, digest, &path, stored.pushed).await? {
            Ok(stored)
        } else {
            // The manifest was deleted after it was read.
            Err(unknown_manifest(reference))
        }
    }

    /// Reads a manifest for a client that pulls the image, and starts its grace period again. Unlike
    /// [`Storage::confirm_manifest`], this never waits for a garbage collection.
    pub async fn pull_manifest(
        &self,
        repo: &RepoName,
        reference: &Reference,
    ) -> Result<StoredManifest, StorageError> {
        let stored = self.manifest(repo, reference).await?;
        if !self.was_used_recently(repo, &stored.digest, stored.pushed).await? {
            self.record_use(repo, &stored.digest).await;
        }
        Ok(stored)
    }

    /// Reads the manifest with a digest.
    pub(super) async fn read_manifest(
        &self,
        repo: &RepoName,
        digest: &Digest,
    ) -> Result<Option<StoredManifest>, StorageError> {
        let path = layout::manifest(repo, digest);
        let Some((mut object, pushed)) = self.objects.get_with_time(&path).await? else { return Ok(None) };
        // The object is the media type, a line break, and the manifest.
        let (media_type, content) = match object.iter().position(|&byte| byte == b'\n') {
            Some(end) => {
                let media_type = object.split_to(end);
                (media_type, object.slice(1..))
            }
            // Version 1 of the store's layout had only the media type here, and the content in another
            // object.
            None => match self.objects.get(&layout::digest_content(digest)).await? {
                Some(content) => (object, content),
                None => return Ok(None),
            },
        };
        let media_type =
            String::from_utf8(media_type.into()).map_err(|_| StorageError::Damaged(path.to_string()))?;
        Ok(Some(StoredManifest { digest: *digest, media_type, content, pushed }))
    }

    /// Deletes a tag, or a manifest with all its tags. Returns the digest of the manifest.
    pub async fn delete_manifest(
        &self,
        repo: &RepoName,
        reference: &Reference,
    ) -> Result<Digest, StorageError> {
        let digest = match reference {
            Reference::Tag(tag) => {
                self.check_mutable(repo, tag, /* target */ None).await?;
                let digest = self.resolve(repo, reference).await?;
                // The image may still be pulled, so its grace period begins now.
                self.record_use(repo, &digest).await;
                self.objects.delete(&layout::tag(repo, tag)).await?;
                return Ok(digest);
            }
            Reference::Digest(digest) => digest,
        };
        let stored = self.manifest(repo, reference).await?;
        let tags = self.find_tags_of(repo, digest).await?;
        for tag in &tags {
            self.check_mutable(repo, tag, /* target */ None).await?;
        }
        // Tags are deleted first, so that a crash leaves no tag without a manifest.
        self.objects.delete_all(tags.iter().map(|tag| layout::tag(repo, tag)).collect()).await?;
        let manifest = Manifest::parse(&stored.content, Some(&stored.media_type));
        if let Ok(Manifest { subject: Some(subject), .. }) = manifest {
            self.objects.delete(&layout::referrer(repo, &subject, digest)).await?;
        }
        self.objects.delete(&layout::manifest(repo, digest)).await?;
        // This record outlives the manifest. It shows garbage collection that the image was in this
        // repository, so that its signatures and other attachments can be deleted too.
        self.record_use(repo, digest).await;
        Ok(*digest)
    }

    /// Returns the tags that refer to a manifest.
    async fn find_tags_of(&self, repo: &RepoName, digest: &Digest) -> Result<Vec<Tag>, StorageError> {
        let names = self.objects.list_names(&layout::tags(repo), /* after */ None, usize::MAX).await?.names;
        let tags = futures::stream::iter(names).map(|name| async move {
            let Ok(tag) = name.parse::<Tag>() else { return Ok(None) };
            let is_wanted = self.find_tag(repo, &tag).await?.is_some_and(|target| target == *digest);
            Ok::<_, StorageError>(is_wanted.then_some(tag))
        });
        tags.buffer_unordered(PARALLEL_REQUESTS)
            .try_filter_map(|tag| async move { Ok(tag) })
            .try_collect()
            .await
    }
}

/// Parses the content of a tag.
pub(super) fn parse_tag(path: &Path, text: &str) -> Result<Digest, StorageError> {
    text.parse().map_err(|_| StorageError::Damaged(path.to_string()))
}

fn unknown_manifest(reference: &Reference) -> StorageError {
    StorageError::ManifestUnknown(reference.to_string())
}
