//! Client side of a build context: finds the files that `.dockerignore` does not exclude, and computes their
//! digests.
//!
//! Hashing a large context is slow, so a [`DigestCache`] keeps the digests between builds. A file is read
//! again only if its size, times or inode have changed.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, anyhow};
use serde::{Deserialize, Serialize};
use wharf_files::{Durability, if_exists, write_atomically};
use wharf_image::Digest;
use wharf_image::formats::digest::{Hasher, Hashing};
use wharf_units::{MAX_TEXT_BYTES, read_text};

use super::{ContextManifest, Entry, EntryKind, MAX_FILES, ManifestError};
use crate::ignore::IgnorePatterns;

fn read_error(path: &Path) -> impl FnOnce(io::Error) -> anyhow::Error + '_ {
    move |error| anyhow!("cannot read {}: {error}", path.display())
}

fn make_invalid_name_error(path: &Path) -> anyhow::Error {
    anyhow!(
        "the name of {} is not valid UTF-8: rename the file, or exclude it with .dockerignore",
        path.display()
    )
}

/// Digest of a file with the attributes that it had. If these attributes are unchanged, the digest is still
/// valid. Times are in seconds and nanoseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct CachedDigest {
    size: u64,
    mtime: (i64, i64),
    ctime: (i64, i64),
    inode: u64,
    digest: Digest,
}

/// Digests of files from earlier scans.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DigestCache {
    /// Files by path in the context.
    known: BTreeMap<String, CachedDigest>,
    /// Set if the digests differ from the stored ones.
    #[serde(skip)]
    changed: bool,
}

impl DigestCache {
    /// Reads the stored digests. If that fails, the cache is empty, so the next scan reads all files.
    pub fn load(path: &Path) -> Self {
        fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    /// Stores the digests if they have changed.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        if !self.changed {
            return Ok(());
        }
        fs::create_dir_all(wharf_files::parent(path))?;
        write_atomically(path, &serde_json::to_vec(self)?, 0o600, Durability::None)
    }
}

/// Result of a scan.
#[derive(Debug)]
pub struct Scan {
    /// Files to send.
    pub manifest: ContextManifest,
    /// Number of files whose content was read, because no valid digest was stored.
    pub read_files: usize,
}

/// Reads the ignore patterns for a Dockerfile: `NAME.dockerignore` next to it, or else the context's
/// `.dockerignore`.
///
/// # Errors
/// If the file cannot be read or contains an invalid pattern.
pub fn read_ignore_patterns(context: &Path, dockerfile: &Path) -> Result<IgnorePatterns> {
    let mut specific_file = dockerfile.as_os_str().to_owned();
    specific_file.push(".dockerignore");
    for path in [PathBuf::from(specific_file), context.join(".dockerignore")] {
        let text = File::open(&path).and_then(|file| read_text(file, MAX_TEXT_BYTES));
        if let Some(text) = if_exists(text).map_err(read_error(&path))? {
            return IgnorePatterns::parse(&text).map_err(|error| anyhow!("{}: {error:#}", path.display()));
        }
    }
    Ok(IgnorePatterns::default())
}

/// Lists the files below `root`. Symbolic links are not followed. `digests` contains the digests of earlier
/// scans, and is updated.
///
/// # Errors
/// If a file cannot be read.
pub fn scan(root: &Path, ignore: &IgnorePatterns, digests: &mut DigestCache) -> Result<Scan> {
    let mut walk = Walk {
        ignore,
        previous: std::mem::take(&mut digests.known),
        current: BTreeMap::new(),
        entries: Vec::new(),
        read_files: 0,
        hard_links: BTreeMap::new(),
        started_at: SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs() as i64),
    };
    let walked = walk.scan_directory(root, "", /* is_directory_excluded */ false);
    // The digests are kept even if the scan has failed, so that the next scan is faster. If no file was read,
    // `current` is a subset of `previous`, so the lengths tell whether they differ.
    digests.changed = walk.read_files > 0 || walk.current.len() != walk.previous.len();
    digests.known = walk.current;
    walked?;
    Ok(Scan { manifest: ContextManifest::new(walk.entries)?, read_files: walk.read_files })
}

/// Scan in progress.
struct Walk<'a> {
    ignore: &'a IgnorePatterns,
    /// Digests from earlier scans, by path.
    previous: BTreeMap<String, CachedDigest>,
    /// Digests to keep for the next scan, by path.
    current: BTreeMap<String, CachedDigest>,
    entries: Vec<Entry>,
    /// Number of files whose content was read.
    read_files: usize,
    /// IDs for [`Entry::hard_link`], by device and inode.
    hard_links: BTreeMap<(u64, u64), u64>,
    /// Start of the scan in seconds since 1970.
    started_at: i64,
}

