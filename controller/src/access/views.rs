//! Converts the cluster's state to the messages that clients receive. Each kind has a module that implements
//! [`View`]: which objects a request selects, who may read them, and which events change them.

mod account;
mod brief;
mod controller;
mod event;
mod file;
mod filter;
pub(crate) mod listings;
mod network;
mod node;
mod registry;
mod release;
mod route;
mod service;
mod source;
mod stack;
mod task;
mod visibility;
mod volume;
mod waits;

pub(crate) use account::convert_record;
pub(crate) use controller::convert_controllers;
pub(crate) use filter::{Filter, SortKey};
pub(crate) use node::convert_node;
pub(crate) use registry::convert_registry;
pub(crate) use release::{convert_kept, convert_releases};
pub(crate) use service::{convert_service, count_tasks};
pub(crate) use task::convert_task;
pub(crate) use visibility::is_visible;
pub(crate) use volume::{convert_backups, convert_volume};

use std::collections::{BTreeMap, BTreeSet};

use crate::core::Core;
use wharf_proto::v1::{self, Kind, Object};
use wharf_replicated::{
    access::{Action, Rights},
    event::Event,
    state::State,
};

/// Returns the view of a kind.
pub(crate) fn find_view(kind: Kind) -> Option<KindView> {
    Some(match kind {
        Kind::Unspecified => return None,
        Kind::Stack => KindView::of::<v1::Stack>(),
        Kind::Service => KindView::of::<v1::Service>(),
        Kind::Task => KindView::of::<v1::Task>(),
        Kind::Node => KindView::of::<v1::Node>(),
        Kind::Controller => KindView::of::<v1::Controller>(),
        Kind::Event => KindView::of::<v1::Event>(),
        Kind::Secret | Kind::Config => KindView::of::<v1::StoredFile>(),
        Kind::Volume => KindView::of::<v1::Volume>(),
        Kind::Network => KindView::of::<v1::Network>(),
        Kind::Registry => KindView::of::<v1::Registry>(),
        Kind::Source => KindView::of::<v1::Source>(),
        Kind::Account => KindView::of::<v1::AccessRecord>(),
        Kind::Route => KindView::of::<v1::Route>(),
        Kind::Certificate => KindView::of::<v1::SiteCertificate>(),
    })
}

/// Message of a kind of object, as `Get` and `Watch` serve it.
trait View: Into<Object> {
    /// Action that a role of the user must allow in some stack.
    const ACTION: Action = Action::Read;
    /// Whether a controller may answer from its own, possibly outdated copy of the state. In that copy, the
    /// user may still have rights that were revoked since, so sensitive kinds set this to false.
    const ALLOWS_STALE: bool = true;

    /// Returns the objects that the filter selects.
    fn select(filter: &Filter, core: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)>;

    /// Removes what a non-admin user may not read. Returns whether the rest may be sent.
    fn restrict(&mut self, state: &State, rights: &Rights) -> bool;

    /// Adds the objects that an event may have changed. The event is already applied to `state`. By default,
    /// any event may have changed any object.
    fn add_affected(_event: &Event, _state: &State, affected: &mut Affected) {
        affected.everything = true;
    }

    /// Returns the object with this id, if the filter selects it. A kind must implement this if its
    /// `add_affected` adds ids to [`Affected`].
    fn select_by_id(_filter: &Filter, _state: &State, _id: u64) -> Option<(SortKey, Self)> {
        None
    }
}

/// Objects that a change may have affected. With their ids, a watch need not compare all objects.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Affected {
    /// True if any of the selected objects may have changed.
    pub(crate) everything: bool,
    /// Ids of the objects, if only these may have changed.
    pub(crate) ids: BTreeSet<u64>,
}

/// Objects in the order in which they are shown.
pub(crate) type Found = BTreeMap<SortKey, Object>;

/// The constants and functions of a [`View`] without its message type, for callers that learn the kind only
/// at run time. `find` and `find_by_id` return only what the filter's user may read.
#[derive(Clone, Copy)]
pub(crate) struct KindView {
    pub(crate) action: Action,
    pub(crate) allows_stale: bool,
    pub(crate) find: fn(&Filter, &Core, &State) -> Found,
    pub(crate) find_by_id: fn(&Filter, &State, u64) -> Option<(SortKey, Object)>,
    pub(crate) add_affected: fn(&Event, &State, &mut Affected),
}

impl KindView {
    fn of<V: View>() -> Self {
        KindView {
            action: V::ACTION,
            allows_stale: V::ALLOWS_STALE,
            find: |filter, core, state| {
                V::select(filter, core, state).filter_map(|found| restrict(filter, state, found)).collect()
            },
            find_by_id: |filter, state, id| restrict(filter, state, V::select_by_id(filter, state, id)?),
            add_affected: V::add_affected,
        }
    }
}

/// Removes from a message what the filter's user may not read. Returns `None` if the user may not see the
/// object at all. The filter of an admin has no `rights`, so an admin gets the whole message.
fn restrict<V: View>(
    filter: &Filter,
    state: &State,
    (key, mut message): (SortKey, V),
) -> Option<(SortKey, Object)> {
    let may_read = filter.rights.as_ref().is_none_or(|rights| message.restrict(state, rights));
    may_read.then(|| (key, message.into()))
}
