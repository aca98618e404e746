//! Settings, certificates and keys of the proxies that serve routes by host name.

use super::{
    Rejection, State, console_sessions,
    domain::Domain,
    handler::{Handler, Rules, redact_blob, redact_text},
    node_subnets::NodeSubnets,
};
use crate::{
    access::{User, check_proxy_ports, has_limited_routes, limit_routes},
    command::Command,
    event::Event,
    ids::{NodeId, Timestamp},
    level::Level,
    model::{
        AuditEntry, HostRecords, Issuer, IssuerKey, ProxyRecord, ProxySettings, Service, SiteCertificate,
    },
};
use imbl::OrdMap;
use std::sync::{Arc, LazyLock};
use wharf_routes::labels::is_traefik_label;

static DEFAULT_SETTINGS: LazyLock<ProxySettings> = LazyLock::new(ProxySettings::default);

/// Records of the proxies.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ProxyRecords {
    settings: Option<Arc<ProxySettings>>,
    certificates: OrdMap<(Issuer, Arc<str>), Arc<SiteCertificate>>,
    keys: OrdMap<Arc<str>, Arc<IssuerKey>>,
    addresses: OrdMap<Arc<str>, Arc<HostRecords>>,
}

impl ProxyRecords {
    pub(super) fn insert(&mut self, record: ProxyRecord) {
        match record {
            ProxyRecord::Settings(settings) => self.settings = Some(settings),
            ProxyRecord::Certificate(new) => {
                self.certificates.insert((new.issuer, new.name.clone()), new);
            }
            ProxyRecord::Key(key) => drop(self.keys.insert(key.name.clone(), key)),
            ProxyRecord::Addresses { host, records: Some(records) } => {
                self.addresses.insert(host, records);
            }
            ProxyRecord::Addresses { host, records: None } => drop(self.addresses.remove(&host)),
        }
    }

    pub(super) fn remove_certificate(&mut self, issuer: Issuer, name: &Arc<str>) {
        self.certificates.remove(&(issuer, name.clone()));
    }

    pub(super) fn list(&self) -> impl Iterator<Item = ProxyRecord> {
        let settings = self.settings.iter().cloned().map(ProxyRecord::Settings);
        let certificates = self.certificates.values().cloned().map(ProxyRecord::Certificate);
        let addresses = (self.addresses.iter()).map(|(host, records)| ProxyRecord::Addresses {
            host: host.clone(),
            records: Some(records.clone()),
        });
        settings.chain(certificates).chain(self.keys.values().cloned().map(ProxyRecord::Key)).chain(addresses)
    }
}

impl State {
    /// Returns the settings of the proxies.
    #[must_use]
    pub fn proxy_settings(&self) -> &ProxySettings {
        self.proxy.settings.as_deref().unwrap_or(&DEFAULT_SETTINGS)
    }

    /// Returns the certificates for host names.
    pub fn site_certificates(&self) -> impl Iterator<Item = &Arc<SiteCertificate>> {
        self.proxy.certificates.values()
    }

    /// Returns a certificate for host names.
    #[must_use]
    pub fn site_certificate(&self, issuer: Issuer, name: &str) -> Option<&Arc<SiteCertificate>> {
        self.proxy.certificates.get(&(issuer, Arc::from(name)))
    }

    /// Returns the host names whose A and AAAA records the leader has checked, each with the result.
    pub fn all_host_records(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<HostRecords>)> {
        self.proxy.addresses.iter()
    }

    /// Returns the A and AAAA records of a host name.
    #[must_use]
    pub fn host_records(&self, host: &str) -> Option<&HostRecords> {
        self.proxy.addresses.get(host).map(|records| &**records)
    }

    /// Returns a key with which the leader gets certificates.
    #[must_use]
    pub fn issuer_key(&self, name: &str) -> Option<&Arc<IssuerKey>> {
        self.proxy.keys.get(name)
    }
}

pub(crate) fn store(record: &ProxyRecord) -> Handler<'_> {
    let level = match record {
        ProxyRecord::Addresses { .. } => Level::SEVENTH,
        ProxyRecord::Settings(settings)
            if !settings.record_domains.is_empty() || !settings.takeovers.is_empty() =>
        {
            Level::SEVENTH
        }
        ProxyRecord::Settings(settings)
            if settings.acme.needs_sixth_level()
                || settings.prefers_https
                || settings.floating_address.is_some()
                || !settings.console_host.is_empty()
                || !settings.traefik_file.is_empty() =>
        {
            Level::SIXTH
        }
        ProxyRecord::Certificate(known) if known.postponements > 0 => Level::SIXTH,
        _ => Level::FIFTH,
    };
    let audit = move |_: &State| match record {
        ProxyRecord::Settings(_) => AuditEntry::new("proxy.set", ""),
        ProxyRecord::Certificate(new) if new.issuer == Issuer::User => {
            AuditEntry::new("certificate.add", &*new.name)
        }
        ProxyRecord::Certificate(new) => AuditEntry::new("certificate.renew", &*new.name),
        ProxyRecord::Key(key) => AuditEntry::new("certificate.create-key", &*key.name),
        ProxyRecord::Addresses { host, .. } => AuditEntry::new("proxy.record", &**host),
    };
    let guard = move |user: User| match record {
        ProxyRecord::Settings(settings) => check_proxy_ports(user.state, settings),
        _ => Ok(()),
    };
    let redact = |command: &mut Command| {
        if let Command::StoreProxyRecord { record } = command {
            redact_proxy_record(record);
        }
    };
    let rules = Rules::for_admins(level, audit).with_guard(guard).with_secrets(redact);
    rules.with_effects(move |state| {
        let mut events = vec![Event::ProxyRecordStored { record: record.clone() }];
        // Browsers would send their cookies to the next owner of the old name.
        if matches!(record, ProxyRecord::Settings(new) if new.console_host != state.proxy_settings().console_host) {
            events.extend(console_sessions::end_all(state));
        }
        match record {
            // The new settings may be the cure, so failed requests do not wait any longer.
            ProxyRecord::Settings(settings) if settings.acme != state.proxy_settings().acme => {
                let failed = state.site_certificates().filter(|certificate| certificate.failures > 0);
                events.extend(failed.map(|failed| {
                    let certificate = SiteCertificate {
                        due: Timestamp(0),
                        failures: 0,
                        postponements: 0,
                        problem: String::new(),
                        ..(**failed).clone()
                    };
                    Event::ProxyRecordStored { record: ProxyRecord::Certificate(Arc::new(certificate)) }
                }));
            }
            // Clients may already trust the existing one.
            ProxyRecord::Key(key)
                if *key.name == *IssuerKey::AUTHORITY && state.issuer_key(&key.name).is_some() =>
            {
                return Err(Rejection::Conflict(
                    "the cluster already has an authority for host names".to_owned(),
                ));
            }
            _ => {}
        }
        Ok(events)
    })
}

