//! Reads the HTTP routes that the labels of a service declare: the labels of Traefik 2 and 3, and Wharf's
//! short form (`wharf.route`). The terms are Traefik's: a *router* selects requests by a rule, *middlewares*
//! process them, and a *backend* (Traefik's "service") forwards them to tasks.
//!
//! Parsing fails closed. A label that could protect a route, such as a login, is never ignored: if it is
//! invalid or not supported, the route serves nobody. A router that cannot be read at all becomes a
//! *barrier*, which keeps its requests from falling through to a broader, unprotected route.

mod balancer;
mod entry_points;
mod file;
mod headers;
mod middleware;
mod options;
mod router;
mod short_form;

pub use entry_points::{Choices, EntryPoints, read_traefik_options};
pub use file::{FILE_SECTIONS, FileDeclarations};
pub use middleware::parse_users_file;
pub use router::find_entrance;
pub use short_form::{
    add_password_file, check_short_route, create_console_router, create_www_route, list_password_files,
    parse_password,
};

use std::{collections::BTreeMap, fmt, time::Duration};

use crate::{
    rule::{Rule, Syntax, parse_rule},
    step::Step,
    table::Backend,
};
use anyhow::Result;
use options::{Options, parse_duration, parse_port};

/// Label with the short form: routes such as `shop.example.org:8080`, separated by commas.
pub const ROUTE_LABEL: &str = "wharf.route";
/// Label with the lowest port that the service exposes, for routes that name none.
pub const EXPOSED_PORT_LABEL: &str = "wharf.route.exposed";
/// Label with the longest time for which a task that has to stop may finish its requests.
pub const DRAIN_LABEL: &str = "wharf.route.drain";
/// Label with a rule for the requests of uptime monitors, in the syntax of routers.
pub const MONITOR_LABEL: &str = "wharf.route.monitor";
/// Label that the leader adds to the services of non-admin users. The routes of such a service need an
/// admin's permit, and other stacks cannot use its middlewares.
pub const LIMITED_LABEL: &str = "wharf.route.limited";
/// Beginning of Traefik's labels.
const TRAEFIK_PREFIX: &str = "traefik.";
/// End of a reference to something in Traefik's files.
const FILE_SUFFIX: &str = "@file";

/// Labels of a service or of its containers.
pub type Labels = BTreeMap<String, String>;

/// Label that is invalid, or that has another effect than its user may expect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelProblem {
    /// Name of the label.
    pub label: String,
    /// Cause, as a sentence without its subject.
    pub message: String,
    /// Next step.
    pub hint: String,
}

impl LabelProblem {
    /// Creates the problem of a label.
    pub fn new(label: &str, message: impl Into<String>, hint: impl Into<String>) -> Self {
        LabelProblem { label: label.to_owned(), message: message.into(), hint: hint.into() }
    }
}

impl fmt::Display for LabelProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "label {}: {}; {}", self.label, self.message, self.hint)
    }
}

/// Reason why a route, or a part that routes name, cannot serve requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unusable(pub String);

impl fmt::Display for Unusable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Declarations in the labels of one service. All names are in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Declarations {
    /// Routers that the labels declare.
    pub routers: Vec<Router>,
    /// Routers that could not be read. They block the requests that they may be meant for. Their `receiver`
    /// contains the reason.
    pub barriers: Vec<Router>,
    /// Backends (Traefik's services), by name. The service ids in their pools are still empty.
    pub backends: BTreeMap<String, Result<Backend, Unusable>>,
    /// Middlewares by name.
    pub middlewares: BTreeMap<String, Result<Middleware, Unusable>>,
    /// Name of the network in which proxies should reach the tasks.
    pub network: Option<String>,
    /// Value of [`EXPOSED_PORT_LABEL`].
    pub exposed_port: Option<u16>,
    /// Value of [`DRAIN_LABEL`].
    pub drain: Option<Duration>,
    /// Value of [`MONITOR_LABEL`].
    pub monitor: Option<Rule>,
    /// Problems of the labels.
    pub problems: Vec<LabelProblem>,
}

/// Route as labels declare it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Router {
    /// Its name.
    pub name: String,
    /// Its rule.
    pub rule: Rule,
    /// The rule as the user wrote it.
    pub rule_text: String,
    /// Of the routers that match a request, the one with the highest priority gets it.
    pub priority: i64,
    /// True if it serves requests without TLS.
    pub serves_http: bool,
    /// True if it answers requests without TLS with a redirect to HTTPS.
    pub redirects: bool,
    /// Its use of TLS.
    pub tls: Tls,
    /// Name of its options of TLS, unless it has the default ones.
    pub tls_options: Option<String>,
    /// Settings that its labels make explicitly. It inherits the others from its entry points (Traefik's
    /// listening ports). `None` for the short form, which inherits nothing.
    pub choices: Option<Choices>,
    /// Names and wildcards for certificates besides the hosts in the rule.
    pub domains: Vec<String>,
    /// Names of its middlewares, with the suffix `@file` if they have it.
    pub middlewares: Vec<String>,
    /// Receiver of its requests.
    pub receiver: Receiver,
}

