//! Describes the files that a container has written outside of its mounts. All of them move with it, but a
//! plan names only those that may be data.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::print::format_size;

/// Paths that each engine fills by itself.
const ENGINE_PATHS: [&str; 12] = [
    "/.dockerenv",
    "/dev",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/mtab",
    "/etc/resolv.conf",
    "/proc",
    "/run/secrets",
    "/sbin/docker-init",
    "/sys",
    "/usr/sbin/docker-init",
    "/var/run/secrets",
];
/// Directories whose files no program expects to last.
const TEMPORARY: [&str; 7] =
    ["/run", "/tmp", "/var/cache", "/var/lib/apt/lists", "/var/log", "/var/run", "/var/tmp"];
const CACHES: [&str; 5] = ["__pycache__", ".cache", ".npm", "cache", "tmp"];
const ENDINGS: [&str; 5] = [".pyc", ".pid", ".lock", ".sock", "sh_history"];
/// Number of names in the path under which files are summed up, as in `/var/lib/app`.
const DIRECTORY_DEPTH: usize = 3;
/// Number of directories that a sentence names.
const NAMED_DIRECTORIES: usize = 6;

/// Directory outside of a container's mounts in which it may keep data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnDirectory {
    /// Its path in the container. A file directly in `/` stands for itself.
    pub path: String,
    /// Size of the files that the container has written there; `None` if they could not be read.
    pub bytes: Option<u64>,
}

/// Returns whether an absolute path belongs to the container's own files, and not to a mount or the engine.
#[must_use]
pub fn is_own(path: &Path, mounts: &[PathBuf]) -> bool {
    !ENGINE_PATHS.iter().any(|other| path.starts_with(other)) && !mounts.iter().any(|it| path.starts_with(it))
}

fn is_noise(path: &Path) -> bool {
    TEMPORARY.iter().any(|directory| path.starts_with(directory))
        || path.iter().any(|name| CACHES.iter().any(|cache| name == *cache))
        || ENDINGS.iter().any(|ending| path.to_string_lossy().ends_with(ending))
}

/// Sums up the sizes of files by directory, without caches. The largest directory comes first.
pub fn summarise(files: impl IntoIterator<Item = (PathBuf, Option<u64>)>) -> Vec<OwnDirectory> {
    let mut sizes: BTreeMap<PathBuf, Option<u64>> = BTreeMap::new();
    for (path, bytes) in files.into_iter().filter(|(path, _)| !is_noise(path)) {
        let parent = path.parent().filter(|parent| parent.parent().is_some()).unwrap_or(&path);
        let sum = sizes.entry(parent.iter().take(DIRECTORY_DEPTH + 1).collect()).or_insert(Some(0));
        *sum = sum.zip(bytes).map(|(sum, bytes)| sum.saturating_add(bytes));
    }
    let describe = |(path, bytes): (PathBuf, _)| OwnDirectory { path: path.display().to_string(), bytes };
    let mut directories = Vec::from_iter(sizes.into_iter().map(describe));
    directories.sort_by_key(|directory| Reverse(directory.bytes));
    directories
}

/// Lists directories with their sizes, for a sentence.
#[must_use]
pub fn describe(directories: &[OwnDirectory]) -> String {
    let describe = |directory: &OwnDirectory| match directory.bytes {
        Some(bytes) => format!("{} ({})", directory.path, format_size(bytes)),
        None => directory.path.clone(),
    };
    let named = Vec::from_iter(directories.iter().take(NAMED_DIRECTORIES).map(describe)).join(", ");
    match directories.len().saturating_sub(NAMED_DIRECTORIES) {
        0 => named,
        rest => format!("{named} and {rest} smaller directories"),
    }
}
