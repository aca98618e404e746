//! Guesses whether a service will write to a mount. The guess only decides whether the mount's directory is
//! bound to a node before the first write. Clusters below feature level 7 cannot observe writes, so there the
//! guess decides whether the mount holds files of the project or data of a node.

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

/// Returns the meaning of a writable mount with these files, and the reason if they are not uploaded.
/// `says_writable` is true if the Compose file has `:rw`.
pub(super) fn guess_meaning(
    listing: &ProjectListing,
    source: &str,
    target: &str,
    says_writable: bool,
) -> (Meaning, String) {
    let is_directory = listing.entries.first().is_some_and(|root| root.kind() == Kind::Directory);
    let inner = || listing.entries.iter().skip(1);
    let find_inner =
        |is_match: fn(&str) -> bool| inner().map(|entry| &entry.path).find(|path| is_match(find_name(path)));
    // A copy of a running database would be damaged, and is not part of the project.
    if let Some(path) = find_inner(|name| SERVER_FILES.contains(&name)) {
        return (Meaning::Node, format!("it contains a database ({path})"));
    }
    // Servers such as PostgreSQL refuse a new directory that contains a placeholder.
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
    } else if !is_directory && (is_written_file(find_name(source)) || source.ends_with(".log")) {
        "programs write to such files".to_owned()
    } else {
        return (Meaning::Project, String::new());
    };
    (Meaning::Copy, reason)
}

fn find_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns whether a directory has a database whose files only fit together.
pub(super) fn has_database(listing: &ProjectListing) -> bool {
    listing.entries.iter().any(|entry| is_server_file(find_name(&entry.path)))
}

/// Returns whether a name shows that all of its directory is a database. Redis has its snapshot in a single
/// file.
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
    (is_kept && DATA_TARGETS.contains(&find_name(directory))).then_some(directory)
}

fn is_written_file(name: &str) -> bool {
    is_sqlite_file(name) || name.ends_with("acme.json")
}

fn is_data_target(target: &Path) -> bool {
    let name = target.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    // Many images keep their database in `/config`, beside their settings.
    DATA_TARGETS.contains(&name)
        || target == Path::new("/config")
        || target.parent() == Some(Path::new("/var/lib"))
        || ["/var/log", "/var/cache", "/var/spool", "/bitnami"].iter().any(|root| target.starts_with(root))
}
