//! Text search in the files of a directory.

use std::{
    fs::{self, ReadDir},
    path::Path,
};

/// Returns whether a file below `directory` contains `text`.
///
/// # Panics
/// If `directory` cannot be read, because a wrong path would prove that no secret is stored.
#[must_use]
pub fn directory_contains(directory: &Path, text: &str) -> bool {
    let entries = fs::read_dir(directory)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", directory.display()));
    search_entries(entries, text)
}

/// Skips entries that cannot be read: running programs delete files, and the file of a namespace has no
/// content.
fn search_entries(entries: ReadDir, text: &str) -> bool {
    entries.flatten().any(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => {
            fs::read_dir(entry.path()).is_ok_and(|inner| search_entries(inner, text))
        }
        Ok(kind) if kind.is_file() => fs::read(entry.path())
            .is_ok_and(|bytes| bytes.windows(text.len()).any(|part| part == text.as_bytes())),
        _ => false,
    })
}
