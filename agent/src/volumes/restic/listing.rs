//! Spares runs of restic by listing the files of a repository in a directory. Each run first derives its key,
//! which takes a processor for half a second.
//!
//! restic names keys, locks and snapshots after the hash of their content, which is also their id. No file is
//! opened here. If the names leave any doubt, the caller asks restic.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use parking_lot::Mutex;
use tokio::time::timeout;
use wharf_proto::v1::OpenRepository;
use wharf_replicated::backup::Repository;

use super::process::DIRECTORY_TIMEOUT;

/// Number of hexadecimal digits of an id.
const ID_LENGTH: usize = 64;

/// Fingerprints of the repositories whose latest use by this agent has ended with a backup.
static WORKING: Mutex<BTreeMap<PathBuf, blake3::Hash>> = Mutex::new(BTreeMap::new());

/// Repository in a directory of the node.
pub(super) struct Listing {
    directory: PathBuf,
    password: blake3::Hash,
}

impl Listing {
    /// Returns `None` for a repository on a server.
    pub(super) fn of(request: &OpenRepository) -> Option<Self> {
        let password = request.secrets.get("password").map(|secret| &secret[..]).unwrap_or_default();
        (Repository::parse(&request.repository) == Ok(Repository::Directory)).then(|| Listing {
            directory: PathBuf::from(&request.repository),
            password: blake3::hash(password),
        })
    }

    /// Notes that restic has stored a backup.
    pub(super) async fn record_success(&self) {
        if let Some(fingerprint) = self.take_fingerprint().await {
            WORKING.lock().insert(self.directory.clone(), fingerprint);
        }
    }

    /// Returns whether the repository has no lock, and the keys and password of the latest backup. That
    /// backup vouches for it only once, so restic tests it again after a failure.
    pub(super) async fn claim_success(&self) -> bool {
        let Some(known) = WORKING.lock().remove(&self.directory) else { return false };
        self.take_fingerprint().await == Some(known)
            && self.list_ids("locks").await.is_some_and(|locks| locks.is_empty())
    }

    async fn take_fingerprint(&self) -> Option<blake3::Hash> {
        let config = tokio::fs::symlink_metadata(self.directory.join("config"));
        let config = timeout(DIRECTORY_TIMEOUT, config).await.ok()?.ok()?;
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.password.as_bytes());
        hasher.update(&config.ctime().to_le_bytes()).update(&config.ctime_nsec().to_le_bytes());
        for key in self.list_ids("keys").await? {
            hasher.update(key.as_bytes());
        }
        Some(hasher.finalize())
    }

    pub(super) async fn list_snapshots(&self) -> Option<BTreeSet<String>> {
        self.list_ids("snapshots").await
    }

    async fn list_ids(&self, kind: &str) -> Option<BTreeSet<String>> {
        let directory = self.directory.join(kind);
        let listed = tokio::task::spawn_blocking(move || {
            let mut ids = BTreeSet::new();
            for entry in directory.read_dir().ok()? {
                // Files that are being written have longer names.
                ids.extend(entry.ok()?.file_name().into_string().ok().filter(|name| is_id(name)));
            }
            Some(ids)
        });
        timeout(DIRECTORY_TIMEOUT, listed).await.ok()?.ok()?
    }
}

fn is_id(name: &str) -> bool {
    name.len() == ID_LENGTH && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the snapshot that has replaced the one with the short id `old`, if nothing else has changed.
pub(super) fn find_replacement<'a>(
    before: &'a BTreeSet<String>,
    after: &'a BTreeSet<String>,
    old: &str,
) -> Option<&'a str> {
    let (removed, added) =
        (Vec::from_iter(before.difference(after)), Vec::from_iter(after.difference(before)));
    match (&removed[..], &added[..]) {
        ([removed], &[added]) if removed.starts_with(old) => Some(added.as_str()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_single_exchange_names_the_new_snapshot() {
        let find = |after: &[&str]| {
            let [before, after] = [&["a1", "b1"][..], after]
                .map(|ids| BTreeSet::from_iter(ids.iter().map(ToString::to_string)));
            find_replacement(&before, &after, "b").map(str::to_owned)
        };
        assert_eq!(find(&["a1", "c1"]).as_deref(), Some("c1"));
        for after in [&["a1", "c1", "d1"][..], &["a1", "b1", "c1"], &["b1", "c1"], &["a1"], &["c1"]] {
            assert_eq!(find(after), None, "{after:?}");
        }
    }

    #[tokio::test]
    async fn a_backup_vouches_once_for_an_unchanged_repository() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let open = |password: &str| Listing {
            directory: root.to_owned(),
            password: blake3::hash(password.as_bytes()),
        };
        for name in ["keys", "locks"] {
            fs::create_dir(root.join(name)).unwrap();
        }
        fs::write(root.join("config"), "").unwrap();
        let listing = open("word");
        listing.record_success().await;
        assert!(listing.claim_success().await && !listing.claim_success().await);
        listing.record_success().await;
        assert!(!open("other").claim_success().await);
        for name in ["keys", "locks"] {
            let file = root.join(name).join("a".repeat(ID_LENGTH));
            listing.record_success().await;
            fs::write(&file, "").unwrap();
            assert!(!listing.claim_success().await, "{name}");
            fs::remove_file(file).unwrap();
        }
        listing.record_success().await;
        fs::remove_file(root.join("config")).unwrap();
        assert!(!listing.claim_success().await);
    }
}
