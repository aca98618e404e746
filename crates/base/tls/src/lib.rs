//! The set-up of TLS for all programs: algorithms, the machine's CA certificates, and the first steps of each
//! configuration. The feature `http` adds HTTP clients.
//!
//! The algorithms are always passed explicitly, so that no process-wide default applies.

#[cfg(feature = "http")]
pub mod http;
mod roots;
mod verify;

use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ConfigBuilder, Error, RootCertStore, ServerConfig, WantsVerifier};

pub use roots::{MachineRoots, NO_SYSTEM_ROOTS, NoCertificate, add_system_roots, parse_authorities};
pub use verify::{
    ServerTrust, configure_client_trusting, configure_client_without_verification, verify_chain,
};

static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

/// Returns the cryptographic algorithms.
#[must_use]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    PROVIDER.clone()
}

/// Begins the configuration of a client with TLS 1.2 and 1.3.
pub fn configure_client() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, Error> {
    ClientConfig::builder_with_provider(crypto_provider()).with_safe_default_protocol_versions()
}

/// Returns the configuration of a client that trusts these authorities and has no certificate.
pub fn configure_anonymous_client(roots: RootCertStore) -> Result<ClientConfig, Error> {
    Ok(configure_client()?.with_root_certificates(roots).with_no_client_auth())
}

/// Begins the configuration of a server with TLS 1.2 and 1.3.
pub fn configure_server() -> Result<ConfigBuilder<ServerConfig, WantsVerifier>, Error> {
    ServerConfig::builder_with_provider(crypto_provider()).with_safe_default_protocol_versions()
}

/// Makes a server verify the client's certificate for each connection. A resumed session would keep the
/// identity of the original session, and skip the check whether the certificate has expired.
pub fn disable_resumption(config: &mut ServerConfig) {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
}
