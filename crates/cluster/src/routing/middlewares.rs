//! Resolves the names of a route's middlewares to the steps that a proxy executes.
//!
//! `NAME@file` is looked up in Traefik's files. Other names are looked up in the route's own stack, and else
//! *borrowed* from the only other stack in which an admin defines them, for which a non-admin user needs a
//! permit. A chain is a middleware that names further middlewares, which are looked up from the place of the
//! chain.

use super::{
    Routing,
    builder::{Backends, Labelled},
    helpers::{Needed, Search, add_needed},
};
use crate::{
    access::{has_limited_routes, is_of_admin, may_borrow_middleware},
    ids::ServiceId,
    state::State,
};
use std::{cell::RefCell, collections::BTreeMap};
use wharf_routes::{
    labels::{FileDeclarations, Middleware, Unusable, split_reference},
    step::Step,
};

/// Largest number of middlewares of a route, with those in chains. This also ends a chain that contains
/// itself.
const MAX_MIDDLEWARES: usize = 64;

/// Place of a reference or a definition: the labels of a service, or with `None` Traefik's files.
type Place<'a> = Option<&'a Labelled<'a>>;
/// Actions of a middleware with the services that they need, or the reason why it is unusable.
type Completed = Result<(Vec<Step>, Needed), Unusable>;

/// Identifies a middleware in the cache.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CacheKey<'a> {
    /// Service that defines it; `None` for Traefik's files.
    owner: Option<ServiceId>,
    name: &'a str,
    /// True if services of non-admin users may be its helpers.
    trusts_users: bool,
}

/// Middlewares of all stacks.
pub(super) struct Middlewares<'a> {
    state: &'a State,
    file: &'a FileDeclarations,
    backends: &'a Backends<'a>,
    /// Services that define each name, by their stacks.
    owners: BTreeMap<&'a str, BTreeMap<&'a str, Vec<&'a Labelled<'a>>>>,
    /// Middlewares that routes have used. Finding their helpers may scan all services.
    completed: RefCell<BTreeMap<CacheKey<'a>, Completed>>,
}