impl Router {
    /// Returns the names for which it needs certificates: the hosts in its rule, and its domains.
    pub fn list_certificate_hosts(&self) -> impl Iterator<Item = &str> {
        self.rule.list_hosts().into_iter().chain(self.domains.iter().map(String::as_str))
    }
}

/// Use of TLS by a router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tls {
    /// It serves no requests with TLS.
    Off,
    /// Its certificates come from the cluster's own CA.
    Internal,
    /// Its certificates come from ACME where that is possible.
    Public,
}

/// Receiver of a router's requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Receiver {
    /// The backend with this name, which other services of the stack may declare, too.
    Named(String),
    /// The tasks of the service with the labels, at this port if there is one.
    Own(Option<u16>),
    /// None, because the middlewares answer.
    Nobody,
    /// None, for this reason.
    Broken(String),
}

/// Middleware as labels declare it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Middleware {
    /// Steps that the proxy applies to a request, in order.
    Steps(Vec<Step>),
    /// Names of other middlewares.
    Chain(Vec<String>),
}

impl Declarations {
    /// Returns whether the tasks of the service may get requests.
    #[must_use]
    pub fn gets_requests(&self) -> bool {
        !self.routers.is_empty() || !self.backends.is_empty()
    }

    /// Returns the names of the middlewares that routers and chains refer to.
    pub fn list_used_middlewares(&self) -> impl Iterator<Item = &String> {
        let chains = self.middlewares.values().flat_map(|middleware| match middleware {
            Ok(Middleware::Chain(names)) => names.as_slice(),
            _ => &[],
        });
        self.routers.iter().flat_map(|router| &router.middlewares).chain(chains)
    }
}

/// Returns whether a label is one of Traefik's.
#[must_use]
pub fn is_traefik_label(name: &str) -> bool {
    name.as_bytes()
        .get(..TRAEFIK_PREFIX.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(TRAEFIK_PREFIX.as_bytes()))
}

/// Returns whether labels may declare anything. This is much faster than [`read_labels`].
#[must_use]
pub fn has_route_labels(labels: [&Labels; 2]) -> bool {
    labels.iter().flat_map(|labels| labels.keys()).any(|name| name == ROUTE_LABEL || is_traefik_label(name))
}

/// Reads the declarations of a service. `service` is its name within the stack. `labels` are the labels of
/// its containers, followed by the labels of the service, which take precedence. Traefik's labels are ignored
/// unless `reads_traefik` is set.
#[must_use]
pub fn read_labels(service: &str, labels: [&Labels; 2], reads_traefik: bool) -> Declarations {
    let mut declarations = Declarations::default();
    let all = || labels.into_iter().flatten();
    let mut wharf_labels = Options::new(all().filter(|(name, _)| name.starts_with(ROUTE_LABEL)));
    if let Some(routes) = wharf_labels.take(ROUTE_LABEL) {
        short_form::read_routes(service, routes, &mut declarations);
    }
    // An invalid value of these labels is reported, and then treated as absent.
    let problems = &mut declarations.problems;
    let exposed_port = wharf_labels.parse(EXPOSED_PORT_LABEL, parse_port);
    declarations.exposed_port = keep_valid(exposed_port, problems);
    let drain = wharf_labels.parse(DRAIN_LABEL, |text| parse_duration(text).map(Duration::from_millis));
    declarations.drain = keep_valid(drain, problems);
    let monitor = wharf_labels.parse(MONITOR_LABEL, |text| parse_rule(text, Syntax::Detected));
    declarations.monitor = keep_valid(monitor, problems);
    wharf_labels.ignore(&[LIMITED_LABEL]);
    wharf_labels.report_rest(&mut declarations.problems);
    if reads_traefik {
        read_traefik_labels(
            Options::new(all().filter(|(name, _)| is_traefik_label(name))),
            &mut declarations,
        );
    }
    declarations
}

/// Returns the value of an optional label, or adds its error to `problems`.
fn keep_valid<T>(result: Result<Option<T>, LabelProblem>, problems: &mut Vec<LabelProblem>) -> Option<T> {
    result.unwrap_or_else(|problem| {
        problems.push(problem);
        None
    })
}

