//! Paths of objects in the store.
//!
//! ```text
//! _layout                            version of this layout
//! _upgraded                          empty: the store had version 1 until this time
//! _replica                           id and last role of this copy of the store
//! _records/KIND/NAME                 accounts and other small records
//! _collectors/NUMBER                 empty: a garbage collection is running
//! content/NA/NAME                    bytes of a blob; each name is used once
//! condemned/NAME                     empty: this content is being deleted
//! known/ALG/HE/HEX                   NAME of content with this digest, which further repositories link to
//! repos/REPO/_blobs/ALG/HEX          NAME of the content of a blob that the repository has
//! repos/REPO/_manifests/ALG/HEX      media type, line break, and bytes of a manifest
//! repos/REPO/_tags/TAG               digest that the tag points to
//! repos/REPO/_referrers/ALG/HEX/ALG/HEX
//!                                    entry of a referrers list: the second manifest refers to the first
//! repos/REPO/_used/ALG/HEX           empty: a client relied on a blob or manifest at this time
//! repos/REPO/_sweep                  running or last sweep: deletion of unused links and tags in this repository
//! uploads/ID/repo                    repository of an upload
//! uploads/ID/used                    empty: the upload received data at this time
//! uploads/ID/OFFSET                  NAME, size and digest of a chunk, and the size of earlier chunks in the same content;
//!                                    or the end of the upload
//! ```
//!
//! `HE` and `NA` stand for the first two characters of `HEX` and `NAME`. Components added by the registry to
//! the names of repositories begin with `_`, which repository names cannot contain at the beginning of a
//! component.
//!
//! Objects appear in an order that avoids dangling references: content before the link from its repository, a
//! manifest before its tag. Version 1 of this layout stored all blobs and manifests in `blobs/ALG/HE/HEX`.
//! Its links to blobs are empty, and its manifests in repositories contain only the media type. Both are
//! still read, so that an upgrade only changes the version.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path as FsPath, PathBuf};
use std::time::{Duration, SystemTime};

use object_store::path::{Path, PathPart};
use uuid::Uuid;
use wharf_files::if_exists;
use wharf_image::formats::digest::Digest;

use super::objects::Objects;
use super::{StorageError, UploadId, age, io_error};
use crate::name::{RepoName, Tag};

/// Directory of the object store, in the data directory.
pub(super) const STORE_DIR: &str = "store";
/// File that a running registry locks, in the data directory.
pub(super) const LOCK_FILE: &str = "lock";
/// Directories to which only the serving registry writes, and no command such as `gc`. When a registry
/// starts, incomplete files in them are from a killed registry.
pub(super) const DIRECTORIES_OF_UPLOADS: [&str; 2] = [UPLOADS, CONTENT];

pub(super) const REPLICA_FILE: &str = "_replica";
pub(super) const VERSION_FILE: &str = "_layout";
const VERSION: &str = "wharf-registry 2\n";
/// Previous version. Its objects are still read, see [`find_content`] and [`digest_content`].
const VERSION_1: &str = "wharf-registry 1\n";
const UPGRADE_MARK: &str = "_upgraded";
/// Access for the registry's user only, because the store contains the key for tokens and private images.
pub(super) const DIRECTORY_MODE: u32 = 0o700;

const RECORDS: &str = "_records";
const COLLECTORS: &str = "_collectors";
const REPOS: &str = "repos";
const CONTENT: &str = "content";
const CONDEMNED: &str = "condemned";
const KNOWN: &str = "known";
const UPLOADS: &str = "uploads";
/// Directory of blobs and manifests in version 1, named after their digests.
const BLOBS: &str = "blobs";
/// Maximum length of the name of a record. File systems allow 255 characters, also for incomplete files.
const MAX_RECORD_NAME_LENGTH: usize = 200;

/// Kinds of the objects that standbys (replicas that can replace the primary registry) copy. They are copied
/// in the order of the variants: an object refers only to objects of later kinds, except that a manifest can
/// refer to other manifests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CopiedKind {
    Record,
    Tag,
    Manifest,
    Link,
    Content,
}

