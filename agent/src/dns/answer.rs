//! Answers DNS queries of containers from the cluster's data. The [`Responder`](super::responder::Responder)
//! calls [`answer`] for each query. The functions are pure.

use std::net::IpAddr;

use hickory_resolver::proto::op::{Query, ResponseCode};
use hickory_resolver::proto::rr::rdata::{PTR, SRV};
use hickory_resolver::proto::rr::{DNSClass, Name, RData, Record, RecordType};
use wharf_model::Protocol;

use super::index::{DnsClient, NameIndex, NameTarget};
use super::message::Answer;

/// Time in seconds that clients may cache an answer: not at all, because tasks may start and stop at any
/// time.
const TTL: u32 = 0;
/// Names by which containers reach their node.
const NODE_NAMES: [&str; 2] = ["host.wharf.internal", "host.docker.internal"];

/// Answers a query from the address `client`. Returns `None` if the name doesn't belong to the cluster and
/// must be forwarded. `node_addresses` are the addresses for [`NODE_NAMES`].
///
/// The name is tried in this order:
///
/// 1. as a reverse lookup, such as `4.3.2.10.in-addr.arpa`;
/// 2. as a name of the node;
/// 3. as the name of a service or task, after the client's links have been resolved;
/// 4. as a port of a service or task, such as `_80._tcp.web`.
pub fn answer(index: &NameIndex, node_addresses: &[IpAddr], client: IpAddr, query: &Query) -> Option<Answer> {
    // Queries are refused unless they come from a container of this node, because open resolvers can be
    // abused for attacks. Programs treat this as a temporary failure, not as a missing name.
    let Some(networks) = index.data.client_networks.get(&client) else {
        return Some(Answer::without_records(ResponseCode::Refused));
    };
    if query.query_class != DNSClass::IN {
        return Some(Answer::without_records(ResponseCode::NotImp));
    }
    let name = normalize_name(&query.name)?;
    if let Some(address) = parse_reverse_lookup(&query.name, &name) {
        let node_name = node_addresses.contains(&address).then_some(NODE_NAMES[0]);
        if let Some(host) = index.find_name(networks, address).or(node_name) {
            return Some(create_ptr_answer(query, host));
        }
        // Queries for addresses of the cluster are never forwarded, because other name servers cannot know
        // them.
        if index.is_cluster_address(address) {
            return Some(Answer { authoritative: true, ..Answer::without_records(ResponseCode::NXDomain) });
        }
        return None;
    }
    if NODE_NAMES.contains(&name.as_str()) {
        return Some(create_address_answer(query, node_addresses.iter().copied()));
    }
    // Links (aliases that only this client sees) come first, because a link may shadow a name of the network.
    let linked = index.data.client_links.get(&client).and_then(|links| links.get(&name));
    let name = linked.cloned().unwrap_or(name);
    let stack = index.data.client_stacks.get(&client).map(String::as_str);
    let client = DnsClient { networks, stack, task: index.data.client_tasks.get(&client) };
    if let Some(targets) = index.find(&client, &name) {
        return Some(match query.query_type {
            RecordType::SRV => create_srv_answer(query, &name, &targets, |target| {
                target.published_ports().into_iter().collect()
            }),
            _ => Answer {
                keeps_first_record: targets.first().is_some_and(|target| target.is_client),
                ..create_address_answer(query, targets.iter().flat_map(|target| target.addresses).copied())
            },
        });
    }
    let (port, protocol, host) = parse_srv_name(&name)?;
    let targets = index.find(&client, host)?;
    Some(match query.query_type {
        RecordType::SRV => {
            create_srv_answer(query, host, &targets, |target| vec![target.container_port(port, protocol)])
        }
        // A name with a port and a protocol has only SRV records.
        _ => create_authoritative_answer(Vec::new()),
    })
}

