//! Encrypts the secrets of the cluster's shared backup repository, and decrypts them for a node.
//!
//! The repository is divided into sections, each with its own password, which is derived from the
//! repository's key. A node receives only the password of the section that it works on, and never the key.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, bail};
use tonic::Status;

use super::Vault;
use wharf_identity::RepositoryKey;
use wharf_model::{BackupHistory, BackupPolicy, Blob, ClusterRepository, DefaultBackups, ids::NodeId};
use wharf_proto::v1::{NewClusterRepository, OpenRepository};
use wharf_replicated::{backup::Section, state::State};

/// Name under which the repository's key is encrypted. No storage credential has this name.
const KEY: &str = "key";

impl Vault {
    /// Returns a new repository in the form that the state stores. `policy` has the checked settings of
    /// `request`.
    pub(crate) fn encrypt_repository(
        &self,
        state: &State,
        policy: BackupPolicy,
        request: &NewClusterRepository,
    ) -> Result<ClusterRepository, Status> {
        let key = RepositoryKey::from_bytes(&request.key)
            .map_err(|_| Status::invalid_argument("key: must have 32 bytes"))?;
        let vault_key = self.key_for_new_data(state)?;
        let encrypt = |purpose: &str, plain: &[u8]| match vault_key.encrypt(&create_context(purpose), plain) {
            Ok(encrypted) => Ok(Blob::from(encrypted)),
            Err(error) => {
                Err(Status::internal(format!("cannot encrypt the secrets of the repository: {error}")))
            }
        };
        let mut credentials = BTreeMap::new();
        for (purpose, content) in &request.credentials {
            credentials.insert(purpose.clone(), encrypt(purpose, content)?);
        }
        let key = encrypt(KEY, key.bytes())?;
        Ok(ClusterRepository {
            policy,
            key,
            credentials,
            history: BackupHistory::default(),
            node: None,
            default_backups: DefaultBackups::Undecided,
        })
    }

    pub(crate) fn read_repository_key(
        &self,
        state: &State,
        repository: &ClusterRepository,
    ) -> Result<RepositoryKey> {
        Ok(RepositoryKey::from_bytes(&self.decrypt_repository_secret(state, KEY, &repository.key)?)?)
    }

    /// Returns the location and the secrets with which a node opens one section of the repository.
    pub(crate) fn unlock_section(
        &self,
        state: &State,
        repository: &ClusterRepository,
        section: Section<'_>,
        node: NodeId,
    ) -> Result<OpenRepository> {
        // The credentials for the storage decrypt nothing, but their holder can delete the files of all
        // sections. So only trusted nodes get them.
        if !repository.credentials.is_empty() && !state.node(node).is_some_and(|node| state.is_trusted(node))
        {
            let name = state.node_name(node);
            bail!(
                "node {name} is not trusted, so it does not get the credentials of the cluster's repository: give the volume \
                 its own repository, or trust the node (wharf node label {name} wharf.trusted=true)"
            );
        }
        let base = repository.policy.repository.clone();
        let mut request =
            OpenRepository { repository: section.locate(&base), base, ..OpenRepository::default() };
        for (purpose, encrypted) in &repository.credentials {
            request
                .secrets
                .insert(purpose.clone(), self.decrypt_repository_secret(state, purpose, encrypted)?.into());
        }
        let password = self.read_repository_key(state, repository)?.derive_password(&section.to_path());
        request.secrets.insert("password".to_owned(), password.into());
        Ok(request)
    }

    fn decrypt_repository_secret(&self, state: &State, purpose: &str, encrypted: &Blob) -> Result<Vec<u8>> {
        let key = self.key_for_stored_data(state).map_err(|status| anyhow!("{}", status.message()))?;
        Ok(key.decrypt(&create_context(purpose), encrypted.bytes())?)
    }
}

/// Returns the additional authenticated data that binds a ciphertext to its purpose.
fn create_context(purpose: &str) -> String {
    format!("cluster-repository/{purpose}")
}
