//! Converts the settings of the reverse proxy from and to pairs of a name and a text. The names are the
//! options of `wharf proxy set`.
//!
//! `describe` prints all settings. `change` parses and applies some of them. The `check_*` functions then
//! validate the result against the cluster's state.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use reqwest::Url;

use super::dns::{DNS_PORT, UpdateKey};
use crate::core::vault::ProxySecret;
use wharf_leader::routing::{Routing, addresses::find_domain};
use wharf_model::{
    Blob, ChallengeKind, DnsApi, DnsProvider, ExternalAccount, LETS_ENCRYPT, LETS_ENCRYPT_STAGING, Node,
    NodeState, ProxySettings, ids::Millis,
};
use wharf_replicated::state::State;
use wharf_routes::{host::parse_host, labels::FileDeclarations, rule::parse_range, table::AccessLog};
use wharf_tls::parse_authorities;

const CLOUDFLARE_URL: &str = "https://api.cloudflare.com/client/v4";
const DEFAULT_DNS_DELAY: Millis = Millis::from_mins(1);
const MAX_DNS_DELAY: Duration = Duration::from_secs(3600);
/// Largest size of a value in bytes.
const MAX_VALUE_BYTES: usize = 64 << 10;

const SWITCH: [(&str, bool); 2] = [("on", true), ("off", false)];
const SCHEMES: [(&str, bool); 2] = [("https", true), ("http", false)];
const ACCESS_LOGS: [(&str, AccessLog); 3] =
    [("all", AccessLog::All), ("problems", AccessLog::Problems), ("off", AccessLog::Off)];
const CHALLENGES: [(&str, ChallengeKind); 3] =
    [("http", ChallengeKind::Http), ("tls-alpn", ChallengeKind::TlsAlpn), ("dns", ChallengeKind::Dns)];
const DNS_APIS: [(&str, Option<DnsApi>); 4] = [
    ("httpreq", Some(DnsApi::Httpreq)),
    ("cloudflare", Some(DnsApi::Cloudflare)),
    ("rfc2136", Some(DnsApi::Rfc2136)),
    ("none", None),
];

