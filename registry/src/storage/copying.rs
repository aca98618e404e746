//! Copies objects from the primary's store to the store of a standby, while the primary keeps changing. Both
//! stores are directories. The primary calls `list_versions` and `read_part`; the standby calls
//! `copy_objects`.
//!
//! Objects refer to each other: tag → manifest → link → content (the bytes of a blob). An object is written
//! after everything that it refers to, so the copy is usable at any moment. Content is only copied when a
//! link to it is copied: until then an upload can still append to it, and only the link's name contains the
//! digest to verify. Objects keep their modification times, on which retention and garbage collection depend.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use object_store::path::Path;
use wharf_files::if_exists;
use wharf_image::formats::digest::Digest;

use super::Storage;
use super::files::{StagedFile, sync_name};
use super::layout::{self, CopiedKind};
use super::manifests::parse_tag;
use super::objects::{LIST_FAILED, WRITE_FAILED, access_files};
use crate::manifest::Manifest;

/// Largest part of an object. Only content has several parts.
const PART_BYTES: usize = 8 << 20;
/// Depth up to which references are followed. A manifest that is nested more deeply is still copied, when its
/// own path is in the list of changes.
const MAX_DEPTH: usize = 16;

/// Offset beyond the end of every object. Reading there transfers no data, and only shows whether the object
/// exists.
const PAST_THE_END: u64 = u64::MAX;

/// Part of an object.
#[derive(PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) modified: SystemTime,
    pub(crate) bytes: Bytes,
}

/// Access to the store that is copied, which belongs to the primary.
pub(crate) trait Original: Sync {
    /// Calls [`Storage::read_part`] on that store.
    fn read_part<'a>(&'a self, path: &'a str, offset: u64) -> BoxFuture<'a, Result<Option<Part>>>;
}

impl Storage {
    /// Returns the path of the file with the ID and the role of this replica. Fails if the store was deleted
    /// or unmounted. Callers also use it just for this check, because standbys would otherwise copy a missing
    /// store as the deletion of all images.
    pub(crate) fn find_replica_file(&self) -> Result<PathBuf> {
        let root = self.objects.root().context("the store is not a directory")?;
        ensure!(
            root.join(layout::VERSION_FILE).exists(),
            "the store {} has disappeared: restart wharf-registry",
            root.display()
        );
        Ok(root.join(layout::REPLICA_FILE))
    }

    /// Returns whether any repository has an object.
    pub(crate) async fn has_images(&self) -> Result<bool> {
        Ok(!self.objects.is_empty(&layout::repos("")).await?)
    }

    /// Returns the paths of all objects that standbys copy, each with a version: a text that changes when the
    /// object changes.
    pub(crate) async fn list_versions(&self) -> Result<BTreeMap<String, String>> {
        let mut objects = self.objects.list(&Path::default());
        let mut versions = BTreeMap::new();
        while let Some(object) = objects.try_next().await? {
            let target = match layout::find_copied_kind(object.location.as_ref()) {
                // The version is the modification time. A tag can move twice within the resolution of the
                // file system's clock, so its version also includes its target.
                Some(CopiedKind::Tag) => self.objects.get_text(&object.location).await?.unwrap_or_default(),
                Some(_) => String::new(),
                None => continue,
            };
            versions.insert(object.location.to_string(), format!("{} {target}", object.last_modified));
        }
        // If the store has disappeared meanwhile, the list is incomplete, and must not be returned.
        self.find_replica_file()?;
        Ok(versions)
    }

    /// Reads the part of an object that begins at `offset`. Returns `None` if the object does not exist.
    pub(crate) async fn read_part(&self, path: &str, offset: u64) -> Result<Option<Part>> {
        let (_, file) = self.locate(&Path::parse(path)?)?;
        let read = move || -> io::Result<Part> {
            let mut file = File::open(file)?;
            let mut bytes = Vec::new();
            let metadata = file.metadata()?;
            file.seek(SeekFrom::Start(offset.min(metadata.len())))?;
            file.take(PART_BYTES as u64).read_to_end(&mut bytes)?;
            Ok(Part { modified: metadata.modified()?, bytes: bytes.into() })
        };
        let part = access_files(LIST_FAILED, move || if_exists(read())).await?;
        // If the store has disappeared, a missing file must not be reported as a deleted object.
        self.find_replica_file()?;
        Ok(part)
    }

    /// Creates, replaces or deletes the objects at `paths`, so that they equal those in `original`. The
    /// changes are synced to the disk.
    pub(crate) async fn copy_objects(&self, original: &dyn Original, paths: BTreeSet<String>) -> Result<()> {
        let mut paths = Vec::from_iter(paths);
        // Tags come before manifests, links and content, so that deletions leave no dangling reference.
        paths.sort_by_key(|path| layout::find_copied_kind(path));
        for path in paths {
            let mut visited = BTreeSet::new();
            let copied = self.copy_object(original, Path::parse(&path)?, &mut visited, 0).await;
            copied.with_context(|| format!("cannot copy {path}"))?;
        }
        Ok(())
    }