/// Returns the kind of an object, or `None` if standbys do not copy it, such as an unfinished upload.
pub(super) fn find_copied_kind(path: &str) -> Option<CopiedKind> {
    if is_incomplete(path) {
        return None;
    }
    let mut parts = path.split('/');
    match parts.next()? {
        RECORDS | UPGRADE_MARK => Some(CopiedKind::Record),
        CONTENT | BLOBS => Some(CopiedKind::Content),
        KNOWN => Some(CopiedKind::Link),
        REPOS => match parts.find(|part| part.starts_with('_'))? {
            "_tags" => Some(CopiedKind::Tag),
            "_manifests" => Some(CopiedKind::Manifest),
            "_blobs" => Some(CopiedKind::Link),
            "_sweep" => None,
            _ => Some(CopiedKind::Record),
        },
        _ => None,
    }
}

/// Returns the repository to which an object belongs: `shop/web` for `repos/shop/web/_tags/1.0`.
pub(super) fn find_repo(path: &Path) -> Option<RepoName> {
    let path: &str = path.as_ref();
    path.strip_prefix(REPOS)?.strip_prefix('/')?.split_once("/_")?.0.parse().ok()
}

/// Returns a new path for the content of a blob, with the name `UPLOAD_ID.RANDOM`. The name is never used
/// again, so old content can be deleted even while the same blob is pushed again.
pub(super) fn new_content(upload: UploadId) -> Path {
    named_content(&format!("{}.{}", upload.simple(), Uuid::new_v4().simple()))
}

fn named_content(name: &str) -> Path {
    let directory = name.get(..2).unwrap_or_default();
    Path::from_iter([CONTENT, directory, name])
}

/// Returns the path that version 1 gave to a blob's or manifest's content.
pub(super) fn digest_content(digest: &Digest) -> Path {
    digest_path_in_two_levels(BLOBS, digest)
}

/// Returns the directories of all content.
pub(super) fn content_directories() -> [Path; 2] {
    [Path::from(CONTENT), Path::from(BLOBS)]
}

/// Returns the ID of the upload that wrote some content, or `None` for content of version 1.
pub(super) fn content_upload(content: &Path) -> Option<UploadId> {
    UploadId::parse(content.filename()?.split_once('.')?.0).ok()
}

/// Returns the text of a link to some content. It is empty for content of version 1.
pub(super) fn format_link(content: &Path) -> String {
    match content.filename() {
        Some(name) if content.prefix_matches(&Path::from(CONTENT)) => name.to_owned(),
        _ => String::new(),
    }
}

/// Returns the content that a link to a blob refers to. Links of version 1 are empty.
pub(super) fn find_content(digest: &Digest, link: &str) -> Path {
    if link.is_empty() { digest_content(digest) } else { named_content(link) }
}

/// Returns the path of the mark of content that is being deleted.
pub(super) fn condemned_mark(content: &Path) -> Path {
    Path::from(CONDEMNED).join(content.filename().unwrap_or_default())
}

/// Returns the directory of the marks.
pub(super) fn condemned_marks() -> Path {
    Path::from(CONDEMNED)
}

/// Returns the path of the object that contains a link to content with a digest. If the same blob is pushed
/// to another repository, that repository links to this content too.
pub(super) fn known_link(digest: &Digest) -> Path {
    digest_path_in_two_levels(KNOWN, digest)
}

/// Returns the directory of the digests of known content.
pub(super) fn known_links() -> Path {
    Path::from(KNOWN)
}

/// Returns the directory of all repositories, or of those whose names begin with `name` and a slash.
pub(super) fn repos(name: &str) -> Path {
    Path::from_iter([REPOS].into_iter().chain(name.split('/').filter(|part| !part.is_empty())))
}

/// Returns whether a directory name is reserved for the registry, and not a part of a repository's name.
pub(super) fn is_reserved(part: &PathPart<'_>) -> bool {
    part.as_ref().starts_with('_')
}

/// Returns the directory of a repository's links to blobs.
pub(super) fn blob_links(name: &RepoName) -> Path {
    repos(name.as_str()).join("_blobs")
}

/// Returns the path of the object that marks a blob as part of the repository and refers to its content.
pub(super) fn blob_link(name: &RepoName, digest: &Digest) -> Path {
    digest_path(blob_links(name), digest)
}

/// Returns the directory of a repository's manifests.
pub(super) fn manifests(name: &RepoName) -> Path {
    repos(name.as_str()).join("_manifests")
}