/// Encrypts credentials.
pub(super) type Encrypt<'a> = &'a dyn Fn(ProxySecret<'_>, &[u8]) -> Result<Blob>;

/// Returns all settings, without credentials.
pub(super) fn describe(settings: &ProxySettings) -> BTreeMap<String, String> {
    fn join(items: impl IntoIterator<Item = impl ToString>) -> String {
        items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
    }
    let ProxySettings {
        options,
        ignores_traefik_labels,
        prefers_https,
        traefik_file,
        node_label,
        floating_address,
        console_host,
        acme,
        record_domains,
        takeovers,
    } = settings;
    let all = [
        ("http-port", options.http_port.to_string()),
        ("https-port", options.https_port.to_string()),
        ("trusted-proxies", join(&options.trusted_proxies)),
        ("proxy-protocol", join(&options.proxy_protocol)),
        ("max-body", options.max_body.to_string()),
        ("access-log", format_choice(&ACCESS_LOGS, &options.access_log)),
        ("traefik-labels", format_choice(&SWITCH, &!ignores_traefik_labels)),
        ("default-scheme", format_choice(&SCHEMES, prefers_https)),
        ("traefik-file", describe_file(&FileDeclarations::read(traefik_file))),
        ("node-label", node_label.clone()),
        ("console-host", console_host.clone()),
        ("floating-address", join(floating_address)),
        ("acme", if acme.directory.is_empty() { "off".to_owned() } else { acme.directory.clone() }),
        ("acme-ca-file", if acme.ca_pem.is_empty() { "" } else { "(set)" }.to_owned()),
        ("eab-kid", join(acme.external_account.iter().map(|account| &account.id))),
        ("email", acme.email.clone()),
        ("challenges", join(acme.challenges.iter().map(|kind| format_choice(&CHALLENGES, kind)))),
        ("dns-provider", format_choice(&DNS_APIS, &acme.dns.as_ref().map(|dns| dns.api))),
        ("dns-records", join(record_domains)),
        ("dns-take-over", join(takeovers)),
        ("dns-resolvers", join(&acme.resolvers)),
        ("dns-url", join(acme.dns.iter().map(|dns| &dns.url))),
        ("dns-delay", join(acme.dns.iter().map(|dns| humantime::format_duration(dns.delay.to_duration())))),
    ];
    all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Returns the names that the configuration files for Traefik define, without their values, which may be
/// secret.
fn describe_file(file: &FileDeclarations) -> String {
    let middlewares = file.middlewares.keys().map(|name| format!("{name}@file"));
    let options = file.tls_options.keys().map(|name| format!("tls.options.{name}"));
    let entry_points = file.entry_points.iter().map(|_| "entryPoints".to_owned());
    middlewares.chain(options).chain(entry_points).collect::<Vec<_>>().join(",")
}

/// Returns the settings with some changes, or an error that names the option.
pub(super) fn change(
    mut settings: ProxySettings,
    changes: &BTreeMap<String, String>,
    encrypt: Encrypt<'_>,
) -> Result<ProxySettings> {
    if let Some((name, _)) = changes.iter().find(|(_, value)| value.len() > MAX_VALUE_BYTES) {
        bail!("--{name:.40}: has more than {MAX_VALUE_BYTES} bytes");
    }
    let read = |name: &str| changes.get(name).map_or("", |value| value.trim());
    if let Some(provider) = changes.get("dns-provider") {
        settings.acme.dns = create_provider(provider, read("dns-url"), read("dns-credentials-file"), encrypt)
            .context("--dns-provider")?;
    }
    for (name, value) in changes {
        let is_part_of_provider =
            matches!(name.as_str(), "dns-provider" | "dns-url" | "dns-credentials-file");
        // Options that belong together are handled before and after this loop: the options of the DNS
        // provider, and the options of ACME's External Account Binding (`eab-`).
        let is_handled_elsewhere =
            name.starts_with("eab-") || (is_part_of_provider && changes.contains_key("dns-provider"));
        if !is_handled_elsewhere {
            change_one(&mut settings, name, value.trim()).with_context(|| format!("--{name:.40}"))?;
        }
    }
    if changes.keys().any(|name| name.starts_with("eab-")) {
        settings.acme.external_account =
            create_external_account(read("eab-kid"), read("eab-key-file"), encrypt)?;
    }
    if settings.options.http_port == settings.options.https_port && settings.options.http_port != 0 {
        bail!("--http-port and --https-port must differ");
    }
    // `httpreq` can only create TXT records, not the address records of `--dns-records`.
    let has_provider = settings.acme.dns.as_ref().is_some_and(|dns| dns.api != DnsApi::Httpreq);
    if !settings.record_domains.is_empty() && !has_provider {
        bail!(
            "--dns-records needs --dns-provider cloudflare or rfc2136; to keep no records: --dns-records \"\""
        );
    }
    Ok(settings)
}

/// Refuses a new floating address (an IP address that moves between the nodes with a proxy) if it is a node's
/// own address. Another node would take the address over as soon as that node is drained or down.
pub(super) fn check_floating_address(state: &State, changed: &ProxySettings) -> Result<()> {
    let Some(address) = changed.floating_address else { return Ok(()) };
    if state.proxy_settings().floating_address == Some(address) {
        return Ok(());
    }
    let new = address.to_string();
    // A node that is down may still list an earlier floating address, so only its main address counts.
    let is_owner = |node: &Node| {
        node.description.address == new
            || (node.status.state != NodeState::Down && node.description.addresses.contains(&new))
    };
    match state.nodes().find(|node| is_owner(node)) {
        Some(node) => {
            bail!("--floating-address: {new} is an address of node {}; choose a free one", node.name)
        }
        None => Ok(()),
    }
}

/// Refuses a new host name for the console if a route uses it. The console would take the route's requests,
/// and the route's pages may have left scripts for that origin in the browsers of visitors.
pub(super) fn check_console_host(state: &State, changed: &ProxySettings) -> Result<()> {
    let host = changed.console_host.as_str();
    if host.is_empty() || host == state.proxy_settings().console_host {
        return Ok(());
    }
    match Routing::derive(state).table.routes.iter().find(|route| route.rule.list_hosts().contains(&host)) {
        Some(route) => {
            bail!("--console-host: route {}/{} has {host}; choose a name of its own", route.stack, route.name)
        }
        None => Ok(()),
    }
}

/// Refuses the takeover of the DNS records of a name that has no route. The takeover would stay pending, and
/// apply to whoever adds such a route later.
pub(super) fn check_takeovers(state: &State, changed: &ProxySettings) -> Result<()> {
    for host in changed.takeovers.difference(&state.proxy_settings().takeovers) {
        if find_domain(&changed.record_domains, host).is_none() {
            bail!("--dns-take-over: {host} is in no domain of --dns-records");
        }
        let routing = Routing::derive(state);
        if !routing.sources.iter().any(|source| source.router.rule.list_hosts().contains(&host.as_str())) {
            bail!("--dns-take-over: no route has {host}; apply its stack first");
        }
    }
    Ok(())
}

/// Parses and applies one option that does not depend on other options of the request.
fn change_one(settings: &mut ProxySettings, name: &str, value: &str) -> Result<()> {
    let options = &mut settings.options;
    let acme = &mut settings.acme;
    let items = || value.split(',').map(str::trim).filter(|item| !item.is_empty());
    let parse_port = || value.parse().ok().context("must be a port, or 0 for none");
    match name {
        "http-port" => options.http_port = parse_port()?,
        "https-port" => options.https_port = parse_port()?,
        "trusted-proxies" => options.trusted_proxies = items().map(parse_range).collect::<Result<_, _>>()?,
        "proxy-protocol" => options.proxy_protocol = items().map(parse_range).collect::<Result<_, _>>()?,
        "max-body" => options.max_body = value.parse().ok().context("must be a number of bytes")?,
        "access-log" => options.access_log = parse_choice(&ACCESS_LOGS, value)?,
        "traefik-labels" => settings.ignores_traefik_labels = !parse_choice(&SWITCH, value)?,
        "default-scheme" => settings.prefers_https = parse_choice(&SCHEMES, value)?,
        "traefik-file" => {
            settings.traefik_file =
                serde_json::from_str(value).ok().context("must be an object of texts in JSON")?;
            if let Some(problem) = FileDeclarations::read(&settings.traefik_file).find_general_problem() {
                bail!("{problem}; correct it, because all routes depend on it");
            }
        }
        "node-label" => value.clone_into(&mut settings.node_label),
        "console-host" if value.is_empty() => settings.console_host.clear(),
        "console-host" => {
            let is_name = |host: &String| !host.starts_with('*') && host.parse::<IpAddr>().is_err();
            let host = parse_host(value).ok().filter(is_name);
            settings.console_host = host.context("must be one host name, such as wharf.example.org")?;
        }
        "floating-address" if value.is_empty() => settings.floating_address = None,
        "floating-address" => {
            // A unicast address that is not a loopback address.
            let is_usable = |address: &Ipv4Addr| matches!(address.octets()[0], 1..=126 | 128..=223);
            let address = value.parse().ok().filter(is_usable);
            settings.floating_address = Some(
                address.context("must be a free IPv4 address of the nodes' network, such as 192.168.1.50")?,
            );
        }
        "acme" => {
            let directory = match value {
                "off" => String::new(),
                "letsencrypt" => LETS_ENCRYPT.to_owned(),
                "letsencrypt-staging" => LETS_ENCRYPT_STAGING.to_owned(),
                url => check_url(url, &["https"])?,
            };
            // The CA file and the external account belong to the previous CA, so they are cleared. A CA file
            // marks a CA as private: if it stayed, a public CA would be asked for internal names. New values
            // in the same request are not lost, because `change` applies them after this option.
            let find_server = |url: &str| Url::parse(url).ok().map(|url| url.origin());
            if find_server(&directory) != find_server(&acme.directory) {
                acme.ca_pem.clear();
            }
            if directory != acme.directory {
                acme.external_account = None;
            }
            acme.directory = directory;
        }
        "acme-ca-file" => {
            if parse_authorities(value).is_err() {
                bail!("contains no certificate in PEM form");
            }
            value.clone_into(&mut acme.ca_pem);
        }
        "email" if value.is_empty() || (value.contains('@') && !value.contains([' ', ',', '?'])) => {
            value.clone_into(&mut acme.email);
        }
        "email" => bail!("must be one address"),
        "challenges" if items().next().is_none() => {
            bail!("needs at least one of http, tls-alpn and dns");
        }
        "challenges" => {
            acme.challenges =
                items().map(|item| parse_choice(&CHALLENGES, item)).collect::<Result<_, _>>()?;
        }
        "dns-delay" => {
            let delay = humantime::parse_duration(value)
                .ok()
                .filter(|delay| *delay <= MAX_DNS_DELAY)
                .context("must be a duration up to 1h, such as 2m")?;
            acme.dns.as_mut().context("needs --dns-provider")?.delay = delay.into();
        }
        "dns-records" => {
            let is_domain = |host: &String| {
                host.contains('.') && !host.starts_with('*') && host.parse::<IpAddr>().is_err()
            };
            let domains: Option<_> = items().map(|item| parse_host(item).ok().filter(is_domain)).collect();
            settings.record_domains = domains.context("must be domains, such as example.org")?;
            settings.takeovers.retain(|host| find_domain(&settings.record_domains, host).is_some());
        }
        "dns-take-over" if value.is_empty() => settings.takeovers.clear(),
        "dns-take-over" => {
            for item in items() {
                settings.takeovers.insert(parse_host(item)?);
            }
        }
        "dns-resolvers" => {
            let parse =
                |item: &str| item.parse().or_else(|_| item.parse().map(|ip| SocketAddr::new(ip, DNS_PORT)));
            acme.resolvers = items()
                .map(parse)
                .collect::<Result<_, _>>()
                .ok()
                .context("must be IP addresses, with or without a port")?;
        }
        "dns-url" | "dns-credentials-file" => bail!("needs --dns-provider"),
        _ => bail!("is unknown to this controller; upgrade the controllers"),
    }
    Ok(())
}

fn create_external_account(id: &str, key: &str, encrypt: Encrypt<'_>) -> Result<Option<ExternalAccount>> {
    if id.is_empty() && key.is_empty() {
        return Ok(None);
    }
    if id.is_empty() || key.is_empty() {
        bail!("--eab-kid and --eab-key-file need each other");
    }
    // CAs use different variants of Base64, so convert the key to the URL-safe alphabet without padding.
    let key = URL_SAFE_NO_PAD.decode(key.trim_end_matches('=').replace('+', "-").replace('/', "_"));
    let key = key.ok().context("--eab-key-file: must contain only the HMAC key, in Base64")?;
    Ok(Some(ExternalAccount { id: id.to_owned(), key: encrypt(ProxySecret::ExternalAccount(id), &key)? }))
}

fn create_provider(
    api: &str,
    url: &str,
    credentials: &str,
    encrypt: Encrypt<'_>,
) -> Result<Option<DnsProvider>> {
    let Some(api) = parse_choice(&DNS_APIS, api.trim())? else { return Ok(None) };
    let url = match (api, url) {
        (DnsApi::Httpreq, "") => bail!("httpreq needs --dns-url"),
        (DnsApi::Cloudflare, "") => CLOUDFLARE_URL.to_owned(),
        (DnsApi::Rfc2136, "") => {
            bail!("rfc2136 needs --dns-url, such as dns://ns1.example.org");
        }
        (DnsApi::Rfc2136, url) => check_url(url, &["dns"])?,
        (_, url) => check_url(url, &["https", "http"])?,
    };
    match api {
        _ if credentials.contains(char::is_control) => {
            bail!("the credentials must be one line");
        }
        DnsApi::Cloudflare if credentials.is_empty() => {
            bail!("cloudflare needs --dns-credentials-file with an API token");
        }
        DnsApi::Httpreq if !credentials.is_empty() && !credentials.contains(':') => {
            bail!("the credentials must be USER:PASSWORD");
        }
        // The key is only validated here, and stored as text.
        DnsApi::Rfc2136 => drop(credentials.parse::<UpdateKey>()?),
        _ => {}
    }
    let credentials = (!credentials.is_empty())
        .then(|| encrypt(ProxySecret::DnsCredentials(&url), credentials.as_bytes()))
        .transpose()?;
    Ok(Some(DnsProvider { api, url, credentials, delay: DEFAULT_DNS_DELAY }))
}

fn check_url(text: &str, schemes: &[&str]) -> Result<String> {
    let url = Url::parse(text).ok().filter(|url| {
        schemes.contains(&url.scheme())
            && url.has_host()
            && url.username().is_empty()
            && url.password().is_none()
    });
    url.map(String::from).with_context(|| {
        format!("must be a URL that begins with {}://, without a user", schemes.join(":// or "))
    })
}

fn parse_choice<T: Copy>(choices: &[(&str, T)], text: &str) -> Result<T> {
    let names = || choices.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
    choices
        .iter()
        .find(|(name, _)| *name == text)
        .map(|(_, value)| *value)
        .with_context(|| format!("{text:.40?} is none of {}", names()))
}

fn format_choice<T: PartialEq>(choices: &[(&str, T)], value: &T) -> String {
    choices.iter().find(|(_, other)| other == value).map(|(name, _)| (*name).to_owned()).unwrap_or_default()
}
