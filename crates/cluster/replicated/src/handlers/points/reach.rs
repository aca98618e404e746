//! Finds the services whose data a new image can change.
//!
//! Files often leave out `depends_on`, so a point has the data of all services in the same networks. Only the
//! choice of the data that *returns* is a guess: it leaves out what plainly belongs to another application.

use super::application::{Graph, Names, is_entry, list_networks, shares_network};
use crate::state::{State, dependency::is_one_shot, read_declarations};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    CONTAINER_NAME_LABEL, NetworkMode, Service, ServiceSpec, exposure::is_database_port, find_program,
};

/// Parts of the names of programs that show or measure the databases of others.
const TOOLS: [&str; 9] = [
    "adminer",
    "cloudbeaver",
    "exporter",
    "mongo-express",
    "pgadmin",
    "pgweb",
    "phpmyadmin",
    "redis-commander",
    "redisinsight",
];
/// Parts of the names of variables that hold an address.
const ADDRESS_WORDS: [&str; 7] = ["ADDR", "DSN", "ENDPOINT", "HOST", "SERVER", "URI", "URL"];

/// Services around those that get a new image.
pub(super) struct Reach<'a> {
    /// Those that they can connect to, and they themselves.
    pub(super) all: Names<'a>,
    /// Those of `all` that are not plainly a part of another application.
    pub(super) related: Names<'a>,
    /// Those of `related` that their settings lead to, so that they may not start without them.
    pub(super) used: Names<'a>,
}

impl<'a> Reach<'a> {
    /// Removes the services of other applications from `members`, unless they depend on one of `own`.
    pub(super) fn drop_others(&self, graph: &Graph<'a>, own: &Names<'a>, members: &mut Names<'a>) {
        let dependents = graph.add_dependents(&self.related.union(own).copied().collect());
        members.retain(|name| !self.all.contains(name) || dependents.contains(name));
    }

    pub(super) fn find(state: &State, graph: &Graph<'a>, renewed: &Names<'a>) -> Self {
        let uses = Uses::find(graph);
        let is_job = |own: &Service| own.spec.mode.is_job() || is_one_shot(state, own);
        let jobs = graph.select(|own| renewed.contains(get_name(own)) && is_job(own));
        let is_worker = |own: &&Service| !is_application(&own.spec) && !has_data(own);
        let programs =
            BTreeSet::from_iter(graph.list(renewed).into_iter().filter(is_worker).map(get_program));
        // A migration job works on the data of those who wait for it, and a worker on that of its server.
        let mut roots = graph.select(|own| programs.contains(get_program(own)) && is_application(&own.spec));
        roots.extend(renewed);
        roots.extend(graph.add_dependents(&jobs));
        let own = uses.add_used(&roots);
        let networks = list_networks(&graph.list(&own));
        let is_on_host = graph.list(&own).into_iter().any(uses_host_network);
        let mut all =
            graph.select(|other| shares_network(other, &networks) || (is_on_host && is_entry(&other.spec)));
        all.extend(&own);
        // Nothing tells which application a lone job belongs to.
        let others =
            if own == jobs { Names::new() } else { find_other_applications(graph, &uses, &own, renewed) };
        Reach { related: all.difference(&others).copied().collect(), all, used: uses.add_used(renewed) }
    }
}

/// Returns the services that belong to other applications than `own`.
fn find_other_applications<'a>(
    graph: &Graph<'a>,
    uses: &Uses<'a>,
    own: &Names<'a>,
    renewed: &Names<'a>,
) -> Names<'a> {
    // If the file names the databases of this application, another group with its own is not among them.
    let names_database =
        graph.list(own).into_iter().any(|one| !renewed.contains(get_name(one)) && has_data(one));
    let clients = uses.add_users(own);
    let roots = graph.select(|other| {
        let name = get_name(other);
        let is_group = names_database && !clients.contains(name) && uses.used.contains_key(name);
        !own.contains(name) && !is_tool(other) && (is_application(&other.spec) || is_group)
    });
    let mut others: Names<'a> = uses.add_used(&roots).difference(own).copied().collect();
    let workers = uses.add_users(&others);
    others.extend(workers.difference(&clients));
    others
}

