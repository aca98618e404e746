//! Writes the record of delivered files (`delivered.json`) for a directory that a client has uploaded into a
//! volume.
//!
//! The Compose project may later deliver files with the same paths. The merge replaces a file only if it
//! still matches the record, which shows that no container has changed it, and the project's first version
//! has the same content.

use std::collections::VecDeque;
use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use wharf_files::if_exists;
use wharf_proto::project::{CONTENT_NAME, JOURNAL_ENDS, MAX_MOUNT_BYTES, join_paths};

use super::{Content, DeliveredEntry, RECORD_NAME, Record};

/// Largest number of entries that are examined, those nearest to the root first. Further files are missing
/// from the record, so a merge treats them as written by a container and never replaces them.
const MAX_ENTRIES: usize = 10_000;

/// Writes the record for the `_data` of a complete upload, which no container can reach yet. It reads no
/// file's content.
///
/// # Errors
/// If the disk cannot be read or written.
pub fn record_upload(data: &Path) -> io::Result<()> {
    let mut record = Record::new();
    let mut queue = VecDeque::from([CONTENT_NAME.to_owned()]);
    let mut remaining_entries = MAX_ENTRIES;
    while let Some(path) = queue.pop_front() {
        let location = data.join(&path);
        let Some(found) = if_exists(fs::symlink_metadata(&location))? else { continue };
        if found.is_dir() {
            for entry in fs::read_dir(&location)?.take(remaining_entries) {
                remaining_entries -= 1;
                // The record cannot hold a name that is not UTF-8.
                if let Some(name) = entry?.file_name().to_str() {
                    queue.push_back(join_paths(&path, name));
                }
            }
        } else if let Some(content) = describe(&location, &path, &found)? {
            // The *lineage* identifies the project that has delivered a file, and a merge deletes only files
            // of its own lineage. Uploaded files may be the only copy of the data, so they get an empty
            // lineage, which matches none. They are recognised by `content` alone, so `mode` and `modified`
            // stay 0.
            record.insert(path, DeliveredEntry { content, mode: 0, modified: 0, lineage: String::new() });
        }
    }
    // The upload may contain a link with this name, which `create_new` does not follow.
    File::create_new(data.join(RECORD_NAME))?.write_all(&serde_json::to_vec(&record)?)
}

/// Returns what the record stores about a file or link. Returns `None` to leave it out of the record, so that
/// a merge treats it as written by a container and never replaces it. That applies to:
///
/// * a file that is too large to come from a project, and so must be data
/// * an SQLite journal, which then also protects its database from being replaced
/// * a link whose target is not UTF-8
fn describe(location: &Path, path: &str, found: &Metadata) -> io::Result<Option<Content>> {
    if found.is_symlink() {
        return Ok(fs::read_link(location)?.to_str().map(|target| Content::Link(target.to_owned())));
    }
    let is_data = found.len() > MAX_MOUNT_BYTES || JOURNAL_ENDS.iter().any(|end| path.ends_with(end));
    Ok((!is_data).then(|| Content::Uploaded {
        size: found.len(),
        seconds: found.mtime(),
        nanoseconds: found.mtime_nsec(),
    }))
}
