//! Reads Wharf's short form of a route, the label `wharf.route`: `[http://]HOST[:PORT][/PATH]`, such as
//! `shop.example.org:8080/api`. `PORT` is the port of the containers. Without `http://`, the route uses HTTPS
//! with a public certificate.
//!
//! One option may follow: `?password-file=PATH` names the secret with the site's password by its path in the
//! containers, and `?redirect=HOST` sends visitors to another name.

use std::net::IpAddr;

use anyhow::{Result, bail, ensure};
use wharf_units::{MAX_TEXT_BYTES, read_text};

use super::{
    Declarations, LabelProblem, Middleware, ROUTE_LABEL, Receiver, Router, Tls, options::parse_port,
    router::create_router,
};
use crate::{
    host::parse_host,
    rule::Rule,
    step::{BasicAuth, Replacement, Step, UsersFile},
};

/// Checks one route in the short form.
///
/// # Errors
/// Returns the cause if it is invalid.
pub fn check_short_route(text: &str) -> Result<()> {
    let (route, option) = split_option(text);
    parse_route(String::new(), route)?;
    option.map(parse_option).transpose().map(drop)
}

/// Returns `route` with the option that asks for the password in the secret at `path`.
///
/// # Errors
/// If the route has an option already, or the path cannot be part of the label.
pub fn add_password_file(route: &str, path: &str) -> Result<String> {
    let protected = format!("{route}?password-file={path}");
    check_short_route(&protected)?;
    Ok(protected)
}

/// Returns the paths of the secrets with the passwords of the routes in a value of the label.
#[must_use]
pub fn list_password_files(routes: &str) -> Vec<&str> {
    routes.split(',').filter_map(|route| Some(route.split_once("?password-file=")?.1.trim())).collect()
}

/// Returns the password in a file, without the byte order mark and line break that editors add. Returns
/// `None` if no visitor could enter it.
#[must_use]
pub fn parse_password(file: &[u8]) -> Option<String> {
    let password = read_text(file, MAX_TEXT_BYTES).ok()?.trim().to_owned();
    (!password.is_empty() && !password.contains(char::is_control)).then_some(password)
}

/// Returns the route that redirects `www.HOST` to the host of `route`. If that host begins with `www.`, the
/// name without it is redirected.
///
/// # Errors
/// If the host has no such second name.
pub fn create_www_route(route: &str) -> Result<String> {
    let Address { is_plain, host, path, .. } = parse_address(split_option(route).0)?;
    ensure!(
        !host.starts_with('*') && host.parse::<IpAddr>().is_err(),
        "www needs a host name, not the wildcard or address {host}"
    );
    let other = host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned);
    let scheme = if is_plain { "http://" } else { "" };
    let redirect = format!("{scheme}{other}{path}?redirect={host}");
    check_short_route(&redirect)?;
    Ok(redirect)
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
        let (route, option) = split_option(text);
        let mut router = match parse_route(name, route) {
            Ok(router) => router,
            Err(cause) => {
                found.problems.push(LabelProblem::new(
                    ROUTE_LABEL,
                    format!("is invalid: {cause:#}"),
                    "write HOST:PORT",
                ));
                continue;
            }
        };
        match option.map(parse_option) {
            None => {}
            Some(Ok(step)) => {
                if matches!(step, Step::RedirectRegex { .. }) {
                    router.receiver = Receiver::Nobody;
                }
                // Traefik's labels cannot define a name with a dot.
                let middleware = format!("{service}.route-{}", index + 1);
                found.middlewares.insert(middleware.clone(), Ok(Middleware::Steps(vec![step])));
                router.middlewares.push(middleware);
            }
            // The option may be meant to protect the route, so its requests must not reach a broader one.
            Some(Err(cause)) => {
                let problem =
                    LabelProblem::new(ROUTE_LABEL, format!("is invalid: {cause:#}"), "correct the option");
                router.receiver = Receiver::Broken(problem.to_string());
                found.problems.push(problem);
            }
        }
        found.routers.push(router);
    }
}

fn split_option(text: &str) -> (&str, Option<&str>) {
    text.split_once('?').map_or((text, None), |(route, option)| (route, Some(option)))
}

/// Errors do not repeat an unknown option, which may have a password.
fn parse_option(text: &str) -> Result<Step> {
    match text.split_once('=') {
        Some(("redirect", host)) => {
            let host = parse_host(host)?;
            ensure!(!host.starts_with('*'), "a redirect cannot lead to the wildcard {host}");
            // The port stays, because the proxies may listen at others than 80 and 443.
            let replacement = Replacement {
                regex: "^(https?://)[^/:]+(.*)$".to_owned(),
                text: format!("${{1}}{host}${{2}}"),
            };
            Ok(Step::RedirectRegex { replacement, is_permanent: true })
        }
        Some(("password-file", path)) => {
            ensure!(
                path.starts_with('/') && !path.contains([',', '?', '&']),
                "the secret with the password needs an absolute path without commas, & and ?"
            );
            Ok(Step::BasicAuth(BasicAuth {
                users_file: Some(UsersFile {
                    path: path.to_owned(),
                    is_password: true,
                    ..UsersFile::default()
                }),
                realm: "wharf".to_owned(),
                // An application with its own logins would take the header for one of them.
                removes_header: true,
                ..BasicAuth::default()
            }))
        }
        _ => bail!("only ?password-file=PATH or ?redirect=HOST may follow a route"),
    }
}

/// Parts of a route without its option.
struct Address<'a> {
    is_plain: bool,
    host: String,
    port: Option<u16>,
    /// Path without a final slash.
    path: &'a str,
}

fn parse_address(text: &str) -> Result<Address<'_>> {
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
        character.is_whitespace() || character.is_control() || "#,`".contains(character)
    }) {
        bail!("{path:.80?} is no path");
    }
    Ok(Address { is_plain, host, port, path })
}

fn parse_route(name: String, text: &str) -> Result<Router> {
    let Address { is_plain, host, port, path } = parse_address(text)?;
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
