//! Copies a directory incrementally, while containers write to it.
//!
//! Each *round* sends only the changes since the previous round, so the containers have to be paused only for
//! the last round. Both sides then compute a digest of their files, to verify the copy.
//!
//! * `scanner`: finds the changes of the original; `replica`: applies them to the copy
//! * `blocks`: finds the changed parts of a file's content
//! * `description`: reads a file's metadata, and computes the digest; `version`: its part that shows a write
//! * `settling`: says when that part can be trusted
//! * `extras`: preserves the properties of files that a backup with restic loses

pub(super) mod blocks;
pub(super) mod description;
pub(crate) mod extras;
pub(super) mod replica;
mod scanner;
pub(super) mod settling;
#[cfg(test)]
mod tests;
mod version;

use std::fs::File;
use std::io;

use tonic::codegen::Bytes;
use wharf_proto::v1::FileUpdate;

pub(crate) use replica::Replica;
pub(crate) use scanner::{Round, Scanner, measure_files};
pub(crate) use version::Version;

/// Receiver of the changes of a directory.
pub(crate) trait UpdateSink {
    /// Receives a change.
    fn send(&mut self, update: FileUpdate) -> io::Result<()>;

    /// Makes the copy at `path` a reflink of `original`, so that no blocks have to be sent. Returns false if
    /// that is not possible. The attempt may have truncated the copy.
    fn clone_data(&mut self, _path: &Bytes, _original: &File) -> io::Result<bool> {
        Ok(false)
    }
}
