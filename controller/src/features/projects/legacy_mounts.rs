//! Handles the relative bind mounts of a Compose project in a cluster with an older feature level.
//!
//! The client sends an *offer* for each such mount. With `Meaning::Project`, it suggests uploading the files.

use tonic::Status;

use super::{
    staging::{OfferedBind, StagedProject, Staging},
    versions::remove_details,
};
use crate::core::propose::WriteError;
use wharf_cluster::{
    directories::{Arrangement, find_inner_path},
    level::Level,
    state::State,
};
use wharf_proto::v1::{self, ProjectEntry, offered_mount::Meaning};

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

impl Staging<'_> {
    /// Returns the inner volumes that cannot share the backups of the volume around them, and warns of them.
    /// Below feature level 8, these are the volumes that are used in place.
    pub(super) fn omit_inner_backups(
        &mut self,
        spec: &v1::StackSpec,
        binds: &[OfferedBind<'_>],
        arrangement: &Arrangement,
    ) -> Vec<String> {
        let mut omitted = Vec::new();
        if self.contents.state.level() >= Level::NODE_PATH_BACKUPS {
            return omitted;
        }
        let has_backups = |name: &str| spec.volumes.get(name).is_some_and(|volume| volume.backup.is_some());
        for (outer, directory) in arrangement.list_volumes().rev().filter(|(name, _)| has_backups(name)) {
            for (_, inner) in
                arrangement.list_inner(&directory.path).into_iter().filter(|(_, inner)| inner.is_in_place)
            {
                let text = format!(
                    "the backups of volume {outer} lack {}, because it is used in place",
                    inner.source
                );
                let user =
                    binds.iter().find(|bind| find_inner_path(&bind.offer.source, &inner.source).is_some());
                if let Some(bind) = user {
                    self.staged.warn_about_data(&bind.offer.service, text);
                }
                omitted.push(inner.volume);
            }
        }
        omitted
    }
}

/// Removes owners and times below feature level 7. Older controllers store none, and all controllers must
/// compute the same version for the same files.
pub(super) fn lower_entries(entries: Vec<ProjectEntry>, level: Level) -> Vec<ProjectEntry> {
    if level < Level::PROJECT_DIRECTORIES { entries.iter().map(remove_details).collect() } else { entries }
}
