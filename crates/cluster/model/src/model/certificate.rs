//! Holders of certificates, and the rotation of the certificate authority (CA).

use crate::ids::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Role in a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum HolderRole {
    /// Controller of the cluster.
    Controller,
    /// Agent of a node.
    Agent,
    /// Image registry.
    Registry,
    /// Holder of an `admin.json`, the file with an admin's credentials.
    Admin,
    /// Holder of an account.
    User,
}

impl HolderRole {
    /// Returns whether identities of this role can be revoked. The others end with their controller, node or
    /// account.
    #[must_use]
    pub fn is_revocable(self) -> bool {
        matches!(self, HolderRole::Registry | HolderRole::Admin)
    }
}

/// Identity that has certificates. All renewals and all copies of a certificate have the same identity. Roles
/// that cannot be revoked have a record only during a rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateHolder {
    /// Role in the identity's certificates.
    pub role: HolderRole,
    /// Id in the certificates.
    pub id: String,
    /// Time of the first record.
    pub created: Timestamp,
    /// Time of the latest recorded use, and the IP address from which it came.
    pub used: Option<(Timestamp, String)>,
    /// Time of the revocation.
    pub revoked: Option<Timestamp>,
    /// True if the holder has stored a certificate of the new authority of the running rotation.
    pub has_new_authority: bool,
}

/// Authority that replaces the cluster's when a rotation ends. Until then, both sign each certificate.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewAuthority {
    /// Certificate, PEM.
    pub ca_cert: String,
    /// Private key, PEM.
    pub ca_key: String,
    /// Hash of the certificate, in the form in which join tokens name their CA.
    pub hash: String,
    /// Hash of the authority that it replaces.
    pub replaced_hash: String,
}

impl fmt::Debug for NewAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewAuthority").field("hash", &self.hash).finish_non_exhaustive()
    }
}

/// Running rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// New authority.
    pub authority: NewAuthority,
    /// Time of the start.
    pub started: Timestamp,
}
