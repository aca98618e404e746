//! Encoding of Raft's log entries and snapshots: one byte with the feature level that a reader must support,
//! then `MessagePack` with named fields. Readers ignore unknown fields, and missing fields get their
//! defaults. So data that is marked with a level must only contain what that level defines: an older reader
//! would silently drop the rest.
//!
//! This is a separate crate to save build time, because the decoder of the whole state is a large amount of
//! code. It is not recompiled when a `.proto` file changes, and the agent does not depend on it.

use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;
use wharf_model::level::Level;
use wharf_replicated::command::Envelope;

pub mod backup;
mod snapshot;

pub use snapshot::{decode_snapshot, encode_snapshot};

/// Error when decoding.
#[derive(Debug, Error)]
pub enum CodecError {
    /// The input is empty.
    #[error("empty input")]
    Empty,
    /// The data is for controllers with a higher feature level.
    #[error(
        "the data needs a controller with feature level {needed}, but this one supports only level {known}: upgrade \
         wharf-controller (or raise its --max-level) and start it again; the data was not changed"
    )]
    TooNew {
        /// Feature level of the data.
        needed: Level,
        /// Highest level that this controller supports.
        known: Level,
    },
    /// The data is corrupt.
    #[error("corrupt encoding")]
    Damaged(#[source] rmp_serde::decode::Error),
    /// The stream cannot be read or is corrupt.
    #[error("corrupt or unreadable stream")]
    Compression(#[source] std::io::Error),
}

/// Encodes a command for Raft's log, for readers that support its level.
#[must_use]
pub fn encode_command(envelope: &Envelope) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256);
    // Feature level 5 introduced the audit record, so a command that has one needs that level.
    let audit_level = if envelope.audit.is_some() { Level::FIFTH } else { Level::FIRST };
    bytes.push(envelope.command.level().max(audit_level).0);
    write(&mut bytes, envelope);
    bytes
}

/// Decodes the output of [`encode_command`]. `known` is the highest level that the reader supports.
///
/// # Errors
/// When the data is corrupt or has a higher level.
pub fn decode_command(bytes: &[u8], known: Level) -> Result<Envelope, CodecError> {
    read(strip_level(bytes, known)?)
}

/// Checks the level and returns the data after it.
fn strip_level(bytes: &[u8], known: Level) -> Result<&[u8], CodecError> {
    let (level, rest) = bytes.split_first().ok_or(CodecError::Empty)?;
    check_level(Level(*level), known)?;
    Ok(rest)
}

fn check_level(needed: Level, known: Level) -> Result<(), CodecError> {
    if needed > known { Err(CodecError::TooNew { needed, known }) } else { Ok(()) }
}

fn write(bytes: &mut Vec<u8>, value: &impl Serialize) {
    rmp_serde::encode::write_named(bytes, value)
        .expect("every command can be encoded, and writing to memory does not fail");
}

fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    rmp_serde::from_slice(bytes).map_err(CodecError::Damaged)
}
