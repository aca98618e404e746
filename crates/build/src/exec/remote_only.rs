//! Prevents `ADD URL` from reaching the node's local services (SSRF). The node downloads in its own network
//! namespace. Without this check, a download would give users the same access as `RUN --network=host`, for
//! which they need an admin's permit.
//!
//! A download can reach a local address in three ways: through its first URL ([`check_url`]), through a
//! redirect, or through a host name that resolves to a local address (both [`restrict`]).

use std::net::{IpAddr, SocketAddr};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{ClientBuilder, Url, redirect};

/// Largest number of redirects of a download.
const MAX_REDIRECTS: usize = 10;
const REFUSAL: &str = "you may not download from a local address of the node; an admin can allow it: wharf permit add STACK \
                       host-network";

/// Makes a client refuse redirects to local addresses, and host names that resolve to local addresses. The
/// caller must also call [`check_url`] for the first URL.
pub(super) fn restrict(builder: ClientBuilder) -> ClientBuilder {
    let policy = redirect::Policy::custom(|attempt| match check_url(attempt.url()) {
        Err(refusal) => attempt.error(refusal),
        Ok(()) if attempt.previous().len() > MAX_REDIRECTS => attempt.error("too many redirects"),
        Ok(()) => attempt.follow(),
    });
    builder.redirect(policy).dns_resolver(RemoteOnlyResolver)
}

/// Checks that a URL does not contain a local address.
pub(super) fn check_url(url: &Url) -> Result<(), &'static str> {
    let host = url.host_str().unwrap_or_default();
    // An IPv6 address is in brackets.
    let is_local_address = host.trim_matches(['[', ']']).parse().is_ok_and(is_local);
    if host == "localhost" || is_local_address { Err(REFUSAL) } else { Ok(()) }
}

/// Returns whether an address is a loopback address, the unspecified address (which also leads to this
/// machine), or link-local like the metadata services of cloud providers.
fn is_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_loopback() || address.is_link_local() || address.is_unspecified(),
        IpAddr::V6(address) => {
            address.is_loopback() || address.is_unicast_link_local() || address.is_unspecified()
        }
    }
}

/// DNS resolver that refuses local addresses. The check is in the client's resolver, because a separate
/// lookup could return other addresses than the connection uses (DNS rebinding).
struct RemoteOnlyResolver;

impl Resolve for RemoteOnlyResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let addresses: Vec<SocketAddr> = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            // `check_url` refuses URLs with the host `localhost`. So if that name is resolved here, it is the
            // name of the node's HTTP proxy, which is allowed.
            if name.as_str() != "localhost" && addresses.iter().any(|address| is_local(address.ip())) {
                return Err(REFUSAL.into());
            }
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn local_addresses_are_recognized_in_every_spelling() {
        let is_allowed = |host: &str| check_url(&format!("http://{host}:80/").parse().unwrap()).is_ok();
        for host in [
            "LocalHost",
            "127.1",
            "0x7f000001",
            "0.0.0.0",
            "[::1]",
            "[::ffff:127.0.0.1]",
            "169.254.0.1",
            "[fe80::1]",
        ] {
            assert!(!is_allowed(host), "{host}");
        }
        assert!(["files.test", "192.0.2.1", "[2001:db8::1]"].into_iter().all(is_allowed));
        // The resolver of the system returns this text as an address, without a query.
        assert!(RemoteOnlyResolver.resolve("127.0.0.1".parse().unwrap()).await.is_err());
    }
}
