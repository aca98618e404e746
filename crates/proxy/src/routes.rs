//! The table of routes, prepared for requests.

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
    is_draining: bool,
    /// In the order in which they are tried.
    all: Vec<Arc<Route>>,
    /// Positions of the routes that are limited to some hosts, by each of these.
    by_host: HashMap<String, Vec<usize>>,
    /// Positions of the other routes.
    for_any_host: Vec<usize>,
}

/// Route with its state.
pub(crate) struct Route {
    declared: table::Route,
    rule: Rule<Regex>,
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

impl Route {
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
        let mut report = |error: anyhow::Error| {
            let cause = format!("{error:#}");
            problems.push(format!("route {} of stack {}: {cause}", declared.name, declared.stack));
            pool = Err(Unusable(cause));
        };
        let actions = declared
            .steps
            .iter()
            .map(|step| Action::compile(step, pools))
            .collect::<Result<_, _>>()
            .map_err(&mut report)
            .unwrap_or_default();
        let monitor =
            if let RouteTarget::Tasks(backend) = &declared.target { backend.monitor.as_ref() } else { None };
        let monitor = monitor.map(|rule| rule.convert_regexes(&|text: &String| compile_regex(text)));
        let monitor = monitor.transpose().map_err(&mut report).unwrap_or_default();
        let rule = declared
            .rule
            .convert_regexes(&|text: &String| compile_regex(text))
            .map_err(report)
            .unwrap_or_else(|()| {
                // Its requests must not go to a route without its protection, so it keeps all that may be its
                // own.
                let limit_to = |hosts: Vec<&str>| {
                    Rule::Any(hosts.into_iter().map(|host| Rule::Host(host.to_owned())).collect())
                };
                declared.rule.find_host_limit().map_or(Rule::All(Vec::new()), limit_to)
            });
        let backend =
            if let RouteTarget::Tasks(backend) = &declared.target { backend.name.as_str() } else { "" };
        let counts = counts_by_route.open([&declared.stack, &declared.name, backend].map(str::to_owned));
        Route { declared, rule, monitor, actions, pool, counts }
    }

    /// Returns whether a request comes from an uptime monitor.
    pub(crate) fn is_of_monitor(&self, head: &Parts, origin: &Origin, address: IpAddr) -> bool {
        self.monitor.as_ref().is_some_and(|rule| {
            MatchInput { head, host: &origin.host(), path: head.uri.path(), address }.matches(rule)
        })
    }

    pub(crate) fn backend(&self) -> Option<&table::Backend> {
        if let RouteTarget::Tasks(backend) = &self.target { Some(backend) } else { None }
    }
}

impl Routes {
    /// Prepares a table. Routes that have not changed keep their state. Also returns the problems of new
    /// routes.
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
            match declared
                .rule
                .find_host_limit()
                .filter(|hosts| !hosts.iter().any(|host| host.starts_with('*')))
            {
                Some(hosts) => hosts
                    .into_iter()
                    .for_each(|host| routes.by_host.entry(host.to_owned()).or_default().push(position)),
                None => routes.for_any_host.push(position),
            }
            routes.all.push(unchanged.unwrap_or_else(|| {
                Arc::new(Route::compile(declared, pools, counts_by_route, &mut problems))
            }));
        }
        (routes, problems)
    }

    /// Returns why load balancers should send no requests to this node. A table that cannot be read leaves no
    /// routes.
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
        let earlier = self
            .for_any_host
            .iter()
            .take_while(|position| of_host.is_none_or(|found| *position < found))
            .find(matches);
        earlier.or(of_host).map(|position| &self.all[*position])
    }
}
