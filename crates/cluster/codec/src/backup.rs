//! Backup file of `wharf backup`: a description, the complete state, and a checksum of both.
//!
//! Format: `WHARFBAK`, the format version (u32), the length of the header (u32), the header (named
//! `MessagePack`), the state as written by [`encode_snapshot`](crate::encode_snapshot), its length
//! (u64), and the SHA-256 of everything before. Numbers are little endian. The end distinguishes a complete
//! file from a truncated one.

use crate::{CodecError, snapshot::decode_limited};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::io::{self, Read, Seek, SeekFrom, Write};
use thiserror::Error;
use wharf_model::{ids::Timestamp, level::Level};
use wharf_replicated::state::State;

const MAGIC: &[u8; 8] = b"WHARFBAK";
/// Format version that this program writes.
const FORMAT: u32 = 1;
/// Length of magic, format version and header length in bytes.
const PREFIX_LENGTH: u64 = 16;
/// Length of the state's length and the checksum in bytes.
const TRAILER_LENGTH: u64 = 40;
/// Largest accepted header in bytes, far more than headers have.
const MAX_HEADER_LENGTH: u32 = 64 << 10;

/// Largest accepted compression ratio. Real states compress less, so a higher ratio indicates a decompression
/// bomb.
const MAX_RATIO: u64 = 256;
/// Decompressed size in bytes up to which states may exceed [`MAX_RATIO`].
const UNLIMITED_SIZE: u64 = 64 << 20;

/// Largest accepted file in bytes, the same as for snapshots.
pub const MAX_BACKUP_SIZE: u64 = 16 << 30;

/// Description of a backup, for users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Header {
    /// Id of the cluster.
    pub cluster: String,
    /// Time of the backup, by the controller's clock.
    pub taken_at: Timestamp,
    /// Log index of the state.
    pub index: u64,
    /// Raft term at that time.
    pub term: u64,
    /// Version of the controller that wrote it.
    pub version: String,
    /// Number of controllers.
    pub controllers: u64,
    /// Number of nodes.
    pub nodes: u64,
    /// Number of stacks.
    pub stacks: u64,
    /// Number of services.
    pub services: u64,
    /// Number of tasks.
    pub tasks: u64,
    /// Key that encrypts the secrets. Only set for writing; after reading, it is in [`Backup::vault`].
    #[serde(skip_serializing_if = "SecretsKey::is_empty")]
    pub vault: SecretsKey,
}

/// Key that encrypts a cluster's secrets; empty if there is none. `Debug` does not show it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecretsKey(pub Vec<u8>);

impl SecretsKey {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl std::fmt::Debug for SecretsKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SecretsKey({} bytes)", self.0.len())
    }
}

/// Error for a file that is not a usable backup.
#[derive(Debug, Error)]
pub enum BackupError {
    /// The file cannot be read.
    #[error("cannot read the file: {0}")]
    Io(#[from] io::Error),
    /// The file is not a backup.
    #[error("the file is not a Wharf backup")]
    NotABackup,
    /// A newer version wrote the file.
    #[error(
        "the backup has format {0}, but this version supports only formats up to {FORMAT}: use the version that wrote it"
    )]
    Format(u32),
    /// The file is truncated, or has additional data at the end.
    #[error("the backup is truncated or was changed: use another copy")]
    Incomplete,
    /// The checksum does not match.
    #[error("the backup is corrupt, because its checksum does not match: use another copy")]
    Damaged,
    /// The file is larger than any backup.
    #[error("the file is larger than {MAX_BACKUP_SIZE} bytes, the limit for backups")]
    TooLarge,
    /// The checksum matches, but the content is not a state.
    #[error("cannot read the cluster's state in the backup: {0}")]
    State(#[from] CodecError),
    /// The checksum matches, but the header is invalid.
    #[error("the header of the backup is corrupt")]
    Header,
}

/// Writer of a backup. The encoded state is written to it, then [`BackupWriter::finish`] completes the file.
#[derive(Debug)]
pub struct BackupWriter<W> {
    out: W,
    hash: Sha256,
    /// Number of bytes of the state that have been written.
    state_length: u64,
}

impl<W: Write> BackupWriter<W> {
    /// Starts a backup.
    ///
    /// # Errors
    /// When writing fails.
    pub fn start(out: W, header: &Header) -> io::Result<Self> {
        let encoded = rmp_serde::to_vec_named(header).map_err(io::Error::other)?;
        let length = u32::try_from(encoded.len()).ok().filter(|length| *length <= MAX_HEADER_LENGTH);
        let length = length.ok_or_else(|| io::Error::other("the header is too long"))?;
        let mut writer = BackupWriter { out, hash: Sha256::new(), state_length: 0 };
        for part in [&MAGIC[..], &FORMAT.to_le_bytes(), &length.to_le_bytes(), &encoded] {
            writer.write_hashed(part)?;
        }
        Ok(writer)
    }

    fn write_hashed(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.out.write_all(bytes)
    }

