//! Handles the relative bind mounts of a Compose project in a cluster below feature level 6.
//!
//! The client sends an *offer* for each such mount. With `Meaning::Project`, it suggests uploading the files.

use tonic::Status;

use super::staging::StagedProject;
use crate::core::propose::WriteError;
use wharf_cluster::{level::Level, state::State};
use wharf_proto::v1::{self, offered_mount::Meaning};

impl StagedProject {
    /// Below feature level 6, the cluster cannot store files, so all mounts remain paths of the nodes. Adds a
    /// note for each mount whose files would be uploaded. Fails if the Compose file asks for that explicitly
    /// (`is_chosen`).
    pub(super) fn leave_mounts(&mut self, state: &State, project: &v1::Project) -> Result<(), Status> {
        for offer in project.mounts.iter().filter(|offer| offer.meaning() == Meaning::Project) {
            if offer.is_chosen {
                return Err(WriteError::Level { needed: Level::PROJECT_FILES, cluster: state.level() }.into());
            }
            let text = format!(
                "{} is a path of the node, because files are uploaded only once every controller is upgraded",
                offer.source
            );
            self.add_note(offer, text);
        }
        Ok(())
    }
}
