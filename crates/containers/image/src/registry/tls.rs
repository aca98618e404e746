//! TLS configuration of the HTTP clients: the trusted CA certificates, and the client certificate.

use std::fmt;
use std::sync::Arc;

use anyhow::{Context, Result};
use parking_lot::RwLock;
use rustls::client::{ResolvesClientCert, Resumption, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, DistinguishedName, Error, RootCertStore, SignatureScheme};
use wharf_tls::{MachineRoots, ServerTrust, configure_client_trusting, crypto_provider, verify_chain};

/// Client certificate with its private key and its authority, all in PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientIdentity {
    /// Certificates of the authorities that have signed the client certificate. Servers of these authorities
    /// are trusted.
    pub authority: Vec<u8>,
    /// Certificate chain.
    pub chain: Vec<u8>,
    /// Private key.
    pub key: Vec<u8>,
}

impl fmt::Debug for ClientIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientIdentity").finish_non_exhaustive()
    }
}

/// Servers whose certificates the cluster has revoked.
#[derive(Clone, Debug)]
pub struct RevokedServers {
    /// Their ids.
    pub ids: Vec<String>,
    /// Returns the id in a certificate in DER form.
    pub read_id: fn(&[u8]) -> Option<String>,
}

/// Client certificate, and the servers that its CAs have revoked. Both can be replaced while clients use
/// them, and are empty at first.
#[derive(Debug, Default)]
pub(super) struct ClientCertificate(RwLock<Option<IssuedKey>>, RwLock<Option<RevokedServers>>);

/// Client certificate in the form that TLS needs.
#[derive(Debug)]
struct IssuedKey {
    key: Arc<CertifiedKey>,
    /// Subject names of the CAs that have signed the certificate.
    issuers: Vec<DistinguishedName>,
    /// The same CAs, for verifying servers.
    authorities: RootCertStore,
}

impl ClientCertificate {
    /// Sets the certificate from the client's options, unless there is one already. This runs only at the
    /// first request, so [`ClientCertificate::replace`] may have set a newer certificate before, which must
    /// be kept.
    pub(super) fn initialize(&self, identity: &ClientIdentity) -> Result<()> {
        let parsed = parse_identity(identity)?;
        self.0.write().get_or_insert(parsed);
        Ok(())
    }

    pub(super) fn set_revoked(&self, revoked: Option<RevokedServers>) {
        *self.1.write() = revoked;
    }

    fn is_revoked(&self, certificate: &[u8]) -> bool {
        let revoked = self.1.read();
        let Some(RevokedServers { ids, read_id }) = revoked.as_ref() else { return false };
        !ids.is_empty() && read_id(certificate).is_some_and(|id| ids.contains(&id))
    }

    /// Replaces the certificate.
    pub(super) fn replace(&self, identity: &ClientIdentity) -> Result<()> {
        *self.0.write() = Some(parse_identity(identity)?);
        Ok(())
    }
}

fn parse_identity(identity: &ClientIdentity) -> Result<IssuedKey> {
    let unusable = "cannot use the client certificate for registries";
    let chain =
        CertificateDer::pem_slice_iter(&identity.chain).collect::<Result<_, _>>().context(unusable)?;
    let key = PrivateKeyDer::from_pem_slice(&identity.key).context(unusable)?;
    let certificate = CertifiedKey::from_der(chain, key, &crypto_provider());
    let mut authority = RootCertStore::empty();
    add_certificates(&mut authority, &identity.authority)?;
    Ok(IssuedKey {
        key: Arc::new(certificate.context(unusable)?),
        issuers: authority.subjects(),
        authorities: authority,
    })
}

/// Adds the CA certificates in a PEM document.
fn add_certificates(roots: &mut RootCertStore, pem: &[u8]) -> Result<()> {
    for certificate in CertificateDer::pem_slice_iter(pem) {
        let certificate = certificate.context("a CA certificate is not valid PEM")?;
        roots.add(certificate).context("cannot use a CA certificate")?;
    }
    Ok(())
}

