//! Checks that Wharf's proxy serves each router of a Traefik. It looks up names as the cluster will.

use wharf_routes::{
    labels::{
        Declarations, FileDeclarations, Labels, Middleware, Receiver, Router, find_entrance,
        is_traefik_label, read_labels, split_reference,
    },
    step::Step,
};

use super::{
    Fate, Review, Routed,
    configuration::{is_off, list_items, list_names},
    options::{Entrances, find_provider_option},
};

/// Largest number of middlewares of a route in the cluster. It also ends a chain that contains itself.
const MAX_MIDDLEWARES: usize = 64;

/// Service with what its labels declare.
struct Declarer<'a> {
    service: &'a Routed,
    /// Its labels of Traefik, with names in lower case.
    labels: Labels,
    declared: Declarations,
}

struct Routes<'a> {
    services: &'a [Routed],
    /// The services whose labels Traefik reads.
    declarers: Vec<Declarer<'a>>,
    file: &'a FileDeclarations,
    entrances: &'a Entrances,
}

/// Adds an obstacle for each router that would not work, and the differences of the others.
pub(super) fn check_routes(
    services: &[Routed],
    options: &Labels,
    entrances: &Entrances,
    file: &FileDeclarations,
    review: &mut Review,
) {
    let is_exposed = !find_provider_option(options, "exposedbydefault").is_some_and(is_off);
    let has_default_rule = find_provider_option(options, "defaultrule").is_some();
    let mut declarers = Vec::new();
    for service in services {
        let labels = service.labels.iter().filter(|(name, _)| is_traefik_label(name));
        let labels: Labels = labels.map(|(name, value)| (name.to_ascii_lowercase(), value.clone())).collect();
        let declared = read_labels(&service.name, [&labels, &Labels::new()], /* reads_traefik */ true);
        let is_enabled = labels.get("traefik.enable").map_or(is_exposed, |value| !is_off(value));
        let has_routers = !list_names(&labels, "traefik.http.routers.").is_empty();
        let name = service.describe();
        if service.fate == Fate::Moves && !is_enabled && !declared.routers.is_empty() {
            review.obstacles.insert(format!(
                "Traefik ignores the routers of {name}, but Wharf would serve them; add the label \
                 traefik.enable=false"
            ));
        } else if service.fate == Fate::Moves && is_enabled && has_default_rule && !has_routers {
            review.obstacles.insert(format!("{name} gets its route from the option defaultRule"));
        }
        if is_enabled {
            if service.fate == Fate::Moves && !labels.is_empty() {
                review.routed.insert(service.id.clone());
            }
            declarers.push(Declarer { service, labels, declared });
        }
    }
    let routes = Routes { services, declarers, file, entrances };
    for declarer in &routes.declarers {
        routes.check_declarer(declarer, review);
    }
}

impl<'a> Routes<'a> {
    fn check_declarer(&self, declarer: &Declarer<'_>, review: &mut Review) {
        let Declarer { service, labels, declared } = declarer;
        let name = service.describe();
        for protocol in ["tcp", "udp"] {
            if !list_names(labels, &format!("traefik.{protocol}.routers.")).is_empty() {
                review.obstacles.insert(format!("{name} has a router for {protocol}"));
            }
        }
        for router in list_names(labels, "traefik.http.routers.") {
            let prefix = format!("traefik.http.routers.{router}.");
            let receiver = labels.get(&format!("{prefix}service")).map_or("", String::as_str);
            let read = declared.routers.iter().find(|other| other.name == router);
            let result = if receiver.ends_with("@internal") && receiver != "noop@internal" {
                review.differences.insert(format!("the route {router} to Traefik's own pages ends"));
                Ok(())
            } else if service.fate == Fate::Stays {
                // A Traefik that runs in Wharf would not reach it either.
                review.differences.insert(format!("the route {router} ends, because {name} stays in Docker"));
                Ok(())
            } else if let Some(read) = read {
                if service.fate == Fate::Moves {
                    let hosts = read.rule.list_hosts().into_iter().filter(|host| !host.starts_with('*'));
                    review.hosts.extend(hosts.map(str::to_owned));
                }
                self.check_entry_points(&list_items(labels, &format!("{prefix}entrypoints")))
                    .and_then(|()| self.check_router(declarer, read))
            } else {
                let problem = declared.problems.iter().find(|problem| problem.label.starts_with(&prefix));
                Err(problem.map_or("it cannot be read".to_owned(), |problem| {
                    format!("label {} {}", problem.label, problem.message)
                }))
            };
            if let Err(reason) = result {
                review.obstacles.insert(format!("route {router} of {name}: {reason}"));
            }
        }
    }

    /// Wharf knows entry points only by their usual names, so these must mean the same ports to both.
    fn check_entry_points(&self, names: &[&str]) -> Result<(), String> {
        for name in names {
            let entrance = self.entrances.get(&name.to_ascii_lowercase()).copied();
            if entrance.is_none() || entrance != find_entrance(name) {
                return Err(format!("Wharf's proxy does not have the entry point {name}"));
            }
        }
        Ok(())
    }