pub(crate) fn remove_certificate(issuer: Issuer, name: &str) -> Handler<'_> {
    let audit = move |_: &State| AuditEntry::new("certificate.remove", name);
    Rules::for_admins(Level::FIFTH, audit).with_effects(move |state| {
        match state.site_certificate(issuer, name) {
            Some(known) => Ok(vec![Event::SiteCertificateRemoved { issuer, name: known.name.clone() }]),
            None => Err(Rejection::not_found(format!(
                "no certificate with the name {name} was added; to list them: wharf get certificates"
            ))),
        }
    })
}

/// Gives nodes their subnets of a network, as far as there are free ones.
pub(crate) fn extend_network<'a>(name: &'a str, nodes: &'a [NodeId]) -> Handler<'a> {
    Rules::for_controllers(Level::FIFTH).with_events(move |state| {
        let mut subnets = NodeSubnets::new(state, &state.networks);
        nodes
            .iter()
            .filter(|node| state.node(**node).is_some())
            .filter_map(|node| subnets.assign_subnet(name, *node))
            .collect()
    })
}

/// Returns the events that make the routes of existing containers need permits, when the level rises to 6. Until then, a container
/// has got route labels from its image, too, and the image's author must not choose a host name.
pub(super) fn limit_existing_containers(state: &State, to: Level) -> impl Iterator<Item = Event> {
    let reaches_sixth = state.level() < Level::SIXTH && to >= Level::SIXTH;
    let containers =
        state.services().filter(move |service| reaches_sixth && service.is_standalone() && !service.removing);
    containers.filter(|container| !has_limited_routes(&container.spec)).filter_map(|container| {
        let mut spec = (*container.spec).clone();
        limit_routes(&mut spec);
        has_limited_routes(&spec).then(|| Event::ServiceUpdated {
            id: container.id,
            spec: Arc::new(spec),
            template_version: container.template_version,
            rollout: None,
        })
    })
}

/// Returns the event with the settings of a cluster whose level rises, if they change.
///
/// Proxies serve the labels of services from level 5 on, and those of standalone containers from level 6 on. Traefik's labels that
/// exist before are meant for Traefik, which may protect the services in ways that the labels do not show.
pub(super) fn choose_settings(state: &State, to: Level) -> Option<Event> {
    let has_labels = |service: &&Arc<Service>| {
        let mut labels = service.spec.labels.keys().chain(service.spec.template.container.labels.keys());
        labels.any(|label| is_traefik_label(label))
    };
    let mut settings = state.proxy_settings().clone();
    if state.level() < Level::FIFTH && to >= Level::FIFTH {
        settings.ignores_traefik_labels = state.services().any(|service| has_labels(&service));
        // No visitor depends on a route of this cluster yet.
        settings.prefers_https = to >= Level::SIXTH;
    } else if state.level() == Level::FIFTH {
        let (containers, services): (Vec<_>, Vec<_>) =
            state.services().filter(has_labels).partition(|service| service.is_run());
        let is_of_cluster =
            |service: &&Arc<Service>| service.spec.run.is_some_and(|run| !run.created_by_node_user);
        settings.ignores_traefik_labels |= services.is_empty() && containers.iter().any(is_of_cluster);
    }
    (settings != *state.proxy_settings())
        .then(|| Event::ProxyRecordStored { record: ProxyRecord::Settings(Arc::new(settings)) })
}

pub(super) fn redact_proxy_record(record: &mut ProxyRecord) {
    match record {
        ProxyRecord::Settings(settings) => {
            // Traefik's files may contain hashes of passwords, and tokens in headers.
            Arc::make_mut(settings).traefik_file.values_mut().for_each(redact_text);
            let acme = &mut Arc::make_mut(settings).acme;
            acme.dns.iter_mut().for_each(|dns| dns.credentials = None);
            acme.external_account.iter_mut().for_each(|account| redact_blob(&mut account.key));
        }
        ProxyRecord::Certificate(known) => {
            Arc::make_mut(known).issued.iter_mut().for_each(|issued| redact_blob(&mut issued.key));
        }
        ProxyRecord::Key(key) => redact_blob(&mut Arc::make_mut(key).secret),
        ProxyRecord::Addresses { .. } => {}
    }
}

/// Events about the proxies.
pub(crate) struct Proxies;

impl Domain for Proxies {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::ProxyRecordStored { record } => state.proxy.insert(record.clone()),
            Event::SiteCertificateRemoved { issuer, name } => state.proxy.remove_certificate(*issuer, name),
            _ => {}
        }
    }
}
