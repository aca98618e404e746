//! Describes the state of the built-in reverse proxy for clients: routes, their certificates, DNS records,
//! and the proxy on each node.
//!
//! * `Routing` is the routing table that is derived from the labels of services. For each route, it has a
//!   `RouteSource` at the same index: the service with the labels, and the `router` that these declare.
//! * A route is *shadowed* if an earlier route receives all its requests.
//! * A route is *broken* if its labels are unusable. It stays in the table, so that no other route receives
//!   its requests.
//! * An *entrance* is a kind of port of the proxies, such as HTTP or HTTPS.
//!
//! The functions that take `rights` return only what the caller may read.

use std::collections::BTreeSet;

use crate::leader::decide::dispatcher::has_floating_address;
use wharf_leader::routing::{
    RouteSource, Routing,
    addresses::{list_managed_hosts, list_public_addresses},
    certificates::{
        FALLBACK_NAME, choose_challenge, expires_soon, lacks_certificate, list_deprived_stacks,
        list_entrances, list_wanted,
    },
    describe_shadow, list_declaring_services, read_declarations, runs_proxy,
};
use wharf_model::{
    Activity, Issuer, IssuerKey, Node, NodeState, SiteCertificate, Task, TaskState,
    ids::{ServiceId, Timestamp},
};
use wharf_proto::v1::{self, ProxyNode, ProxyStatus, RouteHelper, RouteProblem, Routes, SiteCertificates};
use wharf_replicated::{
    access::{Action, Rights, find_service_owner},
    state::State,
};
use wharf_routes::{
    control::Entrance,
    labels::split_reference,
    table::{Pool, Route, RouteTarget},
};
use wharf_units::text::{escape_value, quote_word};

/// Returns the routes of a stack, the problems in its labels, and its *helpers*: services that define or
/// serve a middleware of another stack's route. An empty `stack` selects all stacks that the caller may read.
pub(crate) fn list_routes(
    state: &State,
    routing: &Routing,
    rights: &Rights,
    stack: &str,
    now: Timestamp,
) -> Routes {
    let is_selected =
        |owner: &str| (stack.is_empty() || stack == owner) && rights.allows(Action::Read, owner);
    let routes = describe_routes(state, routing, rights, stack, now);
    let services = list_declaring_services(state)
        .filter(|service| is_selected(find_service_owner(&service.name, &service.spec)));
    let problems = services.flat_map(|service| {
        let declarations = read_declarations(
            &service.name.service,
            &service.spec,
            !state.proxy_settings().ignores_traefik_labels,
        );
        declarations
            .unwrap_or_default()
            .problems
            .into_iter()
            .map(|problem| RouteProblem { service: service.name.to_string(), text: problem.to_string() })
    });
    let mut helpers = Vec::new();
    for (route, source) in routing.table.routes.iter().zip(&routing.sources) {
        // The caller learns that the service is in use, even if the route's stack is hidden from the caller.
        let reveal_if_readable = |name: &String| {
            if rights.allows(Action::Read, &route.stack) { name.clone() } else { String::new() }
        };
        let helpers_in_other_stacks = source
            .helpers
            .iter()
            .filter(|(helper_stack, _)| *helper_stack != route.stack && is_selected(helper_stack));
        helpers.extend(helpers_in_other_stacks.map(|(helper_stack, service)| RouteHelper {
            stack: helper_stack.clone(),
            service: service.to_string(),
            route_stack: reveal_if_readable(&route.stack),
            route: reveal_if_readable(&route.name),
        }));
    }
    Routes { routes, problems: problems.collect(), helpers }
}

/// Describes the routes of a stack. An empty `stack` selects all stacks that the caller may read.
pub(crate) fn describe_routes(
    state: &State,
    routing: &Routing,
    rights: &Rights,
    stack: &str,
    now: Timestamp,
) -> Vec<v1::Route> {
    let entrances = list_entrances(state, routing);
    let mut listed_broken_routes = BTreeSet::new();
    let mut described = Vec::new();
    for ((route, source), shadowing_route) in
        routing.table.routes.iter().zip(&routing.sources).zip(routing.find_shadows())
    {
        let is_selected = stack.is_empty() || stack == route.stack;
        if !is_selected || !rights.allows(Action::Read, &route.stack) {
            continue;
        }
        // The table can contain the same broken route several times. It is listed once.
        if matches!(route.target, RouteTarget::Broken(_))
            && !listed_broken_routes.insert((&route.stack, &route.name, &source.router.rule_text))
        {
            continue;
        }
        let shadow_reason =
            shadowing_route.map(|other| describe_shadow(other, rights.allows(Action::Read, &other.stack)));
        described.push(describe_route(state, &entrances, route, source, shadow_reason, now));
    }
    described
}