    fn check_router(&self, declarer: &Declarer<'_>, router: &Router) -> Result<(), String> {
        if declarer.service.fate == Fate::IsTraefik {
            // The usual router for all hosts only redirects to HTTPS. Wharf's proxy does that by itself for
            // requests that no route for HTTP takes.
            let mut routers = self
                .list_moving()
                .flat_map(|other| other.declared.routers.iter().map(move |router| (other, router)));
            let is_needless = self.only_redirects(declarer, router)
                && routers.all(|(other, router)| {
                    let (router, _) = self.complete(router);
                    !router.serves_http || router.redirects || self.only_redirects(other, &router)
                });
            return if is_needless { Ok(()) } else { Err("its labels would end with Traefik".to_owned()) };
        }
        let project = declarer.service.project.as_str();
        let (router, inherited) = self.complete(router);
        match &router.receiver {
            Receiver::Broken(reason) => return Err(reason.clone()),
            Receiver::Named(name) => self.check_backend(Some(project), name)?,
            Receiver::Own(_) | Receiver::Nobody => {}
        }
        if let Some(name) = &router.tls_options {
            let options = self.file.tls_options.get(name);
            options.ok_or_else(|| format!("no file has tls.options {name}"))?.clone().map_err(|why| why.0)?;
            if router.rule.find_host_limit().is_none() {
                return Err("tls.options need a rule that is limited by Host".to_owned());
            }
        }
        let own = router.middlewares.iter().map(|name| (Some(project), name.as_str()));
        let mut pending: Vec<_> = inherited.iter().map(|name| (None, name.as_str())).chain(own).collect();
        for _ in 0..=MAX_MIDDLEWARES {
            let Some((referrer, reference)) = pending.pop() else { return Ok(()) };
            match self.find_middleware(referrer, reference)? {
                (owner, Middleware::Chain(names)) => {
                    pending.extend(names.iter().map(|name| (owner, name.as_str())));
                }
                (owner, Middleware::Steps(steps)) => {
                    let checked = steps.iter().try_for_each(|step| self.check_helper(owner, step));
                    checked.map_err(|reason| format!("middleware {reference}: {reason}"))?;
                }
            }
        }
        Err(format!("it has more than {MAX_MIDDLEWARES} middlewares"))
    }

    /// Returns a router with the settings of its entry points, and the middlewares that it inherits.
    fn complete(&self, router: &Router) -> (Router, Vec<String>) {
        let mut router = router.clone();
        let inherited = self.file.entry_points.as_ref().map(|points| points.complete(&mut router));
        (router, inherited.unwrap_or_default())
    }

    fn only_redirects(&self, declarer: &Declarer<'_>, router: &Router) -> bool {
        let [reference] = router.middlewares.as_slice() else { return false };
        let found = match declarer.declared.middlewares.get(reference) {
            Some(own) => own.as_ref().ok(),
            None => {
                self.find_middleware(Some(&declarer.service.project), reference).ok().map(|found| found.1)
            }
        };
        let Some(Middleware::Steps(steps)) = found else { return false };
        matches!(steps.as_slice(), [Step::RedirectScheme { scheme, .. }] if scheme == "https")
    }

    fn list_moving(&self) -> impl Iterator<Item = &Declarer<'a>> {
        self.declarers.iter().filter(|declarer| declarer.service.fate == Fate::Moves)
    }

    /// Returns a middleware with the project that defines it. `None` stands for Traefik's files.
    fn find_middleware(
        &self,
        referrer: Option<&str>,
        reference: &str,
    ) -> Result<(Option<&str>, &Middleware), String> {
        let (name, asks_for_file) = split_reference(reference);
        let (owner, definition) = match self.file.middlewares.get(name) {
            Some(definition) if asks_for_file || referrer.is_none() => (None, definition),
            _ => {
                let definitions = self.list_moving().filter_map(|other| {
                    Some((Some(other.service.project.as_str()), other.declared.middlewares.get(name)?))
                });
                let mut definitions: Vec<_> = definitions.collect();
                if definitions.iter().any(|(owner, _)| *owner == referrer) {
                    definitions.retain(|(owner, _)| *owner == referrer);
                }
                definitions.dedup();
                match definitions.as_slice() {
                    [only] => *only,
                    [] => return Err(format!("no file and no service that moves defines {reference}")),
                    _ => return Err(format!("several services define the middleware {name}")),
                }
            }
        };
        Ok((owner, definition.as_ref().map_err(|reason| reason.0.clone())?))
    }

    fn check_backend(&self, project: Option<&str>, name: &str) -> Result<(), String> {
        let mut owners =
            self.list_moving().filter(|other| project.is_none_or(|own| own == other.service.project));
        match owners.find_map(|owner| owner.declared.backends.get(name)) {
            Some(Ok(_)) => Ok(()),
            Some(Err(reason)) => Err(reason.0.clone()),
            None => Err(format!("no label of its project defines the service {name}")),
        }
    }

    /// Checks that the cluster finds the service or file that a middleware of `project` needs.
    fn check_helper(&self, project: Option<&str>, step: &Step) -> Result<(), String> {
        match step {
            Step::ErrorPages(pages) => self.check_backend(project, &pages.backend.name),
            Step::BasicAuth(auth) => match &auth.users_file {
                Some(file) => Err(format!("it reads {} in Traefik's container", file.path)),
                None => Ok(()),
            },
            Step::ForwardAuth(auth) => {
                let host = auth.authority.split(':').next().unwrap_or_default();
                let is_asked = |other: &Routed| {
                    let Routed { project: own, name, aliases, fate, .. } = other;
                    *fate == Fate::Moves
                        && project.is_none_or(|project| project == own)
                        && (name == host || format!("{own}_{name}") == host || aliases.contains(host))
                };
                if self.services.iter().any(is_asked) {
                    Ok(())
                } else {
                    Err(format!("it asks {host}, which is no service of the project that defines it"))
                }
            }
            _ => Ok(()),
        }
    }
}
