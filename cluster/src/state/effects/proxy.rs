//! Commands about the proxies that serve routes by host name.

use super::{EventsResult, Rejection};
use crate::{
    event::Event,
    ids::{NodeId, Timestamp},
    model::{Issuer, IssuerKey, ProxyRecord, ProxySettings, SiteCertificate},
    state::{State, node_subnets::NodeSubnets},
};
use std::sync::Arc;

pub(super) fn store(state: &State, record: &ProxyRecord) -> EventsResult {
    let mut events = vec![Event::ProxyRecordStored { record: record.clone() }];
    match record {
        // The new settings may be the cure, so failed requests do not wait any longer.
        ProxyRecord::Settings(settings) if settings.acme != state.proxy_settings().acme => {
            let failed = state.site_certificates().filter(|certificate| certificate.failures > 0);
            events.extend(failed.map(|failed| {
                let certificate = SiteCertificate {
                    due: Timestamp(0),
                    failures: 0,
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
}

pub(super) fn remove_certificate(state: &State, issuer: Issuer, name: &str) -> EventsResult {
    match state.site_certificate(issuer, name) {
        Some(known) => Ok(vec![Event::SiteCertificateRemoved { issuer, name: known.name.clone() }]),
        None => Err(Rejection::NotFound(format!(
            "no certificate with the name {name} was added; to list them: wharf get certificates"
        ))),
    }
}

/// Gives nodes their subnets of a network, as far as there are free ones.
pub(super) fn extend_network(state: &State, name: &str, nodes: &[NodeId]) -> Vec<Event> {
    let mut subnets = NodeSubnets::new(&state.networks);
    nodes
        .iter()
        .filter(|node| state.node(**node).is_some())
        .filter_map(|node| subnets.assign_subnet(name, *node))
        .collect()
}

/// Returns the event for a cluster that gets proxies by an upgrade. If it has Traefik's labels, these are meant for Traefik, which may
/// protect the services in ways that the labels do not show.
pub(super) fn keep_labels_for_traefik(state: &State) -> Option<Event> {
    let specs = state.services().map(|service| &service.spec);
    let mut labels = specs.flat_map(|spec| spec.labels.keys().chain(spec.template.container.labels.keys()));
    let settings = ProxySettings { ignores_traefik_labels: true, ..ProxySettings::default() };
    labels
        .any(|label| label.to_ascii_lowercase().starts_with("traefik."))
        .then(|| Event::ProxyRecordStored { record: ProxyRecord::Settings(Arc::new(settings)) })
}