/// Returns the entrance for the URLs that are shown for a route, or `None` if no proxy serves the route.
fn choose_entrance(entrances: &BTreeSet<Entrance>, route: &Route, source: &RouteSource) -> Option<Entrance> {
    let serves_https = route.serves_https && entrances.contains(&Entrance::Https);
    let serves_http = route.serves_http && entrances.contains(&Entrance::Http);
    // Browsers do not trust the certificate of a route that does not ask for HTTPS. So HTTP is preferred for
    // such a route.
    let asks_for_https = source.router.redirects || source.router.tls == wharf_routes::labels::Tls::Public;
    if serves_https && (asks_for_https || !serves_http) {
        Some(Entrance::Https)
    } else {
        serves_http.then_some(Entrance::Http)
    }
}

/// Returns a URL for each host name of a route.
fn list_urls(state: &State, entrance: Entrance, source: &RouteSource) -> Vec<String> {
    let options = &state.proxy_settings().options;
    let (scheme, port, default_port) = if entrance == Entrance::Https {
        ("https", options.https_port, 443)
    } else {
        ("http", options.http_port, 80)
    };
    let port = if port == default_port { String::new() } else { format!(":{port}") };
    let hosts = BTreeSet::from_iter(source.router.rule.list_hosts());
    hosts.into_iter().map(|host| format!("{scheme}://{host}{port}")).collect()
}

/// Describes one route. `shadow_reason` is set if the route is shadowed, and says by which route.
pub(crate) fn describe_route(
    state: &State,
    entrances: &BTreeSet<Entrance>,
    route: &Route,
    source: &RouteSource,
    shadow_reason: Option<String>,
    now: Timestamp,
) -> v1::Route {
    let entrance = choose_entrance(entrances, route, source);
    let mut task_ports = Vec::new();
    // True if no task is healthy, and a service of the route is scaled to zero until the next request.
    let mut asleep = false;
    if let RouteTarget::Tasks(backend) = &route.target {
        task_ports = list_healthy_task_ports(state, &backend.pool);
        let mut services = backend.pool.services.iter().filter_map(|id| state.service(ServiceId(*id)));
        asleep = task_ports.is_empty() && services.any(|service| state.activity(service) == Activity::Asleep);
    }
    // True if a proxy listens for the route, but the route itself can serve no request.
    let unusable =
        entrance.is_some() && (shadow_reason.is_some() || matches!(route.target, RouteTarget::Broken(_)));
    // Only the first problem that applies is shown.
    let problem = match &route.target {
        // The reason quotes labels. Clients would clean it like the output of a program.
        RouteTarget::Broken(reason) => escape_value(reason),
        _ if entrance.is_none() => "no proxy has its port; see: wharf proxy show".to_owned(),
        _ if unusable => shadow_reason.unwrap_or_default(),
        // The console is served by controllers, so its route needs no tasks.
        RouteTarget::Tasks(_)
            if task_ports.is_empty() && !asleep && route.stack != wharf_routes::table::CONSOLE_STACK =>
        {
            "no task is healthy".to_owned()
        }
        _ => (route.rule.list_hosts().into_iter())
            .find(|host| route.serves_https && lacks_certificate(state, host, now))
            .map(|host| {
                format!("{host} has no certificate; see: wharf get certificates {}", quote_word(host))
            })
            .unwrap_or_default(),
    };
    let records = source.router.rule.list_hosts().into_iter().filter_map(|host| state.host_records(host));
    let addresses = BTreeSet::from_iter(records.flat_map(|records| &records.addresses));
    v1::Route {
        stack: route.stack.clone(),
        name: route.name.clone(),
        service: source.service.to_string(),
        rule: source.router.rule_text.clone(),
        urls: entrance.map(|entrance| list_urls(state, entrance, source)).unwrap_or_default(),
        priority: source.router.priority,
        // Without the suffix `@file` that a reference to a middleware may have.
        middlewares: source
            .router
            .middlewares
            .iter()
            .map(|name| split_reference(name).0.to_owned())
            .collect(),
        tasks: u32::try_from(task_ports.len()).unwrap_or(u32::MAX),
        ports: BTreeSet::from_iter(task_ports).into_iter().collect(),
        problem,
        unusable,
        asleep,
        redirects: matches!(route.target, RouteTarget::Nobody)
            && route.steps.iter().any(|step| matches!(step, wharf_routes::step::Step::RedirectRegex { .. })),
        dns_addresses: addresses.into_iter().map(ToString::to_string).collect(),
    }
}

