//! Opens the published ports of databases only to the cluster's machines, until their service names its
//! clients. The rules for that are derived and never stored, so they follow the machines.

use super::State;
use std::{
    borrow::Cow,
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};
use wharf_model::{
    AddressRange, AllowedSources, PortRange, Service, ServiceName, ServiceSpec, SourceRule,
    exposure::list_database_ports, level::Level,
};

/// Label of a service with the address of the client of Docker's API that has published its database. That
/// client may connect, too.
const PUBLISHER_LABEL: &str = "wharf.published-by";

/// Largest number of addresses of machines in the rules. With the rules for the other ports, they stay within
/// the size that agents accept.
const MAX_MACHINE_ADDRESSES: usize = 90;
/// Largest number of rules for the other ports. That suffices for all usual ports of databases together.
const MAX_OPEN_RANGES: usize = 17;

impl State {
    /// Returns whether the cluster closes the ports of databases. It does when its upgrade is finished.
    pub(crate) fn has_private_ports(&self) -> bool {
        self.level() >= Level::PRIVATE_PORTS
    }

    /// Returns the database ports that are open to everybody if the service `name` has this spec, although it
    /// names no clients: an upgrade or an adoption has left them open.
    #[must_use]
    pub fn list_open_database_ports(&self, name: &ServiceName, spec: &ServiceSpec) -> BTreeSet<u16> {
        let ports = spec.list_unlimited_database_ports();
        if ports.is_empty() || !self.has_private_ports() {
            return ports;
        }
        match self.service_named(name) {
            Some(service) => &ports & &service.inherited_ports,
            None if self.is_being_adopted(&name.stack) => ports,
            None => BTreeSet::new(),
        }
    }

    /// Returns the rules that nodes enforce for the tasks of a service that have this template version.
    #[must_use]
    pub fn find_effective_sources<'a>(&self, service: &'a Service, version: u64) -> Cow<'a, AllowedSources> {
        let named = service.find_allowed_sources(version);
        let Some(template) = service.templates.get(&version).filter(|_| named.is_empty()) else {
            return Cow::Borrowed(named);
        };
        let private = &list_database_ports(&template.spec.container) - &service.inherited_ports;
        if private.is_empty() || !self.has_private_ports() {
            return Cow::Borrowed(named);
        }
        let mut machines = self.list_machine_addresses();
        let publisher = service.spec.labels.get(PUBLISHER_LABEL).and_then(|text| text.parse::<IpAddr>().ok());
        machines.extend(publisher.map(AddressRange::from));
        let create_rule = |targets, sources| SourceRule { targets, sources, is_implied: true };
        let mut rules = vec![create_rule(SourceRule::ALL_PORTS, machines)];
        // The ports before, between and after those of databases are open to everybody.
        let firsts = [Some(1)].into_iter().chain(private.iter().map(|port| port.checked_add(1)));
        let lasts = private.iter().map(|port| port.checked_sub(1)).chain([Some(u16::MAX)]);
        let others =
            firsts.zip(lasts).filter_map(|(first, last)| Some(PortRange { first: first?, last: last? }));
        let others = others.filter(|range| range.first <= range.last).take(MAX_OPEN_RANGES);
        rules.extend(others.map(|targets| create_rule(targets, AddressRange::EVERYBODY.into())));
        Cow::Owned(AllowedSources::from_implied(rules))
    }

    /// Returns the addresses of controllers and nodes. If there are too many, the main ones come first.
    #[must_use]
    pub fn list_machine_addresses(&self) -> BTreeSet<AddressRange> {
        let controllers = self.controllers().filter_map(|controller| controller.address.parse().ok());
        let main = self.nodes().map(|node| &node.description.address);
        let others = self.nodes().flat_map(|node| &node.description.addresses);
        let nodes = main.chain(others).filter_map(|address| address.parse::<IpAddr>().ok());
        let mut addresses = BTreeSet::new();
        for address in controllers.map(|address: SocketAddr| address.ip()).chain(nodes) {
            addresses.insert(AddressRange::from(address));
            if addresses.len() == MAX_MACHINE_ADDRESSES {
                break;
            }
        }
        addresses
    }

    /// Admits the `client` of Docker's API to the databases that it publishes with `spec`. `known` is the
    /// present spec of the service, whose publisher stays.
    pub fn admit_publisher(&self, spec: &mut ServiceSpec, known: Option<&ServiceSpec>, client: IpAddr) {
        let client = client.to_canonical();
        let is_remote = !client.is_loopback() && !client.is_unspecified();
        if !spec.list_unlimited_database_ports().is_empty() {
            let publisher = match known.filter(|known| !known.list_unlimited_database_ports().is_empty()) {
                Some(known) => known.labels.get(PUBLISHER_LABEL).cloned(),
                None => is_remote.then(|| client.to_string()),
            };
            if let Some(address) = publisher {
                spec.labels.entry(PUBLISHER_LABEL.to_owned()).or_insert(address);
            }
        }
        // No firewall can admit a port whose number is not chosen yet. Such a port of a container is meant
        // for its creator, which looks the number up, as testcontainers does.
        let ports = &spec.template.container.ports;
        if spec.run.is_some()
            && ports.iter().all(|port| port.published.is_none() || port.is_loopback())
            && !spec.list_unlimited_ports().is_empty()
            && self.nodes().any(|node| !node.description.closed_ports.is_empty())
        {
            let mut sources = self.list_machine_addresses();
            sources.extend(is_remote.then(|| AddressRange::from(client)));
            spec.allowed_sources =
                AllowedSources::from_implied(vec![SourceRule::new(SourceRule::ALL_PORTS, sources)]);
        }
    }
}
