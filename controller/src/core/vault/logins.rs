//! Encrypts the passwords with which nodes log in to registries.

use tonic::Status;

use super::Vault;
use wharf_model::{Blob, RegistryLogin};
use wharf_proto::v1;
use wharf_replicated::state::State;

impl Vault {
    /// Converts a registry login to the form that the state stores, with an encrypted password.
    ///
    /// # Errors
    /// When the password cannot be encrypted, for example because the cluster has no key yet.
    pub fn encrypt_login(&self, state: &State, login: &v1::RegistryLogin) -> Result<RegistryLogin, Status> {
        let encrypted =
            self.key_for_new_data(state)?.encrypt(&create_additional_data(login), &login.password);
        let failed = |error| Status::internal(format!("cannot encrypt the password: {error}"));
        Ok(RegistryLogin { user: login.user.clone(), password: Blob::from(encrypted.map_err(failed)?) })
    }

    /// Decrypts the passwords of registry logins. Removes logins whose password cannot be decrypted.
    pub fn decrypt_logins(&self, state: &State, logins: &mut Vec<v1::RegistryLogin>) {
        logins.retain_mut(|login| {
            let decrypted = self.key_for_stored_data(state).and_then(|key| {
                let failed = |error| Status::internal(format!("cannot decrypt the password: {error}"));
                key.decrypt(&create_additional_data(login), &login.password).map_err(failed)
            });
            match decrypted {
                Ok(password) => {
                    login.password = password.into();
                    true
                }
                Err(status) => {
                    let registry = &login.registry;
                    let reason = status.message();
                    tracing::warn!(registry, reason, "skipped a registry login");
                    false
                }
            }
        });
    }
}

/// Returns the additional data that binds an encrypted password to its registry and user. With other data,
/// the password cannot be decrypted.
fn create_additional_data(login: &v1::RegistryLogin) -> String {
    format!("registry/{}/{}", login.registry, login.user)
}
