//! Settings of Traefik's entry points (its listening ports), from which routers inherit TLS, a redirect to
//! HTTPS, and middlewares.
//!
//! Wharf's proxy has exactly two entry points: HTTP and HTTPS. So that a stack behaves as it did behind
//! Traefik, their settings can be read from the arguments of a Traefik container or from Traefik's files.
//! [`EntryPoints::complete`] then applies them to each router.

use super::{
    Labels, Receiver, Router, Tls,
    options::{Options, parse_flag},
    parse_middleware_reference,
    router::{find_entrance, read_domains, read_tls_options_name},
};
use crate::control::Entrance;

/// Settings that the labels of a router make explicitly. It inherits the others from its entry points.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choices {
    /// True if the label `entrypoints` names the entry point for HTTP.
    pub on_http: bool,
    /// True if the label `entrypoints` names the entry point for HTTPS.
    pub on_https: bool,
    /// Value of `tls`; `None` without such a label.
    pub tls: Option<bool>,
    /// True if the labels name a resolver of certificates.
    pub has_resolver: bool,
}

/// Settings of the entry points for HTTP and HTTPS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntryPoints {
    http: EntryPoint,
    https: EntryPoint,
    /// True if some entry point has `asDefault`. A router that names no entry point then uses only these,
    /// instead of all.
    has_defaults: bool,
    /// True if a router that names only the entry point for HTTP gets no redirect.
    keeps_plain_routers: bool,
    /// True if Traefik has no ACME resolver, and so requests no public certificates.
    lacks_resolver: bool,
    /// True if only the labels of services with `traefik.enable=true` count.
    pub needs_enabling: bool,
    /// Reason why the settings are unusable.
    problem: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct EntryPoint {
    exists: bool,
    is_default: bool,
    redirects: bool,
    has_tls: bool,
    tls_options: Option<String>,
    domains: Vec<String>,
    middlewares: Vec<String>,
}

impl EntryPoints {
    /// Returns the settings that Traefik's guides have: TLS at one entry point, and a redirect at the other.
    #[must_use]
    pub fn with_https() -> Self {
        let http = EntryPoint { exists: true, redirects: true, ..EntryPoint::default() };
        let https = EntryPoint { exists: true, has_tls: true, ..EntryPoint::default() };
        EntryPoints { http, https, keeps_plain_routers: true, ..EntryPoints::default() }
    }

    /// Reads the entry points from the options of a container. Returns `None` if it is not Traefik, or sets
    /// none.
    #[must_use]
    pub fn read_container(image: &str, arguments: &[&str], environment: &Labels) -> Option<Self> {
        // `docker.io/library/traefik:v3@sha256:...` gives `traefik`.
        let repository = wharf_units::strip_digest(image).rsplit('/').next()?.split(':').next()?;
        if repository != "traefik" {
            return None;
        }
        let settings = read_traefik_options(arguments, environment);
        let mut options = Options::new(settings.iter());
        let mut found = EntryPoints::read(&mut options)?;
        found.lacks_resolver = options.take_prefixed("certificatesresolvers.").is_empty();
        found.needs_enabling = ["docker", "swarm"].iter().any(|provider| {
            let is_exposed = options.take(&format!("providers.{provider}.exposedbydefault")).map(parse_flag);
            matches!(is_exposed, Some(Ok(false)))
        });
        Some(found)
    }

    /// Reads the options that begin with `entrypoints.`, if there are any.
    pub(super) fn read(options: &mut Options<'_>) -> Option<Self> {
        let groups = Some(options.take_groups("entrypoints.")).filter(|groups| !groups.is_empty())?;
        let mut found = EntryPoints::default();
        for (name, mut options) in groups {
            let is_default = matches!(options.take("asdefault").map(parse_flag), Some(Ok(true)));
            found.has_defaults |= is_default;
            // The port decides which of Wharf's entry points is meant. For other ports, the name decides,
            // such as `web` or `websecure`.
            let entrance = match options.take("address").and_then(|address| address.rsplit(':').next()) {
                Some("80" | "80/tcp") => Some(Entrance::Http),
                Some("443" | "443/tcp") => Some(Entrance::Https),
                _ => find_entrance(&name),
            };
            let Some(entrance) = entrance else { continue };
            let point = if entrance == Entrance::Https { &mut found.https } else { &mut found.http };
            point.exists = true;
            point.is_default |= is_default;
            if let Err(problem) = point.read(&mut options) {
                found.problem = Some(format!("Traefik's option {} {}", problem.label, problem.message));
            }
        }
        Some(found)
    }