impl Walk<'_> {
    /// Adds the entries below a directory. `directory_name` is its path in the context, and empty for the
    /// root.
    ///
    /// An excluded directory is still searched if a pattern with `!` may include something below it again.
    /// Such a directory is listed only if it does contain included files.
    fn scan_directory(
        &mut self,
        directory: &Path,
        directory_name: &str,
        is_directory_excluded: bool,
    ) -> Result<()> {
        let mut children = Vec::new();
        for child in fs::read_dir(directory).map_err(read_error(directory))? {
            let child = child.map_err(read_error(directory))?.path();
            let Some(base) = child.file_name().and_then(|base| base.to_str()) else {
                // The name is not UTF-8. That is not an error in an excluded directory, where the file is not
                // sent.
                if is_directory_excluded {
                    continue;
                }
                return Err(make_invalid_name_error(&child));
            };
            let name =
                if directory_name.is_empty() { base.to_owned() } else { format!("{directory_name}/{base}") };
            children.push((name, child));
        }
        children.sort();
        for (name, path) in children {
            let excluded = self.ignore.excludes(&name);
            if excluded && !self.ignore.may_include_below(&name) {
                continue;
            }
            let metadata = fs::symlink_metadata(&path).map_err(read_error(&path))?;
            if metadata.is_dir() {
                let position = self.entries.len();
                self.scan_directory(&path, &name, excluded)?;
                let has_included_files = self.entries.len() > position;
                if !excluded || has_included_files {
                    // A directory is listed before its content.
                    self.entries.insert(position, new_entry(name, EntryKind::Directory, &metadata));
                }
            } else if !excluded {
                self.scan_file(&path, name, &metadata)?;
            }
            if self.entries.len() > MAX_FILES {
                return Err(ManifestError::TooManyFiles.into());
            }
        }
        Ok(())
    }

    fn scan_file(&mut self, path: &Path, name: String, metadata: &Metadata) -> Result<()> {
        let kind = if metadata.is_symlink() {
            let target = fs::read_link(path).map_err(read_error(path))?;
            let target = target.into_os_string().into_string().map_err(|_| make_invalid_name_error(path))?;
            EntryKind::Link(target)
        } else if metadata.is_file() {
            let (digest, size) = self.find_digest(path, &name, metadata)?;
            EntryKind::File { digest, size }
        } else {
            // Sockets, pipes and devices cannot be sent.
            return Ok(());
        };
        let hard_link = (metadata.is_file() && metadata.nlink() > 1).then(|| {
            let next = self.hard_links.len() as u64;
            *self.hard_links.entry((metadata.dev(), metadata.ino())).or_insert(next)
        });
        self.entries.push(Entry { hard_link, ..new_entry(name, kind, metadata) });
        Ok(())
    }

    /// Returns the digest and the size of a file, from the cache if the file is unchanged.
    fn find_digest(&mut self, path: &Path, name: &str, metadata: &Metadata) -> Result<(Digest, u64)> {
        let new_cache_entry = |digest| CachedDigest {
            size: metadata.size(),
            mtime: (metadata.mtime(), metadata.mtime_nsec()),
            ctime: (metadata.ctime(), metadata.ctime_nsec()),
            inode: metadata.ino(),
            digest,
        };
        if let Some(previous) = self.previous.get(name)
            && *previous == new_cache_entry(previous.digest)
        {
            self.current.insert(name.to_owned(), previous.clone());
            return Ok((previous.digest, previous.size));
        }
        self.read_files += 1;
        let (digest, size) =
            hash_content(File::open(path).map_err(read_error(path))?).map_err(read_error(path))?;
        // A file that was modified just now could change again without a new modification time, and its
        // cached digest would then be wrong. So the digest is cached only for a file that is older than a
        // second, and has not changed its size while it was read.
        let is_settled = metadata.mtime() < self.started_at - 1 && size == metadata.size();
        if is_settled {
            self.current.insert(name.to_owned(), new_cache_entry(digest));
        }
        Ok((digest, size))
    }
}

fn new_entry(path: String, kind: EntryKind, metadata: &Metadata) -> Entry {
    Entry { path, kind, mode: metadata.mode() & 0o7777, mtime: metadata.mtime(), hard_link: None }
}

