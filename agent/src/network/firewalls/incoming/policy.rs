//! Decides how far the firewall holds for each published port. This module does no I/O.
//!
//! A rule that denies a port or a sender holds. The rejection by default holds for the ports that the
//! firewall has ever admitted by number, unless their service names its clients. So deleting a rule closes
//! its port, but enabling a firewall takes no site down. Neither does an upgrade or an adoption: an
//! *inherited* port, which was open before, is exempt for as long as the firewall would close it to
//! strangers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use wharf_model::{ClosedPorts, PortRange, Protocol};

use super::filter::{Action, Filter, Verdict};
use crate::network::ports::NodePort;

/// Time for which rules must stay the same until the earlier ones stop applying. A firewall that reloads has
/// no rules for a moment.
const SETTLING_TIME: Duration = Duration::from_secs(3);
/// Longest time for which earlier rules apply, even if a program such as fail2ban keeps changing them.
const MAX_SETTLING_TIME: Duration = Duration::from_secs(30);
/// Time for which a port stays inherited while it is not published, as during an update of its service.
const INHERITANCE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Clients for which a service has published a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::network) enum Audience {
    /// The service leaves that to the firewall.
    Unspecified,
    /// The service has rules for the port, which may admit everybody.
    Named,
}

/// Ports that this node publishes at other addresses than loopback.
pub(in crate::network) type PublishedPorts = BTreeMap<NodePort, Audience>;

/// Facts that outlive the agent's process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct History {
    /// Ports that the firewall has ever admitted by number, while it rejected others by default.
    pub(super) admitted: BTreeSet<(Protocol, PortRange)>,
    pub(super) inherited: BTreeSet<NodePort>,
}

#[derive(Debug, Default)]
pub(super) struct Policy {
    history: History,
    /// Interface through which strangers connect.
    uplink: String,
    current: Vec<Filter>,
    /// Last rules that have lasted. `None` before the first rules are known.
    settled: Option<Vec<Filter>>,
    /// Times of the first and of the last change since then.
    changes: Option<(Instant, Instant)>,
    /// Time since which each inherited port is not published.
    unpublished: BTreeMap<NodePort, Instant>,
}

impl Policy {
    pub(super) fn new(history: History) -> Self {
        Policy { history, ..Policy::default() }
    }

    pub(super) fn history(&self) -> &History {
        &self.history
    }

    pub(super) fn inherit(&mut self, ports: impl IntoIterator<Item = NodePort>) {
        self.history.inherited.extend(ports);
    }

    /// Records the firewall's present rules.
    pub(super) fn observe(&mut self, filters: Vec<Filter>, uplink: String, now: Instant) {
        self.uplink = uplink;
        for filter in &filters {
            let ports = filter.list_admitted_ports().into_iter();
            self.history.admitted.extend(ports.map(|range| (filter.protocol, range)));
        }
        if self.settled.is_none() {
            self.settled = Some(filters.clone());
        } else if filters != self.current {
            self.changes = Some((self.changes.map_or(now, |(first, _)| first), now));
        }
        self.current = filters;
    }

    /// Lets changed rules settle, and ends the exemption of the inherited ports that no longer need it.
    pub(super) fn advance(&mut self, published: &PublishedPorts, now: Instant) {
        if let Some((first, last)) = self.changes
            && (now >= last + SETTLING_TIME || now >= first + MAX_SETTLING_TIME)
        {
            self.settled = Some(self.current.clone());
            self.changes = None;
        }
        let mut unpublished = BTreeMap::new();
        let mut inherited = std::mem::take(&mut self.history.inherited);
        inherited.retain(|port| {
            let audience = published.get(port).copied();
            let since = self.unpublished.get(port).copied().unwrap_or(now);
            if audience.is_none() {
                unpublished.insert(*port, since);
            }
            let would_close = self.judge(*port).iter().any(|verdict| match verdict.action {
                Action::Admit => false,
                Action::Drop | Action::Reject => true,
                Action::RejectByDefault => self.was_admitted(*port) && audience != Some(Audience::Named),
            });
            would_close && (audience.is_some() || now < since + INHERITANCE_TIMEOUT)
        });
        self.history.inherited = inherited;
        self.unpublished = unpublished;
    }

    pub(super) fn has_firewall(&self) -> bool {
        self.list_filters().next().is_some()
    }

    /// Returns whether the published ports make no difference.
    pub(super) fn is_idle(&self) -> bool {
        !self.has_firewall() && self.history.inherited.is_empty()
    }

    /// Returns the filters that a connection has to pass.
    pub(super) fn list_filters(&self) -> impl Iterator<Item = &Filter> {
        let earlier = self.settled.iter().flatten().filter(|_| self.changes.is_some());
        self.current.iter().chain(earlier)
    }

    /// Returns the ports that a new service may only publish if it names its clients.
    pub(super) fn list_closed_ports(&self) -> Vec<ClosedPorts> {
        let filters = self.current.iter().filter(|filter| !filter.ipv6);
        filters.flat_map(|filter| filter.list_closed_ports(&self.uplink)).collect()
    }

    /// Returns the published ports that are open although the firewall does not admit them.
    pub(super) fn list_undecided_ports(&self, published: &PublishedPorts) -> BTreeSet<NodePort> {
        let passes_default = |port: NodePort| {
            !self.was_admitted(port)
                && self.judge(port).iter().any(|verdict| verdict.action == Action::RejectByDefault)
        };
        let undecided = published.iter().filter(|(port, audience)| {
            self.history.inherited.contains(*port)
                || (**audience == Audience::Unspecified && passes_default(**port))
        });
        undecided.map(|(port, _)| *port).collect()
    }

    /// Returns what each of the settled filters does with a stranger's connection through IPv4.
    fn judge(&self, (protocol, number): NodePort) -> Vec<Verdict> {
        let filters =
            self.settled.iter().flatten().filter(|filter| !filter.ipv6 && filter.protocol == protocol);
        filters.map(|filter| filter.judge(Some(number), &self.uplink)).collect()
    }

    fn was_admitted(&self, (protocol, number): NodePort) -> bool {
        self.history.admitted.iter().any(|(own, range)| *own == protocol && range.numbers().contains(&number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::StoredNode;

    #[test]
    fn the_history_of_level_10_has_the_admitted_ports() {
        let policy = Policy::new(StoredNode::unpack(10).read_json::<History>("data/firewall.json").remove(0));
        assert!(policy.was_admitted((Protocol::Tcp, 9000)) && !policy.was_admitted((Protocol::Tcp, 9001)));
    }
}