impl<'a> Middlewares<'a> {
    pub(super) fn new(
        state: &'a State,
        labelled: &'a [Labelled<'a>],
        file: &'a FileDeclarations,
        backends: &'a Backends<'a>,
    ) -> Self {
        let mut middlewares =
            Middlewares { state, file, backends, owners: BTreeMap::new(), completed: RefCell::default() };
        for owner in labelled {
            for name in owner.found.middlewares.keys() {
                middlewares.owners.entry(name).or_default().entry(owner.stack).or_default().push(owner);
            }
        }
        middlewares
    }

    /// Returns the actions of the middlewares that a route of `referrer` inherits from Traefik's files, and
    /// of the middlewares that it names. `trusts_users` is true if the users of its stack could have declared
    /// the route themselves.
    pub(super) fn resolve(
        &self,
        routing: &mut Routing,
        referrer: &'a Labelled<'a>,
        trusts_users: bool,
        [inherited, own]: [&'a [String]; 2],
        needed: &mut Needed,
    ) -> Result<Vec<Step>, Unusable> {
        let references =
            inherited.iter().map(|name| (None, name)).chain(own.iter().map(|name| (Some(referrer), name)));
        let mut pending: Vec<(Place<'a>, &String)> = references.rev().collect();
        let mut resolved = Vec::new();
        let trusts_users_at =
            |place: Place<'a>| trusts_users && place.is_some_and(|place| place.stack == referrer.stack);
        for _ in 0..=MAX_MIDDLEWARES {
            let Some((referrer, reference)) = pending.pop() else { return Ok(resolved) };
            let (name, asks_for_file) = split_reference(reference);
            let (owner, middleware) = self.find(referrer, trusts_users_at(referrer), name, asks_for_file)?;
            owner.iter().for_each(|owner| add_needed(needed, owner.service));
            match middleware {
                Middleware::Chain(names) => pending.extend(names.iter().rev().map(|name| (owner, name))),
                Middleware::Steps(steps) => {
                    let mut completed = self.completed.borrow_mut();
                    let key = CacheKey {
                        owner: owner.map(|owner| owner.service.id),
                        name,
                        trusts_users: trusts_users_at(owner),
                    };
                    let (steps, helpers) = completed
                        .entry(key)
                        .or_insert_with(|| {
                            self.complete(routing, owner, trusts_users_at(owner), steps.clone())
                        })
                        .clone()
                        .map_err(|cause| Unusable(format!("middleware {name} {cause}")))?;
                    resolved.extend(steps);
                    needed.extend(helpers);
                }
            }
        }
        Err(Unusable(format!(
            "the route has more than {MAX_MIDDLEWARES} middlewares, or a chain contains itself"
        )))
    }

    /// Adds their helpers to the steps of a middleware.
    fn complete(
        &self,
        routing: &mut Routing,
        owner: Place<'a>,
        trusts_users: bool,
        mut steps: Vec<Step>,
    ) -> Completed {
        let mut needed = Needed::new();
        let mut search = Search {
            state: self.state,
            backends: self.backends,
            owner,
            trusts_users,
            routing,
            needed: &mut needed,
        };
        steps.iter_mut().try_for_each(|step| search.complete(step))?;
        Ok((steps, needed))
    }

    /// Returns the definition of a middleware with its place. `referrer` is the place that names the
    /// middleware.
    fn find(
        &self,
        referrer: Place<'a>,
        trusts_users: bool,
        name: &str,
        asks_for_file: bool,
    ) -> Result<(Place<'a>, &'a Middleware), Unusable> {
        let stack = referrer.map_or("", |referrer| referrer.stack);
        let check_permit = || {
            if referrer.is_some_and(|referrer| has_limited_routes(&referrer.service.spec))
                && !may_borrow_middleware(self.state, stack, name)
            {
                Err(Unusable(format!(
                    "stack {stack} does not define the middleware {name}, and has no permit for that of an admin"
                )))
            } else {
                Ok(())
            }
        };
        let in_file = self.file.middlewares.get(name);
        if let Some(definition) = in_file
            && (asks_for_file || referrer.is_none())
        {
            check_permit()?;
            return Ok((None, definition.as_ref().map_err(Clone::clone)?));
        }
        let missing = || {
            Unusable(match in_file {
                Some(_) => format!(
                    "no label defines the middleware {name}; for that of Traefik's file, write {name}@file"
                ),
                None => format!(
                    "no label defines the middleware {name}; if it is in a file of Traefik: wharf proxy set --traefik-file FILE"
                ),
            })
        };
        let stacks = self.owners.get(name).ok_or_else(missing)?;
        let select = |owners: &[&'a Labelled<'a>], trusts_users: bool| {
            let trusted = owners.iter().copied().filter(|owner| trusts_users || is_of_admin(owner.service));
            Some(Vec::from_iter(trusted)).filter(|trusted| !trusted.is_empty())
        };
        let mut lenders = stacks.values().filter_map(|owners| select(owners, false));
        let own = referrer.and_then(|referrer| select(stacks.get(referrer.stack)?, trusts_users));
        if own.is_none() {
            check_permit()?;
        }
        let owners = match (own, lenders.next(), lenders.next()) {
            (Some(own), ..) => own,
            (None, Some(only), None) => only,
            (None, None, _) => {
                return Err(Unusable(format!(
                    "no admin has defined the middleware {name}, so other stacks cannot use it"
                )));
            }
            (None, Some(_), Some(_)) => {
                return Err(Unusable(format!(
                    "several other stacks define the middleware {name}; define it where it is used, or rename one"
                )));
            }
        };
        let mut definitions =
            owners.iter().filter_map(|owner| Some((*owner, owner.found.middlewares.get(name)?)));
        let (owner, definition) = definitions.next().ok_or_else(missing)?;
        if let Some((other, _)) = definitions.find(|(_, other)| *other != definition) {
            return Err(Unusable(format!(
                "{} and {} define the middleware {name} differently",
                owner.service.name, other.service.name
            )));
        }
        Ok((Some(owner), definition.as_ref().map_err(Clone::clone)?))
    }
}
