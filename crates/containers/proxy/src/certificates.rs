//! Stores the TLS certificates, and chooses one for each connection by the host name that the client sends
//! (SNI). It also stores the answers to the ACME challenges HTTP-01 and TLS-ALPN-01, with which a CA
//! validates a host name.

use std::{collections::HashMap, fmt, sync::Arc, time::UNIX_EPOCH};

use parking_lot::RwLock;
use rustls::{
    ServerConfig,
    crypto::ring::{Ticketer, sign::any_supported_type},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use tokio_rustls::TlsAcceptor;
use wharf_routes::control::{Certificate, Challenge};

/// ALPN protocol with which a CA asks for the answer to a TLS-ALPN-01 challenge.
pub(crate) const ACME_PROTOCOL: &[u8] = b"acme-tls/1";

/// Returns the settings for TLS: versions 1.2 and 1.3, with the ciphers of Mozilla's "intermediate" profile.
pub(crate) fn create_acceptor(certificates: Arc<Certificates>) -> Result<TlsAcceptor, rustls::Error> {
    let builder = wharf_tls::configure_server()?;
    complete_config(builder.with_no_client_auth().with_cert_resolver(certificates)).map(TlsAcceptor::from)
}

/// Adds the settings that all hosts have.
pub(crate) fn complete_config(mut config: ServerConfig) -> Result<Arc<ServerConfig>, rustls::Error> {
    config.alpn_protocols =
        vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec(), ACME_PROTOCOL.to_vec()];
    config.ticketer = Ticketer::new()?;
    config.send_tls13_tickets = 1;
    Ok(Arc::new(config))
}

/// Certificates, and answers to ACME challenges.
#[derive(Default)]
pub(crate) struct Certificates(RwLock<Index>);

#[derive(Default)]
struct Index {
    /// Parsed certificates by id, so that an update does not parse them again.
    by_id: HashMap<String, Arc<CertifiedKey>>,
    /// Certificates by each of their names and wildcards. The fallback certificate is stored under the empty
    /// name.
    by_name: HashMap<String, Vec<Candidate>>,
    /// Certificate for clients that name no host, because they use an IP address.
    for_addresses: Option<Arc<CertifiedKey>>,
    /// Certificates for TLS-ALPN-01, by host name.
    tls_answers: HashMap<String, Arc<CertifiedKey>>,
    /// Response bodies for HTTP-01, by token.
    http_answers: HashMap<String, String>,
}

struct Candidate {
    rank: u32,
    expires: u64,
    key: Arc<CertifiedKey>,
}

impl Certificates {
    /// Replaces all certificates and challenges. Returns a message for each certificate that is unusable.
    pub(crate) fn replace(&self, certificates: Vec<Certificate>, challenges: Vec<Challenge>) -> Vec<String> {
        let mut index = Index::default();
        let mut problems = Vec::new();
        for certificate in certificates {
            let Some(key) = self.load(&certificate, &mut problems) else { continue };
            let Certificate { id, names, rank, expires, .. } = certificate;
            if names.iter().any(|name| name.parse::<std::net::IpAddr>().is_ok()) {
                index.for_addresses = Some(key.clone());
            }
            for name in if names.is_empty() { vec![String::new()] } else { names } {
                index.by_name.entry(name).or_default().push(Candidate { rank, expires, key: key.clone() });
            }
            index.by_id.insert(id, key);
        }
        for challenge in challenges {
            match challenge {
                Challenge::Http(token, text) => {
                    index.http_answers.insert(token, text);
                }
                Challenge::Tls(answer) => {
                    if let Some(key) = self.load(&answer, &mut problems)
                        && let Some(name) = answer.names.first()
                    {
                        index.tls_answers.insert(name.clone(), key);
                    }
                }
            }
        }
        *self.0.write() = index;
        problems
    }

    /// Returns the parsed form of a certificate, from the current index if possible. If the certificate is
    /// unusable, it adds a message to `problems`.
    fn load(&self, certificate: &Certificate, problems: &mut Vec<String>) -> Option<Arc<CertifiedKey>> {
        let known = self.0.read().by_id.get(&certificate.id).cloned();
        if known.is_some() {
            return known;
        }
        match parse(certificate) {
            Ok(key) => Some(key),
            Err(error) => {
                let names = certificate.names.join(", ");
                problems.push(format!("the certificate for {names} is unusable: {error}"));
                None
            }
        }
    }

    /// Returns the answer to HTTP-01 for a token.
    pub(crate) fn find_answer(&self, token: &str) -> Option<String> {
        self.0.read().http_answers.get(token).cloned()
    }
}

fn parse(certificate: &Certificate) -> anyhow::Result<Arc<CertifiedKey>> {
    let chain = CertificateDer::pem_slice_iter(certificate.chain.as_bytes()).collect::<Result<_, _>>()?;
    let key = any_supported_type(&PrivateKeyDer::from_pem_slice(certificate.key.as_bytes())?)?;
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let index = self.0.read();
        let name = hello.server_name().map(|name| name.trim_end_matches('.'));
        if hello.alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == ACME_PROTOCOL)) {
            return index.tls_answers.get(name?).cloned();
        }
        let now = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        // An unexpired certificate wins, then the highest rank, and then the latest expiry.
        let choose = |names: &[&str]| {
            let candidates = names.iter().filter_map(|name| index.by_name.get(*name)).flatten();
            candidates
                .max_by_key(|candidate| (candidate.expires > now, candidate.rank, candidate.expires))
                .map(|candidate| candidate.key.clone())
        };
        let matching = match name {
            Some(name) => {
                let parent_domain = name.split_once('.').map_or("", |(_, domain)| domain);
                choose(&[name, &format!("*.{parent_domain}")])
            }
            None => index.for_addresses.clone(),
        };
        let choose_fallback = || choose(&[""]);
        matching.or_else(choose_fallback)
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Certificates")
    }
}
