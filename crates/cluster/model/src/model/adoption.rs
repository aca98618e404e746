//! Projects that an admin takes over from the Docker of a node
//! (docs/adr/0062-an-adoption-is-replicated.md).

use super::{Blob, ServiceSpec, is_default};
use crate::ids::NodeId;
use serde::{Deserialize, Serialize};

/// Open adoption of one project on one node. It says what admins have asked for. The node only reports how
/// far it has got with that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    /// Node whose Docker has the project, or a part of it.
    pub node: NodeId,
    /// Name of the project in Docker, and of the stack that replaces it.
    pub project: String,
    /// Furthest stage that an admin has begun.
    pub stage: AdoptionStage,
    /// True once the node may have given Wharf the data. Until then, the adoption has created no stack and no
    /// volume, so its way back removes none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_delivered: bool,
    /// The containers to stop, the volumes to copy, and the stack with its secrets: an encrypted
    /// `AdoptionRecord`.
    pub intent: Blob,
}

/// Stage of an [`Adoption`]. It only moves forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AdoptionStage {
    /// Docker runs the project.
    Copying,
    /// The node was told to stop Docker's containers.
    Stopping,
    /// The node was told to give Wharf the data, and the stack may be applied.
    Delivering,
    /// The stack has worked.
    Adopted,
    /// The way back to Docker has begun.
    Returning,
}

/// Label of a service whose tasks have data of an adopted container outside of their mounts. It has the
/// paths, separated by commas, and outlives the adoption.
const FILES_LABEL: &str = "wharf.adopted-files";

impl ServiceSpec {
    /// Returns whether the service's tasks have adopted data outside of their mounts.
    #[must_use]
    pub fn has_adopted_files(&self) -> bool {
        self.labels.contains_key(FILES_LABEL)
    }

    /// Returns the paths outside of mounts at which the service's tasks have adopted data.
    #[must_use]
    pub fn list_adopted_files(&self) -> Vec<String> {
        let paths = self.labels.get(FILES_LABEL).into_iter().flat_map(|paths| paths.split(','));
        paths.map(|path| path.replace("%2C", ",").replace("%25", "%")).collect()
    }

    /// Returns the name and the value of the label that records these `paths`.
    #[must_use]
    pub fn create_adopted_files_label<'a>(paths: impl IntoIterator<Item = &'a String>) -> (String, String) {
        let paths = paths.into_iter().map(|path| path.replace('%', "%25").replace(',', "%2C"));
        (FILES_LABEL.to_owned(), Vec::from_iter(paths).join(","))
    }

    /// Takes the record of adopted files from `other`, so that a comparison with it omits the record.
    pub fn copy_adopted_files(&mut self, other: &ServiceSpec) {
        self.labels.remove(FILES_LABEL);
        if let Some(paths) = other.labels.get(FILES_LABEL) {
            self.labels.insert(FILES_LABEL.to_owned(), paths.clone());
        }
    }

    /// Keeps the record of adopted files, which no Compose file has, for as long as tasks keep the files.
    pub fn inherit_adopted_files(&mut self, previous: &ServiceSpec) {
        let Some(paths) = previous.labels.get(FILES_LABEL) else { return };
        if previous.template.passes_files_to(&self.template) {
            self.labels.entry(FILES_LABEL.to_owned()).or_insert_with(|| paths.clone());
        } else {
            self.labels.remove(FILES_LABEL);
        }
    }
}
