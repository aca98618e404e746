//! Decides which A and AAAA records the host names of routes get (docs/dns.md). The records should lead to
//! the public addresses of the nodes whose proxy works.
//!
//! The leader lists the names (`list_managed_hosts`), judges the nodes (`NodeAddresses::observe`), reads each
//! name's records from the DNS provider, and applies the result of `plan_records`.
//!
//! Each record carries a *mark*, the id of the cluster that has made it, so ownership is stored in the zone
//! and not in a leader. Records without this mark are only replaced if an admin asks for a *takeover*.

use super::Routing;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};
use wharf_model::{
    HostRecords, Node, NodeState, RecordOwner, RecordStatus,
    ids::{NodeId, Timestamp},
};
use wharf_replicated::{
    access::{Action, Rights, has_limited_routes, is_public},
    state::State,
};
use wharf_routes::host::is_within;

/// Node label that lists the addresses at which visitors reach the node, separated by commas. A value without
/// an address means that the node has no public address.
pub const PUBLIC_ADDRESS_LABEL: &str = "wharf.public-address";
/// Largest number of A records of a name, and of its AAAA records. An answer with more may not fit into a
/// packet.
const MAX_RECORDS: usize = 8;
/// Largest number of names with records for the routes of users in one stack. All stacks share the
/// zone and the provider's rate limit.
pub const MAX_STACK_NAMES: usize = 50;
/// The same for all stacks that the author of a route may deploy, unless these are all stacks.
pub const MAX_USER_NAMES: usize = 200;
/// Time for which the records of a user's route outlast it. A route that returns soon finds them in place.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// Host name whose records the leader checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagedHost {
    /// Host name or wildcard.
    pub name: String,
    /// The domain in the proxy settings (`record_domains`) that contains the name.
    pub domain: String,
    /// Stack of its first route; `None` if it has no route any more.
    pub stack: Option<String>,
    /// True if an admin has asked to replace the records of other owners.
    pub takes_over: bool,
    /// Owner to store with the records; `None` for the names of admins, which never end.
    pub owner: Option<RecordOwner>,
    /// True if the name gets no records, because its stack or its author has too many others.
    pub exceeds_limit: bool,
}

/// Report of an agent about its proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyReport {
    /// Ports at which the proxy listens.
    pub ports: Vec<u32>,
    /// True if the agent names a problem.
    pub has_problem: bool,
}

/// Public addresses of the nodes, by what is known about their proxies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeAddresses {
    /// Addresses of ready nodes whose proxy listens at all its ports.
    serving: BTreeSet<IpAddr>,
    /// Addresses of nodes that have not reported yet, as after a change of leader. They are neither added nor
    /// removed.
    uncertain: BTreeSet<IpAddr>,
    /// Addresses of all nodes, with or without a proxy.
    all: BTreeSet<IpAddr>,
    /// True if nodes run a proxy, and none of them has a public address.
    are_all_private: bool,
}

/// Records of a name at the DNS provider.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FoundRecords {
    /// Addresses, each with the id of the cluster whose mark it has.
    pub addresses: BTreeMap<IpAddr, Option<String>>,
    /// Target of its CNAME record.
    pub alias: Option<String>,
}

/// Change of the records of a name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordPlan {
    /// Addresses that get a record with this cluster's mark. After a takeover, the record may exist.
    pub add: BTreeSet<IpAddr>,
    /// Addresses whose records are removed.
    pub remove: BTreeSet<IpAddr>,
    /// Records after the change; `None` if the cluster forgets the name.
    pub result: Option<HostRecords>,
}

/// Returns the longest of `domains` that contains `host`, or `None` if the cluster must not manage the
/// records of that name.
#[must_use]
pub fn find_domain<'a>(domains: &'a BTreeSet<String>, host: &str) -> Option<&'a String> {
    // Names with a DNS label that starts with `_`, such as `_acme-challenge`, belong to other protocols or
    // hold the marks of ownership.
    let is_site = host.parse::<IpAddr>().is_err() && !host.split('.').any(|label| label.starts_with('_'));
    domains.iter().filter(|domain| is_site && is_within(host, domain)).max_by_key(|domain| domain.len())
}