/// Returns, for each healthy task of a route's pool of services, the port to which the proxies forward.
fn list_healthy_task_ports(state: &State, pool: &Pool) -> Vec<u32> {
    let is_node_up = |task: &Task| {
        task.node.and_then(|node| state.node(node)).is_some_and(|node| node.status.state != NodeState::Down)
    };
    let tasks = pool.services.iter().flat_map(|id| state.tasks_of(ServiceId(*id)));
    let healthy_tasks = tasks.filter(|task| {
        task.is_wanted() && task.status.visible_state() == TaskState::Running && is_node_up(task)
    });
    let ports = healthy_tasks
        .map(|task| pool.find_port(task.service.0, task.template_version).choose(task.status.exposed_port));
    ports.map(u32::from).collect()
}

/// Returns the certificates that the caller may see, including those that routes need but that were not
/// requested yet. A caller sees the certificates that the routes of readable stacks use. An admin also sees
/// issued certificates that no route uses.
pub(crate) fn list_certificates(
    state: &State,
    routing: &Routing,
    rights: &Rights,
    now: Timestamp,
) -> SiteCertificates {
    // The certificates that routes need, by issuer and name, each with the stacks of these routes.
    let wanted = list_wanted(state, routing, now);
    let entrances = list_entrances(state, routing);
    let mut stacks_by_certificate = wanted.clone();
    for stored in state.site_certificates() {
        let stacks = stacks_by_certificate.entry((stored.issuer, stored.name.to_string())).or_default();
        // Routes stop using an admin's certificate when it expires. It remains listed for their stacks until
        // they have a trusted replacement.
        stacks.extend(list_deprived_stacks(state, &wanted, stored, now));
    }
    let mut certificates = Vec::new();
    // The fallback certificate is internal: proxies present it for host names that have no certificate.
    for ((issuer, name), mut stacks) in
        stacks_by_certificate.into_iter().filter(|((_, name), _)| name != FALLBACK_NAME)
    {
        stacks.retain(|stack| rights.allows(Action::Read, stack));
        let stored = state.site_certificate(issuer, &name);
        let is_issued = stored.is_some_and(|stored| stored.issued.is_some());
        let is_visible = !stacks.is_empty() || (rights.is_admin() && is_issued);
        if is_visible {
            let stored = stored.map(|stored| &**stored);
            certificates.push(describe_certificate(state, &entrances, issuer, name, stored, stacks, now));
        }
    }
    certificates.sort_by(|one, other| one.name.cmp(&other.name));
    SiteCertificates {
        certificates,
        authority: state.issuer_key(IssuerKey::AUTHORITY).map(|key| key.public.clone()).unwrap_or_default(),
    }
}

