//! Checks the headers of a request, removes hop-by-hop headers, and adds headers that say where the request
//! comes from.

use std::{borrow::Cow, net::IpAddr};

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, Version, header, request::Parts};
use hyper::upgrade::OnUpgrade;
use wharf_routes::{control::Entrance, table::Options};

use super::Refusal;
use crate::connection::Client;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Where a request comes from, and what its client has asked for.
pub(crate) struct Origin {
    /// Host with its port, as the client wrote it.
    pub(crate) authority: HeaderValue,
    /// True if the client uses TLS, perhaps only up to a load balancer.
    pub(crate) is_https: bool,
    /// Addresses in the `X-Forwarded-For` of a trusted proxy, the original client first. Empty if the peer is
    /// not a trusted proxy.
    pub(crate) forwarded_for: Vec<IpAddr>,
    /// Address of the client: the nearest address in the chain of proxies that is not a trusted proxy.
    pub(crate) address: IpAddr,
    /// Value of `Proxy-Authorization`. Only the authentication service of the middleware `forwardauth`
    /// receives it.
    pub(crate) proxy_credentials: Option<HeaderValue>,
}

impl Origin {
    /// Returns the host as the client wrote it, and the port if there is one.
    fn split_authority(&self) -> (&str, Option<&str>) {
        split_port(self.authority.to_str().unwrap_or_default())
    }

    /// Returns the host in the form in which routing rules compare it: lowercase, and without port, brackets
    /// and trailing dot.
    pub(crate) fn host(&self) -> Cow<'_, str> {
        let host = self.split_authority().0.trim_start_matches('[').trim_end_matches([']', '.']);
        if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
            host.to_ascii_lowercase().into()
        } else {
            host.into()
        }
    }

    pub(crate) fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    pub(crate) fn port(&self) -> u16 {
        self.split_authority().1.and_then(|port| port.parse().ok()).unwrap_or(if self.is_https {
            443
        } else {
            80
        })
    }

    /// Returns the URL of a request at another scheme and port. Port 0 stands for the usual one.
    pub(crate) fn format_url(&self, scheme: &str, port: u16, target: &Uri) -> String {
        let host = self.split_authority().0;
        let path = target.path_and_query().map_or("/", |path| path.as_str());
        match (scheme, port) {
            (_, 0) | ("http", 80) | ("https", 443) => format!("{scheme}://{host}{path}"),
            _ => format!("{scheme}://{host}:{port}{path}"),
        }
    }
}

/// Returns the protocol to which the client wants to switch, such as `websocket`, and the future for its
/// connection. An upgrade to another HTTP version is ignored, because the requests in that tunnel would
/// bypass the routes and their middlewares.
pub(super) fn find_upgrade(head: &mut Parts) -> Option<(HeaderValue, OnUpgrade)> {
    let pending = head.extensions.remove::<OnUpgrade>()?;
    let protocol = head.headers.get(header::UPGRADE)?;
    let is_http = list_items(&head.headers, &header::UPGRADE)
        .map(str::to_ascii_lowercase)
        .any(|name| name.starts_with("h2") || name.starts_with("http/"));
    let is_requested =
        list_items(&head.headers, &header::CONNECTION).any(|option| option.eq_ignore_ascii_case("upgrade"));
    (is_requested && !is_http && protocol.to_str().is_ok()).then(|| (protocol.clone(), pending))
}

