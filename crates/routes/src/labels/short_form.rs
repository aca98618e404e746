//! Reads Wharf's short form of a route, the label `wharf.route`: `[http://]HOST[:PORT][/PATH]`, such as
//! `shop.example.org:8080/api`. `PORT` is the port of the containers. Without `http://`, the route uses HTTPS
//! with a public certificate.

use anyhow::{Result, bail};

use super::{
    Declarations, LabelProblem, ROUTE_LABEL, Receiver, Router, Tls, options::parse_port,
    router::create_router,
};
use crate::{host::parse_host, rule::Rule};

/// Checks one route in the short form.
///
/// # Errors
/// Returns the cause if it is invalid.
pub fn check_short_route(text: &str) -> Result<()> {
    parse_route(String::new(), text).map(drop)
}

/// Returns the router for the host name of the web console. It has the highest priority.
#[must_use]
pub fn create_console_router(host: &str) -> Router {
    let router =
        create_router("console".to_owned(), Rule::Host(host.to_owned()), host.to_owned(), Receiver::Nobody);
    Router { priority: i64::MAX, redirects: true, tls: Tls::Public, ..router }
}

/// Reads the routes in the value of [`ROUTE_LABEL`].
pub(super) fn read_routes(service: &str, value: &str, found: &mut Declarations) {
    for (index, text) in value.split(',').map(str::trim).filter(|text| !text.is_empty()).enumerate() {
        let name = if index == 0 { service.to_owned() } else { format!("{service}-{}", index + 1) };
        match parse_route(name, text) {
            Ok(router) => found.routers.push(router),
            Err(cause) => found.problems.push(LabelProblem::new(
                ROUTE_LABEL,
                format!("is invalid: {cause:#}"),
                "write HOST:PORT",
            )),
        }
    }
}

fn parse_route(name: String, text: &str) -> Result<Router> {
    let (is_plain, rest) = match text.strip_prefix("http://") {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix("https://").unwrap_or(text)),
    };
    let (address, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) => (host, Some(parse_port(port)?)),
        None => (address, None),
    };
    let host = parse_host(host)?;
    let path = path.trim_end_matches('/');
    if path.contains(|character: char| {
        character.is_whitespace() || character.is_control() || "?#,`".contains(character)
    }) {
        bail!("{path:.80?} is no path");
    }
    let mut rule_text = format!("Host(`{host}`)");
    // As in Traefik, the priority is the length of the rule's text. The bonus lets `a.example.org` win
    // against `*.example.org`, which has the same length.
    let priority_bonus = usize::from(!host.starts_with('*'));
    let mut rule = Rule::Host(host);
    if !path.is_empty() {
        rule_text.push_str(&format!(" && PathPrefix(`{path}`)"));
        // Only whole segments match, so `/api` does not match `/apis`.
        rule = Rule::All(vec![
            rule,
            Rule::Any(vec![Rule::Path(path.to_owned()), Rule::PathPrefix(format!("{path}/"))]),
        ]);
    }
    Ok(Router {
        priority: i64::try_from(rule_text.len() + priority_bonus).unwrap_or(i64::MAX),
        serves_http: is_plain,
        tls: if is_plain { Tls::Off } else { Tls::Public },
        ..create_router(name, rule, text.to_owned(), Receiver::Own(port))
    })
}
