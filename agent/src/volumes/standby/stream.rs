//! Checks a stream of `btrfs send` (version 1 or 2) from another node before `btrfs receive` gets it. That
//! program trusts its input: a path with `..` could rename the last complete copy, and a stream that ends
//! early would look complete.
//!
//! A checked stream creates one subvolume with the announced name, and has only paths below it. The receiving
//! file system is mounted with `nosymfollow` and `nodev` (`store.rs`), so these paths cannot lead elsewhere.

use anyhow::{Context, Result, ensure};

const STREAM_HEADER: &[u8] = b"btrfs-stream\0\x01\0\0\0";
const STREAM_HEADER_2: &[u8] = b"btrfs-stream\0\x02\0\0\0";
/// A command begins with the length of its attributes (4 bytes), its number (2 bytes) and a checksum (4
/// bytes).
const COMMAND_HEADER_SIZE: usize = 10;
const MAX_COMMAND_SIZE: usize = 64 << 10;
const MAX_COMMAND_SIZE_2: usize = 256 << 10;

// Numbers of commands. All commands from `MKFILE` to `END` work on the files of the new subvolume.
const SUBVOL: u16 = 1;
const SNAPSHOT: u16 = 2;
const MKFILE: u16 = 3;
const SYMLINK: u16 = 8;
const END: u16 = 21;
// Version 2 adds these. Its compressed writes are never requested.
const FALLOCATE: u16 = 23;
const FILEATTR: u16 = 24;

// Numbers of attributes.
const PATH: u16 = 15;
const PATH_TO: u16 = 16;
const PATH_LINK: u16 = 17;
const DATA: u16 = 19;
const CLONE_PATH: u16 = 22;
const LAST_ATTRIBUTE: u16 = 24;
const LAST_ATTRIBUTE_2: u16 = 26;

/// Part of the stream that comes next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Header,
    /// The first command, which creates the subvolume.
    Subvolume,
    Files,
    /// The command `END` has been read, so nothing may follow.
    End,
}

pub(super) struct StreamFilter<'a> {
    snapshot: &'a str,
    position: Position,
    is_version_2: bool,
    /// Beginning of an incomplete command.
    pending: Vec<u8>,
}

impl<'a> StreamFilter<'a> {
    pub(super) fn new(snapshot: &'a str) -> Self {
        StreamFilter { snapshot, position: Position::Header, is_version_2: false, pending: Vec::new() }
    }

    /// Takes the next bytes, and returns the commands that are now complete and checked.
    pub(super) fn push(&mut self, data: &[u8]) -> Result<Vec<u8>> {
        let mut bytes = std::mem::take(&mut self.pending);
        let mut checked = 0;
        bytes.extend_from_slice(data);
        while let Some(length) = self.check_next(&bytes[checked..])? {
            checked += length;
        }
        self.pending = bytes.split_off(checked);
        Ok(bytes)
    }

    /// Fails unless the stream has had its command `END`.
    pub(super) fn finish(&self) -> Result<()> {
        ensure!(self.position == Position::End, "it is incomplete");
        Ok(())
    }

    /// Checks the first header or command of `bytes`. Returns its length, or `None` if it is incomplete.
    fn check_next(&mut self, bytes: &[u8]) -> Result<Option<usize>> {
        ensure!(self.position != Position::End || bytes.is_empty(), "it continues after its end");
        if self.position == Position::Header {
            let Some(header) = bytes.get(..STREAM_HEADER.len()) else { return Ok(None) };
            self.is_version_2 = header == STREAM_HEADER_2;
            ensure!(self.is_version_2 || header == STREAM_HEADER, "it has an unknown format");
            self.position = Position::Subvolume;
            return Ok(Some(header.len()));
        }
        let Some((header, rest)) = bytes.split_first_chunk::<COMMAND_HEADER_SIZE>() else { return Ok(None) };
        let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]) as usize;
        let command = u16::from_le_bytes([header[4], header[5]]);
        let max_size = if self.is_version_2 { MAX_COMMAND_SIZE_2 } else { MAX_COMMAND_SIZE };
        ensure!(length < max_size - COMMAND_HEADER_SIZE, "a command is too long");
        let expected = if self.position == Position::Subvolume { SUBVOL..=SNAPSHOT } else { MKFILE..=END };
        let is_added =
            self.is_version_2 && self.position == Position::Files && matches!(command, FALLOCATE | FILEATTR);
        ensure!(expected.contains(&command) || is_added, "command {command} is unexpected");
        let Some(mut attributes) = rest.get(..length) else { return Ok(None) };
        while !attributes.is_empty() {
            // In version 2, the data of a write has no length, and fills the rest of its command.
            if self.is_version_2 && attributes.starts_with(&DATA.to_le_bytes()) {
                break;
            }
            let last = if self.is_version_2 { LAST_ATTRIBUTE_2 } else { LAST_ATTRIBUTE };
            let (number, value) =
                take_attribute(&mut attributes, last).context("an attribute is malformed")?;
            self.check_attribute(command, number, value)?;
        }
        self.position = if command == END { Position::End } else { Position::Files };
        Ok(Some(COMMAND_HEADER_SIZE + length))
    }

    fn check_attribute(&self, command: u16, number: u16, value: &[u8]) -> Result<()> {
        match (command, number) {
            (SUBVOL | SNAPSHOT, PATH) => {
                ensure!(value == self.snapshot.as_bytes(), "it has another snapshot than was announced");
            }
            // The target of a symbolic link is only stored and never followed, so it may be any path.
            (SYMLINK, PATH_LINK) => {}
            (_, PATH | PATH_TO | PATH_LINK | CLONE_PATH) => {
                ensure!(is_inner_path(value), "a path of command {command} leaves the snapshot");
            }
            _ => {}
        }
        Ok(())
    }
}

/// Removes the first attribute from `bytes`, and returns its number and its value. An attribute consists of
/// its number (2 bytes), its length (2 bytes) and its value. Returns `None` if it is truncated, or if its
/// number is not from 1 to `last`.
fn take_attribute<'a>(bytes: &mut &'a [u8], last: u16) -> Option<(u16, &'a [u8])> {
    let (header, rest) = bytes.split_first_chunk::<4>()?;
    let number = u16::from_le_bytes([header[0], header[1]]);
    let (value, rest) = rest.split_at_checked(u16::from_le_bytes([header[2], header[3]]).into())?;
    *bytes = rest;
    (1..=last).contains(&number).then_some((number, value))
}

/// Returns whether a path stays within the snapshot. The empty path is the snapshot itself. Zero bytes are
/// refused, because a C program would end the path there.
fn is_inner_path(path: &[u8]) -> bool {
    !path.starts_with(b"/")
        && !path.contains(&0)
        && path.split(|byte| *byte == b'/').all(|name| name != b"..")
}
