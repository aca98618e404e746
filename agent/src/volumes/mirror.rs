//! Copies a directory incrementally, while containers write to it. Each round sends only the changes since
//! the previous round, so the writers are paused only for the last round. Both sides then compute a digest of
//! their files.
//!
//! * `scanner`: finds the changes of the original; `replica`: applies them to the copy
//! * `blocks`: finds the changed parts of a file; `description`: everything else about a file, and the digest
//! * `extras`: keeps what restic loses of a file

mod blocks;
mod description;
pub(crate) mod extras;
mod replica;
mod scanner;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;

use tonic::codegen::Bytes;
use wharf_proto::v1::FileUpdate;

pub(crate) use replica::Replica;
pub(crate) use scanner::{Round, Scanner};

/// Receiver of the changes of a directory.
pub(crate) trait UpdateSink {
    /// Receives a change.
    fn send(&mut self, update: FileUpdate) -> io::Result<()>;

    /// Lets the copy of a file share the data of `original`. Returns false if that is not possible. The copy
    /// may be empty then.
    fn clone_data(&mut self, _path: &Bytes, _original: &File) -> io::Result<bool> {
        Ok(false)
    }
}
