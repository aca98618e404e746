//! Reads the header of the PROXY protocol, versions 1 and 2, with which a load balancer names its client.

use std::{io, net::IpAddr};

use tokio::{io::AsyncReadExt, net::TcpStream};

const BINARY_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// Values of the byte with version and command in version 2. `LOCAL` is a connection of the balancer itself.
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
/// Values of the byte with the address family and the transport protocol in version 2.
const TCP_OVER_IPV4: u8 = 0x11;
const TCP_OVER_IPV6: u8 = 0x21;
/// Length of the shortest header, `PROXY UNKNOWN\r\n`, and of the longest one of version 1.
const MIN_LENGTH: usize = 15;
const MAX_TEXT_LENGTH: usize = 107;

/// Valid header of the PROXY protocol.
pub struct ProxyHeader {
    /// `None` for a health check of the balancer, or a client without an IP address.
    pub client: Option<IpAddr>,
}

/// Result of parsing bytes that can be the start of a valid header.
pub enum HeaderProgress {
    /// The bytes are a whole header.
    Complete(ProxyHeader),
    /// At least this number of bytes is missing.
    Incomplete(usize),
}

/// Reads the header, and no byte after it. Returns `None` if it is invalid.
pub(super) async fn read_header(socket: &mut TcpStream) -> io::Result<Option<ProxyHeader>> {
    let mut header = Vec::new();
    loop {
        match parse_proxy_header(&header) {
            None => return Ok(None),
            Some(HeaderProgress::Complete(parsed)) => return Ok(Some(parsed)),
            Some(HeaderProgress::Incomplete(missing)) => {
                let start = header.len();
                header.resize(start + missing, 0);
                socket.read_exact(&mut header[start..]).await?;
            }
        }
    }
}

/// Parses a header of the PROXY protocol, or its start. Returns `None` if the bytes are invalid.
#[must_use]
pub fn parse_proxy_header(bytes: &[u8]) -> Option<HeaderProgress> {
    let complete = |client| HeaderProgress::Complete(ProxyHeader { client });
    if bytes.len() < MIN_LENGTH {
        return Some(HeaderProgress::Incomplete(MIN_LENGTH - bytes.len()));
    }
    // In version 2, the signature is followed by the command, the family, a 16-bit length, and the addresses.
    // The source address comes first.
    if let Some(binary) = bytes.strip_prefix(BINARY_SIGNATURE) {
        let Some((&[command, family, high, low], addresses)) = binary.split_first_chunk() else {
            return Some(HeaderProgress::Incomplete(1));
        };
        let missing = usize::from(u16::from_be_bytes([high, low])).saturating_sub(addresses.len());
        return match (command, family) {
            (LOCAL | PROXY, _) if missing > 0 => Some(HeaderProgress::Incomplete(missing)),
            (PROXY, TCP_OVER_IPV4) => {
                addresses.first_chunk::<4>().map(|source| complete(Some(IpAddr::from(*source))))
            }
            (PROXY, TCP_OVER_IPV6) => {
                addresses.first_chunk::<16>().map(|source| complete(Some(IpAddr::from(*source))))
            }
            // A health check of the balancer, or a client without an IP address.
            (LOCAL | PROXY, _) => Some(complete(/* client */ None)),
            _ => None,
        };
    }
    // Version 1 is a line such as `PROXY TCP4 192.0.2.1 192.0.2.2 56324 443`.
    let text = std::str::from_utf8(bytes.strip_prefix(b"PROXY ")?).ok()?;
    let Some(line) = text.strip_suffix("\r\n") else {
        return (bytes.len() < MAX_TEXT_LENGTH).then_some(HeaderProgress::Incomplete(1));
    };
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["UNKNOWN", ..] => Some(complete(/* client */ None)),
        ["TCP4" | "TCP6", source, _, _, _] => source.parse().ok().map(|source| complete(Some(source))),
        _ => None,
    }
}
