//! Resolves the names of a route's middlewares to the steps that a proxy executes.
//!
//! * `NAME@file` is looked up in the Traefik files that an admin has uploaded.
//! * Other names are looked up in the labels of the route's own stack.
//! * A name that this stack does not define is *borrowed* from the only other stack in which an admin defines
//!   it.
//!
//! A non-admin user needs a permit for a middleware from the files or from another stack.
//!
//! A *chain* is a middleware that names further middlewares, which are looked up from the place of the chain.
//! The *helpers* of a middleware are the services and secrets that it needs, such as an authentication
//! service.

use super::{
    Routing,
    builder::{Backends, Labelled},
    helpers::{Needed, Search, add_needed},
};
use std::{cell::RefCell, collections::BTreeMap};
use wharf_model::ids::ServiceId;
use wharf_replicated::{
    access::{has_limited_routes, is_of_admin, may_borrow_middleware},
    state::State,
};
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
            for name in owner.declared.middlewares.keys() {
                middlewares.owners.entry(name).or_default().entry(owner.stack).or_default().push(owner);
            }
        }
        middlewares
    }

    /// Returns the steps of a route that `declarer` declares, and adds the services that they need to
    /// `needed`.
    ///
    /// `inherited` are the names of the middlewares that the route inherits from Traefik's files, and `own`
    /// are the names in its labels. `trusts_users` is true if the non-admin users of its stack could have
    /// declared the route themselves, so that their services may define its middlewares and be their helpers.
    pub(super) fn resolve(
        &self,
        routing: &mut Routing,
        declarer: &'a Labelled<'a>,
        trusts_users: bool,
        inherited: &'a [String],
        own: &'a [String],
        needed: &mut Needed,
    ) -> Result<Vec<Step>, Unusable> {
        let references =
            inherited.iter().map(|name| (None, name)).chain(own.iter().map(|name| (Some(declarer), name)));
        // A stack of the references that remain, with the next one on top. A chain is replaced by its
        // members.
        let mut pending: Vec<(Place<'a>, &String)> = references.rev().collect();
        let mut resolved = Vec::new();
        // The trust in non-admin users ends at the route's own stack.
        let trusts_users_at =
            |place: Place<'a>| trusts_users && place.is_some_and(|place| place.stack == declarer.stack);
        for _ in 0..=MAX_MIDDLEWARES {
            let Some((referrer, reference)) = pending.pop() else { return Ok(resolved) };
            let (name, asks_for_file) = split_reference(reference);
            let (owner, middleware) = self.find(referrer, trusts_users_at(referrer), name, asks_for_file)?;
            if let Some(owner) = owner {
                add_needed(needed, owner.service);
            }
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

    /// Looks up the helpers that the steps of a middleware name, and writes them into the steps.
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
        let in_file = self.file.middlewares.get(name);
        // A reference in Traefik's files needs no `@file` to find a definition in these files.
        if let Some(definition) = in_file
            && (asks_for_file || referrer.is_none())
        {
            self.check_permit(referrer, name)?;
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
        let owners = self.choose_owners(stacks, referrer, trusts_users, name)?;
        // Several services of the chosen stack may define the middleware, but they must agree.
        let mut definitions =
            owners.iter().filter_map(|owner| Some((*owner, owner.declared.middlewares.get(name)?)));
        let (owner, definition) = definitions.next().ok_or_else(missing)?;
        if let Some((other, _)) = definitions.find(|(_, other)| *other != definition) {
            return Err(Unusable(format!(
                "{} and {} define the middleware {name} differently",
                owner.service.name, other.service.name
            )));
        }
        Ok((Some(owner), definition.as_ref().map_err(Clone::clone)?))
    }

    /// Returns the services whose definition of the middleware `name` applies: the services of the referrer's
    /// own stack, or else the services of the only stack in which an admin defines it. `stacks` has all
    /// services that define the name.
    fn choose_owners(
        &self,
        stacks: &BTreeMap<&'a str, Vec<&'a Labelled<'a>>>,
        referrer: Place<'a>,
        trusts_users: bool,
        name: &str,
    ) -> Result<Vec<&'a Labelled<'a>>, Unusable> {
        if let Some(referrer) = referrer
            && let Some(owners) = stacks.get(referrer.stack)
        {
            let trusted: Vec<_> =
                owners.iter().copied().filter(|owner| trusts_users || is_of_admin(owner.service)).collect();
            if !trusted.is_empty() {
                return Ok(trusted);
            }
        }
        self.check_permit(referrer, name)?;
        let mut lending_stacks = stacks
            .values()
            .map(|owners| Vec::from_iter(owners.iter().copied().filter(|owner| is_of_admin(owner.service))))
            .filter(|of_admins| !of_admins.is_empty());
        match (lending_stacks.next(), lending_stacks.next()) {
            (Some(only), None) => Ok(only),
            (None, _) => Err(Unusable(format!(
                "no admin has defined the middleware {name}, so other stacks cannot use it"
            ))),
            (Some(_), Some(_)) => Err(Unusable(format!(
                "several other stacks define the middleware {name}; define it where it is used, or rename one"
            ))),
        }
    }

    /// Checks that `referrer` may use an admin's middleware. Only services of non-admin users, which have
    /// limited routes, need a permit.
    fn check_permit(&self, referrer: Place<'a>, name: &str) -> Result<(), Unusable> {
        let Some(referrer) = referrer else { return Ok(()) };
        let stack = referrer.stack;
        if has_limited_routes(&referrer.service.spec) && !may_borrow_middleware(self.state, stack, name) {
            return Err(Unusable(format!(
                "stack {stack} does not define the middleware {name}, and has no permit for that of an admin"
            )));
        }
        Ok(())
    }
}
