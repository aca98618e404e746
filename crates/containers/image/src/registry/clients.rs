//! Creates the HTTP clients for registries, with their TLS settings, proxies and rules for redirects.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use reqwest::{Client, ClientBuilder, NoProxy, Proxy};

use crate::registry::name_lookups::NameLookups;
use crate::registry::tls::ClientCertificate;
use crate::registry::{RegistryOptions, redirects, tls};

/// Hosts that are this machine, in the format of `NO_PROXY`.
const LOOPBACK_HOSTS: &str = "localhost,127.0.0.0/8,::1";

/// HTTP clients with the same settings except for timeouts.
pub(super) struct Clients {
    /// Client for requests without a body.
    pub default: Client,
    /// Client for requests with a body. It has no read timeout, which would include the time for sending the
    /// body.
    pub upload: Client,
}

/// Builds the clients.
pub(super) fn build_clients(
    options: &RegistryOptions,
    certificate: Arc<ClientCertificate>,
    sends_certificate: bool,
    names: Arc<NameLookups>,
) -> Result<Clients> {
    if let Some(identity) = &options.identity {
        certificate.initialize(identity)?;
    }
    let mut tls = tls::build_client_config(&options.extra_roots, certificate, sends_certificate)?;
    if options.offers_http2 {
        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    }
    let default = create_client_builder(options, tls.clone())
        .dns_resolver(names.clone())
        .read_timeout(options.read_timeout);
    let upload = create_client_builder(options, tls).dns_resolver(names);
    // Limits the time without an acknowledgement of sent data. It is long, because registries stop reading
    // for some time while they store data. Other systems lack this option, and use their own limit.
    #[cfg(target_os = "linux")]
    let upload = upload.tcp_user_timeout(options.write_timeout);
    Ok(Clients { default: default.build()?, upload: upload.build()? })
}

fn create_client_builder(options: &RegistryOptions, tls: rustls::ClientConfig) -> ClientBuilder {
    // By default, reqwest uses the environment's proxies, even for loopback addresses. `no_proxy` turns that
    // off, and the proxies are added again below, with an exception for this machine.
    let mut builder = wharf_tls::http::prepare_client(tls).no_proxy();
    // Tunnels are local proxies for registries that this machine cannot reach directly. The first matching
    // proxy is used, so they are added first.
    if let Some(tunnels) = options.tunnels.clone() {
        builder = builder.proxy(Proxy::custom(move |url| tunnels.find_proxy(url)));
    }
    for proxy in find_environment_proxies() {
        builder = builder.proxy(proxy);
    }
    builder
        .user_agent(concat!("wharf/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(options.connect_timeout)
        .pool_idle_timeout(Duration::from_secs(15))
        .redirect(redirects::create_policy())
}

/// Returns the proxies that the environment defines, in the order in which they are tried. This machine is
/// always accessed directly.
fn find_environment_proxies() -> Vec<Proxy> {
    // Reads a variable by its upper-case name, or else by its lower-case name.
    let variable = |name: &str| {
        let names = [name.to_ascii_uppercase(), name.to_owned()];
        names.iter().find_map(|name| std::env::var(name).ok()).unwrap_or_default()
    };
    // `REQUEST_METHOD` means that this is a CGI program. A web server then sets `HTTP_PROXY` from a request
    // header, which an attacker controls, so no variable is trusted.
    if std::env::var_os("REQUEST_METHOD").is_some() {
        return Vec::new();
    }
    let direct = NoProxy::from_string(&format!("{},{LOOPBACK_HOSTS}", variable("no_proxy")));
    let proxies = [
        Proxy::http(variable("http_proxy")),
        Proxy::https(variable("https_proxy")),
        Proxy::all(variable("all_proxy")),
    ];
    // Variables that are empty or invalid are ignored.
    proxies.into_iter().flatten().map(|proxy| proxy.no_proxy(direct.clone())).collect()
}
