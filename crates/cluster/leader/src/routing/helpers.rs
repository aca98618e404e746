//! Resolves the *helpers* of a middleware: the service that a forward-auth middleware calls, the service with
//! error pages, and the secret with the users of basic authentication.
//!
//! Whoever controls a helper controls the routes that use the middleware. So a middleware of a stack finds
//! helpers only in that stack, and a middleware of Traefik's files only among the services that admins have
//! written. A service of a non-admin user may only help routes that this user could have declared too.

use super::{
    Routing,
    builder::{Backends, Labelled},
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{FileUse, Service, ServiceName, local_name::local_name};
use wharf_replicated::{
    access::{find_host, find_service_owner, has_limited_routes, is_of_admin, list_host_names},
    state::{State, route_labels::may_get_requests},
};
use wharf_routes::{
    labels::Unusable,
    step::{ErrorPages, ForwardAuth, Step, UsersFile},
    table::RouteTarget,
};

/// Services that a route needs, each with its stack.
pub(super) type Needed = BTreeSet<(String, ServiceName)>;

/// Search for the helpers of one middleware. Errors continue the sentence "middleware NAME".
pub(super) struct Search<'a> {
    pub(super) state: &'a State,
    pub(super) backends: &'a Backends<'a>,
    /// Service that defines the middleware; `None` for Traefik's files.
    pub(super) owner: Option<&'a Labelled<'a>>,
    /// True if services that users have written in the owner's stack may help.
    pub(super) trusts_users: bool,
    pub(super) routing: &'a mut Routing,
    pub(super) needed: &'a mut Needed,
}

/// Returns whether the routes of `service` may depend on the settings of `other`, a service in the same
/// stack. A non-admin user's service (one with limited routes) may rely on any service. An admin's routes
/// need no permits, so they may only rely on services of admins.
pub(super) fn may_rely_on(service: &Service, other: &Service) -> bool {
    has_limited_routes(&service.spec) || is_of_admin(other)
}

/// Records that a route needs a service.
pub(super) fn add_needed(needed: &mut Needed, service: &Service) {
    needed.insert((find_service_owner(&service.name, &service.spec).to_owned(), service.name.clone()));
}

