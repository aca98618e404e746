//! Remembers, for each unfinished upload, the file to which its next chunk can be appended and the state of
//! its hash. The last request of the upload then need not concatenate and hash the chunks again.
//!
//! This is only possible in a directory: objects in a bucket cannot be appended to, see `joining.rs`. The
//! state is only in memory. After a restart, each further chunk gets a file of its own, and the last request
//! concatenates them.

use std::collections::HashMap;

use object_store::path::Path;
use parking_lot::Mutex;
use wharf_image::formats::digest::{Algorithm, Hasher};

use super::UploadId;

/// File that contains all chunks of an upload so far. Like all objects with the bytes of blobs, it is called
/// *content*.
pub(super) struct PartialUpload {
    pub(super) content: Path,
    /// Size of the upload.
    pub(super) size: u64,
    /// State of the digest after this content.
    pub(super) hasher: Hasher,
}

enum AppendState {
    /// The next request may append to the content.
    Idle(Box<PartialUpload>),
    /// A request has taken the content, and may still write to it.
    Taken,
}

/// Uploads to whose content further chunks can be appended.
#[derive(Default)]
pub(super) struct PartialUploads(Mutex<HashMap<UploadId, AppendState>>);

impl PartialUploads {
    /// Takes the content of an upload, so that only the caller writes to it. The caller returns it with
    /// `insert`. Returns `None` if it is unknown or taken, or if its size or hash algorithm differs.
    pub(super) fn take(&self, id: UploadId, size: u64, algorithm: Algorithm) -> Option<PartialUpload> {
        let mut contents = self.0.lock();
        let state = contents.get_mut(&id)?;
        match std::mem::replace(state, AppendState::Taken) {
            AppendState::Idle(partial) if partial.size == size && partial.hasher.algorithm() == algorithm => {
                Some(*partial)
            }
            unusable => {
                *state = unusable;
                None
            }
        }
    }

    /// Allows further requests to append to the content of an upload.
    pub(super) fn insert(&self, id: UploadId, partial: PartialUpload) {
        self.0.lock().insert(id, AppendState::Idle(Box::new(partial)));
    }

    /// Prevents further appends to an upload's content. Returns false if a request may still write to it.
    pub(super) fn end(&self, id: UploadId) -> bool {
        let mut contents = self.0.lock();
        if matches!(contents.get(&id), Some(AppendState::Taken)) {
            return false;
        }
        contents.remove(&id);
        true
    }

    /// Forgets an upload that was deleted.
    pub(super) fn forget(&self, id: UploadId) {
        self.0.lock().remove(&id);
    }
}