/// Returns the digest and the size of a file.
pub(crate) fn hash_content(file: impl Read) -> io::Result<(Digest, u64)> {
    let mut hashing = Hashing::new(io::sink(), Hasher::sha256());
    io::copy(&mut BufReader::with_capacity(256 << 10, file), &mut hashing)?;
    let (_, digest, size) = hashing.finish();
    Ok((digest, size))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;
    use std::time::Duration;

    fn paths(scan: &Scan) -> Vec<&str> {
        scan.manifest.entries().map(|entry| entry.path.as_str()).collect()
    }

    #[test]
    fn excluded_files_are_omitted_and_links_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        for file in ["a.txt", "b.log", "src/main.c", "src/main.o", "node_modules/x/y", "out/keep/z", "out/w"]
        {
            fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            fs::write(root.join(file), file).unwrap();
        }
        symlink("/etc", root.join("escape")).unwrap();
        fs::write(root.join(".dockerignore"), "**/*.o\n*.log\nnode_modules\nout\n!out/keep\n").unwrap();
        let ignore = read_ignore_patterns(root, &root.join("Dockerfile")).unwrap();
        let scan = scan(root, &ignore, &mut DigestCache::default()).unwrap();
        let wanted =
            [".dockerignore", "a.txt", "escape", "out", "out/keep", "out/keep/z", "src", "src/main.c"];
        assert_eq!(paths(&scan), wanted);
        assert_eq!(scan.manifest.get("escape").unwrap().kind, EntryKind::Link("/etc".into()));
        assert_eq!(scan.manifest.child_names(""), [".dockerignore", "a.txt", "escape", "out", "src"]);
        assert_eq!(scan.manifest.child_names("out"), ["keep"]);
    }

    #[test]
    fn only_changed_files_are_read_again() {
        let directory = tempfile::tempdir().unwrap();
        // Digests of files that have just changed are not stored.
        let long_ago = UNIX_EPOCH + Duration::from_secs(1_000_000);
        for name in ["a", "b", "c"] {
            let path = directory.path().join(name);
            fs::write(&path, name).unwrap();
            File::open(&path).unwrap().set_modified(long_ago).unwrap();
        }
        let mut digests = DigestCache::default();
        let first = scan(directory.path(), &IgnorePatterns::default(), &mut digests).unwrap();
        let cache_file = directory.path().join("hashes.json");
        digests.save(&cache_file).unwrap();
        let mut digests = DigestCache::load(&cache_file);
        fs::remove_file(&cache_file).unwrap();
        let second = scan(directory.path(), &IgnorePatterns::default(), &mut digests).unwrap();
        assert_eq!((first.read_files, second.read_files), (3, 0));
        assert_eq!(first.manifest, second.manifest);
        // Size and modification time are unchanged, but the inode's change time is not.
        fs::write(directory.path().join("b"), "B").unwrap();
        File::open(directory.path().join("b")).unwrap().set_modified(long_ago).unwrap();
        let third = scan(directory.path(), &IgnorePatterns::default(), &mut digests).unwrap();
        assert_eq!(third.read_files, 1);
        assert_ne!(third.manifest, second.manifest);
    }

    #[test]
    fn hard_links_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        for name in ["a", "other"] {
            fs::write(root.join(name), "same").unwrap();
        }
        fs::create_dir(root.join("deep")).unwrap();
        fs::hard_link(root.join("a"), root.join("deep/b")).unwrap();
        let found = scan(root, &IgnorePatterns::default(), &mut DigestCache::default()).unwrap().manifest;
        let number = |path: &str| found.get(path).unwrap().hard_link;
        assert_eq!((number("a"), number("deep/b"), number("other")), (Some(0), Some(0), None));
        // Files with different contents are not the same file.
        let other = EntryKind::File { digest: Digest::of(b"other"), size: 5 };
        let changed = found.entries().cloned().map(|entry| match entry.path.as_str() {
            "deep/b" => Entry { kind: other.clone(), ..entry },
            _ => entry,
        });
        let changed = ContextManifest::new(changed).unwrap();
        assert_eq!(changed.get("deep/b").unwrap().hard_link, None);
    }

    #[test]
    fn received_file_list_is_checked() {
        let directory = |path: &str| Entry {
            path: path.into(),
            kind: EntryKind::Directory,
            mode: 0o755,
            mtime: 0,
            hard_link: None,
        };
        for bad in ["../x", "/x", "a//b", "", "a/./b", "a/..", "x\0"] {
            assert!(
                matches!(ContextManifest::new([directory(bad)]), Err(ManifestError::InvalidPath(_))),
                "{bad}"
            );
        }
        assert!(matches!(ContextManifest::new([directory("a/b")]), Err(ManifestError::MissingDirectory(_))));
        let link = Entry { kind: EntryKind::Link("/etc".into()), ..directory("a") };
        assert!(matches!(
            ContextManifest::new([link, directory("a/passwd")]),
            Err(ManifestError::MissingDirectory(_))
        ));
    }
}
