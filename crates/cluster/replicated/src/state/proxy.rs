//! Stores the records of the HTTP reverse proxies: their settings, TLS certificates, the keys for getting
//! certificates, and the DNS records of their host names.

use super::{
    State,
    domain::Domain,
    redaction::{redact_blob, redact_text},
};
use crate::event::Event;
use imbl::OrdMap;
use std::sync::{Arc, LazyLock};
use wharf_model::{HostRecords, Issuer, IssuerKey, ProxyRecord, ProxySettings, SiteCertificate};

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

    #[deny(unused_variables)]
    pub(super) fn list(&self) -> impl Iterator<Item = ProxyRecord> {
        // Snapshots contain only what this function returns. The pattern has no `..`, so a new field that is
        // forgotten here does not compile.
        let ProxyRecords { settings, certificates, keys, addresses } = self;
        let settings = settings.iter().cloned().map(ProxyRecord::Settings);
        let certificates = certificates.values().cloned().map(ProxyRecord::Certificate);
        let addresses = addresses.iter().map(|(host, records)| ProxyRecord::Addresses {
            host: host.clone(),
            records: Some(records.clone()),
        });
        settings.chain(certificates).chain(keys.values().cloned().map(ProxyRecord::Key)).chain(addresses)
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

pub(crate) fn redact_proxy_record(record: &mut ProxyRecord) {
    match record {
        ProxyRecord::Settings(settings) => {
            // Traefik's files may contain hashes of passwords, and tokens in headers.
            Arc::make_mut(settings).traefik_file.values_mut().for_each(redact_text);
            let acme = &mut Arc::make_mut(settings).acme;
            if let Some(dns) = &mut acme.dns {
                dns.credentials = None;
            }
            if let Some(account) = &mut acme.external_account {
                redact_blob(&mut account.key);
            }
        }
        ProxyRecord::Certificate(known) => {
            if let Some(issued) = &mut Arc::make_mut(known).issued {
                redact_blob(&mut issued.key);
            }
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
