//! Creates the files `hosts` and `resolv.conf` that are mounted into a container's `/etc`.

use std::net::{IpAddr, Ipv4Addr};

use wharf_cluster::model::Dns;

/// Text that stands for the address of the node in a task's extra hosts, as in Docker.
const HOST_GATEWAY: &str = "host-gateway";
/// Resolver options of containers in the cluster's networks, unless the task specifies them. Names without a
/// dot are looked up as they are. The short timeout bridges a restart of the DNS server.
const NETWORK_OPTIONS: [&str; 3] = ["ndots:0", "timeout:1", "attempts:5"];

/// Creates `/etc/hosts` for a container with its own network namespace. `address` is absent if it has no
/// network. `gateway` is the node's address in the container's network; `extra` can refer to it as
/// `host-gateway`.
pub fn create_hosts_file(
    address: Option<Ipv4Addr>,
    gateway: Option<Ipv4Addr>,
    hostname: &str,
    domain: Option<&str>,
    extra: &[(String, String)],
) -> String {
    let mut text = String::from(
        "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
         fe00::\tip6-localnet\nff00::\tip6-mcastprefix\nff02::1\tip6-allnodes\nff02::2\tip6-allrouters\n",
    );
    text.push_str(&format_extra_hosts(gateway, extra));
    let own = address.map_or_else(|| "127.0.0.1".to_owned(), |address| address.to_string());
    // Programs may look up their own host by the part before the first dot.
    let short = hostname.split('.').next().filter(|short| *short != hostname && !short.is_empty());
    let short = short.map(|short| format!(" {short}")).unwrap_or_default();
    // `hostname -f` prints the first name.
    let full = domain.map(|domain| format!("{hostname}.{domain} ")).unwrap_or_default();
    text.push_str(&format!("{own}\t{full}{hostname}{short}\n"));
    text
}

/// Creates lines for a task's extra hosts. Entries that are not a name and an address are ignored. `gateway`
/// is the address that `host-gateway` stands for.
pub fn format_extra_hosts(gateway: Option<Ipv4Addr>, extra: &[(String, String)]) -> String {
    let mut text = String::new();
    for (name, address) in extra {
        let address = match (address.as_str(), gateway) {
            (HOST_GATEWAY, Some(gateway)) => gateway.to_string(),
            // Without a gateway, the container uses the node's own network.
            (HOST_GATEWAY, None) => "127.0.0.1".to_owned(),
            (address, _) => address.to_owned(),
        };
        if !name.contains(char::is_whitespace) && address.parse::<IpAddr>().is_ok() {
            text.push_str(&format!("{address}\t{name}\n"));
        }
    }
    text
}

/// Replaces the IPv4 address in each line of a hosts file for which `is_selected` is true. Its argument
/// contains the names in the line, separated by spaces.
pub fn replace_host_address(hosts: &str, address: Ipv4Addr, is_selected: impl Fn(&str) -> bool) -> String {
    let replace = |line: &str| match line.split_once('\t') {
        Some((old, names)) if old.parse::<Ipv4Addr>().is_ok() && is_selected(names) => {
            format!("{address}\t{names}\n")
        }
        _ => format!("{line}\n"),
    };
    hosts.lines().map(replace).collect()
}

/// Removes the lines of a hosts file that consist of an address and one of these names.
pub fn remove_hosts(hosts: &str, names: &[&str]) -> String {
    let is_kept = |line: &&str| line.split_once('\t').is_none_or(|(_, name)| !names.contains(&name));
    hosts.lines().filter(is_kept).map(|line| format!("{line}\n")).collect()
}

/// Creates `/etc/resolv.conf` for a container in the cluster's networks. The container uses the DNS server of
/// its node at the address `server`, which forwards queries for other names to the name servers in `dns`, or
/// else to the node's. If `dns` contains a loopback address, the container runs its own DNS server and uses
/// that.
pub fn create_network_resolv_conf(node: &str, server: IpAddr, dns: &Dns) -> String {
    let mut dns = dns.clone();
    let is_loopback = |server: &String| server.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    if !dns.servers.iter().any(is_loopback) {
        dns.servers = vec![server.to_string()];
    }
    let given = std::mem::take(&mut dns.options);
    let is_given =
        |option: &str| given.iter().any(|given| given.split(':').next() == option.split(':').next());
    dns.options.extend(NETWORK_OPTIONS.into_iter().filter(|option| !is_given(option)).map(str::to_owned));
    dns.options.extend(given);
    let own_namespace = true;
    adapt_resolv_conf(node, own_namespace, &dns)
}

/// Adapts the node's `/etc/resolv.conf` for a container. Settings of the task replace the settings of the
/// node. Name servers on loopback cannot be reached from another network namespace, and are left out.
pub fn adapt_resolv_conf(node: &str, own_namespace: bool, dns: &Dns) -> String {
    let kept = node.lines().filter(|line| {
        let mut words = line.split_whitespace();
        match (words.next(), words.next()) {
            (Some("nameserver"), address) => {
                let address = address.and_then(|address| address.parse::<IpAddr>().ok());
                let unreachable = own_namespace && address.is_some_and(|address| address.is_loopback());
                dns.servers.is_empty() && !unreachable
            }
            (Some("search" | "domain"), _) => dns.search.is_empty(),
            (Some("options"), _) => dns.options.is_empty(),
            _ => true,
        }
    });
    let mut text: String = kept.map(|line| format!("{line}\n")).collect();
    text.extend(dns.servers.iter().map(|server| format!("nameserver {server}\n")));
    // In Docker, a single dot means no search domains.
    if !dns.search.is_empty() && dns.search != ["."] {
        text.push_str(&format!("search {}\n", dns.search.join(" ")));
    }
    if !dns.options.is_empty() {
        text.push_str(&format!("options {}\n", dns.options.join(" ")));
    }
    text
}
