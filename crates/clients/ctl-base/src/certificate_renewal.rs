//! Renews the certificate of a context (the stored access to a cluster) while a command uses it. `Client`
//! starts this once half of the certificate's lifetime is over, and when a rotation of the cluster's CA
//! begins or ends. Copies of the context on other machines renew their own certificate.
//!
//! During a rotation, the client also *confirms* its new certificate after storing it. That tells the cluster
//! that this identity no longer depends on the old CA.

use crate::{
    contexts::Contexts,
    docker_contexts,
    failure::{Failure, Result},
};
use std::time::{Duration, SystemTime};
use tonic::transport::Channel;
use wharf_identity::{ClientContext, Credentials, CredentialsCell, confirm_authority, renew};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Remaining lifetime below which a failed renewal is reported to the user. Above it, the next command just
/// tries again.
const NOTICE_PERIOD: Duration = Duration::from_secs(30 * 24 * 3600);

/// Renewal of the certificate in the context that a client uses.
pub struct CertificateRenewal {
    /// All contexts.
    pub contexts: Contexts,
    /// Name of the context.
    pub context: String,
    /// Credentials of the context, which the client uses for new connections.
    pub cell: CredentialsCell,
}

impl CertificateRenewal {
    /// Returns whether a new certificate is needed. Credentials are *outdated* if a TLS handshake has
    /// revealed that a rotation has begun or ended.
    fn needs_certificate(&self) -> bool {
        self.cell.is_outdated() || self.cell.get().is_past_half_life(SystemTime::now())
    }

    /// Returns whether [`Self::run`] has something to do: to renew the certificate, or to confirm one that
    /// the new CA has signed. A connection must have been opened before, because only its handshake reveals a
    /// rotation.
    pub fn is_due(&self) -> bool {
        self.needs_certificate() || self.cell.get().is_ready_for_new_authority()
    }

    /// Renews the certificate if necessary. Otherwise confirms it again, because the command that renewed it
    /// may have ended before its confirmation.
    pub async fn run(self, channel: Channel) {
        if self.needs_certificate() {
            self.renew(channel).await;
        } else {
            confirm(&self.cell.get(), channel).await;
        }
    }

    /// Renews the certificate through a controller, and stores it in the context and in the Docker contexts
    /// with the same certificate.
    pub async fn renew(self, channel: Channel) {
        let name = &self.context;
        let current = self.cell.get();
        let stored = match renew(&current, channel.clone()).await {
            Ok(renewed) => {
                self.cell.set(renewed.clone());
                self.store(&current, &renewed)
            }
            Err(error) => Err(Failure::failed(error.to_string())),
        };
        match stored {
            Ok(Some(context)) => {
                let replaced = docker_contexts::replace_certificates(current.cert_pem(), &context);
                if let Err(failure) = replaced {
                    eprintln!(
                        "the certificate of the context {name} was renewed, but not its copy for docker: {}; to copy \
                         it again, use: wharf context docker {name}",
                        failure.message
                    );
                }
                confirm(&self.cell.get(), channel).await;
            }
            // Another command has stored other credentials meanwhile, which must not be overwritten.
            Ok(None) => {}
            Err(failure) => self.warn_if_urgent(&current, &failure),
        }
    }

    /// Reports a failed renewal of the credentials `current` if they will soon stop working: because of a
    /// rotation, or because they expire.
    fn warn_if_urgent(&self, current: &Credentials, failure: &Failure) {
        let name = &self.context;
        let remaining = current.not_after().duration_since(SystemTime::now()).unwrap_or_default();
        // If only storing has failed, the cell has the renewed credentials. Their CAs then reveal the
        // rotation.
        let is_rotating = self.cell.is_outdated() || self.cell.get().ca_hashes() != current.ca_hashes();
        if is_rotating {
            eprintln!(
                "the context {name} needs a certificate of the cluster's new authority, and cannot be renewed: {}",
                failure.message
            );
        } else if remaining < NOTICE_PERIOD {
            eprintln!(
                "the certificate of the context {name} expires in {} days, and cannot be renewed: {}",
                remaining.as_secs() / DAY.as_secs(),
                failure.message
            );
        }
    }

    /// Stores the renewed credentials in the context. Returns the changed context, or `None` if another
    /// command has replaced the credentials in the meantime.
    fn store(&self, current: &Credentials, renewed: &Credentials) -> Result<Option<ClientContext>> {
        let context = self.contexts.load(&self.context)?;
        if context.cert_pem != current.cert_pem() {
            return Ok(None);
        }
        let context = ClientContext::new(context.name, context.addresses, renewed);
        self.contexts.save(&context)?;
        Ok(Some(context))
    }
}

/// Tells the cluster that a rotation of its authority need not wait for these stored credentials.
async fn confirm(stored: &Credentials, channel: Channel) {
    if stored.is_ready_for_new_authority() {
        // After a failure, the next command confirms them.
        let _ = confirm_authority(stored, channel).await;
    }
}
