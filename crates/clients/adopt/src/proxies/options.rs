//! Translates Traefik's static options to settings of Wharf's proxy.

use std::collections::{BTreeMap, BTreeSet};

use wharf_routes::{control::Entrance, labels::Labels};

use super::{
    Review, Traefik,
    configuration::{is_off, list_items, list_names},
};

/// Sections that change no answer to a visitor, or that another module reads.
const HARMLESS_SECTIONS: [&str; 12] = [
    "accesslog",
    "api",
    "certificatesresolvers",
    "configfile",
    "core",
    "entrypoints",
    "experimental",
    "global",
    "log",
    "pilot",
    "ping",
    "serverstransport",
];

/// Entry points of a Traefik that Wharf's proxy takes over, by their names.
pub(super) type Entrances = BTreeMap<String, Entrance>;

/// Checks the options other than those of entry points and resolvers.
pub(super) fn check_providers(options: &Labels, review: &mut Review) {
    let providers = list_names(options, "providers.");
    if !providers.contains("docker") && !providers.contains("swarm") {
        review.obstacles.insert("it does not read the labels of containers".to_owned());
    }
    for name in providers {
        if !matches!(name, "docker" | "swarm" | "file" | "providersthrottleduration") {
            review.obstacles.insert(format!("it takes routes from the provider {name}"));
        }
    }
    if find_provider_option(options, "constraints").is_some() {
        review.obstacles.insert("it selects containers by constraints".to_owned());
    }
    for section in list_names(options, "") {
        if section != "providers" && !HARMLESS_SECTIONS.contains(&section) {
            review.differences.insert(format!("Traefik's options {section}.* have no effect"));
        }
    }
}

/// Returns an option of the provider for containers or for Swarm's services.
pub(super) fn find_provider_option<'a>(options: &'a Labels, name: &str) -> Option<&'a str> {
    let value = |provider: &str| options.get(&format!("providers.{provider}.{name}"));
    value("docker").or_else(|| value("swarm")).map(String::as_str).filter(|value| !value.is_empty())
}

/// Returns the entry points that are published at the ports of Wharf's proxy, and adds their options to
/// `file`, under the names that Wharf knows.
pub(super) fn take_entry_points(
    traefik: &Traefik,
    options: &Labels,
    cluster: &Labels,
    file: &mut Labels,
    review: &mut Review,
) -> Entrances {
    let mut addresses: BTreeMap<&str, &str> = BTreeMap::new();
    for name in list_names(options, "entrypoints.") {
        addresses
            .insert(name, options.get(&format!("entrypoints.{name}.address")).map_or("", String::as_str));
    }
    if addresses.is_empty() {
        addresses.insert("http", ":80");
    }
    let mut entrances = Entrances::new();
    let mut trusted: BTreeSet<&str> = BTreeSet::new();
    for (name, address) in addresses {
        let prefix = format!("entrypoints.{name}.");
        let entrance = match find_entrance(traefik, address, cluster) {
            Ok(Some(entrance)) => entrance,
            Ok(None) => continue,
            Err(port) => {
                // A router that names no entry point is served there, too, and people may rely on that.
                if !matches!(name, "traefik" | "metrics" | "ping" | "dashboard") {
                    review.obstacles.insert(format!(
                        "the entry point {name} is published at {port}, where Wharf's proxy does not listen"
                    ));
                }
                continue;
            }
        };
        entrances.insert(name.to_owned(), entrance);
        let (new_name, new_address) =
            if entrance == Entrance::Https { ("websecure", ":443") } else { ("web", ":80") };
        file.insert(format!("entrypoints.{new_name}.address"), new_address.to_owned());
        trusted.extend(list_items(options, &format!("{prefix}forwardedheaders.trustedips")));
        for (key, value) in options {
            let Some(option) = key.strip_prefix(&prefix) else { continue };
            let is_any = |starts: &[&str]| starts.iter().any(|start| option.starts_with(start));
            if is_any(&["asdefault", "http.redirections", "http.middlewares", "http.tls"]) {
                file.insert(format!("entrypoints.{new_name}.{option}"), value.clone());
            } else if is_any(&["proxyprotocol", "forwardedheaders.insecure"]) && !is_off(value) {
                review.obstacles.insert(format!("it has the option {key}"));
            } else if !is_any(&["address", "forwardedheaders.trustedips"]) {
                review.differences.insert(format!("Traefik's option {key} has no effect"));
            }
        }
    }
    if entrances.is_empty() {
        review.obstacles.insert("it has none of the ports of Wharf's proxy".to_owned());
    }
    if !trusted.is_empty() {
        trusted.extend(list_items(cluster, "trusted-proxies"));
        review.settings.insert("trusted-proxies".to_owned(), Vec::from_iter(trusted).join(","));
    }
    entrances
}

/// Returns the port of Wharf's proxy at which an entry point is published, or `None` if it is not published.
/// The error is the place where it is published instead.
fn find_entrance(traefik: &Traefik, address: &str, cluster: &Labels) -> Result<Option<Entrance>, String> {
    let (host, port) = address.rsplit_once(':').unwrap_or(("", address));
    let (port, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
    let places = match &traefik.ports {
        Some(ports) => ports.get(&format!("{port}/{protocol}")).cloned().unwrap_or_default(),
        None => vec![(host.to_owned(), port.to_owned())],
    };
    let mut found = None;
    for (host, port) in places {
        let is_at = |setting: &str| {
            // Wharf's proxy listens at all addresses, which would expose a private entry point.
            matches!(host.as_str(), "" | "0.0.0.0" | "::" | "[::]")
                && protocol == "tcp"
                && cluster.get(setting) == Some(&port)
        };
        found = Some(match (is_at("http-port"), is_at("https-port")) {
            (true, _) => Entrance::Http,
            (_, true) => Entrance::Https,
            _ => return Err(format!("{host}:{port}/{protocol}")),
        });
    }
    Ok(found)
}
