//! Reads a container's log from any position, in whichever format it is stored.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use wharf_files::if_exists;

use super::json_cursor::JsonCursor;
use super::local_cursor::LocalCursor;
use super::{ELSEWHERE_FILE, Entry, JSON_FILE, Prefilter, parse_file_name};

/// Largest number of entries that are read at a time.
pub(super) const MAX_ENTRIES: usize = 1024;
/// Approximate number of bytes that are read at a time.
pub(super) const MAX_BYTES: usize = 256 << 10;
/// Approximate number of bytes that a search skips at a time.
pub(super) const MAX_SKIPPED_BYTES: usize = 16 << 20;

/// Start position for reading. If both fields are set, the later position applies.
#[derive(Debug, Clone, Copy, Default)]
pub struct Start {
    /// Number of last lines to read.
    pub tail: Option<u64>,
    /// Time in nanoseconds since 1970. Reading starts shortly before the first entry of this time or later,
    /// so the caller has to drop earlier entries.
    pub since: u64,
}

/// Read position in a log that may be written and rotated meanwhile.
pub struct Cursor {
    dir: PathBuf,
    start: Start,
    /// `None` until the directory has a log file, whose name reveals the format.
    format: Option<Format>,
}

enum Format {
    Json(JsonCursor),
    Local(LocalCursor),
}

impl Cursor {
    /// Opens the log in a directory, which may still be empty.
    ///
    /// # Errors
    /// If the log is not stored on this node or cannot be read.
    pub fn open(dir: &Path, start: Start) -> io::Result<Self> {
        let mut cursor = Cursor { dir: dir.to_owned(), start, format: None };
        cursor.format = cursor.detect_format()?;
        if cursor.format.is_none() {
            // The log has no entries yet. All later entries are read, so the start position does not apply.
            cursor.start = Start::default();
        }
        Ok(cursor)
    }

    /// Returns the next entries, or none at the current end of the log.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn read(&mut self) -> io::Result<Vec<Entry>> {
        self.read_candidates(/* prefilter */ None)
    }

    /// Like [`Cursor::read`], but leaves out lines that the filter rules out. The first entry is always
    /// returned, so that the caller sees how far reading has come.
    pub(super) fn read_candidates(&mut self, prefilter: Option<&mut Prefilter>) -> io::Result<Vec<Entry>> {
        if self.format.is_none() {
            self.format = self.detect_format()?;
        }
        match &mut self.format {
            Some(Format::Json(cursor)) => cursor.read(prefilter),
            Some(Format::Local(cursor)) => cursor.read(prefilter),
            None => Ok(Vec::new()),
        }
    }

    /// Detects the format from the names in the directory, and opens a cursor for it. Returns `None` if there
    /// is no log file yet. Fails if the shim has left `ELSEWHERE_FILE`, because its driver stores no log
    /// here.
    fn detect_format(&self) -> io::Result<Option<Format>> {
        let Some(entries) = if_exists(fs::read_dir(&self.dir))? else { return Ok(None) };
        for entry in entries {
            let name = entry?.file_name();
            let Some(name) = name.to_str() else { continue };
            if name == ELSEWHERE_FILE {
                let driver = fs::read_to_string(self.dir.join(name)).unwrap_or_default();
                let reason = match driver.trim() {
                    "none" => "this task has no log: its log driver is none".to_owned(),
                    driver => format!(
                        "this task's log is not stored on its node: read it where the log driver {driver} sends it"
                    ),
                };
                return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
            }
            // Rotated files have a number after the name.
            if name == JSON_FILE || name.strip_prefix(JSON_FILE).is_some_and(|rest| rest.starts_with('.')) {
                return JsonCursor::open(self.dir.join(JSON_FILE), self.start)
                    .map(|cursor| Some(Format::Json(cursor)));
            }
            if parse_file_name(name).is_some() {
                return LocalCursor::open(&self.dir, self.start).map(|cursor| Some(Format::Local(cursor)));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_of_another_driver_has_an_error_with_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let mut early = Cursor::open(dir.path(), Start::default()).unwrap();
        assert!(early.read().unwrap().is_empty());
        fs::write(dir.path().join(ELSEWHERE_FILE), "journald").unwrap();
        assert!(early.read().unwrap_err().to_string().contains("journald"));
        assert!(Cursor::open(&dir.path().join("missing"), Start::default()).is_ok());
    }
}