/// Describes one certificate. `stored` is `None` before the first attempt to get the certificate. `stacks`
/// are the stacks that use it, as far as the caller may read them.
fn describe_certificate(
    state: &State,
    entrances: &BTreeSet<Entrance>,
    issuer: Issuer,
    name: String,
    stored: Option<&SiteCertificate>,
    stacks: BTreeSet<String>,
    now: Timestamp,
) -> v1::SiteCertificate {
    let issued = stored.and_then(|stored| stored.issued.as_ref());
    // The cluster renews the certificates that are in use, except those that an admin has added.
    let needs_renewals = issuer != Issuer::User && !stacks.is_empty();
    // Why the cluster cannot request the certificate from the ACME CA.
    let obstacle = if needs_renewals && issuer == Issuer::Acme {
        choose_challenge(state, entrances, &name).err()
    } else {
        None
    };
    let last_failure = stored.map(|stored| stored.problem.clone());
    let problem = obstacle.map(str::to_owned).or(last_failure).unwrap_or_default();
    let condition = match issued {
        Some(issued) if issued.expires <= now => "expired",
        Some(_) if stacks.is_empty() => "unused",
        Some(_) => "valid",
        None if problem.is_empty() => "pending",
        None => "failed",
    };
    v1::SiteCertificate {
        issuer: match issuer {
            Issuer::Acme => "acme",
            Issuer::Cluster => "cluster",
            Issuer::User => "user",
        }
        .to_owned(),
        state: condition.to_owned(),
        hosts: issued.map_or_else(|| vec![name.clone()], |issued| issued.names.clone()),
        name,
        expires_soon: !stacks.is_empty() && stored.is_some_and(|stored| expires_soon(stored, now)),
        stacks: stacks.into_iter().collect(),
        expires: issued.map(|issued| issued.expires.0),
        renews: if needs_renewals && obstacle.is_none() { stored.map(|stored| stored.due.0) } else { None },
        problem,
        fingerprint: issued.map(|issued| issued.fingerprint.clone()).unwrap_or_default(),
    }
}

/// Returns the A and AAAA records that the cluster keeps, also for names that were not checked yet.
pub(crate) fn list_dns_records(state: &State, routing: &Routing) -> Vec<v1::DnsRecords> {
    let ttl = state.proxy_settings().acme.dns.as_ref().map(|dns| dns.api.address_ttl()).unwrap_or_default();
    let mut listed = Vec::new();
    for host in list_managed_hosts(state, routing) {
        let stored = state.host_records(&host.name);
        let why_missing = if host.exceeds_limit {
            "its stack or user has too many names"
        } else {
            "it was not checked yet"
        };
        listed.push(v1::DnsRecords {
            host: host.name,
            stack: host.stack.unwrap_or_default(),
            addresses: stored.iter().flat_map(|stored| &stored.addresses).map(ToString::to_string).collect(),
            ttl_seconds: ttl.as_secs(),
            note: stored.map_or_else(|| why_missing.to_owned(), |stored| stored.status.to_string()),
        });
    }
    listed.sort_by(|one, other| one.host.cmp(&other.host));
    listed
}

/// Describes the proxy of a node. `status` is what its agent has reported.
pub(crate) fn describe_proxy(
    state: &State,
    routing: &Routing,
    node: &Node,
    status: Option<ProxyStatus>,
) -> ProxyNode {
    let options = &state.proxy_settings().options;
    let mut problems = Vec::new();
    if !runs_proxy(state, node) {
        problems.push(
            if node.description.is_rootless() {
                "rootless agents run no proxy"
            } else if node.description.host_network_only {
                "agents that use only the host's network run no proxy"
            } else if state.proxy_settings().node_label.is_empty() {
                "it is not trusted (label wharf.trusted)"
            } else {
                "it lacks the label of --node-label"
            }
            .to_owned(),
        );
    } else if routing.table.routes.is_empty() {
        problems.push("there are no routes".to_owned());
    } else {
        // If a service publishes a port of the proxy on this node, the proxy does not listen on that port.
        let owners = [options.http_port, options.https_port]
            .into_iter()
            .filter_map(|port| Some((port, routing.find_port_owner(port, node.id)?)));
        problems.extend(owners.map(|(port, service)| format!("{service} has port {port}")));
    }
    // These problems matter only if the proxy should listen on some port.
    if !routing.list_ports(state, node).is_empty() {
        problems.extend(
            routing
                .list_missing_networks(state, node.id)
                .map(|name| format!("it has no subnet of network {name}")),
        );
        problems.push(
            status
                .as_ref()
                .map_or("its agent is not connected, or too old", |status| &status.problem)
                .to_owned(),
        );
    }
    problems.retain(|problem| !problem.is_empty());
    ProxyNode {
        name: node.name.clone(),
        id: node.id.to_string(),
        address: node.description.address.clone(),
        public_addresses: list_public_addresses(state, node).iter().map(ToString::to_string).collect(),
        ports: status.map(|status| status.ports).unwrap_or_default(),
        problem: problems.join("; "),
        has_floating_address: node.status.state != NodeState::Down && has_floating_address(state, node),
    }
}
