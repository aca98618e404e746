//! The proxies' route for the host name of the web console. It comes before all other routes, so no service
//! gets the cookies of the console's visitors.

use super::{RouteSource, Routing};
use std::collections::BTreeSet;
use wharf_model::ServiceName;
use wharf_replicated::state::State;
use wharf_routes::{
    labels::create_console_router,
    step::{RequestGroup, Step},
    table::{Backend, CONSOLE_SERVICE, CONSOLE_STACK, Pool, Route, RouteTarget},
    tls::DEFAULT_OPTIONS,
};

/// Largest number of open requests and pages of one address at a node. So one client cannot take all
/// connections of the agent.
const MAX_REQUESTS: u32 = 64;

impl Routing {
    /// Inserts the route, if the console has a host name.
    pub(super) fn add_console(&mut self, state: &State) {
        let host = &state.proxy_settings().console_host;
        if host.is_empty() {
            return;
        }
        let router = create_console_router(host);
        // `CONSOLE_SERVICE` is a reserved id that stands for the console instead of a service.
        let pool = Pool { services: vec![CONSOLE_SERVICE], ..Pool::default() };
        let route = Route {
            stack: CONSOLE_STACK.to_owned(),
            name: router.name.clone(),
            rule: router.rule.clone(),
            // Otherwise, a route of a user could answer those who type the name without its scheme.
            serves_http: true,
            serves_https: true,
            steps: vec![
                Step::RedirectScheme { scheme: "https".to_owned(), port: None, is_permanent: true },
                Step::LimitInFlight { amount: MAX_REQUESTS, group: RequestGroup::Client },
            ],
            target: RouteTarget::Tasks(Box::new(Backend {
                name: router.name.clone(),
                pool,
                ..Backend::default()
            })),
        };
        let service = ServiceName::new(CONSOLE_STACK, &router.name);
        self.table.routes.insert(0, route);
        self.sources.insert(0, RouteSource { service, router, helpers: BTreeSet::new() });
        // A user's route could give this host name other TLS options, and so demand client certificates from
        // the console's visitors. So the host name is pinned to the default options.
        let handshakes = &mut self.table.handshakes;
        if handshakes.find_name(host) != DEFAULT_OPTIONS {
            handshakes.hosts.insert(host.clone(), DEFAULT_OPTIONS.to_owned());
        }
    }
}
