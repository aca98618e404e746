//! Parsing of X.509 certificates. The subject of a member's certificate contains the member's identity: the
//! organization is the cluster, the organizational unit is the role, and the common name is the id.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, GeneralName, X509Certificate};

use crate::names::{SubjectName, SubjectNameError};
use crate::role::{Identity, IdentityError};

/// Largest size of a certificate that is parsed, in bytes. Valid certificates are much smaller.
const MAX_CERTIFICATE_SIZE: usize = 16 * 1024;

/// Content of a member's certificate. Parsing does not verify the signature, which is done by TLS or
/// [`crate::Credentials::from_pem`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaf {
    /// Identity of the holder.
    pub identity: Identity,
    /// Names and addresses of a server, without the fixed name of its role, such as
    /// `controller.wharf.internal`.
    pub names: Vec<SubjectName>,
    /// Start of the validity period.
    pub not_before: SystemTime,
    /// End of the validity period.
    pub not_after: SystemTime,
}

impl Leaf {
    /// Parses a certificate in DER form.
    pub fn from_der(der: &[u8]) -> Result<Self, CertificateError> {
        let x509 = parse_certificate(der)?;
        let subject = x509.subject();
        let cluster = read_single_value("organization (O)", subject.iter_organization())?;
        let role = read_single_value("organizational unit (OU)", subject.iter_organizational_unit())?;
        let id = read_single_value("common name (CN)", subject.iter_common_name())?;
        Ok(Self {
            identity: Identity::new(cluster, role.parse()?, id)?,
            names: read_alternative_names(&x509)?,
            not_before: to_system_time(x509.validity().not_before.timestamp())?,
            not_after: to_system_time(x509.validity().not_after.timestamp())?,
        })
    }
}

/// Returns the id in a certificate in DER form, if it is a registry's. The signature is not verified.
#[must_use]
pub fn read_registry_id(der: &[u8]) -> Option<String> {
    let identity = Leaf::from_der(der).ok()?.identity;
    (identity.role == crate::Role::Registry).then_some(identity.id)
}

/// Parses one certificate. Fails if more data follows.
pub(crate) fn parse_certificate(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    if der.len() > MAX_CERTIFICATE_SIZE {
        return Err(CertificateError::TooLarge);
    }
    match X509Certificate::from_der(der) {
        Ok(([], x509)) => Ok(x509),
        Ok(_) => Err(CertificateError::Malformed { reason: "trailing bytes".to_owned() }),
        Err(error) => Err(CertificateError::Malformed { reason: error.to_string() }),
    }
}

/// Returns the names and addresses in a certificate, without the fixed name of the role.
fn read_alternative_names(x509: &X509Certificate<'_>) -> Result<Vec<SubjectName>, CertificateError> {
    let malformed = |reason: &dyn ToString| CertificateError::Malformed { reason: reason.to_string() };
    let Some(names) = x509.subject_alternative_name().map_err(|error| malformed(&error))? else {
        return Ok(Vec::new());
    };
    let mut found = Vec::new();
    for name in &names.value.general_names {
        match name {
            GeneralName::DNSName(name) => match name.parse() {
                Ok(name) => found.push(name),
                // The fixed name of the holder's role.
                Err(SubjectNameError::Reserved { .. }) => {}
                Err(error) => return Err(malformed(&error)),
            },
            GeneralName::IPAddress(octets) => {
                let ip = match (<[u8; 4]>::try_from(*octets), <[u8; 16]>::try_from(*octets)) {
                    (Ok(v4), _) => v4.into(),
                    (_, Ok(v6)) => v6.into(),
                    _ => return Err(malformed(&"an address of neither 4 nor 16 octets")),
                };
                found.push(SubjectName::Ip(ip));
            }
            _ => {}
        }
    }
    Ok(found)
}

/// Returns the first certificate in a PEM text.
pub(crate) fn parse_first_pem(pem: &str) -> Result<CertificateDer<'static>, CertificateError> {
    // PEM is longer than DER, and the text may contain further certificates.
    if pem.len() > 4 * MAX_CERTIFICATE_SIZE {
        return Err(CertificateError::TooLarge);
    }
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|error| CertificateError::Malformed { reason: error.to_string() })
}

/// Returns the certificates in a PEM text. Fails if there is none, so the list is never empty.
pub(crate) fn parse_all_pem(pem: &str) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    // This checks the size of the text, and that it has a certificate.
    parse_first_pem(pem)?;
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>();
    certificates.map_err(|error| CertificateError::Malformed { reason: error.to_string() })
}

/// Returns the cluster id in an authority's certificate.
pub(crate) fn read_cluster_id<'a>(x509: &'a X509Certificate<'_>) -> Result<&'a str, CertificateError> {
    read_single_value("organization (O)", x509.subject().iter_organization())
}

/// Returns the value of a field that must occur exactly once.
fn read_single_value<'a>(
    field: &'static str,
    mut values: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>,
) -> Result<&'a str, CertificateError> {
    match (values.next(), values.next()) {
        (Some(value), None) => value.as_str().map_err(|_| CertificateError::Subject { field }),
        _ => Err(CertificateError::Subject { field }),
    }
}

fn to_system_time(seconds: i64) -> Result<SystemTime, CertificateError> {
    let seconds = u64::try_from(seconds).map_err(|_| CertificateError::Validity)?;
    Ok(UNIX_EPOCH + Duration::from_secs(seconds))
}

/// Reason why a certificate does not belong to a Wharf cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum CertificateError {
    /// The certificate is larger than any valid one.
    #[error("the certificate is larger than {MAX_CERTIFICATE_SIZE} bytes")]
    TooLarge,
    /// The data is not a certificate.
    #[error("not a certificate: {reason}")]
    Malformed { reason: String },
    /// A field of the subject is missing or repeated.
    #[error("the certificate's subject needs exactly one {field}: it was not issued by a Wharf cluster")]
    Subject { field: &'static str },
    /// The fields of the subject are not a valid identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A date is before 1970.
    #[error("the certificate's dates are out of range")]
    Validity,
}