/// Returns the services `names` of a stack, and all that write through them.
pub fn list_users<'a>(state: &'a State, stack: &str, names: &Names<'a>) -> Names<'a> {
    Uses::find(&Graph::new(state, stack)).add_users(names)
}

fn get_name(service: &Service) -> &str {
    &service.name.service
}

fn get_program(service: &Service) -> &str {
    find_program(&service.spec.template.container.image)
}

fn has_data(service: &Service) -> bool {
    service.writes_data(service.template_version)
}

fn uses_host_network(service: &Service) -> bool {
    service.spec.template.container.network_mode == NetworkMode::Host
}

fn is_tool(service: &Service) -> bool {
    TOOLS.iter().any(|tool| get_program(service).contains(tool) || get_name(service).contains(tool))
}

/// Returns whether a service has clients of its own, and is not just a database with a published port.
fn is_application(spec: &ServiceSpec) -> bool {
    spec.template.container.ports.iter().any(|port| !is_database_port(port.target))
        || read_declarations("", spec, /* reads_traefik */ true).is_some()
}

/// Which service connects to which, as far as `depends_on`, variables and commands tell.
#[derive(Default)]
struct Uses<'a> {
    used: BTreeMap<&'a str, Names<'a>>,
    users: BTreeMap<&'a str, Names<'a>>,
}

impl<'a> Uses<'a> {
    fn find(graph: &Graph<'a>) -> Self {
        let mut hosts: BTreeMap<&'a str, (&'a str, bool)> = BTreeMap::new();
        for (name, service) in &graph.services {
            let container = &service.spec.template.container;
            let aliases = container.networks.values().flat_map(|network| &network.aliases);
            let others =
                aliases.chain(&container.hostname).chain(service.spec.labels.get(CONTAINER_NAME_LABEL));
            let target = (*name, is_application(&service.spec));
            hosts.extend(others.map(String::as_str).chain([*name]).map(|host| (host, target)));
        }
        let mut uses = Uses::default();
        for (name, service) in &graph.services {
            let container = &service.spec.template.container;
            let is_address =
                |key: &str| ADDRESS_WORDS.iter().any(|word| key.to_ascii_uppercase().contains(word));
            let variables = container.environment.iter().map(|(key, value)| (value, is_address(key)));
            let words = container.entrypoint.iter().chain(&container.command).flatten();
            let named = variables.chain(words.map(|word| (word, false))).flat_map(|(text, is_address)| {
                let parts = text.split(|own: char| !own.is_ascii_alphanumeric() && !"_-.".contains(own));
                // The name of an application is often that of its database or its user, too.
                let found = parts.filter_map(|part| hosts.get(part));
                found
                    .filter(move |(_, is_application)| is_address || !is_application)
                    .map(|(other, _)| *other)
            });
            for other in named.chain(service.spec.depends_on.keys().map(String::as_str)) {
                if other != *name && graph.services.contains_key(other) {
                    uses.used.entry(name).or_default().insert(other);
                    uses.users.entry(other).or_default().insert(name);
                }
            }
        }
        uses
    }

    /// Returns `names` with all that they connect to, also through others.
    fn add_used(&self, names: &Names<'a>) -> Names<'a> {
        follow(&self.used, names)
    }

    /// Returns `names` with all that connect to them, also through others.
    fn add_users(&self, names: &Names<'a>) -> Names<'a> {
        follow(&self.users, names)
    }
}

fn follow<'a>(edges: &BTreeMap<&'a str, Names<'a>>, names: &Names<'a>) -> Names<'a> {
    let mut found = Names::new();
    let mut unexamined = Vec::from_iter(names.iter().copied());
    while let Some(name) = unexamined.pop() {
        if found.insert(name) {
            unexamined.extend(edges.get(name).into_iter().flatten());
        }
    }
    found
}
