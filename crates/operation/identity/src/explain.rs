//! Converts TLS errors to messages that tell users what is wrong and what to do, such as "join again with a
//! token".

use std::error::Error as StdError;
use std::io;

use rustls::{AlertDescription, CertificateError, Error};
use wharf_units::format_utc;

use crate::client_stream::find_certificate_rejection;
use crate::dial::DialError;
use crate::pin::find_pin_error;

/// Returns the first cause of type `E` in an error and its sources.
pub(crate) fn find_cause<'a, E: StdError + 'static>(error: &'a (dyn StdError + 'static)) -> Option<&'a E> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref::<E>() {
            return Some(found);
        }
        // `io::Error::source` skips the error that the I/O error wraps, so that one is taken with `get_ref`.
        next = match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

/// Returns the reason for the user if no connection could be established, or if the server has rejected this
/// machine's certificate. Returns `None` for all other errors.
///
/// With TLS 1.3, a server rejects a client certificate after the client considers the connection established.
/// The rejection is then found in the error of a later call.
pub fn explain(error: &(dyn StdError + 'static)) -> Option<String> {
    find_cause::<DialError>(error).map(ToString::to_string).or_else(|| find_certificate_rejection(error))
}

/// Describes a TLS error from the client's or server's own point of view; "it" is the other side.
pub(crate) fn describe_tls_error(error: &Error) -> String {
    // A client with a token trusts only the CA whose hash is in the token (the "pin"). The errors of that
    // check have their own messages.
    if let Some(pin) = find_pin_error(error) {
        return pin.to_string();
    }
    match error {
        Error::InvalidCertificate(certificate) => describe_certificate_error(certificate),
        Error::AlertReceived(alert) => match alert {
            // Servers also send this for certificates that are not valid yet.
            AlertDescription::CertificateExpired => {
                "its clock is outside the validity period of this machine's certificate: compare the clocks of both machines; \
                 if they are right, the certificate has expired: join again with a token"
                    .to_owned()
            }
            // Servers send `DecryptError` if the signature does not match an authority with the same name.
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                "it does not know the authority of this machine's certificate: this machine has missed a rotation of the authority, or it belongs to another cluster".to_owned()
            }
            AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::AccessDenied => "it rejects this machine's certificate".to_owned(),
            AlertDescription::NoApplicationProtocol => "it serves another protocol at this port".to_owned(),
            other => format!("it ended the handshake ({other:?})"),
        },
        Error::NoApplicationProtocol => "it supports neither gRPC nor a known version of HTTP".to_owned(),
        Error::InvalidMessage(_) => "it does not use TLS".to_owned(),
        other => other.to_string(),
    }
}

/// Describes why the certificate of the other side is not accepted.
fn describe_certificate_error(error: &CertificateError) -> String {
    let format = |time: &rustls_pki_types::UnixTime| {
        format_utc(std::time::UNIX_EPOCH + std::time::Duration::from_secs(time.as_secs()))
    };
    match error {
        CertificateError::Expired => "its certificate has expired, by this machine's clock".to_owned(),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!(
                "its certificate expired at {}, by this machine's clock: compare the clocks",
                format(not_after)
            )
        }
        CertificateError::NotValidYet => "its certificate is not valid yet: compare the clocks".to_owned(),
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("its certificate is not valid before {}: compare the clocks", format(not_before))
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate was signed by an unknown authority: this machine has missed a rotation of the authority, or it belongs to another cluster".to_owned()
        }
        // Each role has a fixed DNS name, see `Role::server_name`.
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } | CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "its certificate is for another role".to_owned()
        }
        other => format!("its certificate is not valid ({other})"),
    }
}
