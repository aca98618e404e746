//! Reads the labels `traefik.http.routers.NAME.*`. A *router* selects requests by a rule, and passes them to
//! its *receiver*, usually a backend. Its *entry points* are the listening ports at which it serves.
//!
//! Errors fail closed, so that requests do not fall through to a broader route that lacks the router's
//! protection:
//!
//! * If the rule is known but another option is invalid, the router stays, with `Receiver::Broken`. Its
//!   requests are refused.
//! * If the router cannot be read at all, [`read_barrier`] creates a *barrier*: a broken router for the
//!   requests that it was probably meant for.
//!
//! `Options` holds the labels that are not read yet, and each call removes those that it handles.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};

use super::{
    Choices, LabelProblem, Receiver, Router, Tls, Unusable, note_problem,
    options::{Options, parse_flag, parse_number, parse_text},
    parse_middleware_reference, strip_provider,
};
use crate::{
    control::Entrance,
    host::parse_host,
    rule::{Rule, Syntax, estimate_rule, parse_rule},
    table::Backend,
    tls::DEFAULT_OPTIONS,
};

/// Usual names of the entry points for ports 80 and 443, without `-` and `_`.
const HTTP_NAMES: [&str; 6] = ["web", "http", "insecure", "webinsecure", "unsecure", "plain"];
const HTTPS_NAMES: [&str; 8] =
    ["websecure", "https", "secure", "websecured", "ssl", "webssl", "tls", "webtls"];

/// Reads a router. Fails if it is unknown which requests it is for. `backends` are the backends of the same
/// service.
pub(super) fn read_router(
    name: String,
    mut options: Options<'_>,
    backends: &BTreeMap<String, Result<Backend, Unusable>>,
    problems: &mut Vec<LabelProblem>,
) -> Result<Router, LabelProblem> {
    let syntax = options.parse("rulesyntax", parse_syntax)?.unwrap_or(Syntax::Detected);
    let (rule, rule_text) =
        options.require("rule", |text| Ok((parse_rule(text, syntax)?, text.to_owned())))?;
    let entry_points = read_entry_points(&mut options, problems)?;
    let receiver = read_receiver(&mut options, backends)?;
    let mut router = create_router(name, rule, rule_text, receiver);
    match note_problem(read_options(&mut router, &mut options, entry_points), problems) {
        Ok(()) => options.report_rest(problems),
        Err(Unusable(reason)) => router.receiver = Receiver::Broken(reason),
    }
    Ok(router)
}

/// Creates the barrier for a router that could not be read. Returns `None` if the router has no rule, or was
/// probably meant for another port than 80 and 443.
pub(super) fn read_barrier(name: String, mut options: Options<'_>, reason: String) -> Option<Router> {
    let syntax = options.parse("rulesyntax", parse_syntax).ok().flatten().unwrap_or(Syntax::Detected);
    let rule_text = options.take("rule")?.to_owned();
    let rule = estimate_rule(&rule_text, syntax);
    let has_middlewares =
        options.find_label("middlewares").or(options.find_label("middlewares[0]")).is_some();
    let may_protect = has_middlewares && rule.find_host_limit().is_some();
    let entry_points = match read_entry_points(&mut options, &mut Vec::new()) {
        Ok(entry_points) => entry_points,
        // An unknown entry point is usually another port. But it may be another name for port 80 or 443, so a
        // router that may protect specific hosts blocks both.
        Err(_) if may_protect => NamedEntryPoints::default(),
        Err(_) => return None,
    };
    let mut router = create_router(name, rule, rule_text, Receiver::Broken(reason));
    // The error is ignored, because the router's first problem is already reported. The options after an
    // invalid option keep their defaults, with which the barrier blocks both ports.
    let _ = read_options(&mut router, &mut options, entry_points);
    Some(router)
}

/// Returns a router with default settings, which serves HTTP and HTTPS. As in Traefik, the default priority
/// is the length of the rule.
pub(super) fn create_router(name: String, rule: Rule, rule_text: String, receiver: Receiver) -> Router {
    Router {
        name,
        rule,
        priority: i64::try_from(rule_text.len()).unwrap_or(i64::MAX),
        rule_text,
        serves_http: true,
        tls: Tls::Internal,
        redirects: false,
        tls_options: None,
        choices: None,
        domains: Vec::new(),
        middlewares: Vec::new(),
        receiver,
    }
}

