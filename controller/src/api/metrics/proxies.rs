//! Series of the proxies and their certificates, with the names that dashboards for Traefik expect.

use std::{cell::LazyCell, collections::BTreeMap};

use wharf_leader::routing::{
    Routing,
    certificates::{expires_soon, list_wanted},
};
use wharf_metrics::{Labels, Page};
use wharf_model::{Issuer, ids::Timestamp};
use wharf_replicated::{
    access::{Action, Rights},
    state::State,
};
use wharf_routes::control::{Counters, DURATION_BUCKETS, RequestCounts, RequestKind};

use crate::access::views::listings::describe_routes;

/// Label values of the series that sums up a group of requests.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RequestSeries<'a> {
    /// Traefik's kind of object: `entrypoint`, `router` or `service`. Each request counts for one of each
    /// kind.
    kind: &'static str,
    /// Name of that object.
    name: String,
    code: u16,
    method: &'a str,
    protocol: &'a str,
}

/// Adds the series of a node's proxy. `counters` is the JSON that its agent has sent. Nothing is added if it
/// cannot be parsed, as for a node without a proxy.
pub(super) fn add_proxy(page: &mut Page, node: &Labels, rights: &Rights, counters: &[u8]) {
    let Ok(counters) = serde_json::from_slice::<Counters>(counters) else { return };
    let mut sums: BTreeMap<RequestSeries<'_>, RequestCounts> = BTreeMap::new();
    for route in
        counters.routes.iter().filter(|route| rights.is_admin() || rights.allows(Action::Read, &route.stack))
    {
        // Routers and services are named `NAME@STACK`. A request that has none is counted only for its entry
        // point.
        let format_object_name = |name: &str| (!name.is_empty()).then(|| format!("{name}@{}", route.stack));
        for (RequestKind { code, entrance, method, protocol }, counts) in &route.requests {
            let objects = [
                ("entrypoint", Some(entrance.name().to_owned())),
                ("router", format_object_name(&route.route)),
                ("service", format_object_name(&route.backend)),
            ];
            for (kind, name) in objects {
                let Some(name) = name else { continue };
                sums.entry(RequestSeries { kind, name, code: *code, method, protocol })
                    .or_default()
                    .add(counts);
            }
        }
    }
    for (RequestSeries { kind, name, code, method, protocol }, counts) in sums {
        let labels = node
            .with(kind, &name)
            .with("code", &code.to_string())
            .with("method", method)
            .with("protocol", protocol);
        add_requests(page, &format!("traefik_{kind}"), &labels, &counts);
    }
    for (entrance, count) in counters.connections {
        let labels = node.with("entrypoint", entrance.name()).with("protocol", "TCP");
        page.add("traefik_open_connections", "Open connections of clients.", &labels, count);
    }
    page.add("traefik_config_reloads_total", "Changes of the routes.", node, counters.reloads);
    page.add(
        "traefik_config_last_reload_success",
        "Time of the last change of the routes.",
        node,
        counters.reloaded,
    );
}

fn add_requests(page: &mut Page, prefix: &str, labels: &Labels, counts: &RequestCounts) {
    page.add(&format!("{prefix}_requests_total"), "Requests.", labels, counts.count);
    page.add(
        &format!("{prefix}_requests_bytes_total"),
        "Bytes in the bodies of requests.",
        labels,
        counts.request_bytes,
    );
    page.add(
        &format!("{prefix}_responses_bytes_total"),
        "Bytes in the bodies of responses.",
        labels,
        counts.response_bytes,
    );
    let buckets: Vec<(f64, u64)> = DURATION_BUCKETS.into_iter().zip(counts.buckets).collect();
    page.add_histogram(
        &format!("{prefix}_request_duration_seconds"),
        "Duration of requests.",
        labels,
        &buckets,
        (counts.count, counts.seconds),
    );
}

/// Adds a series for each route that the reader may see.
pub(super) fn add_routes(page: &mut Page, state: &State, rights: &Rights, now: Timestamp) {
    // Whether a route is unusable, by stack and name. Several services of a stack can have routers with the
    // same name. These share one series, which is 1 if any of them is unusable.
    let mut routes: BTreeMap<(String, String), bool> = BTreeMap::new();
    for route in describe_routes(state, &Routing::derive(state), rights, "", now) {
        *routes.entry((route.stack, route.name)).or_default() |= route.unusable;
    }
    for ((stack, name), is_unusable) in routes {
        let labels = Labels::default().with("stack", &stack).with("route", &name);
        let help = "1 if the route has an invalid label, or another one gets its requests.";
        page.add("wharf_route_unusable", help, &labels, u32::from(is_unusable));
    }
}

/// Adds the series of the certificates for host names. They name hosts of all stacks, so the reader needs a
/// role in all stacks.
pub(super) fn add_certificates(page: &mut Page, state: &State, rights: &Rights, now: Timestamp) {
    let used_certificates = LazyCell::new(|| list_wanted(state, &Routing::derive(state), now));
    let certificates = state
        .site_certificates()
        .filter(|certificate| certificate.issuer != Issuer::Cluster && rights.allows(Action::Read, "*"));
    for certificate in certificates {
        let labels = Labels::default().with("cn", &certificate.name);
        if certificate.issuer == Issuer::Acme {
            page.add(
                "wharf_site_certificate_failures",
                "Failed requests for a certificate since the last success.",
                &labels,
                certificate.failures,
            );
        }
        if let Some(issued) = &certificate.issued {
            let is_urgent = expires_soon(certificate, now)
                && used_certificates.contains_key(&(certificate.issuer, certificate.name.to_string()));
            page.add(
                "wharf_site_certificate_expires_soon",
                "1 if a used certificate ends within 21 days, and is not renewed without a person.",
                &labels.with("serial", &issued.fingerprint),
                u8::from(is_urgent),
            );
            let labels = labels.with("sans", &issued.names.join(",")).with("serial", &issued.fingerprint);
            page.add(
                "traefik_tls_certs_not_after",
                "End of a certificate's validity.",
                &labels,
                issued.expires.0 / 1000,
            );
        }
    }
}
