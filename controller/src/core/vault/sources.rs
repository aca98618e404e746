//! Encrypts the secrets of sources (Git repositories from which stacks are deployed): their keys, tokens and
//! variables, and their plans that wait for approval.

use prost::Message;
use tonic::Status;

use super::Vault;
use wharf_model::{Blob, Source, SourceSecret};
use wharf_proto::v1::PlanStackResponse;
use wharf_replicated::state::State;

/// Returns the additional data that binds a secret to its source and its purpose.
fn format_secret_binding(source: &str, secret: SourceSecret) -> String {
    let purpose = match secret {
        SourceSecret::DeployKey => "deploy-key",
        SourceSecret::Token => "token",
        SourceSecret::WebhookSecret => "webhook-secret",
        SourceSecret::ForgeToken => "forge-token",
        SourceSecret::Variables => "variables",
    };
    format!("source/{source}/{purpose}")
}

impl Vault {
    /// Encrypts data. `name` is authenticated with it, so decrypting needs the same `name`.
    fn encrypt_for_source(&self, state: &State, name: &str, plain: &[u8]) -> Result<Blob, Status> {
        let encrypted = self.key_for_new_data(state)?.encrypt(name, plain);
        encrypted.map(Blob::from).map_err(|error| Status::internal(format!("cannot encrypt {name}: {error}")))
    }

    fn decrypt_for_source(&self, state: &State, name: &str, encrypted: &Blob) -> Result<Vec<u8>, Status> {
        let plain = self.key_for_stored_data(state)?.decrypt(name, encrypted.bytes());
        plain.map_err(|error| Status::internal(format!("cannot decrypt {name}: {error}")))
    }

    /// Encrypts a secret and stores it in `source`. If `plain` is empty, the secret is removed instead.
    pub(crate) fn store_source_secret(
        &self,
        state: &State,
        source: &mut Source,
        secret: SourceSecret,
        plain: &[u8],
    ) -> Result<(), Status> {
        source.secrets.remove(&secret);
        if !plain.is_empty() {
            source.secrets.insert(
                secret,
                self.encrypt_for_source(state, &format_secret_binding(&source.name, secret), plain)?,
            );
        }
        Ok(())
    }

    /// Returns a secret of a source, if it has this one.
    pub(crate) fn read_source_secret(
        &self,
        state: &State,
        source: &Source,
        secret: SourceSecret,
    ) -> Result<Option<Vec<u8>>, Status> {
        let name = format_secret_binding(&source.name, secret);
        source
            .secrets
            .get(&secret)
            .map(|encrypted| self.decrypt_for_source(state, &name, encrypted))
            .transpose()
    }

    /// Returns the variables of a source for its Compose files.
    pub(crate) fn read_source_variables(
        &self,
        state: &State,
        source: &Source,
    ) -> Result<std::collections::BTreeMap<String, String>, Status> {
        let Some(plain) = self.read_source_secret(state, source, SourceSecret::Variables)? else {
            return Ok(Default::default());
        };
        serde_json::from_slice(&plain)
            .map_err(|_| Status::internal("the variables of the source are damaged"))
    }

    /// Encrypts the plan of a stack, because the differences that it lists can contain secret values.
    pub(crate) fn encrypt_plan(
        &self,
        state: &State,
        stack: &str,
        plan: &PlanStackResponse,
    ) -> Result<Blob, Status> {
        self.encrypt_for_source(state, &format!("source/{stack}/plan"), &plan.encode_to_vec())
    }

    /// Reverses [`Vault::encrypt_plan`].
    pub(crate) fn decrypt_plan(
        &self,
        state: &State,
        stack: &str,
        plan: &Blob,
    ) -> Result<PlanStackResponse, Status> {
        let plain = self.decrypt_for_source(state, &format!("source/{stack}/plan"), plan)?;
        PlanStackResponse::decode(plain.as_slice())
            .map_err(|error| Status::internal(format!("the plan is damaged: {error}")))
    }
}
