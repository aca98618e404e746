//! Encrypts the intents of adoptions, which contain their stacks with all secrets.

use prost::Message;
use tonic::Status;

use super::Vault;
use wharf_model::{Adoption, Blob, ids::NodeId};
use wharf_proto::v1::AdoptionRecord;
use wharf_replicated::state::State;

/// Returns the additional data that binds an intent to its node and its project.
fn format_binding(node: NodeId, project: &str) -> String {
    format!("adoption/{}/{project}", node.0)
}

impl Vault {
    /// Encrypts the record that an admin has sent for a node.
    pub(crate) fn encrypt_intent(
        &self,
        state: &State,
        node: NodeId,
        record: &AdoptionRecord,
    ) -> Result<Blob, Status> {
        let key = self.key_for_new_data(state)?;
        let encrypted = key.encrypt(&format_binding(node, &record.name), &record.encode_to_vec());
        encrypted
            .map(Blob::from)
            .map_err(|error| Status::internal(format!("cannot encrypt an adoption: {error}")))
    }

    /// Reverses [`Vault::encrypt_intent`].
    pub(crate) fn decrypt_intent(
        &self,
        state: &State,
        adoption: &Adoption,
    ) -> Result<AdoptionRecord, Status> {
        let Adoption { node, project, intent, .. } = adoption;
        let fail =
            |error: String| Status::internal(format!("cannot read the adoption of {project}: {error}"));
        let plain = self.key_for_stored_data(state)?.decrypt(&format_binding(*node, project), intent.bytes());
        let plain = plain.map_err(|error| fail(error.to_string()))?;
        AdoptionRecord::decode(plain.as_slice()).map_err(|error| fail(error.to_string()))
    }
}
