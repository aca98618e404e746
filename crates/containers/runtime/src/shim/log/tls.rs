//! Creates the TLS configuration for connections to a log server.

use std::fmt::Display;
use std::io;
use std::path::Path;

use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};
use wharf_tls::{ServerTrust, add_system_roots, verify_chain};

use crate::logs::TlsOptions;

/// Returns a configuration that trusts the node's root certificates and the certificates in the options.
pub(super) fn load_config(options: &TlsOptions) -> io::Result<ClientConfig> {
    let builder = if options.skip_verify {
        wharf_tls::configure_client_trusting(AnyCertificate)
    } else {
        let listed = options.ca_file.as_deref().map(read_certificates).transpose()?.unwrap_or_default();
        let mut roots = RootCertStore::empty();
        add_system_roots(&mut roots);
        roots.add_parsable_certificates(listed.iter().cloned());
        wharf_tls::configure_client_trusting(Verifier { roots, listed })
    };
    let builder = builder.map_err(io::Error::other)?;
    let Some((certificate_file, key_file)) = &options.client_files else {
        return Ok(builder.with_no_client_auth());
    };
    let key = PrivateKeyDer::from_pem_file(key_file).map_err(|error| describe_error(key_file, error))?;
    builder
        .with_client_auth_cert(read_certificates(certificate_file)?, key)
        .map_err(|error| describe_error(certificate_file, error))
}

fn read_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    match CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(certificates) if certificates.is_empty() => {
            Err(describe_error(path, "it contains no certificate"))
        }
        read => read.map_err(|error| describe_error(path, error)),
    }
}

fn describe_error(path: &Path, error: impl Display) -> io::Error {
    io::Error::other(format!("cannot use the PEM file {} of the node: {error}", path.display()))
}

/// Accepts every certificate. The server must still prove that it has the key.
#[derive(Debug)]
struct AnyCertificate;

impl ServerTrust for AnyCertificate {
    fn verify(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: UnixTime,
    ) -> Result<(), Error> {
        Ok(())
    }
}

/// Checks the certificates of log servers.
#[derive(Debug)]
struct Verifier {
    roots: RootCertStore,
    /// Certificates in the file that the options name.
    listed: Vec<CertificateDer<'static>>,
}

impl ServerTrust for Verifier {
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        match verify_chain(&parsed, &self.roots, intermediates, now) {
            // `openssl req -x509` marks a self-signed certificate as a CA certificate. Rustls rejects a CA
            // certificate as a server's certificate, with the error `Other`, after it has checked the dates.
            // Docker accepts such a certificate if the user has listed exactly this one, and so does this
            // check. The name is still verified.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.listed.contains(certificate) => {}
            verified => verified?,
        }
        verify_server_name(&parsed, name)
    }
}