/// Checks a request and prepares it for a task:
///
/// * An absolute target is reduced to its path and query, and the host is put into `Host`.
/// * Hop-by-hop headers are removed, and so are claims about the client that no trusted proxy has made.
/// * `X-Real-IP` and the `X-Forwarded-*` headers are set.
pub(super) fn prepare(head: &mut Parts, client: &Client, options: &Options) -> Result<Origin, Refusal> {
    let invalid = |cause| Refusal::new(StatusCode::BAD_REQUEST, cause);
    let authority =
        find_authority(head).ok_or_else(|| invalid("the request does not name exactly one valid host"))?;
    if !has_supported_encoding(&head.headers) {
        return Err(invalid("the request has another transfer encoding than chunked"));
    }
    if head.uri.authority().is_some() {
        head.uri = head.uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
    }
    let headers = &mut head.headers;
    let proxy_credentials = headers.remove(header::PROXY_AUTHORIZATION);
    remove_hop_headers(headers);
    // HTTP/2 can split the cookies into several headers, but a task that speaks HTTP/1 expects one.
    if head.version == Version::HTTP_2 {
        join_values(headers, header::COOKIE, b"; ");
    }
    let is_from_proxy = is_trusted_proxy(options, client.address);
    // CGI turns headers into environment variables. `Proxy` would become `HTTP_PROXY` ("httpoxy"), and
    // `X_Real_IP` would become the same variable as `X-Real-IP`. So these are removed even from a trusted
    // proxy's request.
    remove_where(headers, |name| {
        name == "proxy" || (describes_origin(name) && (!is_from_proxy || name.contains('_')))
    });
    // Up to six headers are added below, and adding to a full map would panic.
    headers.try_reserve(6).map_err(|_| invalid("the request has too many headers"))?;
    let mut origin = Origin {
        authority,
        is_https: client.slot.entrance == Entrance::Https,
        forwarded_for: Vec::new(),
        address: client.address,
        proxy_credentials,
    };
    headers.append(FORWARDED_FOR, client.address_text.clone());
    let mut address_text = client.address_text.clone();
    if is_from_proxy {
        adopt_forwarded_client(&mut origin, headers, options);
        address_text = HeaderValue::try_from(origin.address.to_string()).unwrap_or(address_text);
        join_values(headers, FORWARDED_FOR, b", ");
    }
    let port = match origin.port() {
        80 => HeaderValue::from_static("80"),
        443 => HeaderValue::from_static("443"),
        other => other.into(),
    };
    headers.insert(header::HOST, origin.authority.clone());
    headers.insert(REAL_IP, address_text);
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(origin.scheme()));
    headers.entry(FORWARDED_HOST).or_insert_with(|| origin.authority.clone());
    headers.entry(FORWARDED_PORT).or_insert(port);
    Ok(origin)
}

/// Returns whether a request has either no `Transfer-Encoding`, or only `chunked`.
fn has_supported_encoding(headers: &HeaderMap) -> bool {
    let mut encodings = headers.get_all(header::TRANSFER_ENCODING).iter();
    let Some(first) = encodings.next() else { return true };
    first.as_bytes().eq_ignore_ascii_case(b"chunked") && encodings.next().is_none()
}

fn is_trusted_proxy(options: &Options, address: IpAddr) -> bool {
    options.trusted_proxies.iter().any(|range| range.contains(&address))
}

/// Takes the client's address and scheme from the headers of a trusted proxy. The last entry of
/// `X-Forwarded-For` must be that proxy's own address.
///
/// With the entries `forged, client, trusted-1, trusted-2`, the result is `client`: the first address from
/// the right that is not trusted. If all are trusted, it is the leftmost.
fn adopt_forwarded_client(origin: &mut Origin, headers: &HeaderMap, options: &Options) {
    let entries: Vec<&str> = list_items(headers, &FORWARDED_FOR).collect();
    // No proxy writes an invalid entry. So such an entry and all before it come from the client, and are
    // ignored.
    let mut nearest_first: Vec<IpAddr> =
        entries.iter().rev().skip(1).map_while(|entry| entry.parse().ok()).collect();
    let untrusted = nearest_first.iter().find(|address| !is_trusted_proxy(options, **address));
    if let Some(address) = untrusted.or(nearest_first.last()) {
        origin.address = *address;
    }
    nearest_first.reverse();
    origin.forwarded_for = nearest_first;
    origin.is_https |=
        headers.get(FORWARDED_PROTO).is_some_and(|scheme| scheme == "https" || scheme == "wss");
}

