//! Converts the routing table for older agents, so that they serve no route without its protection.

use super::{Route, RouteTarget, Table};
use crate::step::Step;

impl Table {
    /// Returns a version of the table for agents of feature level 5, or `None` if they can use this table.
    /// They cannot parse newer kinds of steps, and would not ask for client certificates. Routes that need
    /// either are marked as broken.
    #[must_use]
    pub fn lower_for_old_agents(&self) -> Option<Table> {
        let is_new_step = |step: &Step| match step {
            Step::BasicAuth(auth) => auth.users_file.is_some(),
            _ => matches!(step, Step::LimitInFlight { .. } | Step::ErrorPages(_)),
        };
        let has_client_auth = self.handshakes.options.values().any(|options| options.client_auth.is_some());
        let needs_upgrade = |route: &Route| {
            route.steps.iter().any(is_new_step)
                || (has_client_auth && route.serves_https && self.may_use_client_auth(route))
        };
        if !self.routes.iter().any(needs_upgrade) {
            return None;
        }
        let mut table = self.clone();
        for route in table.routes.iter_mut().filter(|route| needs_upgrade(route)) {
            route.steps.clear();
            route.target =
                RouteTarget::Broken("the agent of this node needs an upgrade for this route".to_owned());
        }
        Some(table)
    }

    /// Returns whether a route may serve a host that asks for client certificates. That is assumed for a
    /// route with a wildcard, or without a limit to hosts.
    fn may_use_client_auth(&self, route: &Route) -> bool {
        let Some(hosts) = route.rule.find_host_limit() else { return true };
        hosts.into_iter().any(|host| {
            let options = self.handshakes.options.get(self.handshakes.find_name(host));
            host.starts_with('*') || options.is_some_and(|options| options.client_auth.is_some())
        })
    }
}
