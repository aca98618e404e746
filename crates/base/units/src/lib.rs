//! Small values in Docker's notation: sizes, durations, CPUs, signals, paths, patterns, and the registry in
//! an image name. Compose files, Docker's API, the client and the agent read them with the same functions.
//! `text` and `CommandLine` show what users have written in terminals, advice and logs. `read_text`
//! reads their text files.

// This crate is pure; see clippy.toml.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::disallowed_methods, clippy::disallowed_types))]

mod command_line;
mod ignore_file;
mod image_names;
mod millis;
mod paths;
mod patterns;
mod quantities;
mod signals;
pub mod text;
mod text_file;
mod times;

pub use command_line::CommandLine;
pub use ignore_file::parse_ignore_file;
pub use image_names::{explicit_registry, strip_digest};
pub use millis::Millis;
pub use paths::resolve_in_root;
pub use patterns::matches_pattern;
pub use quantities::{
    UnitError, format_bytes, format_cpus, format_duration, format_exact_bytes, format_short_span,
    format_span, parse_bytes, parse_cpus, parse_duration, parse_unsigned_bytes,
};
pub use signals::{MAX_SIGNAL, SIGNAL_NAMES, UnknownSignal, parse_signal, signal_name};
pub use text_file::{MAX_TEXT_BYTES, read_text};
pub use times::{format_utc, to_utc};
