//! Certificate authority (CA) of a cluster. It signs the certificates of all members: controllers, agents,
//! registries and admins. The controllers hold its private key as part of their replicated state.
//!
//! While the CA is being rotated, it has a successor. Each certificate is then issued twice, signed by the
//! old and by the new CA, so that peers accept it whichever CA they trust (see `trust.rs`).
//!
//! Certificates are backdated by a "clock allowance", so that they are valid at once on machines whose clocks
//! are behind.

use std::fmt;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData,
    SanType, SerialNumber,
};
use ring::digest::{SHA256, digest};
use rustls_pki_types::CertificateDer;
use time::OffsetDateTime;

use crate::certificate::{CertificateError, Leaf, parse_certificate, parse_first_pem, read_cluster_id};
use crate::keys::{KeyError, generate_key, generate_random_bytes};
use crate::names::{SubjectName, SubjectNameError};
use crate::role::{Identity, IdentityError, Role, check_id};
use crate::token::CaHash;

/// Shortest allowance for differing clocks. Certificates are valid from at least this long before they are
/// issued.
const MIN_CLOCK_ALLOWANCE: Duration = Duration::from_secs(5 * 60);
/// Longest allowance for differing clocks, used for certificates with a long lifetime. Such certificates are
/// valid on every machine even if the signing machine's clock is ahead.
const MAX_CLOCK_ALLOWANCE: Duration = Duration::from_secs(24 * 3600);
/// Lifetime of the authority's own certificate.
pub const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// Default lifetime of members' certificates.
pub const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);

/// Largest size of a certificate signing request that is parsed, in bytes. Valid requests are much smaller.
const MAX_REQUEST_SIZE: usize = 16 * 1024;

/// Certificate authority with its private key.
pub struct Authority {
    cluster: String,
    certificate_der: CertificateDer<'static>,
    certificate_pem: String,
    issuer: Issuer<'static, KeyPair>,
    /// Authority that replaces this one when a rotation ends.
    successor: Option<Box<Authority>>,
}

