//! Listings of the files of a Compose project, such as `./nginx.conf`, which the client uploads so that nodes
//! can mount them.
//!
//! A listing is a list of files, directories and links, sorted by their relative paths. Its first entry is
//! the root, whose path is empty. The content of a file is split into chunks, which are identified by their
//! digests and sent separately. This module has the limits, the validation of untrusted listings, and the
//! code that writes a listing to disk.

use crate::{
    Invalid,
    limits::{check_count, reject_if},
    v1::{DirectoryIdentity, ProjectEntry, ProjectListing, project_entry::Kind},
};
use prost::Message;
use sha2::{Digest, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
};

/// Size of each chunk of a file except the last.
pub const CHUNK_BYTES: usize = 256 << 10;
/// Largest total size of the chunks in one message, and so in one entry of the Raft log.
pub const MAX_BATCH_BYTES: usize = 512 << 10;
/// Largest number of chunks in one message.
pub const MAX_BATCH_CHUNKS: usize = 1024;
/// Largest size of all files of a project.
pub const MAX_PROJECT_BYTES: u64 = 20 << 20;
/// Largest number of files, directories and links in a project. It is below the limit for the entries of a
/// listing, which leaves room for the parent directories that are added.
pub const MAX_PROJECT_ENTRIES: usize = 4000;
/// Largest size of the files of a mount.
pub const MAX_MOUNT_BYTES: u64 = 10 << 20;
/// Largest number of files, directories and links in a mount.
pub const MAX_MOUNT_ENTRIES: usize = 2000;
/// A project that was not uploaded from a client's directory has no path of its own. It gets the fictitious
/// path `RELOCATED_ROOTS/STACK`.
pub const RELOCATED_ROOTS: &str = "/var/lib/wharf/projects";
/// A writable path of a project, such as `./data`, is kept in a volume. This is the name, within that volume,
/// of the file or directory that containers see.
pub const CONTENT_NAME: &str = "content";
/// Name of the directory next to [`CONTENT_NAME`] for conflicts: it holds the project's version of each file
/// that a container has also changed.
pub const CONFLICTS_NAME: &str = "conflicts";
/// Suffixes of the journal files that SQLite keeps beside a database. They are only valid together with that
/// database file.
pub const JOURNAL_ENDS: [&str; 3] = ["-wal", "-shm", "-journal"];
/// Permission bits that are kept. Set-id bits are dropped, because they would grant the rights of another
/// user on the node.
pub const MODE_MASK: u32 = 0o777;
/// Mode of a parent directory that is added to a listing.
const DEFAULT_DIRECTORY_MODE: u32 = 0o755;
/// Largest size of an encoded listing.
const MAX_LISTING_BYTES: usize = 1 << 20;

/// Returns the name of a chunk.
#[must_use]
pub fn digest_chunk(chunk: &[u8]) -> String {
    hex::encode(Sha256::digest(chunk))
}

/// Returns whether a text has the form of a digest or a version, which makes it safe as a file name.
#[must_use]
pub fn is_id(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Splits chunks, each with its size, into groups that fit into a message.
pub fn split_into_batches<T>(chunks: impl IntoIterator<Item = (T, usize)>) -> Vec<Vec<T>> {
    let mut batches = Vec::<Vec<T>>::new();
    let mut bytes = 0;
    for (chunk, size) in chunks {
        match batches.last_mut() {
            Some(batch) if bytes + size <= MAX_BATCH_BYTES && batch.len() < MAX_BATCH_CHUNKS => {
                batch.push(chunk);
                bytes += size;
            }
            _ => {
                batches.push(vec![chunk]);
                bytes = size;
            }
        }
    }
    batches
}

/// Returns the path of an entry below another entry. Both can be empty.
#[must_use]
pub fn join_paths(directory: &str, path: &str) -> String {
    if directory.is_empty() || path.is_empty() {
        format!("{directory}{path}")
    } else {
        format!("{directory}/{path}")
    }
}

/// Extensions of names that usually belong to files.
const FILE_EXTENSIONS: [&str; 27] = [
    "cfg",
    "cnf",
    "conf",
    "config",
    "crt",
    "env",
    "htpasswd",
    "ini",
    "js",
    "json",
    "key",
    "lua",
    "pem",
    "php",
    "properties",
    "py",
    "rules",
    "sh",
    "sock",
    "socket",
    "sql",
    "template",
    "toml",
    "txt",
    "xml",
    "yaml",
    "yml",
];

/// Returns whether the source and the target of a mount both have names that usually belong to files. An
/// empty directory in place of such a source would be of no use.
#[must_use]
pub fn has_file_names(source: &Path, target: &Path) -> bool {
    [source, target].into_iter().all(|path| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
        FILE_EXTENSIONS.contains(&extension.to_ascii_lowercase().as_str())
    })
}

