//! The list of routes and their certificates, and the page of a route. A route tells the nodes' HTTP proxies
//! which service gets the requests for a host name.

use maud::{Markup, html};
use tonic::Status;
use wharf_problems::{Subject, find_subject};
use wharf_proto::{
    kinds::Described,
    v1::{GetRequest, Kind, Problem, Route, SiteCertificate},
};
use wharf_replicated::access::Rights;

use super::View;
use crate::{
    api::{Result, Visitor, list_request},
    graphs,
    html::{
        Tone,
        addresses::render_route_addresses,
        buttons, count,
        objects::link_service,
        problems::{find_tone, render_problems},
        render_age, render_commands, render_facts, render_list_heading, render_state,
        table::{
            Column::{Actions, Extra, Main},
            Table, cells,
        },
    },
    route::{Fields, link},
};

pub(super) async fn load_list(visitor: &Visitor, filter: &str) -> Result<View> {
    let (mut routes, certificates, problems) = tokio::try_join!(
        visitor.list_routes(""),
        visitor.get::<SiteCertificate>(list_request(Kind::Certificate)),
        visitor.list_problems(""),
    )?;
    let traffic = if routes.is_empty() { None } else { graphs::load_traffic(visitor).await };
    // Routes with problems come first: `Bad` and `Warning` are less than `Busy`, and `min` makes all other
    // tones equal.
    routes.sort_by_cached_key(|route| {
        (judge_route(route, &problems).0.min(Tone::Busy), route.name().into_owned())
    });
    let table = Table {
        name: "routes",
        columns: &[
            Main("Route"),
            Main("Address"),
            Main("State"),
            Main("Requests, 1 h"),
            Main("Errors"),
            Extra("Service"),
            Extra("Tasks"),
        ],
        empty: "There are no routes. A service gets one with a line such as x-wharf-route: shop.example.org",
        command: "wharf get routes",
    };
    let list = table.render_matching(filter, &routes, |route| {
        let name = html! { a href=(link("route", "name", &route.name())) { (route.name()) } };
        let address = html! {
            @if route.urls.is_empty() { code { (route.rule) } } @else { (render_route_addresses(route)) }
        };
        let (tone, state) = judge_route(route, &problems);
        let state = html! {
            (render_state(tone, state))
            @if !route.problem.is_empty() { small { (route.problem) } }
        };
        let (service, tasks) = if route.service.is_empty() {
            Default::default()
        } else {
            (link_service(&route.service), wharf_proto::display::format_route_tasks(route))
        };
        let sum = traffic.as_ref().map(|sums| sums.get(&*route.name()).copied().unwrap_or_default());
        let requests = html! { @if let Some(sum) = sum { (sum.requests) } };
        let errors = html! { @if let Some(sum) = sum { span .errors[sum.errors > 0] { (sum.errors) } } };
        (route.key().into_owned(), cells![name, address, state, requests, errors, service, tasks])
    });
    let content = html! {
        (render_list_heading("Routes", "The proxy of every node serves these host names.", filter))
        section #routes aria-label="Routes" { (list) }
        section #certificates {
            h2 { "Certificates" }
            (render_certificates(&certificates, &visitor.rights, filter))
        }
        (render_commands(&[
            ("Trust internal names", "wharf certificate authority"),
            ("Show the settings of the proxies", "wharf proxy show"),
        ]))
    };
    Ok(View { watches: vec![list_request(Kind::Service)], ..View::new("Routes", "routes", content) })
}

/// Returns the tone and the word for the state of a route. `problems` are those that the cluster has
/// reported. `route.problem` is only the current reason why requests do not pass.
fn judge_route(route: &Route, problems: &[Problem]) -> (Tone, &'static str) {
    let name = route.name();
    if route.unusable {
        return (Tone::Bad, "unusable");
    }
    let own_problems = problems.iter().filter(|problem| find_subject(problem) == Some(Subject::Route(&name)));
    // The smallest tone is the worst.
    match own_problems.map(find_tone).min() {
        Some(tone) => (tone, "failing"),
        // The service may be starting, or stopped on purpose.
        None if !route.problem.is_empty() => (Tone::Warning, "not serving"),
        // The service has scaled to zero, and the next request starts it.
        None if route.asleep => (Tone::Quiet, "asleep"),
        None => (Tone::Good, "serving"),
    }
}

