//! Reads and checks certificates for host names.

use std::{net::IpAddr, time::Duration};

use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use ring::digest::{SHA256, digest};
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use tonic::Status;
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

use crate::core::{Core, vault::ProxySecret};
use wharf_model::{IssuedCertificate, Issuer, SiteCertificate, ids::Timestamp};

/// Largest size of a chain or key as PEM, in bytes.
const MAX_PEM_BYTES: usize = 64 << 10;
/// Part of its validity after which a certificate is renewed: two thirds.
const RENEWAL_THOUSANDTHS: u64 = 667;

/// Shortest time until a renewal. An authority with a wrong clock must not cause a stream of requests.
pub(super) const MIN_RENEWAL_DELAY: Duration = Duration::from_secs(10);

/// Certificate and key that belong together.
pub(super) struct CheckedPair {
    pub(super) names: Vec<String>,
    pub(super) validity: Validity,
    chain: String,
    key: String,
    fingerprint: String,
}

/// Time in which a certificate is valid.
#[derive(Clone, Copy)]
pub(super) struct Validity {
    pub(super) start: Timestamp,
    pub(super) end: Timestamp,
}

impl Validity {
    /// Returns the time at which this many thousandths of the validity have passed.
    pub(super) fn find_time_after(self, thousandths: u64) -> Timestamp {
        Timestamp(self.start.0 + self.end.0.saturating_sub(self.start.0) / 1000 * thousandths)
    }
}

/// First certificate of a chain.
pub(super) struct Leaf {
    pub(super) der: CertificateDer<'static>,
    pub(super) validity: Validity,
    /// Host names and IP addresses for which it is valid.
    names: Vec<String>,
}

/// Parses the first certificate of a chain in PEM form.
pub(super) fn read_leaf(chain: &str) -> Result<Leaf> {
    let der = CertificateDer::from_pem_slice(chain.as_bytes())
        .ok()
        .context("there is no certificate in PEM form (BEGIN CERTIFICATE)")?;
    let (_, leaf) =
        parse_x509_certificate(&der).map_err(|error| anyhow!("the certificate is damaged: {error}"))?;
    let to_time = |seconds: i64| Timestamp(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000));
    let validity = Validity {
        start: to_time(leaf.validity().not_before.timestamp()),
        end: to_time(leaf.validity().not_after.timestamp()),
    };
    let alternatives = leaf.subject_alternative_name().ok().flatten();
    let names = alternatives
        .iter()
        .flat_map(|extension| &extension.value.general_names)
        .filter_map(format_name)
        .collect();
    Ok(Leaf { der: der.clone(), validity, names })
}

/// Returns a subject alternative name as text, if it is a host name or an IP address.
fn format_name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::IPAddress(bytes) => {
            let address = match <[u8; 4]>::try_from(*bytes) {
                Ok(v4) => IpAddr::from(v4),
                Err(_) => IpAddr::from(<[u8; 16]>::try_from(*bytes).ok()?),
            };
            Some(address.to_string())
        }
        _ => None,
    }
}

/// Checks that proxies can use a certificate with a key.
pub(super) fn check_pair(chain: &str, key: &str) -> Result<CheckedPair> {
    if chain.len().max(key.len()) > MAX_PEM_BYTES {
        bail!("the certificate or the key has more than {MAX_PEM_BYTES} bytes");
    }
    let Leaf { der: leaf, validity, names } = read_leaf(chain)?;
    ensure!(
        !names.is_empty(),
        "the first certificate has no host names (subjectAltName); that of the server must come before its issuers"
    );
    let parsed_key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| {
        if key.contains("ENCRYPTED") {
            anyhow!("the key has a passphrase; to remove it: openssl pkey -in FILE -out NEW")
        } else {
            anyhow!("there is no private key in PEM form (BEGIN PRIVATE KEY)")
        }
    })?;
    let certificates = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.map_err(|error| anyhow!("the chain is damaged: {error}"))?;
    // Encode the chain again from its certificates: it is stored unencrypted, and the user's file may contain
    // the key too.
    let chain = certificates.iter().map(encode_certificate).collect();
    CertifiedKey::from_der(certificates, parsed_key, &wharf_tls::crypto_provider()).map_err(|error| {
        match error {
            rustls::Error::InconsistentKeys(_) => {
                anyhow!("the key does not belong to the first certificate")
            }
            other => anyhow!(
                "the key must be of ECDSA (P-256 or P-384), Ed25519, or RSA with 2048 to 4096 bits ({other})"
            ),
        }
    })?;
    Ok(CheckedPair {
        names,
        validity,
        chain,
        key: key.to_owned(),
        fingerprint: hex::encode(&digest(&SHA256, &leaf).as_ref()[..16]),
    })
}

fn encode_certificate(certificate: &CertificateDer<'_>) -> String {
    // 48 bytes make a line of 64 characters.
    let lines: Vec<String> = certificate.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk)).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

impl CheckedPair {
    /// Returns the record for the state, with the key encrypted. It is due for renewal when a third of its
    /// validity is left. `directory` is the URL of the ACME CA, and empty for other issuers.
    pub(super) fn into_record(
        self,
        core: &Core,
        issuer: Issuer,
        name: &str,
        directory: &str,
    ) -> Result<SiteCertificate, Status> {
        let CheckedPair { names, validity, chain, key, fingerprint } = self;
        let key = core.vault.encrypt_for_proxy(
            &core.published.state(),
            ProxySecret::SiteKey(&fingerprint),
            key.as_bytes(),
        )?;
        Ok(SiteCertificate {
            issuer,
            name: name.into(),
            issued: Some(IssuedCertificate {
                names,
                chain,
                key,
                fingerprint,
                expires: validity.end,
                directory: directory.to_owned(),
            }),
            due: validity
                .find_time_after(RENEWAL_THOUSANDTHS)
                .max(core.proposer.real_time().plus(MIN_RENEWAL_DELAY)),
            failures: 0,
            postponements: 0,
            problem: String::new(),
        })
    }
}
