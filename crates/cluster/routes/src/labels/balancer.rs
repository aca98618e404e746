//! Reads the labels `traefik.http.services.NAME.loadbalancer.*` into a backend: the port, the protocol and
//! the sticky cookie with which a route reaches its tasks.
//!
//! `Options` holds the labels that are not read yet, and each call removes those that it handles.
//! `refuse_rest` fails if any remain, and `report_rest` only warns about them.

use anyhow::{Result, anyhow};

use super::{
    LabelProblem,
    options::{Options, parse_flag, parse_number, parse_port, parse_token},
};
use crate::table::{Backend, Pool, Port, Scheme, StickyCookie};

pub(super) fn read_backend(
    name: &str,
    mut options: Options<'_>,
    problems: &mut Vec<LabelProblem>,
) -> Result<Backend, LabelProblem> {
    let mut balancer = options.take_prefixed("loadbalancer.");
    // Only `loadbalancer` is supported. Ignoring another kind of service, or `server.url`, would send
    // requests to the wrong place.
    options.refuse_rest()?;
    let mut server = balancer.take_prefixed("server.");
    let port = server.parse("port", parse_port)?.map_or(Port::Lowest(None), Port::Fixed);
    let scheme = server.parse("scheme", parse_scheme)?.unwrap_or_default();
    // In Traefik, `preservepath` only affects `server.url`, which is refused below.
    server.ignore(&["preservepath"]);
    server.warn("weight");
    server.refuse_rest()?;
    server.report_rest(problems);
    let replaces_host = balancer.parse("passhostheader", parse_flag)? == Some(false);
    let sticky = read_sticky(name, &mut balancer, problems)?;
    // The proxy never buffers responses, so it needs no flush interval.
    balancer.ignore(&["responseforwarding.flushinterval"]);
    if let Some((_, label)) = balancer.take_prefixed("healthcheck.").list_rest().next() {
        problems.push(LabelProblem::new(
            label,
            "is not supported",
            "give the service a healthcheck; only healthy tasks get requests",
        ));
    }
    balancer.report_rest(problems);
    Ok(Backend {
        name: name.to_owned(),
        pool: Pool { port, scheme, ..Pool::default() },
        replaces_host,
        sticky,
        monitor: None,
    })
}

pub(super) fn parse_scheme(text: &str) -> Result<Scheme> {
    match text.to_ascii_lowercase().as_str() {
        "http" => Ok(Scheme::Http),
        "https" => Ok(Scheme::Https),
        "h2c" => Ok(Scheme::H2c),
        _ => Err(anyhow!("{text:.80?} is none of http, https and h2c")),
    }
}

/// Reads the cookie for sticky sessions, if they are enabled.
fn read_sticky(
    backend: &str,
    balancer: &mut Options<'_>,
    problems: &mut Vec<LabelProblem>,
) -> Result<Option<StickyCookie>, LabelProblem> {
    let mut cookie = balancer.take_prefixed("sticky.cookie.");
    let flags = [balancer.parse_flag("sticky")?, balancer.parse_flag("sticky.cookie")?];
    if cookie.is_empty() && !flags.contains(&true) {
        return Ok(None);
    }
    let default_name =
        || format!("_{}", backend.replace(|character: char| !character.is_ascii_alphanumeric(), "_"));
    let name = cookie.parse("name", parse_token)?.unwrap_or_else(default_name);
    let parse_value = |text: &str| {
        if text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';') {
            Ok(text.to_owned())
        } else {
            Err(anyhow!("{text:.80?} cannot be part of a cookie"))
        }
    };
    let path = cookie.parse("path", parse_value)?.unwrap_or_else(|| "/".to_owned());
    let attributes = [
        Some(format!("; Path={path}")),
        cookie.parse("domain", parse_value)?.map(|domain| format!("; Domain={domain}")),
        cookie
            .parse("maxage", parse_number::<i64>)?
            .filter(|age| *age != 0)
            .map(|age| format!("; Max-Age={age}")),
        cookie.parse("samesite", parse_value)?.map(|mode| format!("; SameSite={mode}")),
        cookie.parse_flag("httponly")?.then(|| "; HttpOnly".to_owned()),
        cookie.parse_flag("secure")?.then(|| "; Secure".to_owned()),
    ];
    cookie.report_rest(problems);
    Ok(Some(StickyCookie { name, attributes: attributes.into_iter().flatten().collect() }))
}
