//! Changes of the open adoptions from Docker.

use serde::{Deserialize, Serialize};
use wharf_model::{Adoption, AdoptionStage, ids::NodeId};

/// Content of [`Command::ChangeAdoptions`](super::Command::ChangeAdoptions).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are named after what they hold")]
pub enum AdoptionChange {
    /// Stores what an admin takes over, in the place of an earlier adoption of the same project and node.
    Record(Adoption),
    /// Moves adoptions on to a stage. Those that are there or beyond stay as they are.
    Advance { node: NodeId, projects: Vec<String>, stage: AdoptionStage },
    /// Forgets adoptions that are finished or undone, with their secrets.
    End { node: NodeId, projects: Vec<String> },
}