/// Returns the path of a manifest in the repository.
pub(super) fn manifest(name: &RepoName, digest: &Digest) -> Path {
    digest_path(manifests(name), digest)
}

/// Returns the directory of the times at which clients were told that blobs or manifests exist.
pub(super) fn uses(name: &RepoName) -> Path {
    repos(name.as_str()).join("_used")
}

/// Returns the path of an empty object that was written when a client was told that a blob or manifest
/// exists.
pub(super) fn last_use(name: &RepoName, digest: &Digest) -> Path {
    digest_path(uses(name), digest)
}

/// Returns the digest in the name of an object.
pub(super) fn find_digest(path: &Path) -> Option<Digest> {
    let mut parts = path.parts().rev();
    let hex = parts.next()?;
    // The path ends with `ALG/HEX`, or below `known` and `blobs` with `ALG/HE/HEX`. The search skips `HE`,
    // which has two characters.
    let algorithm = parts.find(|part| part.as_ref().len() > 2)?;
    format!("{}:{}", algorithm.as_ref(), hex.as_ref()).parse().ok()
}

/// Returns the directory of a repository's tags.
pub(super) fn tags(name: &RepoName) -> Path {
    repos(name.as_str()).join("_tags")
}

/// Returns the path of a tag, which contains the digest of a manifest.
pub(super) fn tag(name: &RepoName, tag: &Tag) -> Path {
    tags(name).join(tag.as_str())
}

/// Returns the directory of the referrers list of `subject`.
pub(super) fn referrers(name: &RepoName, subject: &Digest) -> Path {
    digest_path(repos(name.as_str()).join("_referrers"), subject)
}

/// Returns the path of the entry for the manifest `referrer` in a referrers list.
pub(super) fn referrer(name: &RepoName, subject: &Digest, referrer: &Digest) -> Path {
    digest_path(referrers(name, subject), referrer)
}

/// Returns the path of the object that announces a sweep: the deletion of unused links and tags in a
/// repository.
pub(super) fn sweep(name: &RepoName) -> Path {
    repos(name.as_str()).join("_sweep")
}

fn digest_path(directory: Path, digest: &Digest) -> Path {
    directory.join(digest.algorithm().as_str()).join(digest.hex())
}

fn digest_path_in_two_levels(directory: &str, digest: &Digest) -> Path {
    let hex = digest.hex();
    Path::from_iter([directory, digest.algorithm().as_str(), &hex[..2], &hex])
}

/// Returns the directory of all unfinished uploads.
pub(super) fn uploads() -> Path {
    Path::from(UPLOADS)
}

/// Returns the directory of an unfinished upload.
pub(super) fn upload(id: UploadId) -> Path {
    uploads().join(id.to_string())
}

/// Returns the path of the object that contains the name of an upload's repository.
pub(super) fn upload_repo(id: UploadId) -> Path {
    upload(id).join("repo")
}

/// Returns the path of an empty object that is written while an upload receives data.
pub(super) fn upload_use(id: UploadId) -> Path {
    upload(id).join("used")
}

/// Returns the path of the chunk at `offset`. The offset is padded, so that names sort in numerical order.
pub(super) fn upload_chunk(id: UploadId, offset: u64) -> Path {
    upload(id).join(format!("{offset:020}"))
}

/// Returns the directory of the numbered objects that garbage collections create.
pub(super) fn collectors() -> Path {
    Path::from(COLLECTORS)
}

/// Returns the directory of all records of a kind.
pub(super) fn records(kind: &str) -> Result<Path, StorageError> {
    Ok(Path::from(RECORDS).join(check_record_name(kind)?))
}

/// Returns the path of a record.
pub(super) fn record(kind: &str, name: &str) -> Result<Path, StorageError> {
    Ok(records(kind)?.join(check_record_name(name)?))
}

/// Rejects names that the store would change or that could leave its directory.
fn check_record_name(name: &str) -> Result<&str, StorageError> {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'_' | b'-');
    let is_valid = (1..=MAX_RECORD_NAME_LENGTH).contains(&name.len())
        && name.bytes().all(is_allowed)
        && !matches!(name, "." | "..");
    if is_valid {
        Ok(name)
    } else {
        Err(StorageError::RecordName(name.chars().take(MAX_RECORD_NAME_LENGTH).collect()))
    }
}