/// Returns a name in lower case without the trailing dot, or `None` if it contains characters that no name of
/// the cluster has.
fn normalize_name(name: &Name) -> Option<String> {
    let mut normalized = String::with_capacity(name.len());
    for label in name {
        if !normalized.is_empty() {
            normalized.push('.');
        }
        for byte in label {
            if !byte.is_ascii_graphic() || *byte == b'.' {
                return None;
            }
            normalized.push(char::from(byte.to_ascii_lowercase()));
        }
    }
    Some(normalized)
}

/// Returns the address in the name of a reverse lookup: `10.2.3.4` for `4.3.2.10.in-addr.arpa`. Returns
/// `None` for other names, and for names of address ranges such as `3.2.10.in-addr.arpa`.
fn parse_reverse_lookup(name: &Name, normalized: &str) -> Option<IpAddr> {
    if !normalized.ends_with(".arpa") {
        return None;
    }
    let network = name.parse_arpa_name().ok()?;
    (network.prefix_len() == network.max_prefix_len()).then(|| network.addr())
}

/// Splits a name such as `_80._tcp.web` into port, protocol and service name. Returns `None` for names of
/// another form.
fn parse_srv_name(name: &str) -> Option<(u16, Protocol, &str)> {
    let (port, rest) = name.strip_prefix('_')?.split_once('.')?;
    let (protocol, name) = rest.split_once('.')?;
    let protocol = match protocol {
        "_tcp" => Protocol::Tcp,
        "_udp" => Protocol::Udp,
        _ => return None,
    };
    Some((port.parse().ok()?, protocol, name))
}

fn create_authoritative_answer(answers: Vec<Record>) -> Answer {
    Answer { authoritative: true, answers, ..Answer::default() }
}

/// Returns the addresses of the requested family. If there are none, the answer is empty but successful,
/// because programs that query both families would apply the error "no such name" to both.
fn create_address_answer(query: &Query, addresses: impl Iterator<Item = IpAddr>) -> Answer {
    let requested = addresses.filter(|address| match query.query_type {
        RecordType::A => address.is_ipv4(),
        RecordType::AAAA => address.is_ipv6(),
        kind => kind == RecordType::ANY,
    });
    let record = |address: IpAddr| Record::from_rdata(query.name.clone(), TTL, address.into());
    create_authoritative_answer(requested.map(record).collect())
}

/// Returns the answer to a reverse lookup that has found `name`. It is empty for other record types than PTR
/// and ANY.
fn create_ptr_answer(query: &Query, name: &str) -> Answer {
    let is_requested = matches!(query.query_type, RecordType::PTR | RecordType::ANY);
    let name = if is_requested { parse_absolute_name(name) } else { None };
    let record = |name| Record::from_rdata(query.name.clone(), TTL, RData::PTR(PTR(name)));
    create_authoritative_answer(name.into_iter().map(record).collect())
}

/// Returns SRV records with the ports of services or tasks, and their addresses as additional records.
/// `ports` returns the ports of a target. Records of targets without a name of their own contain
/// `queried_name`.
fn create_srv_answer(
    query: &Query,
    queried_name: &str,
    targets: &[NameTarget<'_>],
    ports: impl Fn(&NameTarget<'_>) -> Vec<u16>,
) -> Answer {
    let mut answer = create_authoritative_answer(Vec::new());
    for target in targets {
        let Some(host) = parse_absolute_name(target.name.unwrap_or(queried_name)) else { continue };
        for port in ports(target) {
            // Priority and weight are 0: clients may choose any of the targets.
            let data = RData::SRV(SRV::new(0, 0, port, host.clone()));
            answer.answers.push(Record::from_rdata(query.name.clone(), TTL, data));
        }
        let addresses = target.addresses.iter();
        answer
            .additionals
            .extend(addresses.map(|address| Record::from_rdata(host.clone(), TTL, (*address).into())));
    }
    answer
}

fn parse_absolute_name(name: &str) -> Option<Name> {
    let mut name = Name::from_ascii(name).ok()?;
    name.set_fqdn(true);
    Some(name)
}
