//! Remembers the digests of the files that clients have sent, so that the next build requests only the files
//! that have changed. `wharf build` keeps such digests on the user's machine, but BuildKit's clients list
//! only the attributes of their files.
//!
//! Attributes can be guessed, so they must never lead to the file of another user. Each user therefore has
//! a separate view of the cache.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::api::files::Stat;

/// Largest number of files that are remembered, in all directories together.
const MAX_FILES: usize = 300_000;
/// Largest number of directories that are remembered.
const MAX_DIRECTORIES: usize = 256;
const NANOSECONDS_PER_SECOND: i64 = 1_000_000_000;

/// SHA-256 digest of the content of a file.
pub(super) type ContentDigest = [u8; 32];

/// Identity of a directory across builds.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct DirectoryKey {
    /// Key of the client's session. It names the client's machine and the last part of the directory's path.
    pub(super) shared_key: String,
    /// Name of the directory in the session.
    pub(super) name: String,
    /// Repositories of the built image, which tell `a/app` from `b/app`.
    pub(super) repositories: BTreeSet<String>,
}

/// Digests of the files of one directory, by the hash of their paths and attributes.
#[derive(Default)]
pub(super) struct FileDigests(HashMap<[u8; 32], ContentDigest>);

impl FileDigests {
    /// Returns the digest of a file, if its attributes are unchanged.
    pub(super) fn find(&self, file: &Stat) -> Option<ContentDigest> {
        self.0.get(&hash_attributes(file)?).copied()
    }

    pub(super) fn insert(&mut self, file: &Stat, digest: ContentDigest) {
        if self.0.len() < MAX_FILES
            && let Some(attributes) = hash_attributes(file)
        {
            self.0.insert(attributes, digest);
        }
    }
}

/// Returns `None` if the attributes cannot show a change. A time in whole seconds comes from an archive, from
/// a tool that gives all files the same time, or from a file system that is too coarse.
fn hash_attributes(file: &Stat) -> Option<[u8; 32]> {
    if file.modified % NANOSECONDS_PER_SECOND == 0 {
        return None;
    }
    let mut hasher = Sha256::new();
    for number in [file.size, file.modified, file.mode.into(), file.uid.into(), file.gid.into()] {
        hasher.update(number.to_le_bytes());
    }
    hasher.update(file.path.as_bytes());
    Some(hasher.finalize().into())
}

/// Directory of an earlier build.
struct KnownDirectory {
    user: Arc<str>,
    key: DirectoryKey,
    digests: Arc<FileDigests>,
}

/// One user's view of the digests of the files in recent build contexts.
#[derive(Clone, Default)]
pub struct DigestCache {
    user: Arc<str>,
    /// Directories of all users, the oldest first.
    directories: Arc<Mutex<VecDeque<KnownDirectory>>>,
}

impl DigestCache {
    /// Returns the view of the user with this unique id. All views share the limits.
    #[must_use]
    pub fn for_user(&self, user: Arc<str>) -> Self {
        DigestCache { user, directories: self.directories.clone() }
    }

    /// Returns the digests from the last build of a directory.
    pub(super) fn find(&self, key: &DirectoryKey) -> Option<Arc<FileDigests>> {
        let directories = self.directories.lock();
        let found = directories.iter().find(|known| known.user == self.user && known.key == *key);
        found.map(|known| known.digests.clone())
    }

    /// Replaces the digests of a directory, and forgets the oldest directories beyond the limits.
    pub(super) fn insert(&self, key: DirectoryKey, digests: FileDigests) {
        let mut directories = self.directories.lock();
        directories.retain(|known| known.user != self.user || known.key != key);
        directories.push_back(KnownDirectory { user: self.user.clone(), key, digests: Arc::new(digests) });
        while directories.len() > MAX_DIRECTORIES
            || directories.iter().map(|known| known.digests.0.len()).sum::<usize>() > MAX_FILES
        {
            directories.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unchanged_files_with_exact_times_have_a_digest() {
        let file = Stat { path: "a".to_owned(), size: 3, modified: 5_000_000_001, ..Stat::default() };
        let coarse = Stat { modified: 5_000_000_000, ..file.clone() };
        let mut digests = FileDigests::default();
        digests.insert(&file, [1; 32]);
        digests.insert(&coarse, [2; 32]);
        assert_eq!(digests.find(&file), Some([1; 32]));
        for other in [
            coarse,
            Stat { modified: 5_000_000_002, ..file.clone() },
            Stat { size: 4, ..file.clone() },
            Stat { mode: 0o600, ..file.clone() },
            Stat { path: "b".to_owned(), ..file.clone() },
        ] {
            assert_eq!(digests.find(&other), None, "{other:?}");
        }
    }

    #[test]
    fn users_do_not_see_the_digests_of_each_other() {
        let key = DirectoryKey {
            shared_key: "k".to_owned(),
            name: "context".to_owned(),
            repositories: BTreeSet::new(),
        };
        let cache = DigestCache::default();
        cache.for_user("ann".into()).insert(key.clone(), FileDigests::default());
        assert!(cache.for_user("ann".into()).find(&key).is_some());
        assert!(cache.for_user("bob".into()).find(&key).is_none());
    }
}
