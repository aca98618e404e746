//! Host names and IP addresses in the certificates of servers (X.509 "subject alternative names").

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// Domain of the names that tell the role of a member, such as `controller.wharf.internal`. Members cannot
/// request them.
const RESERVED_DOMAIN: &str = "wharf.internal";

/// Subject alternative name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum SubjectName {
    /// Host name.
    Dns(String),
    /// IP address.
    Ip(IpAddr),
}

impl SubjectName {
    /// Returns the host name or IP address in a string of the form `host`, `host:port`, `address` or
    /// `[address]:port`.
    pub fn from_address(address: &str) -> Result<Self, SubjectNameError> {
        if let Ok(socket) = address.parse::<std::net::SocketAddr>() {
            return Ok(Self::Ip(socket.ip()));
        }
        // If the part before the last colon has further colons, the text is an IPv6 address without a port.
        match address.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') && port.parse::<u16>().is_ok() => host.parse(),
            _ => address.parse(),
        }
    }
}

impl FromStr for SubjectName {
    type Err = SubjectNameError;

    fn from_str(text: &str) -> Result<Self, SubjectNameError> {
        if let Ok(ip) = text.trim_start_matches('[').trim_end_matches(']').parse() {
            return Ok(Self::Ip(ip));
        }
        let name = text.trim_end_matches('.').to_ascii_lowercase();
        let malformed = || SubjectNameError::Malformed { name: text.chars().take(64).collect() };
        if rustls_pki_types::DnsName::try_from(name.as_str()).is_err() {
            return Err(malformed());
        }
        // `wharf.internal` and `a.wharf.internal` are reserved, but `mywharf.internal` is not.
        let is_reserved =
            name.strip_suffix(RESERVED_DOMAIN).is_some_and(|head| head.is_empty() || head.ends_with('.'));
        if is_reserved { Err(SubjectNameError::Reserved { name }) } else { Ok(Self::Dns(name)) }
    }
}

impl fmt::Display for SubjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dns(name) => f.write_str(name),
            Self::Ip(ip) => ip.fmt(f),
        }
    }
}

/// Reason why a name cannot be used in a certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubjectNameError {
    /// The text is neither a host name nor an address.
    #[error("{name:?} is neither a host name nor an IP address")]
    Malformed {
        /// Given name, truncated to 64 characters.
        name: String,
    },
    /// The name is reserved for a role.
    #[error("{name:?} cannot be requested: names in {RESERVED_DOMAIN} are reserved for roles")]
    Reserved {
        /// Given name.
        name: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_addresses_are_distinguished() {
        let dns = |name: &str| Ok(SubjectName::Dns(name.to_owned()));
        let ip = |ip: &str| Ok(SubjectName::Ip(ip.parse().unwrap()));
        assert_eq!("Registry.Example.org.".parse(), dns("registry.example.org"));
        assert_eq!("10.0.0.1".parse(), ip("10.0.0.1"));
        assert_eq!("[fd00::1]".parse(), ip("fd00::1"));
        assert_eq!(SubjectName::from_address("10.0.0.1:5000"), ip("10.0.0.1"));
        assert_eq!(SubjectName::from_address("[fd00::1]:5000"), ip("fd00::1"));
        assert_eq!(SubjectName::from_address("fd00::1"), ip("fd00::1"));
        assert_eq!(SubjectName::from_address("reg:5000"), dns("reg"));
        assert_eq!(SubjectName::from_address("reg"), dns("reg"));
        for bad in ["", "a b", "a_b!", "*.example.org", "reg:port", &"x".repeat(300)] {
            assert!(matches!(bad.parse::<SubjectName>(), Err(SubjectNameError::Malformed { .. })), "{bad}");
        }
    }

    #[test]
    fn names_of_roles_cannot_be_requested() {
        for name in ["controller.wharf.internal", "Controller.Wharf.Internal.", "wharf.internal"] {
            assert!(matches!(name.parse::<SubjectName>(), Err(SubjectNameError::Reserved { .. })), "{name}");
        }
        assert!("notwharf.internal".parse::<SubjectName>().is_ok());
    }
}
