//! Gives the host paths that slots have used below feature level 9 their records.

use super::State;
use crate::model::{DataId, DataRecord, DirectoryEvidence};

impl State {
    /// Creates the records. No node has looked for writes so far, so each used path counts as written.
    pub(super) fn record_existing_paths(&mut self) {
        for directory in Vec::from_iter(self.directories.values().cloned()) {
            self.update_path_home(&directory.key, directory.node);
            let data = DataId::parse(&self.directory_path(&directory));
            if directory.evidence != DirectoryEvidence::Placed && matches!(data, DataId::Path(_)) {
                self.change_data(&data, DataRecord::assume_written);
            }
        }
    }
}
