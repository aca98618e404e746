//! Encrypts the secrets of the reverse proxy: the private keys of its certificates and issuers, and the
//! credentials for ACME and DNS providers.

use tonic::Status;

use super::Vault;
use wharf_model::{Blob, FileKind};
use wharf_proto::v1::{ProxyCertificate, ProxyFile};
use wharf_replicated::state::State;

/// Purpose of encrypted data. It cannot be decrypted for another purpose.
#[derive(Clone, Copy, Debug)]
pub enum ProxySecret<'a> {
    /// Key of the certificate with this fingerprint.
    SiteKey(&'a str),
    /// Key of the issuer with this name.
    IssuerKey(&'a str),
    /// Credentials for the DNS provider with this URL.
    DnsCredentials(&'a str),
    /// Key of the external account with this id.
    ExternalAccount(&'a str),
}

impl ProxySecret<'_> {
    /// Returns the additional authenticated data that binds a ciphertext to this purpose.
    fn name(self) -> String {
        match self {
            ProxySecret::SiteKey(fingerprint) => format!("proxy/certificate/{fingerprint}"),
            ProxySecret::IssuerKey(name) => format!("proxy/issuer/{name}"),
            ProxySecret::DnsCredentials(url) => format!("proxy/dns/{url}"),
            ProxySecret::ExternalAccount(id) => format!("proxy/external-account/{id}"),
        }
    }
}

impl Vault {
    /// Encrypts data for the state.
    ///
    /// # Errors
    /// When the cluster or this controller has no key yet, or the encryption fails.
    pub fn encrypt_for_proxy(
        &self,
        state: &State,
        purpose: ProxySecret<'_>,
        plain: &[u8],
    ) -> Result<Blob, Status> {
        let encrypted = self.key_for_new_data(state)?.encrypt(&purpose.name(), plain);
        encrypted
            .map(Blob::from)
            .map_err(|error| Status::internal(format!("cannot encrypt {}: {error}", purpose.name())))
    }

    /// Reverses [`Vault::encrypt_for_proxy`].
    ///
    /// # Errors
    /// When this controller does not have the key, or the data is damaged or was encrypted for another
    /// purpose.
    pub fn decrypt_for_proxy(
        &self,
        state: &State,
        purpose: ProxySecret<'_>,
        encrypted: &[u8],
    ) -> Result<Vec<u8>, Status> {
        let plain = self.key_for_stored_data(state)?.decrypt(&purpose.name(), encrypted);
        plain.map_err(|error| Status::internal(format!("cannot decrypt {}: {error}", purpose.name())))
    }

    /// Decrypts the secrets among the files that a routing table refers to. Removes the secrets that cannot
    /// be decrypted.
    pub fn decrypt_proxy_files(&self, state: &State, files: &mut Vec<ProxyFile>) {
        files.retain_mut(|file| {
            let kind = if file.kind == "secret" { FileKind::Secret } else { FileKind::Config };
            match self.decode_content(state, kind, &file.name, &file.version, &file.data) {
                Ok(plain) => {
                    file.data = plain.into();
                    true
                }
                Err(status) => {
                    tracing::warn!(name = file.name, reason = status.message(), "skipped a file of users");
                    false
                }
            }
        });
    }

    /// Decrypts the keys of certificates. Removes certificates whose keys cannot be decrypted.
    pub fn decrypt_site_keys(&self, state: &State, certificates: &mut Vec<ProxyCertificate>) {
        certificates.retain_mut(|certificate| {
            match self.decrypt_for_proxy(state, ProxySecret::SiteKey(&certificate.id), &certificate.key) {
                Ok(plain) => {
                    certificate.key = plain.into();
                    true
                }
                Err(status) => {
                    let reason = status.message();
                    tracing::warn!(names = ?certificate.names, reason, "skipped a certificate");
                    false
                }
            }
        });
    }
}
