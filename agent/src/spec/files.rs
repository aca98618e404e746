//! Creates the files `hosts` and `resolv.conf` that are mounted into a container's `/etc`.

use std::net::{IpAddr, Ipv4Addr};

use wharf_model::Dns;

/// Text that stands for the address of the node in a task's extra hosts, as in Docker.
const HOST_GATEWAY: &str = "host-gateway";
/// Resolver options of containers in the cluster's networks, unless the task specifies them. With `ndots:0`,
/// names without a dot are first looked up as they are. Several attempts with a short timeout let a lookup
/// survive a restart of the DNS server.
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
    // The container's own line. For the host name `web.1` in the domain `example.com`, its names are
    // `web.1.example.com web.1 web`.
    let own_address = address.unwrap_or(Ipv4Addr::LOCALHOST);
    // Programs may look up their own host by the part before the first dot.
    let short_name = match hostname.split_once('.') {
        Some((short, _)) if !short.is_empty() => format!(" {short}"),
        _ => String::new(),
    };
    // The name with the domain comes first, because `hostname -f` prints the first name.
    let full_name = domain.map(|domain| format!("{hostname}.{domain} ")).unwrap_or_default();
    text.push_str(&format!("{own_address}\t{full_name}{hostname}{short_name}\n"));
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

/// Creates `/etc/resolv.conf` for a container in the cluster's networks. `node_conf` is the text of the
/// node's file, and `dns` has the task's settings.
///
/// The container uses the DNS server of its node, at the address `server`. That server forwards queries for
/// external names to the name servers in `dns`, or else to the node's. The exception is a loopback address in
/// `dns`: the container then runs its own DNS server, and keeps the name servers in `dns`.
pub fn create_network_resolv_conf(node_conf: &str, server: IpAddr, dns: &Dns) -> String {
    let mut dns = dns.clone();
    let is_loopback = |server: &String| server.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    if !dns.servers.iter().any(is_loopback) {
        dns.servers = vec![server.to_string()];
    }
    let task_options = std::mem::take(&mut dns.options);
    for default in NETWORK_OPTIONS {
        // The name of an option is the part before the colon, such as `ndots` in `ndots:0`.
        let name = default.split(':').next();
        if !task_options.iter().any(|option| option.split(':').next() == name) {
            dns.options.push(default.to_owned());
        }
    }
    dns.options.extend(task_options);
    let own_namespace = true;
    adapt_resolv_conf(node_conf, own_namespace, &dns)
}

/// Adapts the text of the node's `/etc/resolv.conf` for a container. Settings of the task (`dns`) replace the
/// settings of the node. If the container has its own network namespace, it cannot reach the node's name
/// servers on loopback, so these are left out.
pub fn adapt_resolv_conf(node_conf: &str, own_namespace: bool, dns: &Dns) -> String {
    let kept = node_conf.lines().filter(|line| {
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