impl Authority {
    /// Creates the authority of a new cluster.
    pub fn create(cluster: &str, now: SystemTime) -> Result<Self, AuthorityError> {
        let cluster = check_id("cluster", cluster)?;
        let key = generate_key()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, cluster.as_str());
        params.distinguished_name.push(DnType::CommonName, "Wharf cluster authority");
        // The authority may sign certificates of members, but not of further authorities.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.serial_number = Some(generate_serial_number()?);
        (params.not_before, params.not_after) = choose_validity_period(now, CA_LIFETIME)?;
        let certificate = params.self_signed(&key).map_err(AuthorityError::Sign)?;
        Ok(Self {
            cluster,
            certificate_der: certificate.der().clone(),
            certificate_pem: certificate.pem(),
            issuer: Issuer::new(params, key),
            successor: None,
        })
    }

    /// Loads an authority from its certificate and key.
    pub fn from_pem(certificate_pem: &str, key_pem: &str) -> Result<Self, AuthorityError> {
        let key = KeyPair::from_pem_and_sign_algo(key_pem, &PKCS_ECDSA_P256_SHA256)
            .map_err(|_| AuthorityError::Key)?;
        let der = parse_first_pem(certificate_pem)?;
        let x509 = parse_certificate(&der)?;
        if !x509.is_ca() {
            return Err(AuthorityError::NotAnAuthority);
        }
        if *x509.public_key().subject_public_key.data != *key.public_key_raw() {
            return Err(AuthorityError::KeyMismatch);
        }
        let cluster = check_id("cluster", read_cluster_id(&x509)?)?;
        Ok(Self {
            cluster,
            certificate_pem: certificate_pem.to_owned(),
            issuer: Issuer::from_ca_cert_der(&der, key).map_err(AuthorityError::Sign)?,
            certificate_der: der.clone(),
            successor: None,
        })
    }

    /// Starts a rotation: returns this CA with the `successor` that will replace it.
    #[must_use]
    pub fn with_successor(mut self, successor: Self) -> Self {
        self.certificate_pem = format!("{}\n{}", self.certificate_pem.trim_end(), successor.certificate_pem);
        self.successor = Some(Box::new(successor));
        self
    }

    /// Signs a certificate for the key in a signing request.
    ///
    /// Only two parts of the request are used: the key, and the signature, which proves that the requester
    /// has the private key. The caller decides on the content of the certificate. The fixed name of a
    /// server's role ([`Role::server_name`]) is added to `names`. Other roles get no names. The certificate
    /// is valid from shortly before `now` (see [`choose_clock_allowance`]) until `lifetime` after `now`.
    pub fn issue(
        &self,
        csr_pem: &str,
        identity: &Identity,
        names: &[SubjectName],
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<String, AuthorityError> {
        if identity.cluster != self.cluster {
            return Err(AuthorityError::OtherCluster { cluster: identity.cluster.clone() });
        }
        // The fields are public, so the identity may not have been created by its validating constructor.
        let identity = Identity::new(&identity.cluster, identity.role, &identity.id)?;
        let request = read_request(csr_pem)?;

        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, identity.cluster.as_str());
        params.distinguished_name.push(DnType::OrganizationalUnitName, identity.role.as_str());
        params.distinguished_name.push(DnType::CommonName, identity.id.as_str());
        params.subject_alt_names = create_alternative_names(identity.role, names)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if identity.role.server_name().is_some() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(generate_serial_number()?);
        (params.not_before, params.not_after) = choose_validity_period(now, lifetime)?;
        // During a rotation, the result has two certificates: one from this CA, and then one from its
        // successor.
        let mut certificates = String::new();
        for signer in self.signers() {
            let certificate =
                params.signed_by(&request.public_key, &signer.issuer).map_err(AuthorityError::Sign)?;
            certificates.push_str(&certificate.pem());
        }
        Ok(certificates)
    }

    /// Returns this CA, followed by its successor if there is one.
    fn signers(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.successor.as_deref())
    }

    /// Signs a certificate with the identity and names of an earlier certificate.
    pub fn reissue(
        &self,
        csr_pem: &str,
        earlier: &Leaf,
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<String, AuthorityError> {
        self.issue(csr_pem, &earlier.identity, &earlier.names, now, lifetime)
    }

    /// Returns the id of the authority's cluster.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the authority's certificate, followed by the certificate of its successor.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns the authority's private key. It is part of the controllers' state and must not be logged or
    /// sent.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Returns the hash that join tokens contain. During a rotation, it is the hash of the successor, so that
    /// new tokens stay valid afterwards.
    pub fn hash(&self) -> CaHash {
        CaHash::of_der(&self.successor.as_deref().unwrap_or(self).certificate_der)
    }

    /// Returns the hashes of this authority and its successor.
    pub fn hashes(&self) -> Vec<CaHash> {
        self.signers().map(|signer| CaHash::of_der(&signer.certificate_der)).collect()
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority")
            .field("cluster", &self.cluster)
            .field("hash", &self.hash())
            .finish_non_exhaustive()
    }
}

/// Returns a hash that identifies the key of a signing request. The request's signature is checked, so its
/// sender possesses the key.
///
/// # Errors
/// If the request cannot be parsed or its signature is invalid.
pub fn hash_request_key(csr_pem: &str) -> Result<[u8; 32], AuthorityError> {
    let request = read_request(csr_pem)?;
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, request.public_key.der_bytes()).as_ref());
    Ok(hash)
}

fn read_request(csr_pem: &str) -> Result<CertificateSigningRequestParams, AuthorityError> {
    if csr_pem.len() > MAX_REQUEST_SIZE {
        return Err(AuthorityError::Request { reason: format!("larger than {MAX_REQUEST_SIZE} bytes") });
    }
    let request = CertificateSigningRequestParams::from_pem(csr_pem)
        .map_err(|error| AuthorityError::Request { reason: error.to_string() })?;
    // Uncompressed P-256 points have 65 bytes and begin with 4. rcgen checks only the signature algorithm,
    // not the curve of the key.
    let point = request.public_key.der_bytes();
    if *request.public_key.algorithm() != PKCS_ECDSA_P256_SHA256 || point.len() != 65 || point[0] != 4 {
        return Err(AuthorityError::Request { reason: "its key is not an ECDSA P-256 key".to_owned() });
    }
    Ok(request)
}