impl Search<'_> {
    /// Looks up the helper that a step names, and writes it into the step.
    pub(super) fn complete(&mut self, step: &mut Step) -> Result<(), Unusable> {
        match step {
            Step::ForwardAuth(auth) => self.find_authorizer(auth),
            Step::ErrorPages(pages) => self.find_pages(pages),
            Step::BasicAuth(auth) => auth.users_file.as_mut().map_or(Ok(()), |file| self.find_users(file)),
            _ => Ok(()),
        }
    }

    /// Returns the services that the middleware may use.
    fn list_candidates<'s>(&self, state: &'s State) -> Vec<&'s Arc<Service>> {
        let mut services: Vec<_> = match self.owner {
            Some(owner) => (state.services_of(&owner.service.name.stack))
                .filter(|service| find_service_owner(&service.name, &service.spec) == owner.stack)
                .collect(),
            None => state.services().collect(),
        };
        services
            .retain(|service| !service.removing && may_get_requests(&service.spec) && self.trusts(service));
        services
    }

    fn trusts(&self, service: &Service) -> bool {
        self.trusts_users || is_of_admin(service)
    }

    /// Finds the service that a forward-auth middleware calls. Its host name must belong to exactly one
    /// stack.
    fn find_authorizer(&mut self, auth: &mut ForwardAuth) -> Result<(), Unusable> {
        let host = &find_host(auth).to_owned();
        let mut services = self.list_candidates(self.state);
        services.retain(|service| has_name(service, host));
        let stacks: BTreeSet<_> =
            services.iter().map(|service| find_service_owner(&service.name, &service.spec)).collect();
        match (stacks.len(), self.owner) {
            (0, Some(owner)) if self.trusts_users => {
                return Err(Unusable(format!("asks {host}, which is no service of stack {}", owner.stack)));
            }
            (0, Some(owner)) => {
                return Err(Unusable(format!(
                    "asks {host}, which is no service of stack {} that an admin has applied",
                    owner.stack
                )));
            }
            (0, None) => {
                return Err(Unusable(format!("asks {host}, which is no service that an admin has applied")));
            }
            (1, _) => {}
            _ => {
                return Err(Unusable(format!(
                    "asks {host}, which several stacks have; write SERVICE.STACK in its address"
                )));
            }
        }
        // Docker Compose creates each replica as a container, which is a service of its own here (a *run*).
        // All of these share the requests. Of services from a stack's file, only the first is called.
        let count = if services.iter().all(|service| service.is_run()) { services.len() } else { 1 };
        let network = self.owner.and_then(|owner| owner.declared.network.as_deref());
        for service in services.into_iter().take(count) {
            add_needed(self.needed, service);
            let id = self.routing.add_reach(self.state, service, network);
            auth.pool.services.push(id.map_err(|reason| Unusable(format!("cannot ask {host}: {reason}")))?);
        }
        Ok(())
    }

    /// Finds the backend with the error pages, which exactly one stack must declare.
    fn find_pages(&mut self, pages: &mut ErrorPages) -> Result<(), Unusable> {
        let name = pages.backend.name.as_str();
        // For each stack that declares the backend, the trusted services that declare it.
        let mut stacks = (self.backends.iter())
            .filter(|((stack, backend), _)| {
                *backend == name && self.owner.is_none_or(|owner| owner.stack == *stack)
            })
            .map(|(_, owners)| {
                Vec::from_iter(owners.iter().copied().filter(|owner| self.trusts(owner.service)))
            })
            .filter(|owners| !owners.is_empty());
        let (Some(owners), None) = (stacks.next(), stacks.next()) else {
            let place = self
                .owner
                .map_or("exactly one stack of an admin".to_owned(), |owner| format!("stack {}", owner.stack));
            return Err(Unusable(format!(
                "needs labels that begin with traefik.http.services.{name} in {place}"
            )));
        };
        for owner in &owners {
            add_needed(self.needed, owner.service);
        }
        let Some(declared) = owners.first().and_then(|owner| owner.declared.backends.get(name)).cloned()
        else {
            return Ok(());
        };
        let target = declared
            .and_then(|backend| self.routing.add_tasks(self.state, backend, &owners))
            .map_err(|reason| Unusable(format!("has no pages: {reason}")))?;
        if let RouteTarget::Tasks(backend) = target {
            pages.backend = *backend;
        }
        Ok(())
    }

    /// Finds the secret or config that a service mounts at the path of a `usersFile`.
    fn find_users(&mut self, file: &mut UsersFile) -> Result<(), Unusable> {
        let owner = self.owner.ok_or_else(|| {
            Unusable("has a usersFile that was not read; give the file to wharf proxy set again".to_owned())
        })?;
        let mut others = self.list_candidates(self.state);
        others.retain(|other| may_rely_on(owner.service, other));
        // An admin's service may mount a secret of another stack, which a non-admin user could not mount. So
        // a user's middleware takes from an admin's service only the secrets of its own stack.
        let may_read = |service: &Service, used: &FileUse| {
            let stack = self.state.file(used.kind, &used.source).and_then(|file| file.stack.as_deref());
            is_of_admin(owner.service) || !is_of_admin(service) || stack == Some(owner.stack)
        };
        let found = [owner.service].into_iter().chain(others).find_map(|service| {
            let mut files = service.spec.template.container.files.iter();
            Some((service, files.find(|used| used.target == file.path && may_read(service, used))?))
        });
        let (service, used) = found.ok_or_else(|| {
            Unusable(format!(
                "reads {:.200}, but no service of stack {} has a secret at this path; add one to {}",
                file.path, owner.stack, owner.service.name
            ))
        })?;
        add_needed(self.needed, service);
        self.routing.inputs.entry(service.id).or_default();
        self.routing.files.insert((used.kind, used.source.clone(), used.version.clone()));
        file.name = used.source.clone();
        file.version = used.version.clone();
        Ok(())
    }
}

/// Returns whether a middleware can call a service by the host name `host`: `SERVICE`, `SERVICE.STACK`,
/// `STACK_SERVICE`, or a network alias.
fn has_name(service: &Service, host: &str) -> bool {
    let container = &service.spec.template.container;
    let stack = find_service_owner(&service.name, &service.spec);
    let name = local_name(&service.name.service);
    // A container that Docker Compose has created carries the name of its Compose service in a label.
    let in_project = match container.labels.get("com.docker.compose.service") {
        Some(compose_name) if service.is_run() => compose_name.as_str(),
        _ => name,
    };
    let aliases = container.networks.values().flat_map(|network| network.aliases.iter().cloned());
    list_host_names(name, in_project, stack)
        .into_iter()
        .chain(aliases)
        .any(|name| name.eq_ignore_ascii_case(host))
}
