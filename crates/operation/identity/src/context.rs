//! Client contexts. A context file contains everything that `wharf` needs to connect to a cluster.

use std::fmt;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::credentials::{Credentials, CredentialsError};
use crate::file::{read_text, write_private};
use crate::store::StoreError;

/// Controllers of a cluster, and the client's identity.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientContext {
    /// Name chosen by the user.
    pub name: String,
    /// Addresses of the controllers (host:port).
    pub addresses: Vec<String>,
    /// Certificate of the cluster's authority.
    pub ca_pem: String,
    /// Certificate of the client.
    pub cert_pem: String,
    /// Private key of the client.
    pub key_pem: String,
}

impl ClientContext {
    /// Returns a context with these credentials.
    pub fn new(name: impl Into<String>, addresses: Vec<String>, credentials: &Credentials) -> Self {
        Self {
            name: name.into(),
            addresses,
            ca_pem: credentials.ca_pem().to_owned(),
            cert_pem: credentials.cert_pem().to_owned(),
            key_pem: credentials.key_pem().to_owned(),
        }
    }

    /// Returns the client's credentials.
    pub fn credentials(&self) -> Result<Credentials, CredentialsError> {
        Credentials::from_pem(&self.ca_pem, &self.cert_pem, &self.key_pem)
    }

    /// Reads a context file and checks that its credentials match.
    pub fn load(path: &Path) -> Result<Self, StoreError> {
        let read = |source| StoreError::Read { path: path.to_owned(), source };
        let text = read_text(path).map_err(read)?.ok_or_else(|| read(io::ErrorKind::NotFound.into()))?;
        let context: Self = serde_json::from_str(&text)
            .map_err(|error| StoreError::NotAContext { path: path.to_owned(), reason: error.to_string() })?;
        match context.credentials() {
            Ok(_) => Ok(context),
            Err(source) => Err(StoreError::Unusable { path: path.to_owned(), source }),
        }
    }

    /// Writes the context to a private file.
    pub fn save(&self, path: &Path) -> Result<(), StoreError> {
        let write = |source| StoreError::Write { path: path.to_owned(), source };
        let mut text = serde_json::to_string_pretty(self).map_err(|error| write(error.into()))?;
        text.push('\n');
        write_private(path, text.as_bytes()).map_err(write)
    }
}

impl fmt::Debug for ClientContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientContext")
            .field("name", &self.name)
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}