/// Returns the names to check, first those with routes. Routers that lack a permit are not among the routes.
#[must_use]
pub fn list_managed_hosts(state: &State, routing: &Routing) -> Vec<ManagedHost> {
    let settings = state.proxy_settings();
    let routed = routing.table.routes.iter().zip(&routing.sources).flat_map(|(route, source)| {
        source.router.rule.list_hosts().into_iter().map(move |host| (host, Some(&route.stack)))
    });
    // Names without a route are checked too, if the cluster has stored records for them or a takeover is
    // pending.
    let stored = state.all_host_records().map(|(host, _)| &**host);
    let unrouted = stored.chain(settings.takeovers.iter().map(String::as_str)).map(|host| (host, None));
    let mut seen = BTreeSet::new();
    let hosts = routed.chain(unrouted).filter(|(host, _)| seen.insert(*host));
    let mut of_admins: BTreeSet<&str> = BTreeSet::new();
    for source in &routing.sources {
        if !state.service_named(&source.service).is_some_and(|service| has_limited_routes(&service.spec)) {
            of_admins.extend(source.router.rule.list_hosts());
        }
    }
    let find_owner = |host: &str, stack: Option<&String>| match stack {
        Some(_) if of_admins.contains(host) => None,
        Some(stack) => Some(RecordOwner { stack: stack.clone(), route_ended: None }),
        None => {
            let owner = state.host_records(host)?.owner.clone()?;
            Some(RecordOwner { route_ended: owner.route_ended.or(Some(state.now())), ..owner })
        }
    };
    let mut hosts: Vec<ManagedHost> = hosts
        .filter_map(|(host, stack)| {
            Some(ManagedHost {
                name: host.to_owned(),
                domain: find_domain(&settings.record_domains, host)?.clone(),
                stack: stack.cloned(),
                takes_over: settings.takeovers.contains(host),
                owner: find_owner(host, stack),
                exceeds_limit: false,
            })
        })
        .collect();
    mark_excess(state, routing, &mut hosts);
    hosts
}

/// Marks the new names beyond the limit of their stack or author. Stored names always stay, and they count
/// even without a route. Otherwise, a user could fill the zone by changing the names again and again.
fn mark_excess(state: &State, routing: &Routing, hosts: &mut [ManagedHost]) {
    let mut authors: BTreeMap<&str, Rights> = BTreeMap::new();
    for source in &routing.sources {
        let author = state.service_named(&source.service).map(|service| &service.spec.author);
        let Some(author) = author.filter(|author| !author.is_admin()) else { continue };
        let rights = Rights::of_author(author);
        if rights.list_patterns(Action::Deploy).all(|pattern| pattern.to_string() != "*") {
            authors.extend(source.router.rule.list_hosts().into_iter().map(|host| (host, rights.clone())));
        }
    }
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let (stored, new): (Vec<_>, Vec<_>) =
        hosts.iter_mut().partition(|host| state.host_records(&host.name).is_some());
    for owner in stored.iter().filter_map(|host| host.owner.as_ref()) {
        *counts.entry(owner.stack.clone()).or_default() += 1;
    }
    for host in new {
        let Some(owner) = &host.owner else { continue };
        let of_author: usize = authors.get(host.name.as_str()).map_or(0, |rights| {
            let own = counts.iter().filter(|(stack, _)| rights.allows(Action::Deploy, stack));
            own.map(|(_, count)| *count).sum()
        });
        let count = counts.entry(owner.stack.clone()).or_default();
        host.exceeds_limit = *count >= MAX_STACK_NAMES || of_author >= MAX_USER_NAMES;
        *count += usize::from(!host.exceeds_limit);
    }
}

/// Returns the addresses at which visitors reach a node: the addresses in its label, or else its first public
/// IPv4 and IPv6 address.
///
/// Without the label, two kinds of addresses are left out: the address of a NAT gateway, which may forward no
/// port, and the cluster's floating address, which moves between nodes.
#[must_use]
pub fn list_public_addresses(state: &State, node: &Node) -> BTreeSet<IpAddr> {
    if let Some(label) = node.labels.get(PUBLIC_ADDRESS_LABEL) {
        return label.split(',').filter_map(|item| item.trim().parse().ok()).collect();
    }
    let floating = state.proxy_settings().floating_address.map(IpAddr::V4);
    let parse = |text: &String| {
        text.parse::<IpAddr>().ok().filter(|address| is_public(*address) && Some(*address) != floating)
    };
    let advertised = parse(&node.description.address);
    let interface_addresses: Vec<IpAddr> = node.description.addresses.iter().filter_map(parse).collect();
    // A machine without a public IPv4 address of its own is behind a NAT gateway, which usually blocks
    // incoming IPv6 connections too. So its own addresses only count if one of them is IPv4.
    let mut candidates = Vec::from_iter(advertised);
    if interface_addresses.iter().any(IpAddr::is_ipv4) {
        candidates.extend(interface_addresses);
    }
    let first_ipv4 = candidates.iter().copied().find(IpAddr::is_ipv4);
    let first_ipv6 = candidates.iter().copied().find(IpAddr::is_ipv6);
    [first_ipv4, first_ipv6].into_iter().flatten().collect()
}

impl NodeAddresses {
    /// Judges all nodes. `find_report` returns what an agent has reported in its current session.
    pub fn observe(
        state: &State,
        routing: &Routing,
        find_report: impl Fn(NodeId) -> Option<ProxyReport>,
    ) -> NodeAddresses {
        let mut result = NodeAddresses::default();
        let mut has_proxy = false;
        let mut has_public_proxy = false;
        for node in state.nodes() {
            let addresses = list_public_addresses(state, node);
            let ports = routing.list_ports(state, node);
            result.all.extend(&addresses);
            has_proxy |= !ports.is_empty();
            has_public_proxy |= !ports.is_empty() && !addresses.is_empty();
            if ports.is_empty() || node.status.state == NodeState::Down || node.must_release_tasks() {
                continue;
            }
            let listens =
                |report: &ProxyReport| ports.iter().all(|(_, port)| report.ports.contains(&u32::from(*port)));
            // A proxy that listens counts as serving even if it reports a problem, because the route of any
            // user can cause a problem on all nodes.
            let is_ready = node.status.state == NodeState::Ready;
            match find_report(node.id) {
                Some(report) if is_ready && listens(&report) => result.serving.extend(addresses),
                // The proxy has failed to listen, so its addresses lose their records.
                Some(report) if is_ready && report.has_problem => {}
                _ => result.uncertain.extend(addresses),
            }
        }
        result.are_all_private = has_proxy && !has_public_proxy;
        result
    }