/// Reads the priority, the middlewares and the TLS settings into `router`. It stops at the first invalid
/// option.
fn read_options(
    router: &mut Router,
    options: &mut Options<'_>,
    NamedEntryPoints { on_http, on_https }: NamedEntryPoints,
) -> Result<(), LabelProblem> {
    match options.parse("priority", parse_number) {
        // As in Traefik, 0 stands for the default.
        Ok(None | Some(0)) => {}
        Ok(Some(priority)) => router.priority = priority,
        Err(problem) => {
            // The intended priority is unknown, so the broken router must win against all routes for its
            // hosts.
            if router.rule.find_host_limit().is_some() {
                router.priority = i64::MAX;
            }
            return Err(problem);
        }
    }
    router.middlewares = options.parse_list("middlewares", parse_middleware_reference)?;
    let mut tls_options = options.take_prefixed("tls.");
    // Any label `tls.*` implies `tls=true`.
    let tls = options.parse("tls", parse_flag)?.or((!tls_options.is_empty()).then_some(true));
    let has_tls = tls == Some(true);
    let resolver = tls_options.take("certresolver");
    router.choices = Some(Choices { on_http, on_https, tls, has_resolver: resolver.is_some() });
    // A router with TLS serves only HTTPS. Any other router serves HTTP, unless it names only the entry point
    // for HTTPS.
    router.serves_http = !has_tls && (on_http || !on_https);
    router.tls = if resolver == Some("internal") {
        Tls::Internal
    } else if has_tls || on_https {
        Tls::Public
    } else if on_http {
        Tls::Off
    } else {
        // Nothing asks for HTTPS, so the host name is not disclosed to a public CA.
        Tls::Internal
    };
    router.domains = read_domains(&mut tls_options, &mut options.warnings)?;
    router.tls_options = read_tls_options_name(&mut tls_options);
    tls_options.refuse_rest()
}

pub(super) fn read_tls_options_name(tls: &mut Options<'_>) -> Option<String> {
    tls.take("options").map(strip_provider).filter(|name| name != DEFAULT_OPTIONS)
}

/// Returns the port of the proxy for which an entry point with this name usually stands.
#[must_use]
pub fn find_entrance(name: &str) -> Option<Entrance> {
    match name.to_ascii_lowercase().replace(['-', '_'], "").as_str() {
        known if HTTP_NAMES.contains(&known) => Some(Entrance::Http),
        known if HTTPS_NAMES.contains(&known) => Some(Entrance::Https),
        _ => None,
    }
}

fn parse_syntax(text: &str) -> Result<Syntax> {
    match text {
        "v2" => Ok(Syntax::Second),
        "v3" => Ok(Syntax::Third),
        "default" => Ok(Syntax::Detected),
        _ => Err(anyhow!("{text:.80?} is neither v2 nor v3")),
    }
}

/// Entry points of the proxy that a router names.
#[derive(Clone, Copy, Default)]
struct NamedEntryPoints {
    on_http: bool,
    on_https: bool,
}

fn read_entry_points(
    options: &mut Options<'_>,
    problems: &mut Vec<LabelProblem>,
) -> Result<NamedEntryPoints, LabelProblem> {
    let label = options.find_label("entrypoints").unwrap_or(options.any_label);
    let mut on_http = false;
    let mut on_https = false;
    let mut unknown = None;
    for name in options.parse_list("entrypoints", parse_text)? {
        match find_entrance(&name) {
            Some(Entrance::Http) => on_http = true,
            Some(Entrance::Https) => on_https = true,
            None => unknown = Some(name),
        }
    }
    if let Some(name) = unknown {
        // Such an entry point is often a port that only a private network reaches. Serving the router at the
        // public ports instead would expose it, so it is an error unless the router also names one of them.
        let message = format!("names the entry point {name:.80?}, which Wharf's proxy does not have");
        let problem = LabelProblem::new(label, message, "write web for port 80, or websecure for port 443");
        if !on_http && !on_https {
            return Err(problem);
        }
        problems.push(problem);
    }
    Ok(NamedEntryPoints { on_http, on_https })
}

pub(super) fn read_domains(
    tls: &mut Options<'_>,
    warnings: &mut Vec<LabelProblem>,
) -> Result<Vec<String>, LabelProblem> {
    let mut domains = Vec::new();
    for mut entry in tls.take_groups("domains[").into_values() {
        domains.extend(entry.parse_list("main", parse_host)?);
        domains.extend(entry.parse_list("sans", parse_host)?);
        entry.report_rest(warnings);
    }
    Ok(domains)
}

/// Reads the label `service`. Without it, a router uses the only backend of its service, or else the
/// service's own tasks.
fn read_receiver(
    options: &mut Options<'_>,
    backends: &BTreeMap<String, Result<Backend, Unusable>>,
) -> Result<Receiver, LabelProblem> {
    let label = options.find_label("service").unwrap_or(options.any_label);
    let mut names = backends.keys();
    Ok(match (options.take("service"), names.next(), names.next()) {
        (Some("noop@internal"), ..) => Receiver::Nobody,
        (Some(name), ..) if name.ends_with("@internal") => {
            let message = format!("names {name:.80}, a part of Traefik itself");
            return Err(LabelProblem::new(
                label,
                message,
                "Wharf's proxy leaves out this router; wharf get routes lists the routes",
            ));
        }
        (Some(name), ..) => Receiver::Named(strip_provider(name)),
        (None, None, _) => Receiver::Own(None),
        (None, Some(only), None) => Receiver::Named(only.clone()),
        (None, Some(_), Some(_)) => {
            Receiver::Broken("the labels declare several services, and the router names none".to_owned())
        }
    })
}
