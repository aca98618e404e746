//! Compiles the table of routes that the agent sends, and finds the route of a request.
//!
//! A route has a rule that selects requests, middlewares (`actions`), and a pool of tasks. The table is
//! sorted by priority, and the first matching route wins. An index by host name avoids testing the rules of
//! other hosts.

mod matching;

pub(crate) use matching::MatchInput;

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use anyhow::Result;
use http::request::Parts;
use regex::{Regex, RegexBuilder};
use wharf_routes::{
    labels::Unusable,
    rule::Rule,
    table::{self, Options, RouteTarget, Table},
};

use crate::{
    actions::Action,
    counts::{CountsByRoute, RouteCounts},
    handshakes::Handshakes,
    request::Origin,
    upstream::{Pool, Pools},
};

/// Largest size of a compiled regular expression in bytes.
const MAX_REGEX_BYTES: usize = 1 << 20;

/// All routes.
#[derive(Default)]
pub(crate) struct Routes {
    pub(crate) options: Options,
    pub(crate) handshakes: Handshakes,
    /// True if health checks fail, so that load balancers stop sending requests to this node.
    is_draining: bool,
    /// In the order in which they are tried.
    all: Vec<Arc<Route>>,
    /// For each host name, the positions in `all` of the routes that match only specific hosts, in ascending
    /// order.
    by_host: HashMap<String, Vec<usize>>,
    /// Positions of the other routes.
    for_any_host: Vec<usize>,
}

/// Route with its state.
pub(crate) struct Route {
    declared: table::Route,
    rule: Rule<Regex>,
    /// Rule that recognises the requests of uptime monitors.
    monitor: Option<Rule<Regex>>,
    pub(crate) actions: Vec<Action>,
    /// Its tasks, or why it has none.
    pub(crate) pool: Result<Arc<Pool>, Unusable>,
    pub(crate) counts: Arc<RouteCounts>,
}

impl std::ops::Deref for Route {
    type Target = table::Route;

    fn deref(&self) -> &table::Route {
        &self.declared
    }
}

pub(crate) fn compile_regex(text: &str) -> Result<Regex> {
    Ok(RegexBuilder::new(text).size_limit(MAX_REGEX_BYTES).build()?)
}

fn compile_rule(rule: &Rule) -> Result<Rule<Regex>> {
    rule.convert_regexes(&|text: &String| compile_regex(text))
}

/// Returns a replacement for a rule that cannot be compiled. It matches all requests for the rule's hosts, or
/// all requests at all if the rule is not limited to hosts. So the route's requests are refused, instead of
/// falling through to another route that lacks its protection.
fn widen_rule(rule: &Rule) -> Rule<Regex> {
    match rule.find_host_limit() {
        Some(hosts) => Rule::Any(hosts.into_iter().map(|host| Rule::Host(host.to_owned())).collect()),
        None => Rule::All(Vec::new()),
    }
}

impl Route {
    /// Compiles a route. If a part cannot be compiled, the route still exists but has no tasks, and a message
    /// is added to `problems`.
    fn compile(
        declared: table::Route,
        pools: &mut Pools,
        counts_by_route: &mut CountsByRoute,
        problems: &mut Vec<String>,
    ) -> Route {
        let mut pool = match &declared.target {
            RouteTarget::Tasks(backend) => Ok(pools.open(&backend.pool)),
            RouteTarget::Nobody => {
                Err(Unusable("the route has no service, and no middleware has answered".to_owned()))
            }
            RouteTarget::Broken(reason) => Err(Unusable(reason.clone())),
        };
        let mut mark_unusable = |error: anyhow::Error| {
            let cause = format!("{error:#}");
            problems.push(format!("route {} of stack {}: {cause}", declared.name, declared.stack));
            pool = Err(Unusable(cause));
        };
        let actions: Result<Vec<Action>> =
            declared.steps.iter().map(|step| Action::compile(step, pools)).collect();
        let actions = actions.unwrap_or_else(|error| {
            mark_unusable(error);
            Vec::new()
        });
        let backend = if let RouteTarget::Tasks(backend) = &declared.target { Some(backend) } else { None };
        let monitor = backend.and_then(|backend| backend.monitor.as_ref());
        let monitor = monitor.map(compile_rule).transpose().unwrap_or_else(|error| {
            mark_unusable(error);
            None
        });
        let rule = compile_rule(&declared.rule).unwrap_or_else(|error| {
            mark_unusable(error);
            widen_rule(&declared.rule)
        });
        let backend_name = backend.map_or("", |backend| backend.name.as_str());
        let names = [declared.stack.as_str(), declared.name.as_str(), backend_name];
        let counts = counts_by_route.open(names.map(str::to_owned));
        Route { declared, rule, monitor, actions, pool, counts }
    }