    /// Completes the file.
    ///
    /// # Errors
    /// When writing fails.
    pub fn finish(mut self) -> io::Result<W> {
        let length = self.state_length.to_le_bytes();
        self.write_hashed(&length)?;
        let sum = self.hash.finalize();
        self.out.write_all(&sum)?;
        self.out.flush()?;
        Ok(self.out)
    }
}

impl<W: Write> Write for BackupWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_hashed(bytes)?;
        self.state_length += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Complete backup with a matching checksum.
#[derive(Debug)]
pub struct Backup<F> {
    /// Header that describes the backup.
    pub header: Header,
    /// Checksum, which identifies this backup.
    pub checksum: [u8; 32],
    /// Size of the file in bytes.
    pub size: u64,
    /// Key that encrypts the cluster's secrets.
    pub vault: SecretsKey,
    file: F,
    /// Position of the state in the file, in bytes.
    state_start: u64,
    /// Length of the state in bytes.
    state_length: u64,
}

impl<F: Read + Seek> Backup<F> {
    /// Reads the complete file and checks it. Needs little memory, whatever the file contains.
    ///
    /// # Errors
    /// When the file is not a complete backup.
    pub fn open(mut file: F) -> Result<Self, BackupError> {
        let size = file.seek(SeekFrom::End(0))?;
        file.rewind()?;
        let mut start = Vec::new();
        (&mut file).take(PREFIX_LENGTH).read_to_end(&mut start)?;
        // A file that ends within the magic bytes is a truncated backup.
        let compared = start.len().min(MAGIC.len());
        if size == 0 || start[..compared] != MAGIC[..compared] {
            return Err(BackupError::NotABackup);
        }
        let Some(&[f0, f1, f2, f3, l0, l1, l2, l3]) = start.get(MAGIC.len()..) else {
            return Err(BackupError::Incomplete);
        };
        let format = u32::from_le_bytes([f0, f1, f2, f3]);
        let header_length = u32::from_le_bytes([l0, l1, l2, l3]);
        if format != FORMAT {
            return Err(BackupError::Format(format));
        }
        if size > MAX_BACKUP_SIZE {
            return Err(BackupError::TooLarge);
        }
        let state_start = PREFIX_LENGTH + u64::from(header_length);
        if header_length > MAX_HEADER_LENGTH || size < state_start + TRAILER_LENGTH {
            return Err(BackupError::Incomplete);
        }
        let checksum = verify_checksum(&mut file, &start, size, state_start)?;
        file.seek(SeekFrom::Start(PREFIX_LENGTH))?;
        let mut header_bytes = Vec::new();
        (&mut file).take(u64::from(header_length)).read_to_end(&mut header_bytes)?;
        let mut header: Header = rmp_serde::from_slice(&header_bytes).map_err(|_| BackupError::Header)?;
        let vault = std::mem::take(&mut header.vault);
        let state_length = size - TRAILER_LENGTH - state_start;
        Ok(Backup { header, checksum, size, vault, file, state_start, state_length })
    }

    /// Reads the state.
    ///
    /// # Errors
    /// When the content is not a state or has a newer version.
    pub fn state(&mut self) -> Result<State, BackupError> {
        self.file.seek(SeekFrom::Start(self.state_start))?;
        let max_size = self.state_length.saturating_mul(MAX_RATIO).saturating_add(UNLIMITED_SIZE);
        Ok(decode_limited(&mut (&mut self.file).take(self.state_length), Level::NEWEST, max_size)?)
    }
}

/// Returns the checksum at the end of the file, if it matches and the length before it is the length of the
/// state.
///
/// `start` contains the bytes before the header, which were already read from `file`. `size` is the size of
/// the file, and `state_start` the position of the state in it.
fn verify_checksum(
    file: &mut impl Read,
    start: &[u8],
    size: u64,
    state_start: u64,
) -> Result<[u8; 32], BackupError> {
    let mut hash = Sha256::new();
    hash.update(start);
    let copied = io::copy(&mut file.take(size - TRAILER_LENGTH - PREFIX_LENGTH), &mut hash)?;
    let mut end = Vec::new();
    file.take(TRAILER_LENGTH).read_to_end(&mut end)?;
    let Some((length, sum)) = end.split_first_chunk::<8>() else { return Err(BackupError::Incomplete) };
    let Ok(sum) = <[u8; 32]>::try_from(sum) else { return Err(BackupError::Incomplete) };
    hash.update(length);
    if copied != size - TRAILER_LENGTH - PREFIX_LENGTH
        || u64::from_le_bytes(*length) != size - TRAILER_LENGTH - state_start
    {
        return Err(BackupError::Incomplete);
    }
    if hash.finalize()[..] != sum { Err(BackupError::Damaged) } else { Ok(sum) }
}

/// Returns the checksum at the end of a file without verifying it: enough to recognize a known backup.
///
/// # Errors
/// When the file cannot be read or is too short.
pub fn read_checksum(mut file: impl Read + Seek) -> io::Result<[u8; 32]> {
    let mut sum = [0; 32];
    file.seek(SeekFrom::End(-32))?;
    file.read_exact(&mut sum)?;
    Ok(sum)
}