    /// Returns the addresses that a host name should have, at most `MAX_RECORDS` of each IP version. The
    /// `present` addresses are preferred, as long as they are serving or uncertain.
    ///
    /// # Errors
    /// Returns the reason if there is no address.
    pub fn choose(&self, present: &BTreeSet<IpAddr>) -> Result<BTreeSet<IpAddr>, RecordStatus> {
        let staying = present
            .iter()
            .filter(|address| self.serving.contains(*address) || self.uncertain.contains(*address));
        let candidates = staying.chain(self.serving.difference(present)).copied();
        let (ipv4, ipv6): (Vec<IpAddr>, Vec<IpAddr>) = candidates.partition(IpAddr::is_ipv4);
        let chosen: BTreeSet<IpAddr> =
            ipv4.into_iter().take(MAX_RECORDS).chain(ipv6.into_iter().take(MAX_RECORDS)).collect();
        if !chosen.is_empty() {
            Ok(chosen)
        } else if self.are_all_private {
            Err(RecordStatus::NoPublicAddress)
        } else {
            Err(RecordStatus::NoServingNode)
        }
    }
}

/// Returns the id with which this cluster marks its records.
#[must_use]
pub fn find_mark(state: &State) -> &str {
    state.cluster().map_or("", |cluster| cluster.id.as_str())
}

/// Decides how the records of a name change. The first case that applies wins:
///
/// 1. The name has no route, and it has no records of this cluster, or they have outlasted a user's route by
///    `RETENTION`: the cluster removes its records, and forgets the name.
/// 2. The name has a CNAME record: no change.
/// 3. All its records belong to others, and there is no takeover: no change.
/// 4. No node can serve it: no change.
/// 5. Otherwise its records are set to the addresses from `NodeAddresses::choose`. Records of others stay,
///    except in a takeover.
#[must_use]
pub fn plan_records(
    state: &State,
    nodes: &NodeAddresses,
    host: &ManagedHost,
    found: &FoundRecords,
    now: Timestamp,
) -> RecordPlan {
    let stored = state.host_records(&host.name);
    // A cluster that was restored from a backup has the same mark as the original, and both may run. So a
    // marked record only counts as this cluster's if its address belongs to a node, or is stored in the
    // state.
    let is_familiar = |address: &IpAddr| {
        nodes.all.contains(address) || stored.is_some_and(|stored| stored.addresses.contains(address))
    };
    let present: BTreeSet<IpAddr> = found.addresses.keys().copied().collect();
    let own: BTreeSet<IpAddr> = (found.addresses.iter())
        .filter(|(address, mark)| mark.as_deref() == Some(find_mark(state)) && is_familiar(address))
        .map(|(address, _)| *address)
        .collect();
    let keep_records = |status| RecordPlan {
        result: Some(HostRecords { addresses: own.clone(), status, owner: host.owner.clone() }),
        ..RecordPlan::default()
    };
    let route_ended = host.owner.as_ref().and_then(|owner| owner.route_ended);
    let has_expired = route_ended.is_some_and(|ended| now.duration_since(ended) >= RETENTION);
    if host.stack.is_none() && (own.is_empty() || has_expired) {
        return RecordPlan { remove: own.clone(), ..RecordPlan::default() };
    }
    if let Some(target) = &found.alias {
        return keep_records(RecordStatus::Alias(target.clone()));
    }
    let changeable = if host.takes_over && host.stack.is_some() { &present } else { &own };
    let foreign = &present - changeable;
    // A foreign record with a mark was made by another Wharf cluster.
    let has_other_cluster =
        foreign.iter().any(|address| matches!(found.addresses.get(address), Some(Some(_))));
    if changeable.is_empty() && !foreign.is_empty() {
        return keep_records(if has_other_cluster {
            RecordStatus::OtherCluster
        } else {
            RecordStatus::Foreign
        });
    }
    // If no node can serve the name, its records stay: the leader may be wrong about the nodes, and resolvers
    // would cache that the name is missing.
    let wanted = match nodes.choose(changeable) {
        Ok(wanted) => &wanted - &foreign,
        Err(status) => return keep_records(status),
    };
    let status = if has_other_cluster { RecordStatus::OtherCluster } else { RecordStatus::Kept };
    RecordPlan {
        add: &wanted - &own,
        remove: changeable - &wanted,
        result: Some(HostRecords { addresses: wanted, status, owner: host.owner.clone() }),
    }
}
