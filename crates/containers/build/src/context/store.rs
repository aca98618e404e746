//! Stores the contents of files in build contexts on the node, by digest. Later builds do not have to send
//! them again.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tempfile::NamedTempFile;
use wharf_image::Digest;
use wharf_image::formats::digest::Hasher;

use super::scan::hash_content;

/// Largest content that is collected in memory before it is stored, in bytes.
pub const MAX_SMALL_SIZE: u64 = 256 << 10;

/// File contents by digest, in one directory.
#[derive(Debug, Clone)]
pub struct FileStore {
    root: PathBuf,
}

impl FileStore {
    /// Opens the store. Creates its directory if necessary, and removes incomplete files.
    ///
    /// # Errors
    /// If the directory cannot be used.
    pub fn open(root: &Path) -> io::Result<Self> {
        let incoming = root.join("incoming");
        if incoming.exists() {
            fs::remove_dir_all(&incoming)?;
        }
        fs::create_dir_all(&incoming)?;
        Ok(FileStore { root: root.to_owned() })
    }

    /// Returns the path of a content, whether it exists or not.
    pub fn path(&self, digest: &Digest) -> PathBuf {
        // The first two digits are the name of a directory, so that no directory has too many files.
        let hex = digest.hex();
        self.root.join(&hex[..2]).join(&hex[2..])
    }

    /// Returns whether a content with this digest and size is stored, and marks it as used. Only the size is
    /// checked.
    pub fn contains(&self, digest: &Digest, size: u64) -> bool {
        let Ok(file) = File::open(self.path(digest)) else { return false };
        // Contents are written without fsync, so they can be truncated after a power failure.
        if !file.metadata().is_ok_and(|metadata| metadata.len() == size) {
            return false;
        }
        // The modification time records the last use. It only affects which contents are removed, so a
        // failure is ignored.
        let _ = file.set_modified(SystemTime::now());
        true
    }

    /// Like [`FileStore::contains`], for a caller that does not know the size. Reads the whole file to check
    /// its digest, so this blocks.
    pub fn contains_intact(&self, digest: &Digest) -> bool {
        // An unreadable file counts as missing, so that the content is stored again.
        let found = File::open(self.path(digest)).and_then(hash_content);
        found.is_ok_and(|(actual, size)| actual == *digest && self.contains(digest, size))
    }

    /// Creates a file for a new content. The content is not visible before [`IncomingFile::commit`].
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn create_file(&self) -> io::Result<IncomingFile> {
        let file = NamedTempFile::new_in(self.root.join("incoming"))?;
        Ok(IncomingFile { store: self.clone(), file, hasher: Hasher::sha256(), size: 0 })
    }

    /// Stores a content that is in memory.
    ///
    /// # Errors
    /// If the content has another digest, or the file cannot be stored.
    pub fn insert(&self, digest: &Digest, content: &[u8]) -> io::Result<()> {
        let mut incoming = self.create_file()?;
        incoming.write_all(content)?;
        incoming.commit(Some(digest)).map(drop)
    }

    /// Removes the least recently used contents until at most `limit` bytes remain. Returns the number of
    /// removed bytes.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn remove_least_recently_used(&self, limit: u64) -> io::Result<u64> {
        self.remove_oldest(limit, Duration::ZERO)
    }

    /// Removes the contents that were not used for some time. Returns the number of removed bytes.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn remove_unused(&self, unused_for: Duration) -> io::Result<u64> {
        self.remove_oldest(0, unused_for)
    }

    /// Removes files, the least recently used first. Stops when at most `limit` bytes remain, or at the first
    /// file that was used within `unused_for`. The modification time of a file is the time of its last use.
    fn remove_oldest(&self, limit: u64, unused_for: Duration) -> io::Result<u64> {
        let mut files = Vec::new();
        for directory in fs::read_dir(&self.root)? {
            let directory = directory?;
            if directory.file_name() == "incoming" || !directory.file_type()?.is_dir() {
                continue;
            }
            for file in fs::read_dir(directory.path())? {
                let file = file?;
                let metadata = file.metadata()?;
                files.push((metadata.modified()?, metadata.len(), file.path()));
            }
        }
        let mut total: u64 = files.iter().map(|(_, size, _)| size).sum();
        let before = total;
        files.sort();
        for (used, size, path) in files {
            if total <= limit || used.elapsed().unwrap_or_default() < unused_for {
                break;
            }
            fs::remove_file(path)?;
            total -= size;
        }
        Ok(before - total)
    }
}

/// Content that is being received.
pub struct IncomingFile {
    store: FileStore,
    file: NamedTempFile,
    hasher: Hasher,
    size: u64,
}

impl Write for IncomingFile {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let n = self.file.write(buf)?;
        self.hasher.update(&buf[..n]);
        self.size += n as u64;
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl IncomingFile {
    /// Returns the number of bytes received.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Makes the content visible, and returns its digest and size.
    ///
    /// # Errors
    /// If the digest is not `expected`, or the file cannot be stored.
    pub fn commit(self, expected: Option<&Digest>) -> io::Result<(Digest, u64)> {
        let digest = self.hasher.finish();
        if let Some(expected) = expected
            && *expected != digest
        {
            let message = format!("the digest is {digest}, but should be {expected}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        let path = self.store.path(&digest);
        // The directory is missing only for the first content in it.
        if let Err(failure) = self.file.persist(&path) {
            fs::create_dir_all(wharf_files::parent(&path))?;
            failure.file.persist(&path).map_err(|e| e.error)?;
        }
        Ok((digest, self.size))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_contents_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let store = FileStore::open(directory.path()).unwrap();
        let insert_text = |text: &str| {
            let mut incoming = store.create_file().unwrap();
            incoming.write_all(text.as_bytes()).unwrap();
            incoming.commit(None).unwrap().0
        };
        let a = insert_text("aaaa");
        let b = insert_text("bbbb");
        assert!(
            store.contains(&a, 4)
                && store.contains(&b, 4)
                && !store.contains(&Digest::of(b"c"), 1)
                && !store.contains(&a, 5)
        );
        let wrong = store.create_file().unwrap().commit(Some(&a));
        assert!(wrong.unwrap_err().to_string().contains("should be"));
        assert!(store.contains_intact(&a) && !store.contains_intact(&Digest::of(b"c")));
        assert_eq!(store.remove_least_recently_used(8).unwrap(), 0);
        let old = SystemTime::UNIX_EPOCH;
        File::open(store.path(&a)).unwrap().set_modified(old).unwrap();
        assert_eq!(store.remove_least_recently_used(5).unwrap(), 4);
        assert!(!store.contains(&a, 4) && store.contains(&b, 4));
    }
}