/// Reads Traefik's labels. `labels` holds those that are not read yet: each `take*`, `parse` or `ignore` call
/// removes some, and the rest is reported as unsupported.
fn read_traefik_labels(mut labels: Options<'_>, declarations: &mut Declarations) {
    let enabling_label = labels.find_label("traefik.enable");
    match note_problem(labels.parse("traefik.enable", options::parse_flag), &mut declarations.problems) {
        Ok(Some(false)) => return,
        Ok(_) => {}
        Err(Unusable(reason)) => {
            // It is unknown whether the service should be exposed, so all its routers become barriers.
            let routers = labels.take_groups("traefik.http.routers.").into_iter();
            let barriers =
                routers.filter_map(|(name, options)| router::read_barrier(name, options, reason.clone()));
            declarations.barriers.extend(barriers);
            return;
        }
    }
    let docker = labels.take("traefik.docker.network");
    let swarm = labels.take("traefik.swarm.network");
    declarations.network = swarm.or(docker).map(str::to_owned);
    // Traefik needs these labels to avoid failed requests during updates, but Wharf's proxy does not.
    labels.ignore(&["traefik.docker.lbswarm", "traefik.swarm.lbswarm"]);
    labels.ignore_flag("traefik.docker.allownonrunning", /* fixed */ false);
    let problems = &mut declarations.problems;
    let backends = labels.take_groups("traefik.http.services.");
    let backend_label = backends.values().next().map(|options| options.any_label);
    for (name, options) in backends {
        let backend = balancer::read_backend(&name, options, problems);
        declarations.backends.insert(name, note_problem(backend, problems));
    }
    for (name, options) in labels.take_groups("traefik.http.middlewares.") {
        let middleware = middleware::read_middleware(options, problems);
        declarations.middlewares.insert(name, note_problem(middleware, problems));
    }
    let routers = labels.take_groups("traefik.http.routers.");
    // For a service without a router, Traefik would create one with its `defaultRule`. Wharf does not, and
    // warns instead about the label that suggests a route: a backend's label, or else `traefik.enable`. The
    // latter suggests nothing if the service defines middlewares, which also need it.
    let defines_middlewares = !declarations.middlewares.is_empty();
    let exposing_label = if defines_middlewares { backend_label } else { backend_label.or(enabling_label) };
    let has_no_router = routers.is_empty() && declarations.routers.is_empty();
    if has_no_router && let Some(label) = exposing_label {
        problems.push(LabelProblem::new(
            label,
            "creates no route without a router",
            "add traefik.http.routers.NAME.rule, unless another service has the router",
        ));
    }
    for (name, options) in routers {
        let router = router::read_router(name.clone(), options.clone(), &declarations.backends, problems);
        match note_problem(router, problems) {
            Ok(router) => declarations.routers.push(router),
            Err(Unusable(reason)) => {
                declarations.barriers.extend(router::read_barrier(name, options, reason));
            }
        }
    }
    report_unsupported(&labels, problems);
}

/// Reports the labels of Traefik that were not read, with a hint that depends on their second part.
fn report_unsupported(labels: &Options<'_>, problems: &mut Vec<LabelProblem>) {
    for (key, label) in labels.list_rest() {
        let hint = match key.split('.').nth(1) {
            Some("tcp" | "udp") => "Wharf's proxy routes only HTTP; publish the port with ports:",
            Some("frontend" | "backend" | "port" | "protocol") => {
                "it belongs to Traefik 1; use the labels of version 2 or 3"
            }
            _ => "it has no effect on Wharf's proxy",
        };
        problems.push(LabelProblem::new(label, "is not supported", hint));
    }
}

/// Adds the error of a result to `problems`, and returns it as a reason.
fn note_problem<T>(result: Result<T, LabelProblem>, problems: &mut Vec<LabelProblem>) -> Result<T, Unusable> {
    result.map_err(|problem| {
        // Anything else than a label of Traefik is a setting from one of its configuration files.
        let kind = if is_traefik_label(&problem.label) { "label" } else { "setting" };
        let reason = format!("{kind} {} {}", problem.label, problem.message);
        problems.push(problem);
        Unusable(reason)
    })
}

/// Returns a reference to a middleware or backend without the name of Traefik's provider: `auth` for
/// `auth@docker`.
fn strip_provider(reference: &str) -> String {
    reference.split('@').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Parses a reference to a middleware. Of the providers, only `@file` makes a difference.
#[allow(clippy::unnecessary_wraps, reason = "it is one of the parsers")]
fn parse_middleware_reference(text: &str) -> Result<String> {
    Ok(strip_provider(text) + if text.ends_with(FILE_SUFFIX) { FILE_SUFFIX } else { "" })
}

/// Returns the name in a reference to a middleware, and whether the reference ends in `@file`.
#[must_use]
pub fn split_reference(reference: &str) -> (&str, bool) {
    reference.strip_suffix(FILE_SUFFIX).map_or((reference, false), |name| (name, true))
}

/// Returns whether labels have `traefik.enable`.
#[must_use]
pub fn has_enabling_label(labels: [&Labels; 2]) -> bool {
    labels.iter().flat_map(|labels| labels.keys()).any(|name| name.eq_ignore_ascii_case("traefik.enable"))
}