/// Returns the path of an empty object that was written when the store was upgraded from version 1. That
/// version kept untagged images, so garbage collection needs the time of the upgrade.
pub(super) fn upgrade_mark() -> Path {
    Path::from(UPGRADE_MARK)
}

/// Returns whether a directory contains a store of version 1.
pub(super) fn is_version_1(root: &FsPath) -> bool {
    std::fs::read_to_string(root.join(VERSION_FILE)).is_ok_and(|version| version == VERSION_1)
}

/// Writes the layout version to a new store or one of the previous version, and rejects a store with another
/// version.
pub(super) async fn check_version(objects: &Objects) -> Result<(), StorageError> {
    let path = Path::from(VERSION_FILE);
    match objects.get_text(&path).await?.as_deref() {
        Some(VERSION) => {}
        Some(VERSION_1) => {
            if let Some(root) = objects.root() {
                let permissions = Permissions::from_mode(DIRECTORY_MODE);
                std::fs::set_permissions(root, permissions).map_err(io_error("cannot protect", root))?;
            }
            objects.put(&upgrade_mark(), "").await?;
            objects.put(&path, VERSION).await?;
        }
        Some(other) => return Err(StorageError::LayoutVersion(other.trim().to_owned())),
        None => {
            objects.create(&path, VERSION).await?;
        }
    }
    // Test conditional writes: the object exists now, so creating it again must fail. Some S3 servers ignore
    // the condition, and replace the object.
    if objects.create(&path, VERSION).await? { Err(StorageError::NoConditionalWrites) } else { Ok(()) }
}

/// Returns `PATH#NUMBER`, the path of an incomplete file that will get the name `path`. `object_store` uses
/// the same form, never lists such names, and refuses to delete them.
pub(super) fn incomplete_path(path: &FsPath, number: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!("#{number}"));
    name.into()
}

/// Returns whether a file is incomplete.
pub(super) fn is_incomplete(name: &str) -> bool {
    name.rsplit_once('#')
        .is_some_and(|(_, number)| !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit()))
}

/// Deletes the incomplete files below `directory` that were last written at least `min_age` before `now`.
/// Returns their number.
pub(super) fn remove_incomplete_files(
    directory: &FsPath,
    min_age: Duration,
    now: SystemTime,
) -> io::Result<u64> {
    let mut removed = 0;
    // Errors of single entries are skipped, because other files may disappear during the search.
    for entry in walkdir::WalkDir::new(directory).into_iter().flatten() {
        if !entry.file_type().is_file() || !is_incomplete(&entry.file_name().to_string_lossy()) {
            continue;
        }
        let Ok(metadata) = entry.metadata() else { continue };
        if age(metadata.modified()?, now) < min_age {
            continue;
        }
        if_exists(std::fs::remove_file(entry.path()))?;
        removed += 1;
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_image::formats::digest::Algorithm;

    #[test]
    fn links_refer_to_content_of_both_versions() {
        let digest = Digest::of(b"x");
        let upload = UploadId::new();
        let content = new_content(upload);
        assert_eq!(find_content(&digest, &format_link(&content)), content);
        assert_eq!(content_upload(&content), Some(upload));
        let old = digest_content(&digest);
        assert_eq!(format_link(&old), "");
        assert_eq!(find_content(&digest, ""), old);
        assert_eq!(content_upload(&old), None);
    }

    #[test]
    fn names_of_objects_contain_digests() {
        let repo = "a/b".parse().unwrap();
        for digest in [Digest::of(b"x"), Algorithm::Sha512.digest(b"x")] {
            for path in [blob_link(&repo, &digest), known_link(&digest), digest_content(&digest)] {
                assert_eq!(find_digest(&path), Some(digest), "{path}");
            }
        }
    }

    #[test]
    fn names_of_records_are_safe_paths() {
        assert_eq!(record("accounts", "ci.1-x_y").unwrap().as_ref(), "_records/accounts/ci.1-x_y");
        for name in ["", ".", "..", "a/b", "A", "a#1", "é", "a b", &"a".repeat(201)] {
            assert!(matches!(record("accounts", name), Err(StorageError::RecordName(_))), "{name}");
            assert!(record(name, "a").is_err(), "{name}");
        }
    }
}