/// Returns whether some file system would treat a name as `.git`. Such a directory is dangerous, because Git
/// runs commands that its settings name.
#[must_use]
pub fn is_git_directory(name: &str) -> bool {
    // HFS+ ignores these characters.
    let is_ignored = |c: &char| matches!(c, '\u{200c}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{206a}'..='\u{206f}' | '\u{feff}');
    name.chars().filter(|c| !is_ignored(c)).map(|c| c.to_ascii_lowercase()).eq(".git".chars())
}

fn find_parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// Returns the random id that Linux has chosen at boot, which no other machine has.
#[must_use]
pub fn read_boot_id() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
}

impl DirectoryIdentity {
    /// Returns the identity of a directory of this machine, which may be missing. Returns `None` if the path
    /// is something else, or the system is not Linux. Blocks.
    #[must_use]
    pub fn read(path: &str) -> Option<Self> {
        let is_missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
        let mut outer = Path::new(path).ancestors().map(fs::metadata);
        let found =
            outer.find(|found| !found.as_ref().is_err_and(is_missing))?.ok().filter(fs::Metadata::is_dir)?;
        Some(DirectoryIdentity {
            path: path.to_owned(),
            boot_id: read_boot_id()?,
            device: found.dev(),
            inode: found.ino(),
            network: fs::metadata("/proc/self/ns/net").map_or(0, |namespace| namespace.ino()),
        })
    }

    /// Returns whether this process finds the very same directory at the path. Blocks.
    #[must_use]
    pub fn is_here(&self) -> bool {
        DirectoryIdentity::read(&self.path).is_some_and(|found| {
            let network = if self.network == 0 { 0 } else { found.network };
            DirectoryIdentity { network, ..found } == *self
        })
    }
}

impl ProjectEntry {
    /// Returns the entry of a directory.
    #[must_use]
    pub fn directory(path: String, mode: u32) -> Self {
        ProjectEntry { path, kind: Kind::Directory.into(), mode: mode & MODE_MASK, ..ProjectEntry::default() }
    }

    /// Returns the path of the entry if its listing is written to `root`.
    #[must_use]
    pub fn locate(&self, root: &Path) -> PathBuf {
        // Joining an empty path would append a slash.
        if self.path.is_empty() { root.to_owned() } else { root.join(&self.path) }
    }

    /// Checks one entry. The error is a phrase that follows the entry's path in a message.
    fn check(&self) -> Result<(), &'static str> {
        let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains('\0');
        if !self.path.is_empty() && !self.path.split('/').all(is_name) {
            Err("is no relative path without ..")
        } else if self.path.split('/').any(is_git_directory) {
            Err("belongs to Git's own directory, which a project cannot contain")
        } else if Kind::try_from(self.kind).is_err() || self.mode > MODE_MASK {
            Err("has an unknown kind or mode")
        } else if !self.has_valid_chunks() {
            Err("has chunks that do not match its size")
        } else if !self.has_valid_link_target() {
            Err("has an invalid target")
        } else {
            Ok(())
        }
    }

    /// Returns whether a file has one digest for each chunk of its size. Other entries must have no size and
    /// no chunks.
    fn has_valid_chunks(&self) -> bool {
        if self.kind() != Kind::File {
            return self.size == 0 && self.chunks.is_empty();
        }
        self.chunks.len() as u64 == self.size.div_ceil(CHUNK_BYTES as u64)
            && self.chunks.iter().all(|digest| is_id(digest))
    }

    /// Returns whether a link has a target. Other entries must have none.
    fn has_valid_link_target(&self) -> bool {
        if self.kind() == Kind::Link {
            !self.link.is_empty() && !self.link.contains('\0')
        } else {
            self.link.is_empty()
        }
    }
}

