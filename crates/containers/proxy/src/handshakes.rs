//! Performs the TLS handshake with the options of the host that the client names (SNI), and restricts the
//! connection's requests to hosts with the same options.

use std::{collections::BTreeMap, io, sync::Arc};

use http::StatusCode;
use rustls::{
    RootCertStore, ServerConfig,
    server::{Acceptor, WebPkiClientVerifier},
    version::{TLS12, TLS13},
};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};
use wharf_routes::{
    control::Entrance,
    tls::{self, TlsOptions, TlsVersion},
};

use crate::{
    certificates::{ACME_PROTOCOL, Certificates, complete_config},
    connection::Client,
    request::{Origin, Refusal},
    socket::BatchedSocket,
    state::Proxy,
};

/// TLS options of all hosts.
#[derive(Default)]
pub(crate) struct Handshakes {
    /// Sets of options by name, and the name of the set that each host uses, as the agent has sent them.
    declared: tls::Handshakes,
    profiles: BTreeMap<String, Arc<Profile>>,
}

/// One set of `tls.options`, prepared for connections. Each profile has its own keys for session tickets, so
/// a client cannot resume a session with laxer options at a host with stricter options.
pub(crate) struct Profile {
    options: TlsOptions,
    /// `None` if the options are unusable, so that their hosts accept no connections.
    config: Option<Arc<ServerConfig>>,
}

impl Handshakes {
    /// Creates a profile for each set of options. An unchanged set keeps its profile from `previous`, so that
    /// its sessions can still be resumed.
    pub(crate) fn compile(
        declared: tls::Handshakes,
        previous: &Handshakes,
        certificates: &Arc<Certificates>,
        problems: &mut Vec<String>,
    ) -> Self {
        let mut profiles = BTreeMap::new();
        for (name, options) in &declared.options {
            let known = previous
                .profiles
                .get(name)
                .filter(|known| known.options == *options && known.config.is_some());
            let profile = known.cloned().unwrap_or_else(|| {
                let config = match create_config(options, certificates.clone()) {
                    Ok(config) => Some(config),
                    Err(error) => {
                        problems.push(format!("tls.options {name} are unusable: {error}"));
                        None
                    }
                };
                Arc::new(Profile { options: options.clone(), config })
            });
            profiles.insert(name.clone(), profile);
        }
        Handshakes { declared, profiles }
    }

    /// Returns the profile of a host, or `None` if the host has the default options.
    fn find(&self, host: &str) -> Option<&Arc<Profile>> {
        self.profiles
            .get(self.declared.find_name(host))
            .filter(|profile| profile.options != TlsOptions::default())
    }

    /// Checks that a request's connection was made with the TLS options of the request's host. Otherwise, a
    /// client could avoid strict options, such as a required client certificate, by naming another host in
    /// the handshake.
    pub(crate) fn check(&self, client: &Client, origin: &Origin) -> Result<(), Refusal> {
        if self.profiles.is_empty() || (!origin.is_https && client.slot.entrance == Entrance::Http) {
            return Ok(());
        }
        let Some(wanted) = self.find(&origin.host()).map(|profile| &profile.options) else { return Ok(()) };
        match client.slot.entrance {
            Entrance::Https if client.profile.as_ref().is_some_and(|used| used.options == *wanted) => Ok(()),
            Entrance::Https => Err(Refusal::new(
                StatusCode::MISDIRECTED_REQUEST,
                "the connection was made with other tls.options than this host has",
            )),
            // The client uses HTTPS, but the request arrives at the HTTP port, so a load balancer has ended
            // TLS. The proxy then cannot verify a client certificate.
            Entrance::Http if wanted.client_auth.as_ref().is_some_and(|auth| auth.is_required) => {
                Err(Refusal::new(
                    StatusCode::FORBIDDEN,
                    "the host needs a certificate of the client, but a load balancer has ended TLS",
                ))
            }
            Entrance::Http => Ok(()),
        }
    }
}

fn create_config(options: &TlsOptions, certificates: Arc<Certificates>) -> anyhow::Result<Arc<ServerConfig>> {
    let provider = wharf_tls::crypto_provider();
    let versions: &[_] = match options.only_version {
        None => &[&TLS12, &TLS13],
        Some(TlsVersion::Tls12) => &[&TLS12],
        Some(TlsVersion::Tls13) => &[&TLS13],
    };
    let builder = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions)?;
    let builder = match &options.client_auth {
        None => builder.with_no_client_auth(),
        Some(auth) => {
            let mut roots = RootCertStore::empty();
            for certificate in CertificateDer::pem_slice_iter(auth.authorities.as_bytes()) {
                roots.add(certificate?)?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
            let verifier = if auth.is_required { verifier } else { verifier.allow_unauthenticated() };
            builder.with_client_cert_verifier(verifier.build()?)
        }
    };
    Ok(complete_config(builder.with_cert_resolver(certificates))?)
}

/// Performs the TLS handshake. Returns the stream and the profile that was used, which is `None` for the
/// default options.
pub(crate) async fn accept(
    proxy: &Proxy,
    socket: BatchedSocket,
) -> io::Result<(TlsStream<BatchedSocket>, Option<Arc<Profile>>)> {
    let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
    let profile = {
        let hello = start.client_hello();
        // A CA that checks an ACME challenge has no client certificate, so it gets the default options.
        let is_challenge =
            hello.alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == ACME_PROTOCOL));
        let host = hello.server_name().unwrap_or_default().trim_end_matches('.');
        if is_challenge { None } else { proxy.routes.read().handshakes.find(host).cloned() }
    };
    let config = match &profile {
        Some(profile) => profile.config.clone().ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "the options of TLS for its host are unusable; see: wharf get routes",
            )
        })?,
        None => proxy.acceptor.config().clone(),
    };
    Ok((start.into_stream(config).await?, profile))
}
