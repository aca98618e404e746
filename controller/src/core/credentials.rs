//! Certificates whose keys this controller generates: its own, and the certificates of the admin's contexts.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use parking_lot::Mutex;

use super::authority::ADMIN_LIFETIME;
use crate::base::settings::Settings;
use wharf_identity::{
    Authority, Credentials, CredentialsCell, Identity, IdentityDirectory, KeyAndRequest, Role, SubjectName,
    TokenSecret,
};
use wharf_model::ids::ControllerId;

/// Certificate of this controller, and the place where it is stored.
pub(crate) struct OwnCertificate {
    pub(crate) cell: CredentialsCell,
    /// Locked during a change, so that one change does not undo another.
    pub(crate) directory: Mutex<IdentityDirectory>,
}

impl OwnCertificate {
    pub(crate) fn new(cell: CredentialsCell, directory: IdentityDirectory) -> Self {
        OwnCertificate { cell, directory: Mutex::new(directory) }
    }
}

/// Returns the controller id in a certificate.
///
/// # Errors
/// When the certificate is not a controller's.
pub fn get_controller_id(credentials: &Credentials) -> Result<ControllerId> {
    let identity = credentials.identity();
    let id = if identity.role == Role::Controller { identity.id.parse().ok() } else { None };
    id.with_context(|| {
        format!(
            "the identity in the data directory is {identity}, not a controller; give the controller a directory of its \
             own (--data-dir)"
        )
    })
}

/// Generates a key and signs a certificate for it, for the only controller of a new or restored cluster.
pub(crate) fn issue_controller_credentials(
    authority: &Authority,
    id: ControllerId,
    settings: &Settings,
) -> Result<Credentials> {
    // Clients such as `docker` check the address. Wharf's own programs check the fixed name of the
    // controllers' role, so an address that cannot be in a certificate is left out.
    let name = SubjectName::from_address(&settings.advertise).ok();
    let identity = Identity::new(authority.cluster(), Role::Controller, &id.to_string())?;
    issue_credentials(authority, &identity, name.as_slice(), settings.timings.certificate_lifetime)
}

/// Generates a key and signs a certificate for it.
///
/// # Errors
/// When the key or the certificate cannot be created.
fn issue_credentials(
    authority: &Authority,
    identity: &Identity,
    names: &[SubjectName],
    lifetime: Duration,
) -> Result<Credentials> {
    let key = KeyAndRequest::generate()?;
    let certificate = authority.issue(&key.csr_pem, identity, names, SystemTime::now(), lifetime)?;
    Ok(Credentials::from_pem(authority.certificate_pem(), &certificate, &key.key_pem)?)
}

/// Generates a key and signs a certificate for it, for a new admin who is named after a controller.
///
/// # Errors
/// When the key or the certificate cannot be created.
pub(crate) fn issue_admin_credentials(authority: &Authority, controller: &str) -> Result<Credentials> {
    // For the controller `ctl-1.example.com`, the id is `ctl-1-` and 8 random characters.
    let name: String =
        controller.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '-').take(32).collect();
    let id = format!(
        "{}-{}",
        if name.is_empty() { "admin" } else { &name },
        &TokenSecret::generate()?.reveal()[..8]
    );
    let identity = Identity::new(authority.cluster(), Role::Admin, &id)?;
    // `&[]`: an admin's certificate contains no host names.
    issue_credentials(authority, &identity, &[], ADMIN_LIFETIME)
}
