//! Commands about the settings, certificates and keys of the proxies, which serve the cluster's HTTP routes.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::{
    console_sessions, networks,
    rules::{Handler, Rules},
};
use crate::{
    access::{User, check_proxy_ports},
    command::Command,
    event::Event,
    feasibility::NodeSubnets,
    state::{Rejection, State, proxy::redact_proxy_record},
};
use std::sync::Arc;
use wharf_model::{
    AuditEntry, INGRESS_NETWORK, Issuer, IssuerKey, NetworkSpec, ProxyRecord, ProxySettings, SiteCertificate,
    ids::{NodeId, Timestamp},
    level::Level,
};

/// Stores one record of the proxies: their settings, a certificate, a key, or the addresses of a host name.
pub(crate) fn store(record: &ProxyRecord) -> Handler<'_> {
    let level = find_level(record);
    let audit = move |_: &State| match record {
        ProxyRecord::Settings(_) => AuditEntry::new("proxy.set", ""),
        ProxyRecord::Certificate(new) if new.issuer == Issuer::User => {
            AuditEntry::new("certificate.add", &*new.name)
        }
        ProxyRecord::Certificate(new) => AuditEntry::new("certificate.renew", &*new.name),
        ProxyRecord::Key(key) => AuditEntry::new("certificate.create-key", &*key.name),
        ProxyRecord::Addresses { host, .. } => AuditEntry::new("proxy.record", &**host),
    };
    // Even an admin must not move the proxies to a port that a user's service publishes.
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
        // When the web console gets another host name, browsers would send their cookies to the next owner of
        // the old name. So all sessions end.
        if matches!(record, ProxyRecord::Settings(new) if new.console_host != state.proxy_settings().console_host) {
            events.extend(console_sessions::end_all(state));
        }
        match record {
            // New ACME settings may fix the failed certificate requests, so their backoff is reset.
            ProxyRecord::Settings(settings) if settings.acme != state.proxy_settings().acme => {
                let failed = state.site_certificates().filter(|certificate| certificate.failures > 0);
                events.extend(failed.map(|failed| {
                    let certificate = SiteCertificate {
                        // A time in the past makes the next attempt due at once.
                        due: Timestamp(0),
                        failures: 0,
                        postponements: 0,
                        problem: String::new(),
                        ..(**failed).clone()
                    };
                    Event::ProxyRecordStored { record: ProxyRecord::Certificate(Arc::new(certificate)) }
                }));
            }
            // The CA for host names is never replaced, because clients may already trust it.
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

/// Returns the feature level that a controller needs to read a record.
fn find_level(record: &ProxyRecord) -> Level {
    match record {
        ProxyRecord::Addresses { records: Some(records), .. } if records.owner.is_some() => {
            Level::RECORD_OWNERS
        }
        ProxyRecord::Addresses { .. } => Level::SEVENTH,
        ProxyRecord::Settings(settings) => find_settings_level(settings),
        ProxyRecord::Certificate(certificate) if certificate.postponements > 0 => Level::SIXTH,
        _ => Level::FIFTH,
    }
}

fn find_settings_level(settings: &ProxySettings) -> Level {
    if !settings.record_domains.is_empty() || !settings.takeovers.is_empty() {
        return Level::SEVENTH;
    }
    let sixth_level_features = [
        settings.acme.needs_sixth_level(),
        settings.prefers_https,
        settings.floating_address.is_some(),
        !settings.console_host.is_empty(),
        !settings.traefik_file.is_empty(),
    ];
    if sixth_level_features.contains(&true) { Level::SIXTH } else { Level::FIFTH }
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

/// Gives nodes their subnets of a network, as far as there are free ones, so that their proxies reach its
/// tasks. Creates the network `ingress` if it is missing.
pub(crate) fn extend_network<'a>(name: &'a str, nodes: &'a [NodeId]) -> Handler<'a> {
    let handler = Rules::for_controllers(Level::FIFTH).with_events(move |state| {
        let mut subnets = NodeSubnets::new(state, state.networks_by_name());
        nodes
            .iter()
            .filter(|node| state.node(**node).is_some())
            .filter_map(|node| subnets.assign_subnet(name, *node))
            .collect()
    });
    handler.add_events(Level::ENCRYPTION_WITHIN_SITE, move |state| {
        if name == INGRESS_NETWORK && state.network(name).is_none() {
            networks::set_ingress(state, &NetworkSpec::default()).unwrap_or_default()
        } else {
            Vec::new()
        }
    })
}
