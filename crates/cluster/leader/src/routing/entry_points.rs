//! Gives routers the settings that Traefik's *entry points* would give them: TLS, a redirect to HTTPS, and
//! middlewares.
//!
//! Labels that were written for Traefik rely on these settings without naming them. They are taken from the
//! first of: the Traefik files that an admin has uploaded, the command line of a Traefik service in the
//! router's stack, and the cluster's default. `create_inheritance_notes` tells users the result in a plan.

use super::{Routing, certificates::choose_issuer, helpers::may_rely_on};
use std::collections::BTreeMap;
use wharf_model::{Issuer, Service, ServiceName, ServiceSpec};
use wharf_replicated::{
    access::find_service_owner,
    state::{State, route_labels::may_get_requests},
};
use wharf_routes::{
    labels::{EntryPoints, FileDeclarations, Router, Tls, has_enabling_label},
    table::RouteTarget,
};

/// Entry points of a cluster.
pub(super) struct Inheritance<'a> {
    /// Services of Traefik with their options, by their stacks.
    of_stacks: BTreeMap<&'a str, Vec<(&'a Service, EntryPoints)>>,
    /// Entry points in the Traefik files that an admin has uploaded.
    of_file: Option<&'a EntryPoints>,
    /// The cluster's default, which exists if the proxy settings prefer HTTPS.
    default: Option<EntryPoints>,
}

/// Returns the entry points in the options of a service, if it is Traefik and has such options.
pub(super) fn read_traefik_options(spec: &ServiceSpec) -> Option<EntryPoints> {
    let container = &spec.template.container;
    if !container.image.contains("traefik") || !may_get_requests(spec) {
        return None;
    }
    let arguments = container.entrypoint.iter().chain(&container.command).flatten();
    let arguments: Vec<&str> = arguments.map(String::as_str).collect();
    EntryPoints::read_container(&container.image, &arguments, &container.environment)
}

impl<'a> Inheritance<'a> {
    /// Collects the entry points, and records the Traefik services that it reads as inputs of `routing`.
    pub(super) fn new(state: &'a State, file: &'a FileDeclarations, routing: &mut Routing) -> Self {
        let prefers_https = state.proxy_settings().prefers_https;
        let mut of_stacks: BTreeMap<_, Vec<_>> = BTreeMap::new();
        // The setting `prefers_https` turns on the inheritance from stacks. A Traefik in a stack must not
        // override what an admin demands for the whole cluster, so stacks are ignored if the files have entry
        // points.
        if prefers_https && file.entry_points.is_none() {
            for service in state.services().filter(|service| !service.removing) {
                let Some(found) = read_traefik_options(&service.spec) else { continue };
                routing.inputs.entry(service.id).or_default();
                let stack = find_service_owner(&service.name, &service.spec);
                of_stacks.entry(stack).or_default().push((&**service, found));
            }
        }
        Inheritance {
            of_stacks,
            of_file: file.entry_points.as_ref(),
            default: prefers_https.then(EntryPoints::with_https),
        }
    }

    /// Returns the entry points of a Traefik in the service's stack. An admin's service ignores a Traefik
    /// that a non-admin user has written.
    fn find_in_stack(&self, service: &Service) -> Option<&EntryPoints> {
        let candidates = self.of_stacks.get(find_service_owner(&service.name, &service.spec))?;
        candidates.iter().find(|(traefik, _)| may_rely_on(service, traefik)).map(|(_, found)| found)
    }

    /// Returns whether the Traefik in the stack of a service would read its labels.
    pub(super) fn is_enabled(&self, service: &Service) -> bool {
        self.find_in_stack(service).is_none_or(|found| !found.needs_enabling)
            || has_enabling_label([&service.spec.template.container.labels, &service.spec.labels])
    }

    /// Gives a router of a service the settings that it inherits.
    ///
    /// Middlewares from a Traefik in the stack are put before the router's own. Middlewares from Traefik's
    /// files are returned instead, because the caller has to look up their names in these files.
    pub(super) fn complete(&self, service: &Service, router: &mut Router) -> Vec<String> {
        if let Some(found) = self.of_file {
            return found.complete(router);
        }
        if let Some(found) = self.find_in_stack(service).or(self.default.as_ref()) {
            let inherited = found.complete(router);
            router.middlewares.splice(..0, inherited);
        }
        Vec::new()
    }
}

/// Returns notes for the plan of a stack: how the routes with inherited settings will be served, and which
/// Traefik services provide such settings.
pub(super) fn create_inheritance_notes(
    state: &State,
    routing: &Routing,
    stack: &str,
) -> Vec<(ServiceName, String)> {
    let settings = state.proxy_settings();
    let mut notes = Vec::new();
    let routes = routing.table.routes.iter().zip(&routing.sources);
    for (route, source) in routes.filter(|(route, _)| route.stack == stack) {
        let router = &source.router;
        if matches!(route.target, RouteTarget::Broken(_)) || is_served_as_labelled(router) {
            continue;
        }
        let schemes = match (route.serves_http, router.tls) {
            (_, Tls::Off) if router.redirects => "only a redirect to HTTPS",
            (_, Tls::Off) => "only plain HTTP",
            (true, _) if !router.redirects || settings.options.https_port == 0 => {
                "plain HTTP without a redirect, and HTTPS"
            }
            _ => "a redirect from HTTP, and HTTPS",
        };
        let hosts = router.rule.list_hosts();
        let is_public = |host: &&str| choose_issuer(&settings.acme, router.tls, host) == Issuer::Acme;
        let certificate = match router.tls {
            Tls::Off => "",
            _ if hosts.is_empty() => ", but its rule names no host to get a certificate for",
            _ if hosts.iter().any(is_public) => " with a certificate from ACME",
            _ => " with a certificate of the cluster",
        };
        let hint = if route.serves_http && !settings.prefers_https {
            "; to redirect such routes: wharf proxy set --default-scheme https"
        } else {
            ""
        };
        notes.push((
            source.service.clone(),
            format!("route {} will serve {schemes}{certificate}{hint}", route.name),
        ));
    }
    let reads_stack_traefik = settings.prefers_https
        && !settings.ignores_traefik_labels
        && FileDeclarations::read(&settings.traefik_file).entry_points.is_none();
    if reads_stack_traefik {
        let is_traefik =
            |service: &Service| !service.removing && read_traefik_options(&service.spec).is_some();
        for service in state.services_of(stack).filter(|service| is_traefik(service)) {
            let note = "Wharf's proxy takes the TLS, redirects and middlewares of its entry points for the routes of this stack, as long as the file has this service";
            notes.push((service.name.clone(), note.to_owned()));
        }
    }
    notes
}

/// Returns whether the labels of a router already tell how it is served, so that it needs no note.
fn is_served_as_labelled(router: &Router) -> bool {
    // `choices` are the settings that Traefik's labels make explicitly. A router without them is declared in
    // Wharf's short form of labels, and inherits nothing.
    let Some(choices) = router.choices else { return true };
    let asks_for_plain_http = choices.on_http && !choices.on_https && choices.tls != Some(true);
    // Labels that name a certificate resolver ask for HTTPS.
    choices.has_resolver || (asks_for_plain_http && !router.redirects)
}
