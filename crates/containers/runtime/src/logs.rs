//! Formats of container logs on disk. A shim writes them, and the agent reads them.
//!
//! | driver | files in a container's log directory |
//! |---|---|
//! | `json-file` | `json.log` with a JSON object per line, as in Docker; rotated files are `json.log.1` (the newest), `.2`, ... |
//! | `local` | `local.1.log`, `local.2.log`, ... with binary frames ([`frame`]). The file with the highest number is being written; the others are compressed to `local.N.zst` ([`archive`]) |
//! | others | `elsewhere`, which contains the driver's name |
//!
//! The driver `loki` sends lines to its server and also stores them in the `local` format.
//!
//! Readers find a time, or the last lines, without reading everything before them. This assumes that entries
//! are ordered by time. If the host's clock was set back, a search by time may start too early or too late by
//! the same amount.

pub mod archive;
mod cursor;
pub mod frame;
pub mod json;
mod json_cursor;
pub mod lines;
mod local_cursor;
mod options;
mod prefilter;
mod remote;
pub mod time;

pub use cursor::{Cursor, Start};
pub use lines::LineReader;
pub use options::{LogOptions, SyslogOptions, parse_facility};
pub use prefilter::Prefilter;
pub use remote::{FluentdOptions, GelfCompression, GelfOptions, LokiOptions, TlsOptions};
pub use wharf_model::LogDriver;

/// Largest length of a line in bytes. A longer line is split, and only its last part ends with a line feed.
pub const MAX_LINE: usize = 1 << 20;
/// Largest piece of a line in bytes, for formats and servers that do not accept long lines. The same as in
/// Docker.
pub const MAX_PIECE_SIZE: usize = 16 << 10;
/// File that marks logs that are not stored on the node.
pub const ELSEWHERE_FILE: &str = "elsewhere";
/// Current file of the driver `json-file`.
pub const JSON_FILE: &str = "json.log";

/// Returns whether a container's log directory has files of the driver `local`.
#[must_use]
pub fn has_local_files(directory: &std::path::Path) -> bool {
    let mut entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().as_encoded_bytes().starts_with(b"local."))
}

/// Output stream of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl Stream {
    /// Returns the stream's name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// Line of output, or a piece of a long line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Time of the write, in nanoseconds since 1970.
    pub at: u64,
    /// Stream that the line belongs to.
    pub stream: Stream,
    /// Content without the line feed.
    pub line: Vec<u8>,
    /// The line continues in the next entry of its stream, or ended without a line feed.
    pub partial: bool,
    /// The entry continues the line of the previous entry. Earlier versions did not set this for pieces of
    /// long lines.
    pub continues: bool,
}

/// Returns the name of an uncompressed file of the driver `local`.
#[must_use]
pub fn plain_file_name(number: u64) -> String {
    format!("local.{number}.log")
}

/// Returns the name of a compressed file of the driver `local`.
#[must_use]
pub fn compressed_file_name(number: u64) -> String {
    format!("local.{number}.zst")
}

/// Parses the name of a file of the driver `local`. Returns its number and whether it is compressed.
#[must_use]
pub fn parse_file_name(name: &str) -> Option<(u64, bool)> {
    let (number, kind) = name.strip_prefix("local.")?.split_once('.')?;
    let is_compressed = match kind {
        "log" => false,
        "zst" => true,
        _ => return None,
    };
    Some((number.parse().ok()?, is_compressed))
}