/// Returns the host of a request with its port. Returns `None` if the host is missing, repeated or malformed,
/// because a task might then read another host from the request than the routing rules do.
fn find_authority(head: &Parts) -> Option<HeaderValue> {
    let mut hosts = head.headers.get_all(header::HOST).iter();
    let authority = match (head.uri.authority(), hosts.next(), hosts.next()) {
        (Some(authority), _, None) => HeaderValue::try_from(authority.as_str()).ok()?,
        (None, Some(host), None) => host.clone(),
        // HTTP/1.0 needs no host, and the health checks of load balancers often send none.
        (None, None, _) if head.version == Version::HTTP_10 => return Some(HeaderValue::from_static("")),
        _ => return None,
    };
    let text = authority.to_str().ok()?;
    let (host, port) = split_port(text);
    let port = port.unwrap_or_default();
    let is_host = match host.strip_prefix('[') {
        Some(address) => address.strip_suffix(']')?.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            !host.is_empty()
                && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        }
    };
    (is_host && text.len() <= 260 && port.bytes().all(|byte| byte.is_ascii_digit())).then_some(authority)
}

/// Splits `host:port`. The colons of an IPv6 address in brackets do not begin a port.
fn split_port(authority: &str) -> (&str, Option<&str>) {
    match authority.rsplit_once(':') {
        Some((host, port)) if !authority.ends_with(']') => (host, Some(port)),
        _ => (authority, None),
    }
}

/// Returns whether a header makes claims about the client or the original request. Only a trusted proxy may
/// send such headers.
fn describes_origin(name: &str) -> bool {
    name == "forwarded"
        || (name.starts_with('x')
            && ["x-forwarded-", "x-real-ip", "x-replaced-path"].iter().any(|start| begins_alike(name, start)))
}

/// Returns whether a name begins with a text, if `_` and `-` count as equal.
fn begins_alike(name: &str, start: &str) -> bool {
    let unify = |byte| if byte == b'_' { b'-' } else { byte };
    name.len() >= start.len()
        && name.bytes().zip(start.bytes()).all(|(one, other)| unify(one) == unify(other))
}

/// Removes a header, and similar headers that a task may mistake for it.
pub(crate) fn remove_with_lookalikes(headers: &mut HeaderMap, name: &str) {
    remove_where(headers, |other| other.len() == name.len() && begins_alike(other, name));
}

fn remove_where(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let unwanted: Vec<HeaderName> =
        headers.keys().filter(|name| is_unwanted(name.as_str())).cloned().collect();
    for name in unwanted {
        headers.remove(name);
    }
}

/// Removes the headers that concern only one connection (RFC 9110, 7.6.1).
pub(crate) fn remove_hop_headers(headers: &mut HeaderMap) {
    let mut hop_headers = Vec::new();
    for (name, value) in &*headers {
        match name.as_str() {
            // `Connection` can name further hop-by-hop headers.
            "connection" if value != "keep-alive" => {
                hop_headers.extend(split_items(value).filter_map(|item| HeaderName::try_from(item).ok()));
            }
            // `Transfer-Encoding` overrides `Content-Length`, so that length may be wrong.
            "transfer-encoding" => hop_headers.push(header::CONTENT_LENGTH),
            "connection" | "proxy-connection" | "keep-alive" | "te" | "upgrade" | "proxy-authorization" => {}
            _ => continue,
        }
        hop_headers.push(name.clone());
    }
    for name in hop_headers {
        headers.remove(name);
    }
}

fn list_items<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
    headers.get_all(name).iter().flat_map(split_items)
}

fn split_items(value: &HeaderValue) -> impl Iterator<Item = &str> {
    // A value that is not text counts as one invalid item.
    value.to_str().unwrap_or("?").split(',').map(str::trim)
}

fn join_values(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) {
    let values: Vec<&[u8]> = headers.get_all(&name).iter().map(HeaderValue::as_bytes).collect();
    if values.len() > 1
        && let Ok(joined) = HeaderValue::try_from(values.join(separator))
    {
        headers.insert(name, joined);
    }
}

pub(super) fn find_cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let cookies =
        headers.get_all(header::COOKIE).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    cookies
        .filter_map(|cookie| std::str::from_utf8(cookie).ok())
        .find_map(|cookie| cookie.trim().strip_prefix(name)?.strip_prefix('='))
}