/// Returns a TLS configuration that trusts the system's authorities, `extra_roots`, and the authorities of
/// `certificate`.
pub(super) fn build_client_config(
    extra_roots: &[Vec<u8>],
    certificate: Arc<ClientCertificate>,
    sends_certificate: bool,
) -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    extra_roots.iter().try_for_each(|pem| add_certificates(&mut roots, pem))?;
    let roots = MachineRoots::deferred(roots);
    let builder = configure_client_trusting(ServerVerifier { roots, certificate: certificate.clone() })?;
    // The default is empty, so the resolver then has no certificate to send.
    let sent = if sends_certificate { certificate } else { Arc::default() };
    let mut config = builder.with_client_cert_resolver(Arc::new(CertificateResolver(sent)));
    // A resumed session is not verified, so a revoked server could go on with it.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Verifies a registry's certificate. It first tries the cluster's CAs, which come with the current client
/// certificate and change in a CA rotation. Then it tries `roots`: the system's CAs and the extra
/// ones.
#[derive(Debug)]
struct ServerVerifier {
    roots: MachineRoots,
    certificate: Arc<ClientCertificate>,
}

impl ServerTrust for ServerVerifier {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let verify = |certificate: &ParsedCertificate<'_>, roots| {
            verify_chain(certificate, roots, intermediates, now)?;
            verify_server_name(certificate, name)
        };
        // The second certificate can count in place of the first one, see below.
        let is_revoked = self.certificate.is_revoked(leaf)
            || intermediates.first().is_some_and(|second| self.certificate.is_revoked(second));
        let verify_with_roots = || self.roots.verify(leaf, intermediates, name, now);
        let leaf = ParsedCertificate::try_from(leaf)?;
        let client_identity = self.certificate.0.read();
        let Some(client_identity) = client_identity.as_ref() else { return verify_with_roots() };
        let mut cluster_result = verify(&leaf, &client_identity.authorities);
        // During a CA rotation, the server sends a second certificate for the same key, issued by the new CA.
        // It counts in place of the first one.
        if cluster_result.is_err()
            && let Some(second) = intermediates.first().and_then(|der| ParsedCertificate::try_from(der).ok())
            && second.subject_public_key_info() == leaf.subject_public_key_info()
        {
            cluster_result = verify(&second, &client_identity.authorities);
        }
        match cluster_result {
            Ok(()) if is_revoked => Err(Error::InvalidCertificate(CertificateError::Revoked)),
            Ok(()) => Ok(()),
            // The cluster has not issued this certificate, so the other roots decide, and their error is
            // reported.
            Err(Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => verify_with_roots(),
            // Another error, such as an expiry, can concern a certificate in the chain that the other roots
            // do not need. So they are tried too. If they also fail, the first error is reported, which is
            // more specific.
            Err(cluster_error) => verify_with_roots().or(Err(cluster_error)),
        }
    }
}

/// Chooses the client certificate for a connection. It is sent only to a server that asks for certificates of
/// its CA. The registry of another cluster would reject it, although it accepts clients without a
/// certificate.
#[derive(Debug)]
struct CertificateResolver(Arc<ClientCertificate>);

impl ResolvesClientCert for CertificateResolver {
    fn resolve(&self, root_hints: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let certificate = self.0.0.read();
        let is_requested = |issuer: &DistinguishedName| root_hints.contains(&issuer.as_ref());
        certificate
            .as_ref()
            .filter(|issued| issued.issuers.iter().any(is_requested))
            .map(|issued| issued.key.clone())
    }

    fn has_certs(&self) -> bool {
        self.0.0.read().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};

    #[test]
    fn the_client_certificate_is_only_sent_to_its_cluster() {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "cluster");
        let certificate = params.self_signed(&key).unwrap();
        let pem = certificate.pem().into_bytes();
        let identity = ClientIdentity {
            authority: pem.clone(),
            chain: pem.clone(),
            key: key.serialize_pem().into_bytes(),
        };
        let sent = Arc::new(ClientCertificate::default());
        let config = build_client_config(std::slice::from_ref(&pem), sent.clone(), true).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certificate.der().clone()).unwrap();
        let issuers = roots.subjects();
        let is_sent = |hints: &[&[u8]]| config.client_auth_cert_resolver.resolve(hints, &[]).is_some();
        assert!(!is_sent(&[issuers[0].as_ref()]), "there is no certificate yet");
        sent.initialize(&identity).unwrap();
        assert!(is_sent(&[b"other", issuers[0].as_ref()]));
        assert!(!is_sent(&[b"other"]));
        assert!(!is_sent(&[]));
        let bad = ClientIdentity { key: b"rubbish".to_vec(), ..identity };
        let text = format!("{:#}", sent.replace(&bad).unwrap_err());
        assert!(text.contains("client certificate") && !text.contains("rubbish"), "{text}");
    }
}