impl ProjectListing {
    /// Returns the listing of a directory with these entries. Of several entries with the same path, the
    /// first is kept. Missing parent directories are added. Entries below a file or a link are left out.
    pub fn from_entries(entries: impl IntoIterator<Item = ProjectEntry>) -> Self {
        let mut by_path: BTreeMap<String, ProjectEntry> = BTreeMap::new();
        for entry in entries {
            by_path.entry(entry.path.clone()).or_insert(entry);
        }
        // Add the missing parents, up to the root.
        let mut parents: Vec<String> = by_path.keys().map(|path| find_parent(path).to_owned()).collect();
        parents.push(String::new());
        while let Some(path) = parents.pop() {
            if let Entry::Vacant(missing) = by_path.entry(path) {
                let path = missing.key().clone();
                parents.push(find_parent(&path).to_owned());
                missing.insert(ProjectEntry::directory(path, DEFAULT_DIRECTORY_MODE));
            }
        }
        // Drop the entries whose parent is not a directory. Parents are sorted before their content.
        let mut directories = BTreeSet::new();
        by_path.retain(|path, entry| {
            let is_reached = path.is_empty() || directories.contains(find_parent(path));
            if is_reached && entry.kind() == Kind::Directory {
                directories.insert(path.clone());
            }
            is_reached
        });
        // Only the listing of a whole project has a `layout`, which the caller adds.
        ProjectListing { entries: by_path.into_values().collect(), layout: None }
    }

    /// Checks the limits, and that writing the listing cannot leave its root: the parent of each entry must
    /// be a directory of the listing, and never a link.
    ///
    /// # Errors
    /// If the listing is invalid.
    pub fn check(&self) -> Result<(), Invalid> {
        const FIELD: &str = "project";
        check_count(FIELD, self.entries.len())?;
        reject_if(
            self.encoded_len() > MAX_LISTING_BYTES,
            FIELD,
            "has more than 1 MiB of names and variables",
        )?;
        let has_root =
            self.entries.first().is_some_and(|first| first.path.is_empty() && first.kind() != Kind::Link);
        let is_sorted = self.entries.is_sorted_by(|first, second| first.path < second.path);
        reject_if(!has_root || !is_sorted, FIELD, "must begin with its root, and be sorted")?;
        let mut directories = BTreeSet::new();
        let mut bytes = 0_u64;
        for entry in &self.entries {
            let invalid = |reason: &str| Invalid::new(FIELD, format!("{:.200?} {reason}", entry.path));
            entry.check().map_err(invalid)?;
            if !entry.path.is_empty() && !directories.contains(find_parent(&entry.path)) {
                return Err(invalid("is in no directory"));
            }
            if entry.kind() == Kind::Directory {
                directories.insert(entry.path.as_str());
            }
            bytes = bytes.saturating_add(entry.size);
        }
        reject_if(
            bytes > MAX_PROJECT_BYTES,
            FIELD,
            format_args!("has more than {} MiB", MAX_PROJECT_BYTES >> 20),
        )
    }

    /// Returns whether the listing has nothing but directories and files that are usually not content: those
    /// that make Git keep an empty directory, `.DS_Store`, and READMEs.
    #[must_use]
    pub fn has_only_placeholders(&self) -> bool {
        let is_placeholder = |path: &str| {
            let name = path.rsplit('/').next().unwrap_or(path);
            matches!(name, ".gitkeep" | ".gitignore" | ".keep" | ".empty" | ".placeholder" | ".DS_Store")
                || name.starts_with("README")
        };
        self.entries.iter().all(|entry| entry.kind() == Kind::Directory || is_placeholder(&entry.path))
    }

    /// Returns the digest and the size of each chunk of each file. A chunk that occurs several times is
    /// repeated.
    pub fn chunks(&self) -> impl Iterator<Item = (&str, usize)> {
        self.entries.iter().flat_map(|entry| {
            let size = usize::try_from(entry.size).unwrap_or(usize::MAX);
            let chunks = entry.chunks.iter().enumerate();
            chunks.map(move |(number, digest)| {
                let remaining_bytes = size.saturating_sub(number * CHUNK_BYTES);
                (digest.as_str(), remaining_bytes.min(CHUNK_BYTES))
            })
        })
    }

    /// Creates the entries of a checked listing at `root`, which must not exist. For each file, `create_file`
    /// is called with the entry's index, the entry and its path, and must create the file with its mode.
    ///
    /// # Errors
    /// If an entry exists already, or cannot be created.
    pub fn write_to(
        &self,
        root: &Path,
        create_file: &mut dyn FnMut(usize, &ProjectEntry, &Path) -> io::Result<()>,
    ) -> io::Result<()> {
        for (number, entry) in self.entries.iter().enumerate() {
            let path = entry.locate(root);
            match entry.kind() {
                Kind::File => create_file(number, entry, &path)?,
                Kind::Directory => DirBuilder::new().mode(0o700).create(&path)?,
                Kind::Link => symlink(&entry.link, &path)?,
            }
        }
        // The modes of directories are set last, and children first, because a mode may forbid access to the
        // content.
        for entry in self.entries.iter().rev().filter(|entry| entry.kind() == Kind::Directory) {
            fs::set_permissions(entry.locate(root), Permissions::from_mode(entry.mode))?;
        }
        Ok(())
    }
}
