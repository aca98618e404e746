//! Resolves a name with the `hosts` and `resolv.conf` of a task. The sockets are blocking and belong to the
//! calling thread, because only that thread is in the task's network namespace.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use hickory_resolver::proto::op::{Message, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RecordType};

/// Longest wait for the response of one name server.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Numbers of name servers and of search domains that the C libraries use.
const MAX_SERVERS: usize = 3;
const MAX_SEARCH_DOMAINS: usize = 6;
const DNS_PORT: u16 = 53;
/// Size limit of a response to a query that announces none, in bytes.
const MAX_RESPONSE_SIZE: usize = 512;

/// Returns the addresses of a host, which are empty for an unknown name. Returns `None` if the name servers
/// fail.
pub(super) fn resolve(host: &str, hosts: &str, resolv_conf: &str) -> Option<Vec<IpAddr>> {
    if let Ok(address) = host.parse() {
        return Some(vec![address]);
    }
    let listed = find_in_hosts(hosts, host);
    if !listed.is_empty() {
        return Some(listed);
    }
    let servers = list_values(resolv_conf, "nameserver").filter_map(|word| word.parse().ok());
    let servers: Vec<IpAddr> = servers.take(MAX_SERVERS).collect();
    let domains = list_values(resolv_conf, "search").take(MAX_SEARCH_DOMAINS);
    let names = std::iter::once(host.to_owned()).chain(domains.map(|domain| format!("{host}.{domain}")));
    for name in names.filter_map(|name| Name::from_ascii(name).ok()) {
        for kind in [RecordType::A, RecordType::AAAA] {
            let addresses = servers.iter().find_map(|server| ask(*server, &name, kind))?;
            if !addresses.is_empty() {
                return Some(addresses);
            }
        }
    }
    Some(Vec::new())
}

fn find_in_hosts(hosts: &str, host: &str) -> Vec<IpAddr> {
    let parse_line = |line: &str| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address: IpAddr = words.next()?.parse().ok()?;
        words.any(|name| name.eq_ignore_ascii_case(host)).then_some(address)
    };
    hosts.lines().filter_map(parse_line).collect()
}

/// Returns the words after a keyword of `resolv.conf`.
fn list_values<'a>(resolv_conf: &'a str, keyword: &'a str) -> impl Iterator<Item = &'a str> {
    resolv_conf.lines().filter_map(move |line| line.strip_prefix(keyword)).flat_map(str::split_whitespace)
}

/// Returns the addresses in a server's response, or `None` if it does not respond or reports a failure.
fn ask(server: IpAddr, name: &Name, kind: RecordType) -> Option<Vec<IpAddr>> {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(name.clone(), kind));
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.set_read_timeout(Some(QUERY_TIMEOUT)).ok()?;
    socket.connect((server, DNS_PORT)).ok()?;
    socket.send(&query.to_vec().ok()?).ok()?;
    let mut buffer = [0; MAX_RESPONSE_SIZE];
    let size = socket.recv(&mut buffer).ok()?;
    let response = Message::from_vec(&buffer[..size]).ok()?;
    let is_answer = response.metadata.id == query.metadata.id
        && matches!(response.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain);
    is_answer.then(|| response.answers.iter().filter_map(|record| record.data.ip_addr()).collect())
}
