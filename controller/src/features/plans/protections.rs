//! Finds the protections that a change takes from the services of a stack. That is a user's right, but not
//! the right of a forgotten file.

use std::collections::{BTreeMap, BTreeSet};

use wharf_leader::routing::read_declarations;
use wharf_model::{ContainerSpec, ServiceSpec, StackSpec, exposure::list_opened_ports};
use wharf_replicated::{access::list_service_privileges, state::State};
use wharf_routes::{
    labels::{Middleware, Receiver, Router, Tls},
    rule::Rule,
    step::Step,
};

/// Returns what each service loses, in words that follow "loses". `lacks_files` adds the settings that
/// protect only in some programs, and that nobody has chosen to remove.
pub(super) fn list_lost(
    state: &State,
    spec: &StackSpec,
    lacks_files: bool,
) -> BTreeMap<String, BTreeSet<String>> {
    let last = state.list_last_specs(&spec.name);
    let (old_routes, new_routes) = (list_routes(&last), list_routes(&spec.services));
    let mut found = BTreeMap::new();
    for (name, after) in &spec.services {
        let Some(before) = last.get(name) else { continue };
        let mut lost = list_lost_limits(before, after);
        if let Some((old, new)) = old_routes.get(name).zip(new_routes.get(name)) {
            lost.extend(list_lost_guards(old, new));
        }
        lost.extend(list_opened_networks(state, spec, &after.template.container));
        if lacks_files {
            lost.extend(list_lost_settings(before, after));
        }
        if !lost.is_empty() {
            found.insert(name.clone(), lost);
        }
    }
    found
}

fn select_texts(candidates: &[(bool, &str)]) -> BTreeSet<String> {
    candidates.iter().filter(|(is_lost, _)| *is_lost).map(|(_, text)| (*text).to_owned()).collect()
}

/// Returns the limits of ports and of the container's rights that end.
fn list_lost_limits(before: &ServiceSpec, after: &ServiceSpec) -> BTreeSet<String> {
    let (old, new) = (&before.template.container, &after.template.container);
    let gains_nothing = |container: &ContainerSpec| container.isolation.no_new_privileges == Some(true);
    select_texts(&[
        (!after.allowed_sources.is_within(&before.allowed_sources, new), "the limit of its ports"),
        (old.read_only && !new.read_only, "read_only"),
        (old.user.is_some() && new.user.is_none(), "its user"),
        (old.cap_drop.iter().any(|name| !new.cap_drop.contains(name)), "cap_drop"),
        (gains_nothing(old) && !gains_nothing(new), "no-new-privileges"),
    ])
}

/// Returns the settings that end, and that may be a protection, such as `--requirepass`.
fn list_lost_settings(before: &ServiceSpec, after: &ServiceSpec) -> BTreeSet<String> {
    let (old, new) = (&before.template.container, &after.template.container);
    let privileges = list_service_privileges(before);
    let gains_privilege = list_service_privileges(after).iter().any(|own| !privileges.contains(own));
    let lacks_file = old.files.iter().any(|file| new.files.iter().all(|own| own.target != file.target));
    let mut lost = select_texts(&[
        (!list_opened_ports(Some(before), after, &BTreeSet::new()).is_empty(), "the limit of its ports"),
        (gains_privilege, "the limit of its privileges"),
        (lacks_file, "a secret or config"),
        (!list_options(old).is_subset(&list_options(new)), "an option of its command"),
    ]);
    let emptied = old
        .environment
        .iter()
        .filter(|(name, value)| !value.is_empty() && new.environment.get(*name).is_none_or(String::is_empty));
    lost.extend(emptied.map(|(name, _)| format!("the value of {name}")));
    lost
}

/// Returns the names of the options in a container's command, also within a line for a shell.
fn list_options(container: &ContainerSpec) -> BTreeSet<&str> {
    let arguments = container.entrypoint.iter().chain(&container.command).flatten();
    let options = arguments.flat_map(|text| text.split_whitespace()).filter(|word| word.starts_with('-'));
    options.filter_map(|word| word.split('=').next()).collect()
}