/// Returns the requested names after the fixed name of the role.
fn create_alternative_names(role: Role, names: &[SubjectName]) -> Result<Vec<SanType>, AuthorityError> {
    // The variants of `SubjectName` are public, so the names are validated again. A member with a reserved
    // name could pose as a server of another role.
    for name in names {
        if let SubjectName::Dns(name) = name {
            name.parse::<SubjectName>()?;
        }
    }
    // Roles without servers get no names, even if some are requested. That happens when an agent renews a
    // certificate that was issued below feature level 5 and has names.
    // Users request no names, but controllers mark the certificates of tokens with one.
    if role.server_name().is_none() && role != Role::User {
        return Ok(Vec::new());
    }
    let role_name = role.server_name().map(|name| SubjectName::Dns(name.to_owned()));
    role_name
        .iter()
        .chain(names)
        .map(|name| match name {
            SubjectName::Ip(ip) => Ok(SanType::IpAddress(*ip)),
            SubjectName::Dns(name) => name.as_str().try_into().map(SanType::DnsName),
        })
        .collect::<Result<_, _>>()
        .map_err(AuthorityError::Sign)
}

fn generate_serial_number() -> Result<SerialNumber, KeyError> {
    let mut bytes: [u8; 16] = generate_random_bytes()?;
    // Clearing the highest bit makes the number positive, and setting the next one avoids a leading zero
    // byte.
    bytes[0] = (bytes[0] & 0x7f) | 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}

/// Returns the start and the end of the validity period of a certificate that is issued now.
fn choose_validity_period(
    now: SystemTime,
    lifetime: Duration,
) -> Result<(OffsetDateTime, OffsetDateTime), AuthorityError> {
    let now = now.duration_since(SystemTime::UNIX_EPOCH).map_err(|_| AuthorityError::Clock)?;
    let to_date_time = |moment: Duration| {
        let seconds = i64::try_from(moment.as_secs()).map_err(|_| AuthorityError::Clock)?;
        OffsetDateTime::from_unix_timestamp(seconds).map_err(|_| AuthorityError::Clock)
    };
    let end = now.checked_add(lifetime).ok_or(AuthorityError::Clock)?;
    Ok((to_date_time(now.saturating_sub(choose_clock_allowance(lifetime)))?, to_date_time(end)?))
}

/// Returns how long before its issue a certificate becomes valid: one day, or the certificate's lifetime if
/// that is shorter, but at least five minutes.
fn choose_clock_allowance(lifetime: Duration) -> Duration {
    lifetime.clamp(MIN_CLOCK_ALLOWANCE, MAX_CLOCK_ALLOWANCE)
}

/// Returns the time between issue and expiry of a certificate with the given validity period. The period is
/// the lifetime plus the allowance, so this reverses [`choose_clock_allowance`]:
///
/// * A period of at least 2 days has the longest allowance: 91 days give 90 days.
/// * A period of at most 10 minutes has the shortest allowance: 6 minutes give 1 minute.
/// * In between, the allowance equals the lifetime: 2 hours give 1 hour.
pub(crate) fn remove_clock_allowance(period: Duration) -> Duration {
    if period >= 2 * MAX_CLOCK_ALLOWANCE {
        period - MAX_CLOCK_ALLOWANCE
    } else if period <= 2 * MIN_CLOCK_ALLOWANCE {
        period.saturating_sub(MIN_CLOCK_ALLOWANCE)
    } else {
        period / 2
    }
}

/// Reason why an authority cannot be created, loaded or used.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// An id is not valid in a certificate.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A requested name is not allowed.
    #[error(transparent)]
    Name(#[from] SubjectNameError),
    /// The authority's certificate cannot be parsed.
    #[error("the authority's certificate cannot be used: {0}")]
    Certificate(#[from] CertificateError),
    /// The certificate may not sign others.
    #[error("the certificate does not belong to an authority")]
    NotAnAuthority,
    /// The authority's key cannot be parsed.
    #[error("the authority's key is not an ECDSA P-256 key in PEM form")]
    Key,
    /// The certificate and the key belong to different authorities.
    #[error("the authority's key does not belong to its certificate")]
    KeyMismatch,
    /// The identity belongs to another cluster.
    #[error("this is not the authority of cluster {cluster}")]
    OtherCluster {
        /// Id of the other cluster.
        cluster: String,
    },
    /// The signing request is invalid.
    #[error("the certificate request is rejected: {reason}")]
    Request {
        /// Reason why the request is invalid.
        reason: String,
    },
    /// No key or serial number could be generated.
    #[error(transparent)]
    Random(#[from] KeyError),
    /// The certificate could not be created.
    #[error("cannot sign a certificate: {0}")]
    Sign(rcgen::Error),
    /// A time cannot be represented in a certificate.
    #[error("the system clock or the requested lifetime is out of range")]
    Clock,
}