    /// Returns whether a request comes from an uptime monitor.
    pub(crate) fn is_from_monitor(&self, head: &Parts, origin: &Origin, address: IpAddr) -> bool {
        self.monitor.as_ref().is_some_and(|rule| {
            MatchInput { head, host: &origin.host(), path: head.uri.path(), address }.matches(rule)
        })
    }

    pub(crate) fn backend(&self) -> Option<&table::Backend> {
        if let RouteTarget::Tasks(backend) = &self.target { Some(backend) } else { None }
    }
}

impl Routes {
    /// Compiles a table. Unchanged routes are taken from `previous`, and so keep their state, such as rate
    /// limits. Also returns the problems of the new and changed routes.
    pub(crate) fn compile(
        table: Table,
        previous: &Routes,
        pools: &mut Pools,
        counts_by_route: &mut CountsByRoute,
    ) -> (Routes, Vec<String>) {
        let mut known: HashMap<(&str, &str), &Arc<Route>> =
            previous.all.iter().map(|route| ((&*route.stack, &*route.name), route)).collect();
        let mut routes =
            Routes { options: table.options, is_draining: table.is_draining, ..Routes::default() };
        let mut problems = Vec::new();
        let unchanged: Vec<_> = table
            .routes
            .iter()
            .map(|new| known.remove(&(&*new.stack, &*new.name)).filter(|old| old.declared == *new).cloned())
            .collect();
        for (position, (declared, unchanged)) in table.routes.into_iter().zip(unchanged).enumerate() {
            // The index contains exact names, so a route with a wildcard host is tried for any host.
            let exact_hosts = declared
                .rule
                .find_host_limit()
                .filter(|hosts| !hosts.iter().any(|host| host.starts_with('*')));
            match exact_hosts {
                Some(hosts) => {
                    for host in hosts {
                        routes.by_host.entry(host.to_owned()).or_default().push(position);
                    }
                }
                None => routes.for_any_host.push(position),
            }
            routes.all.push(unchanged.unwrap_or_else(|| {
                Arc::new(Route::compile(declared, pools, counts_by_route, &mut problems))
            }));
        }
        (routes, problems)
    }

    /// Returns why load balancers should send no requests to this node. The proxy also has no routes after it
    /// has received a table that it cannot read.
    pub(crate) fn find_unhealthy_reason(&self) -> Option<&'static str> {
        if self.is_draining { Some("draining") } else { self.all.is_empty().then_some("no routes") }
    }

    /// Returns the first matching route among the routes for HTTPS, or among the routes for HTTP.
    pub(crate) fn find(&self, subject: &MatchInput<'_>, is_https: bool) -> Option<&Arc<Route>> {
        let matches = |position: &&usize| {
            let route = &self.all[**position];
            (if is_https { route.serves_https } else { route.serves_http }) && subject.matches(&route.rule)
        };
        let of_host = self.by_host.get(subject.host).and_then(|positions| positions.iter().find(matches));
        // A route for any host wins only if it precedes the host's own route in the table.
        let earlier = self
            .for_any_host
            .iter()
            .take_while(|position| of_host.is_none_or(|found| *position < found))
            .find(matches);
        earlier.or(of_host).map(|position| &self.all[*position])
    }
}
