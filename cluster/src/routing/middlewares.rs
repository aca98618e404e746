//! Finds the middlewares that a route names: in its own stack, or else in the only other stack in which an admin defines them.

use super::{Routing, builder::Labelled};
use crate::{
    access::{find_service_owner, has_limited_routes, may_borrow_middleware},
    local_name::local_name,
    model::Service,
    state::State,
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_routes::{labels::Middleware, step::Step};

/// Largest number of middlewares of a route, with those in chains. This also ends a chain that contains itself.
const MAX_MIDDLEWARES: usize = 64;

/// Middlewares of all stacks.
pub(super) struct Middlewares<'a> {
    state: &'a State,
    /// Services that define each name, by their stacks.
    owners: BTreeMap<&'a str, BTreeMap<&'a str, Vec<&'a Labelled<'a>>>>,
}

impl<'a> Middlewares<'a> {
    pub(super) fn new(state: &'a State, labelled: &'a [Labelled<'a>]) -> Self {
        let mut middlewares = Middlewares { state, owners: BTreeMap::new() };
        for owner in labelled {
            for name in owner.found.middlewares.keys() {
                middlewares.owners.entry(name).or_default().entry(owner.stack).or_default().push(owner);
            }
        }
        middlewares
    }

    /// Returns the actions of the middlewares that a route of `user` names.
    pub(super) fn resolve(
        &self,
        routing: &mut Routing,
        user: &'a Labelled<'a>,
        names: &'a [String],
    ) -> Result<Vec<Step>, String> {
        let mut pending: Vec<(&Labelled<'_>, &String)> =
            names.iter().rev().map(|name| (user, name)).collect();
        let mut resolved = Vec::new();
        for _ in 0..=MAX_MIDDLEWARES {
            let Some((user, name)) = pending.pop() else { return Ok(resolved) };
            let (owner, middleware) = self.find(user, name)?;
            match middleware {
                Middleware::Chain(names) => {
                    pending.extend(names.iter().rev().map(|name| (owner, name)));
                }
                Middleware::Steps(steps) => {
                    for mut step in steps.iter().cloned() {
                        if let Step::ForwardAuth(auth) = &mut step {
                            let host = auth.authority.split(':').next().unwrap_or_default();
                            let service = self.find_service(owner, host).ok_or_else(|| {
                                format!(
                                    "middleware {name} asks {host}, which is no service of stack {}",
                                    owner.stack
                                )
                            })?;
                            auth.pool.services = vec![routing.add_reach(
                                self.state,
                                service,
                                owner.found.network.as_deref(),
                            )?];
                        }
                        resolved.push(step);
                    }
                }
            }
        }
        Err(format!("the route has more than {MAX_MIDDLEWARES} middlewares, or a chain contains itself"))
    }

    fn find(&self, user: &Labelled<'_>, name: &str) -> Result<(&'a Labelled<'a>, &'a Middleware), String> {
        let missing = || {
            format!(
                "no label defines the middleware {name}; if it was in a file of Traefik, write it as labels"
            )
        };
        let stacks = self.owners.get(name).ok_or_else(missing)?;
        let stack = user.stack;
        let mut lenders = stacks
            .values()
            .filter(|owners| !owners.iter().any(|owner| has_limited_routes(&owner.service.spec)));
        let owners = match (stacks.get(stack), lenders.next(), lenders.next()) {
            (Some(own), ..) => own,
            _ if has_limited_routes(&user.service.spec)
                && !may_borrow_middleware(self.state, stack, name) =>
            {
                return Err(format!(
                    "stack {stack} does not define the middleware {name}, and has no permit for that of another stack"
                ));
            }
            (None, Some(only), None) => only,
            (None, None, _) => {
                return Err(format!(
                    "no admin has defined the middleware {name}, so other stacks cannot use it"
                ));
            }
            (None, Some(_), Some(_)) => {
                return Err(format!(
                    "several other stacks define the middleware {name}; define it in stack {stack}, or rename one"
                ));
            }
        };
        let mut definitions =
            owners.iter().filter_map(|owner| Some((*owner, owner.found.middlewares.get(name)?)));
        let (owner, definition) = definitions.next().ok_or_else(missing)?;
        if let Some((other, _)) = definitions.find(|(_, other)| *other != definition) {
            return Err(format!(
                "{} and {} define the middleware {name} differently",
                owner.service.name, other.service.name
            ));
        }
        Ok((owner, definition.as_ref().map_err(Clone::clone)?))
    }

    /// Returns the service of the owner's stack with this name. Other stacks do not count, because whoever can create a service
    /// there could answer in the place of the intended one.
    fn find_service(&self, owner: &Labelled<'_>, host: &str) -> Option<&'a Arc<Service>> {
        let stack = owner.stack;
        let services = self.state.services_of(&owner.service.name.stack);
        let mut services = services
            .filter(|service| !service.removing && find_service_owner(&service.name, &service.spec) == stack);
        services.find(|service| {
            let name = local_name(&service.name.service);
            let aliases = service
                .spec
                .template
                .container
                .networks
                .values()
                .flat_map(|network| network.aliases.iter().cloned());
            let mut names = [name.to_owned(), format!("{name}.{stack}"), format!("{stack}_{name}")]
                .into_iter()
                .chain(aliases);
            !service.spec.mode.is_job() && names.any(|name| name.eq_ignore_ascii_case(host))
        })
    }
}
