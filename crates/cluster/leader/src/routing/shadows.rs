//! Finds the HTTP routes that get no requests, because an earlier route, their *shadow*, matches all of them.

use super::Routing;
use std::collections::BTreeMap;
use wharf_routes::table::{CONSOLE_STACK, Route};

/// Largest number of comparisons for one route.
const MAX_STEPS: u32 = 10_000;

impl Routing {
    /// Returns for each route of the table the earlier route that gets its requests instead, if that is
    /// certain.
    #[must_use]
    pub fn find_shadows(&self) -> Vec<Option<&Route>> {
        // Earlier routes by their hosts. Routes for any host have the empty name.
        let mut earlier: BTreeMap<&str, Vec<&Route>> = BTreeMap::new();
        let mut shadows = Vec::new();
        for route in &self.table.routes {
            let hosts = route.rule.find_host_limit().unwrap_or_else(|| vec![""]);
            let host = hosts.first().copied().unwrap_or_default();
            // The wildcard of `www.example.org` is `*.example.org`.
            let wildcard = format!("*.{}", host.split_once('.').unwrap_or_default().1);
            let mut steps = MAX_STEPS;
            // A route that matches all requests must match those for the first host, so only routes for this
            // host, for its wildcard, or for any host are compared.
            let mut find_among = |serves: fn(&Route) -> bool| {
                let candidates =
                    [host, &wildcard, ""].into_iter().filter_map(|name| earlier.get(name)).flatten();
                candidates
                    .copied()
                    .find(|other| serves(other) && other.rule.includes(&route.rule, &mut steps))
            };
            let over_http = if route.serves_http { find_among(|other| other.serves_http) } else { None };
            let over_https = if route.serves_https { find_among(|other| other.serves_https) } else { None };
            // The route still gets requests if it has no shadow for one of its schemes.
            let is_reached =
                (route.serves_http && over_http.is_none()) || (route.serves_https && over_https.is_none());
            shadows.push(if is_reached { None } else { over_https.or(over_http) });
            for host in hosts {
                earlier.entry(host).or_default().push(route);
            }
        }
        shadows
    }
}

/// Says why a route gets no requests. `may_name` is true if the reader may know the route that gets them.
#[must_use]
pub fn describe_shadow(shadow: &Route, may_name: bool) -> String {
    if shadow.stack == CONSOLE_STACK {
        return "the console has this host name; choose another one".to_owned();
    }
    let name = if may_name {
        format!("route {}/{}", shadow.stack, shadow.name)
    } else {
        "a route of another stack".to_owned()
    };
    format!("{name} comes first and matches all its requests; change the rule or the priority")
}