    /// Copies an object after everything that it refers to, or deletes it if `original` does not have it.
    /// `visited` and `depth` limit the recursion.
    fn copy_object<'a>(
        &'a self,
        original: &'a dyn Original,
        path: Path,
        visited: &'a mut BTreeSet<Path>,
        depth: usize,
    ) -> BoxFuture<'a, Result<()>> {
        async move {
            if depth > MAX_DEPTH || !visited.insert(path.clone()) {
                return Ok(());
            }
            let (kind, file) = self.locate(&path)?;
            // Content is only checked for deletion here. `copy_content` transfers it when its link is copied.
            let offset = if kind == CopiedKind::Content { PAST_THE_END } else { 0 };
            let Some(part) = original.read_part(path.as_ref(), offset).await? else {
                let remove = move || if_exists(fs::remove_file(&file).and_then(|()| sync_name(&file)));
                access_files(WRITE_FAILED, remove).await?;
                return Ok(());
            };
            if let Some((content, digest)) = find_content(kind, &path, &part.bytes) {
                self.copy_content(original, &content, digest).await?;
            }
            for reference in list_references(kind, &path, &part.bytes).unwrap_or_default() {
                self.copy_object(original, reference, visited, depth + 1).await?;
            }
            if kind != CopiedKind::Content {
                self.write_if_changed(&path, file, part).await?;
            }
            Ok(())
        }
        .boxed()
    }

    /// Writes a small object, which consists of one `part`, unless the local object has the same bytes and
    /// time.
    async fn write_if_changed(&self, path: &Path, file: PathBuf, part: Part) -> Result<()> {
        let local_part = self.read_part(path.as_ref(), 0).await?;
        if local_part.as_ref() == Some(&part) {
            return Ok(());
        }
        let write = move || {
            let mut staged = StagedFile::create(file.clone())?;
            staged.write(&part.bytes)?;
            publish(staged, &file, part.modified)
        };
        Ok(access_files(WRITE_FAILED, write).await?)
    }

    /// Downloads the content of a blob in parts and verifies its digest, unless it exists already.
    async fn copy_content(&self, original: &dyn Original, path: &Path, digest: Digest) -> Result<()> {
        if self.objects.head(path).await?.is_some() {
            return Ok(());
        }
        let (_, file) = self.locate(path)?;
        let target = file.clone();
        let mut hasher = digest.hasher();
        let mut offset = 0;
        let mut staged = access_files(WRITE_FAILED, move || StagedFile::create(target)).await?;
        // If the content disappears meanwhile, garbage collection has deleted it, and the incomplete copy is
        // dropped.
        while let Some(Part { modified, bytes }) = original.read_part(path.as_ref(), offset).await? {
            let is_last = bytes.len() < PART_BYTES;
            offset += bytes.len() as u64;
            // The file and the hasher move to the blocking thread, which hands them back for the next part.
            let append = move || {
                hasher.update(&bytes);
                staged.write(&bytes).map(|()| (staged, hasher))
            };
            (staged, hasher) = access_files(WRITE_FAILED, append).await?;
            if is_last {
                if hasher.finish() != digest {
                    // No client can use this blob, and it must not keep all other images from being copied.
                    tracing::error!(%path, %digest, "a blob of the primary is corrupt: delete it, and push it again");
                    return Ok(());
                }
                return Ok(access_files(WRITE_FAILED, move || publish(staged, &file, modified)).await?);
            }
        }
        Ok(())
    }

    /// Returns the kind and the file of an object. A `Path` cannot lead out of the store.
    fn locate(&self, path: &Path) -> Result<(CopiedKind, PathBuf)> {
        let found = layout::find_copied_kind(path.as_ref()).zip(self.objects.file(path));
        found.with_context(|| format!("{path} is not an object that standbys copy"))
    }
}

/// Gives a temporary file its modification time and its final name, and syncs both.
fn publish(staged: StagedFile, file: &std::path::Path, modified: SystemTime) -> io::Result<()> {
    staged.set_modified(modified)?;
    staged.sync()?;
    staged.rename()?;
    sync_name(file)
}

/// Returns the path and the digest of the content that an object refers to, if it refers to any.
fn find_content(kind: CopiedKind, path: &Path, bytes: &[u8]) -> Option<(Path, Digest)> {
    let digest = layout::find_digest(path)?;
    match kind {
        CopiedKind::Link => Some((layout::find_content(&digest, &String::from_utf8_lossy(bytes)), digest)),
        // A manifest object is its media type, a line break, and the manifest. Version 1 of the store's
        // layout had only the media type here, and stored the manifest as content.
        CopiedKind::Manifest if !bytes.contains(&b'\n') => Some((layout::digest_content(&digest), digest)),
        _ => None,
    }
}

/// Returns the paths that an object refers to: the manifest of a tag, or the manifests and links of a
/// manifest. Returns `None` for other kinds, and for an object that cannot be parsed.
fn list_references(kind: CopiedKind, path: &Path, bytes: &[u8]) -> Option<Vec<Path>> {
    let repo = layout::find_repo(path)?;
    let text = std::str::from_utf8(bytes).ok()?;
    if kind == CopiedKind::Tag {
        return Some(vec![layout::manifest(&repo, &parse_tag(path, text).ok()?)]);
    }
    if kind != CopiedKind::Manifest {
        return None;
    }
    let (media_type, content) = text.split_once('\n')?;
    let dependencies = Manifest::parse(content.as_bytes(), Some(media_type)).ok()?.dependencies;
    let paths = dependencies.iter().map(|dependency| {
        if dependency.is_manifest {
            layout::manifest(&repo, &dependency.digest)
        } else {
            layout::blob_link(&repo, &dependency.digest)
        }
    });
    Some(paths.collect())
}