fn render_certificates(certificates: &[SiteCertificate], rights: &Rights, filter: &str) -> Markup {
    let columns = &[
        Main("Certificate"),
        Main("State"),
        Extra("Issuer"),
        Main("Expires"),
        Extra("Next request"),
        Actions,
    ];
    let table = Table {
        name: "certificates",
        columns,
        empty: "No route needs a certificate.",
        command: "wharf get certificates",
    };
    table.render_matching(filter, certificates, |certificate| {
        let SiteCertificate { name, issuer, state, hosts, problem, .. } = certificate;
        let tone = match state.as_str() {
            "valid" if certificate.expires_soon || !problem.is_empty() => Tone::Warning,
            "valid" => Tone::Good,
            "pending" => Tone::Busy,
            "unused" => Tone::Quiet,
            _ => Tone::Bad,
        };
        let others: Vec<&str> = hosts.iter().filter(|host| *host != name).map(String::as_str).collect();
        // The cluster cannot renew a certificate that a user has provided.
        let renew = html! {
            @if rights.is_admin() && issuer != "user" && state != "unused" {
                (buttons::render_renew(name))
            }
        };
        let cells = cells![
            html! { span .long { (name) } @if !others.is_empty() { small { (others.join(", ")) } } },
            html! { (render_state(tone, state)) @if !problem.is_empty() { small { (problem) } } },
            issuer,
            render_age(certificate.expires.unwrap_or_default()),
            render_age(certificate.renews.unwrap_or_default()),
            renew,
        ];
        (certificate.key().into_owned(), cells)
    })
}

pub(super) async fn load(visitor: &Visitor, query: &Fields) -> Result<View> {
    let name = query.get("name");
    // The name of a route starts with `STACK/`.
    let stack = name.split('/').next().unwrap_or_default();
    let route = visitor.list_routes(stack).await?.into_iter().find(|route| route.name() == name);
    let route = route.ok_or_else(|| Status::not_found(format!("there is no route {name}")))?;
    let (certificates, problems, graphs) = tokio::join!(
        visitor.get::<SiteCertificate>(list_request(Kind::Certificate)),
        visitor.list_problems(stack),
        graphs::load(
            visitor,
            query,
            graphs::Subject::Route { name, service: &route.service },
            graphs::Limits::default()
        ),
    );
    let mut certificates = certificates?;
    let mut problems = problems?;
    certificates.retain(|certificate| certificate.hosts.iter().any(|host| is_served(&route, host)));
    problems.retain(|problem| find_subject(problem) == Some(Subject::Route(name)));
    let (tone, state) = judge_route(&route, &problems);
    let ports: Vec<String> = route.ports.iter().map(u32::to_string).collect();
    let facts = [
        ("Rule", route.rule.clone()),
        ("Port of the tasks", ports.join(", ")),
        ("Middlewares", route.middlewares.join("\n")),
        ("Priority", route.priority.to_string()),
    ];
    let content = html! {
        header #heading {
            div {
                h1 { "Route " (name) }
                p .muted {
                    span role="status" { (render_state(tone, state)) }
                    @if !route.problem.is_empty() { " · " (route.problem) }
                    @else if !route.service.is_empty() { " · " (count(route.tasks, "task")) }
                }
                (render_route_addresses(&route))
            }
        }
        (render_problems(&problems, &visitor.rights))
        (graphs)
        section #settings {
            h2 { "Settings" }
            dl .card .facts {
                @if !route.service.is_empty() { dt { "Service" } dd { (link_service(&route.service)) } }
                (render_facts(&facts))
            }
        }
        @if !certificates.is_empty() {
            section #certificates {
                h2 { "Certificates" }
                (render_certificates(&certificates, &visitor.rights, ""))
            }
        }
    };
    let watch = GetRequest { stack: stack.to_owned(), by_owner: true, ..list_request(Kind::Service) };
    let watches = if route.service.is_empty() { Vec::new() } else { vec![watch] };
    Ok(View { watches, ..View::new(&format!("Route {name}"), "routes", content) })
}

/// Returns whether a name in a certificate covers an HTTPS host of a route. `*.example.org` covers
/// `shop.example.org`.
fn is_served(route: &Route, name: &str) -> bool {
    let mut hosts = route.urls.iter().filter_map(|url| url.strip_prefix("https://")?.split(':').next());
    hosts.any(|host| {
        host == name || host.split_once('.').is_some_and(|(_, rest)| name.strip_prefix("*.") == Some(rest))
    })
}
