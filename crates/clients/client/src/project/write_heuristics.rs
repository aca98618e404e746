//! Guesses whether a service will write to a mount. The guess only decides whether the mount's directory is
//! bound to a node before the first write.

use std::path::Path;
use wharf_proto::{
    project::JOURNAL_ENDS,
    v1::{ProjectListing, offered_mount::Meaning, project_entry::Kind},
};

/// Files by which the data directory of a database server is recognized.
const SERVER_FILES: [&str; 8] = [
    "PG_VERSION",
    "WiredTiger",
    "appendonly.aof",
    "appendonlydir",
    "aria_log_control",
    "dump.rdb",
    "ib_buffer_pool",
    "ibdata1",
];
/// Usual ends of the names of SQLite's databases.
const SQLITE_ENDS: [&str; 3] = [".db", ".sqlite", ".sqlite3"];
/// Last parts of paths in containers to which programs write.
const DATA_TARGETS: [&str; 15] = [
    "backup",
    "backups",
    "cache",
    "data",
    "database",
    "db",
    "downloads",
    "letsencrypt",
    "log",
    "logs",
    "output",
    "state",
    "storage",
    "tmp",
    "uploads",
];

/// Guesses the meaning of a mount that is not read-only, from the files in its source (`listing`):
///
/// * `Node`: the source is a database or is empty, so the service uses a directory of its node.
/// * `Copy`: the service probably writes there, so it starts with a copy of the files.
/// * `Project`: nothing suggests writes, so the source consists of files of the project.
///
/// Also returns the reason for users, which is empty for `Project`. `says_writable` is true if the Compose
/// file has `:rw`.
pub(super) fn guess_meaning(
    listing: &ProjectListing,
    source: &str,
    target: &str,
    says_writable: bool,
) -> (Meaning, String) {
    // The first entry is the source itself, and the others are inside it.
    let is_directory = listing.entries.first().is_some_and(|root| root.kind() == Kind::Directory);
    let inner = || listing.entries.iter().skip(1);
    let find_inner =
        |is_match: fn(&str) -> bool| inner().map(|entry| &entry.path).find(|path| is_match(file_name(path)));
    // A copy of a running database would be damaged, so a database is not uploaded with the project.
    if let Some(path) = find_inner(|name| SERVER_FILES.contains(&name)) {
        return (Meaning::Node, format!("it contains a database ({path})"));
    }
    // A directory with only placeholder files such as `.gitkeep` counts as empty. They are not copied,
    // because servers such as PostgreSQL refuse a new data directory that contains a file.
    if is_directory && listing.has_only_placeholders() {
        return (Meaning::Node, "it is empty".to_owned());
    }
    let reason = if says_writable {
        "it has :rw".to_owned()
    } else if is_directory && is_data_target(Path::new(target)) {
        format!("programs write to {target}")
    } else if let Some(path) = find_inner(is_written_file) {
        format!("it contains {path}")
    } else if let Some(directory) = inner().find_map(|entry| find_prepared_directory(&entry.path)) {
        format!("it contains {directory}, to which programs write")
    } else if !is_directory && (is_written_file(file_name(source)) || source.ends_with(".log")) {
        "programs write to such files".to_owned()
    } else {
        return (Meaning::Project, String::new());
    };
    (Meaning::Copy, reason)
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns whether a listing contains a database whose files are only consistent as a whole.
pub(super) fn has_database(listing: &ProjectListing) -> bool {
    listing.entries.iter().any(|entry| is_server_file(file_name(&entry.path)))
}

/// Returns whether a file name shows that the file's whole directory is a database. Redis's `dump.rdb` does
/// not, because it is a complete snapshot in a single file.
pub(super) fn is_server_file(name: &str) -> bool {
    SERVER_FILES.contains(&name) && name != "dump.rdb"
}

/// Returns whether a name is usual for a database of SQLite, or for its journal.
pub(super) fn is_sqlite_file(name: &str) -> bool {
    let database = JOURNAL_ENDS.iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name);
    // Windows leaves this file beside pictures.
    database != "Thumbs.db" && SQLITE_ENDS.iter().any(|end| database.ends_with(end))
}

/// Returns the directory of a placeholder such as `logs/.gitkeep`, if it is kept for a program's data.
fn find_prepared_directory(path: &str) -> Option<&str> {
    let (directory, name) = path.rsplit_once('/')?;
    let is_kept = matches!(name, ".gitkeep" | ".keep" | ".gitignore");
    (is_kept && DATA_TARGETS.contains(&file_name(directory))).then_some(directory)
}

/// Returns whether programs usually write to a file with this name. Traefik keeps its certificates in
/// `acme.json`.
fn is_written_file(name: &str) -> bool {
    is_sqlite_file(name) || name.ends_with("acme.json")
}

/// Returns whether programs usually write to this path in a container.
fn is_data_target(target: &Path) -> bool {
    let name = target.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    // Many images keep their database in `/config`, beside their settings.
    DATA_TARGETS.contains(&name)
        || target == Path::new("/config")
        || target.parent() == Some(Path::new("/var/lib"))
        || ["/var/log", "/var/cache", "/var/spool", "/bitnami"].iter().any(|root| target.starts_with(root))
}
