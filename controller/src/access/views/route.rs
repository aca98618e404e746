//! Routes and their certificates, as clients read them. Both come from the functions in `listings`, which
//! apply the user's rights themselves, because the text of a problem also depends on these rights. So
//! `restrict` has nothing left to do here.

use std::collections::BTreeMap;

use super::{Filter, SortKey, View};
use crate::{
    access::views::listings::{describe_routes, list_certificates},
    core::Core,
};
use wharf_leader::routing::Routing;
use wharf_proto::{kinds::Described, v1};
use wharf_replicated::{access::Rights, state::State};

impl View for v1::Route {
    const ALLOWS_STALE: bool = false;

    fn select(filter: &Filter, core: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        let routing = Routing::derive(state);
        let rights = filter.rights.clone().unwrap_or(Rights::ADMIN);
        select_by_name(
            filter,
            describe_routes(state, &routing, &rights, &filter.stack, core.proposer.real_time()),
        )
        .into_iter()
    }

    fn restrict(&mut self, _: &State, _: &Rights) -> bool {
        true
    }
}

impl View for v1::SiteCertificate {
    const ALLOWS_STALE: bool = false;

    fn select(filter: &Filter, core: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        let routing = Routing::derive(state);
        let rights = filter.rights.clone().unwrap_or(Rights::ADMIN);
        let mut listed = list_certificates(state, &routing, &rights, core.proposer.real_time()).certificates;
        listed.retain(|certificate| filter.stack.is_empty() || certificate.stacks.contains(&filter.stack));
        select_by_name(filter, listed).into_iter()
    }

    fn restrict(&mut self, _: &State, _: &Rights) -> bool {
        true
    }
}

/// Returns the objects with the selected names, each with a unique sort key. Objects with the same key are
/// numbered 0, 1, …, because callers collect them into a map, where one would replace the other.
fn select_by_name<T: Described>(filter: &Filter, listed: Vec<T>) -> Vec<(SortKey, T)> {
    let mut counts = BTreeMap::<String, u64>::new();
    let add_key = |object: T| {
        let name = object.key().into_owned();
        let number = *counts.entry(name.clone()).and_modify(|count| *count += 1).or_default();
        (SortKey { name, number, id: None }, object)
    };
    listed.into_iter().filter(|object| filter.selects_name(&object.name())).map(add_key).collect()
}