    /// Returns the reason why the settings are unusable, if they are.
    #[must_use]
    pub fn find_problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Applies the inherited settings to a router. Returns the inherited middlewares, which run before the
    /// router's own. A router in Wharf's short form has no `choices`, and inherits nothing.
    pub fn complete(&self, router: &mut Router) -> Vec<String> {
        let Some(choices) = router.choices else { return Vec::new() };
        // A router that names no entry point is attached to the default entry points.
        let is_default = |point: &EntryPoint| point.exists && (point.is_default || !self.has_defaults);
        let names_entry_point = choices.on_http || choices.on_https;
        let on_http = if names_entry_point { choices.on_http } else { is_default(&self.http) };
        let on_https = if names_entry_point { choices.on_https } else { is_default(&self.https) };
        if let Some(problem) = &self.problem {
            router.receiver = Receiver::Broken(problem.clone());
        } else if !on_http && !on_https {
            let reason = "Traefik's options put it at an entry point that Wharf's proxy does not have; set its entrypoints";
            router.receiver = Receiver::Broken(reason.to_owned());
        }
        // A router with its own `tls` labels keeps these settings.
        if choices.tls.is_none() {
            self.inherit_tls(router, on_http, on_https);
        }
        // Without an ACME resolver, Traefik would not have requested a public certificate either.
        if self.lacks_resolver && !choices.has_resolver && router.tls == Tls::Public {
            router.tls = Tls::Internal;
        }
        self.list_inherited_middlewares(router)
    }

    /// Sets a router's use of TLS and its redirect, from the entry points to which it is attached.
    fn inherit_tls(&self, router: &mut Router, on_http: bool, on_https: bool) {
        let EntryPoints { http, https, .. } = self;
        if on_https {
            if https.has_tls || http.redirects {
                router.tls = Tls::Public;
                // A router that is also attached to the HTTP entry point stays on port 80, if only to
                // redirect. Otherwise, a broader route would receive its paths there.
                router.serves_http = on_http;
                router.redirects = on_http && http.redirects;
            }
            router.domains.extend(https.domains.iter().cloned());
            router.tls_options.clone_from(&https.tls_options);
        } else if on_http {
            router.tls = Tls::Off;
            router.redirects = http.redirects && !self.keeps_plain_routers;
        }
    }

    /// Returns the middlewares of the entry points at which a router serves requests, and does not only
    /// redirect them.
    fn list_inherited_middlewares(&self, router: &Router) -> Vec<String> {
        let EntryPoints { http, https, .. } = self;
        let mut inherited = Vec::new();
        if router.serves_http && !router.redirects {
            inherited.clone_from(&http.middlewares);
        }
        if router.tls != Tls::Off {
            let additional: Vec<String> =
                https.middlewares.iter().filter(|name| !inherited.contains(name)).cloned().collect();
            inherited.extend(additional);
        }
        inherited
    }
}

/// Returns the options of a Traefik. As in Traefik, environment variables are only read if there are no
/// arguments.
#[must_use]
pub fn read_traefik_options(arguments: &[&str], environment: &Labels) -> Labels {
    let mut settings = parse_arguments(arguments);
    if settings.is_empty() {
        // `TRAEFIK_ENTRYPOINTS_WEB_ADDRESS` is the option `entrypoints.web.address`.
        let variables = environment.iter().filter_map(|(name, value)| {
            Some((name.strip_prefix("TRAEFIK_")?.replace('_', "."), value.clone()))
        });
        settings.extend(variables);
    }
    settings
}

/// Parses `--name=value`, `--name value` and `--flag` into settings with lower-case names.
fn parse_arguments(arguments: &[&str]) -> Labels {
    let mut settings = Labels::new();
    let mut arguments = arguments.iter().peekable();
    while let Some(argument) = arguments.next() {
        let Some(option) = argument.strip_prefix("--") else { continue };
        let (name, value) = match option.split_once('=') {
            Some(name_and_value) => name_and_value,
            None => (option, arguments.next_if(|next| !next.starts_with('-')).map_or("true", |value| *value)),
        };
        let name = name.to_ascii_lowercase();
        // Traefik joins the values of a repeated list option. The first value gets a leading comma, which the
        // list parser ignores.
        let is_list = name.ends_with(".middlewares");
        let setting = settings.entry(name).or_default();
        *setting = if is_list { format!("{setting},{value}") } else { value.to_owned() };
    }
    settings
}

impl EntryPoint {
    /// Adds the options of one of Traefik's entry points. Several of them can map to the same entry point of
    /// Wharf, so their settings are merged.
    fn read(&mut self, options: &mut Options<'_>) -> Result<(), super::LabelProblem> {
        self.redirects |= options.take("http.redirections.entrypoint.to").is_some()
            && options.take("http.redirections.entrypoint.scheme").is_none_or(|scheme| scheme == "https");
        self.middlewares.extend(options.parse_list("http.middlewares", parse_middleware_reference)?);
        let mut tls = options.take_prefixed("http.tls.");
        self.has_tls |= options.parse("http.tls", parse_flag)?.unwrap_or(!tls.is_empty());
        self.tls_options = read_tls_options_name(&mut tls).or(self.tls_options.take());
        self.domains.extend(read_domains(&mut tls, &mut Vec::new())?);
        Ok(())
    }
}