/// Returns the protections that the networks of a container lose.
fn list_opened_networks(state: &State, spec: &StackSpec, container: &ContainerSpec) -> BTreeSet<String> {
    let mut lost = BTreeSet::new();
    for name in container.networks.keys() {
        let Some(new) = spec.networks.get(name).filter(|network| !network.external) else { continue };
        let Some(old) = state.network(name).map(|network| &network.spec) else { continue };
        lost.extend(select_texts(&[
            (old.internal && !new.internal, "the isolation of a network"),
            (old.encrypted && !new.encrypted, "the encryption of a network"),
        ]));
    }
    lost
}

/// Part of a route that keeps somebody out.
#[derive(PartialEq)]
enum Guard {
    Https,
    Login(Box<Step>),
    Limit(Box<Step>),
    /// Middleware whose steps the stack does not declare.
    Unknown(String),
}

impl Guard {
    fn describe(&self) -> String {
        match self {
            Guard::Https => "the HTTPS of a route".to_owned(),
            Guard::Login(_) => "the password of a route".to_owned(),
            Guard::Limit(_) => "a limit of a route".to_owned(),
            Guard::Unknown(name) => format!("the middleware {name}"),
        }
    }
}

/// Route that leads to tasks.
struct Route {
    rule: Rule,
    guards: Vec<Guard>,
}

/// Returns the routes of a stack by service. Its services share their middlewares.
fn list_routes(services: &BTreeMap<String, ServiceSpec>) -> BTreeMap<String, Vec<Route>> {
    let mut middlewares: BTreeMap<String, Middleware> = BTreeMap::new();
    let mut routers: Vec<(&String, Router)> = Vec::new();
    for (name, service) in services {
        // A Traefik of the user may be the one that reads its labels.
        let Some(declared) = read_declarations(name, service, /* reads_traefik */ true) else { continue };
        let usable = declared.middlewares.into_iter().filter_map(|(key, read)| Some((key, read.ok()?)));
        middlewares.extend(usable);
        routers.extend(declared.routers.into_iter().map(|router| (name, router)));
    }
    let mut routes: BTreeMap<String, Vec<Route>> = BTreeMap::new();
    for (name, router) in routers {
        if router.receiver != Receiver::Nobody {
            let guards = list_guards(&router, &middlewares);
            routes.entry(name.clone()).or_default().push(Route { rule: router.rule, guards });
        }
    }
    routes
}

fn list_guards(router: &Router, middlewares: &BTreeMap<String, Middleware>) -> Vec<Guard> {
    let mut guards = Vec::from_iter((router.tls != Tls::Off).then_some(Guard::Https));
    let mut pending = Vec::from_iter(&router.middlewares);
    let mut seen = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if !seen.insert(name) {
            continue;
        }
        match middlewares.get(name) {
            None => guards.push(Guard::Unknown(name.clone())),
            Some(Middleware::Chain(names)) => pending.extend(names),
            Some(Middleware::Steps(steps)) => guards.extend(steps.iter().filter_map(find_guard)),
        }
    }
    guards
}

fn find_guard(step: &Step) -> Option<Guard> {
    match step {
        Step::BasicAuth(_) | Step::ForwardAuth(_) => Some(Guard::Login(Box::new(step.clone()))),
        Step::AllowAddresses { .. } | Step::RateLimit { .. } | Step::LimitInFlight { .. } => {
            Some(Guard::Limit(Box::new(step.clone())))
        }
        _ => None,
    }
}

/// Returns the guards that their routes no longer have, while the service can be reached without them. The
/// requests of a route that is gone may reach a broader one.
fn list_lost_guards(before: &[Route], after: &[Route]) -> Vec<String> {
    let mut lost = Vec::new();
    for old in before {
        for guard in &old.guards {
            let is_kept = after.iter().any(|new| new.rule == old.rule && new.guards.contains(guard));
            if !is_kept && after.iter().any(|new| !new.guards.contains(guard)) {
                lost.push(guard.describe());
            }
        }
    }
    lost
}
