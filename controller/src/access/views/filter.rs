//! Conditions with which a request selects objects, and the order of the objects.

use std::{cmp::Reverse, collections::BTreeSet, str::FromStr};

use wharf_model as model;
use wharf_model::{ServiceName, ids::NodeId};
use wharf_proto::v1::Kind;
use wharf_replicated::{
    access::{Rights, find_service_owner},
    state::State,
};

/// Sort key of an object in a response. A field that the kind of object does not need is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SortKey {
    /// Name of the object, or of a task's service.
    pub(super) name: String,
    /// Slot of a task, number of an event, or id of a service, node or controller.
    pub(super) number: u64,
    /// Id of an object whose name can change. Newer tasks have higher ids, so the reversed order puts the
    /// newest task of a slot first.
    pub(super) id: Option<Reverse<u64>>,
}

impl SortKey {
    pub(super) fn from_name(name: &str) -> Self {
        SortKey { name: name.to_owned(), ..SortKey::default() }
    }

    /// Returns the key that consists only of a number.
    pub(crate) fn from_number(number: u64) -> Self {
        SortKey { number, ..SortKey::default() }
    }

    /// Returns the part of the key that stays the same for the life of the object: its id if it has one, or
    /// else the whole key. A watch recognizes a renamed object by this.
    pub(crate) fn into_identity(self) -> Self {
        match self.id {
            Some(Reverse(id)) => SortKey::from_number(id),
            None => self,
        }
    }
}

/// Conditions of a request. A kind ignores conditions that do not apply to it.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent options of a request")]
pub(crate) struct Filter {
    pub(crate) kind: Kind,
    /// Names or ids of the objects. Empty for all objects.
    pub(crate) names: BTreeSet<String>,
    /// Stack of the objects. Empty for all stacks.
    pub(crate) stack: String,
    /// True if `stack` is compared with an object's owner (the stack whose roles apply to it), instead of the
    /// stack that declares the object.
    pub(crate) is_by_owner: bool,
    pub(crate) service: Option<ServiceName>,
    /// Name or id of the node to which the objects belong. Empty for all nodes.
    pub(crate) node: String,
    /// True to return only what lists of containers show of services and tasks.
    pub(crate) is_brief: bool,
    /// True to include tasks that no longer represent their slot, and the releases of stacks.
    pub(crate) includes_old_tasks: bool,
    /// True to include the values in releases that may be secret.
    pub(crate) shows_values: bool,
    /// Number of the last event that the client has received, or 0.
    pub(crate) last_event: u64,
    /// Rights of a non-admin user, which limit the result. `None` for an admin, who gets everything.
    pub(crate) rights: Option<Rights>,
}

impl Filter {
    /// Returns the ids in the request if it selects services or tasks only by id. Returns `None` if the
    /// request has names, which contain a slash, or selects all objects.
    pub(crate) fn parse_ids<T: FromStr>(&self) -> Option<Vec<T>> {
        if self.names.is_empty() || self.names.iter().any(|name| name.contains('/')) {
            return None;
        }
        Some(self.names.iter().filter_map(|id| id.parse().ok()).collect())
    }

    pub(super) fn selects_name(&self, name: &str) -> bool {
        self.names.is_empty() || self.names.contains(name)
    }

    pub(super) fn selects_name_or_id(&self, name: &str, id: &impl ToString) -> bool {
        self.selects_name(name) || self.names.contains(&id.to_string())
    }

    /// Returns whether the request selects the objects of a node.
    pub(super) fn selects_node(&self, node: &model::Node) -> bool {
        self.node.is_empty() || self.node == node.name || self.node.parse() == Ok(node.id)
    }

    /// Returns whether the request selects an object that is on the nodes for which `is_on` returns true.
    pub(super) fn selects_any_node(&self, state: &State, is_on: impl FnOnce(NodeId) -> bool) -> bool {
        self.node.is_empty() || state.find_node(&self.node).is_some_and(|node| is_on(node.id))
    }

    /// Returns whether an object passes the request's `stack`. `declaring_stack` is the stack whose Compose
    /// file declares the object, if any. `find_owner` returns the stack whose roles apply to the object.
    pub(super) fn selects_stack<'a>(
        &self,
        declaring_stack: Option<&str>,
        find_owner: impl FnOnce() -> &'a str,
    ) -> bool {
        if self.stack.is_empty() {
            return true;
        }
        if self.is_by_owner { self.stack == find_owner() } else { Some(&*self.stack) == declaring_stack }
    }

    /// Returns whether a service matches the request's `stack` and `service`.
    pub(super) fn selects_service(&self, service: &model::Service) -> bool {
        self.selects_stack(Some(&service.name.stack), || find_service_owner(&service.name, &service.spec))
            && self.service.as_ref().is_none_or(|wanted| *wanted == service.name)
    }
}
