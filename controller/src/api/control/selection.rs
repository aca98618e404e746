//! Checks a request of `Get` or `Watch`, and finds its objects. Each kind of object has a *view*
//! (`access::views`), which selects objects of that kind and converts them to messages.
//!
//! A request with `stale` accepts an answer from this controller's own state, without a check with the
//! leader.

use std::collections::BTreeSet;

use tonic::Status;

use super::node_api::NodeScope;
use crate::{
    access::{
        refuse,
        views::{Affected, Filter, Found, KindView, find_view},
    },
    core::Core,
    leader::offload,
    replica::Change,
};
use wharf_model as model;
use wharf_model::ids::ServiceId;
use wharf_proto::missing_error;
use wharf_proto::v1::{GetRequest, Kind, Object};
use wharf_replicated::{
    access::{Action, Rights, find_service_owner},
    event::Event,
    state::State,
};

/// Largest number of names in one request.
const MAX_NAMES: usize = 1000;

/// Selection of the objects that a client requests.
pub(super) struct Selection {
    view: KindView,
    pub(super) filter: Filter,
    /// Set for requests of an agent, which gets only what concerns its node.
    scope: Option<NodeScope>,
}

/// Sender of a request to read objects.
#[derive(Clone, Debug)]
pub(super) enum Reader {
    /// Client with these rights.
    Client(Rights),
    /// Agent, for the users of its node.
    Node(NodeScope),
}

impl Selection {
    /// Creates the selection of a request.
    pub(super) fn from_request(core: &Core, request: GetRequest, reader: Reader) -> Result<Self, Status> {
        let (scope, rights) = match reader {
            Reader::Node(scope) => (Some(scope), None),
            // Admins see everything, so their objects need no filter by rights.
            Reader::Client(rights) if rights.is_admin() => (None, None),
            Reader::Client(rights) => (None, Some(rights)),
        };
        let kind = request.kind();
        let view = find_view(request.kind());
        if let Some(rights) = &rights {
            rights.check_anywhere(view.map_or(Action::Read, |view| view.action)).map_err(refuse)?;
            // Without a leader, this controller's state may be old, and may still contain an account that was
            // removed.
            if request.stale && core.leadership.borrow().leader.is_none() {
                return Err(Status::unavailable("no leader is known, and only admins may read without one"));
            }
        }
        let view = view.ok_or_else(|| {
            Status::invalid_argument("kind: is missing, or not supported by this controller")
        })?;
        if request.names.len() > MAX_NAMES {
            return Err(Status::invalid_argument(format!("names: more than {MAX_NAMES} at once")));
        }
        let service = match request.service.as_str() {
            "" => None,
            name => Some(super::stacks::parse_service_name(name)?),
        };
        if let Some(scope) = scope {
            scope.check_kind(kind)?;
        }
        if request.stale && !view.allows_stale {
            return Err(Status::invalid_argument(format!(
                "stale: is not supported for the kind {}",
                kind.word()
            )));
        }
        let filter = Filter {
            kind,
            names: request.names.into_iter().collect(),
            stack: request.stack,
            is_by_owner: request.by_owner,
            service,
            node: request.node,
            is_brief: request.brief,
            includes_old_tasks: request.all,
            shows_values: request.show_values,
            last_event: request.after,
            rights,
        };
        Ok(Selection { view, filter, scope })
    }

    /// Fails if the request is from an agent whose node has been removed from the cluster since.
    pub(super) fn check_caller(&self, state: &State) -> Result<(), Status> {
        self.scope.map_or(Ok(()), |scope| scope.check_node(state))
    }

    /// Returns the selected objects for the first response to a request. Unlike [`Selection::find_objects`],
    /// this lets tokio move the thread's other work elsewhere if the list may be long.
    pub(super) fn find_first_objects(&self, core: &Core, state: &State) -> Found {
        let find = || self.find_objects(core, state);
        if self.filter.names.is_empty() { offload::run_in_place(state, find) } else { find() }
    }

    /// Returns the selected objects.
    pub(super) fn find_objects(&self, core: &Core, state: &State) -> Found {
        let Selection { view, filter, scope } = self;
        let mut found = match scope {
            // For an agent, visit only the services on its node, so that the work does not grow with the
            // cluster.
            Some(scope) if filter.kind == Kind::Service && filter.parse_ids::<ServiceId>().is_none() => scope
                .services(state)
                .filter_map(|service| (view.find_by_id)(filter, state, service.id.0))
                .collect(),
            _ => (view.find)(filter, core, state),
        };
        found.retain(|_, object| self.restrict_to_node(state, object));
        found
    }

    /// Returns the object with an id of [`Affected`], if it is selected.
    pub(super) fn find_by_id(&self, state: &State, id: u64) -> Option<Object> {
        let (_, mut object) = (self.view.find_by_id)(&self.filter, state, id)?;
        self.restrict_to_node(state, &mut object).then_some(object)
    }

    /// Removes what an agent may not read from an object. Returns whether the rest may be sent.
    fn restrict_to_node(&self, state: &State, object: &mut Object) -> bool {
        self.scope
            .is_none_or(|scope| object.object.as_mut().is_some_and(|object| scope.restrict(state, object)))
    }

    /// Adds the selected objects that `change` may have affected. `state` includes the change.
    pub(super) fn add_affected(&self, change: &Change, state: &State, affected: &mut Affected) {
        // Without a batch of events, it is unknown what has changed.
        let Change::Batch(batch) = change else {
            affected.everything = true;
            return;
        };
        let events = batch.events.iter();
        for event in events.filter(|event| self.scope.is_none_or(|scope| scope.includes_event(state, event)))
        {
            if self.filter.kind == Kind::Stack && self.filter.is_brief {
                affected.everything |= self.changes_brief_stack(event);
            } else {
                (self.view.add_affected)(event, state, affected);
            }
        }
    }

    /// Returns whether an event changes a selected stack in its brief form, which counts no tasks. Each
    /// command that waits for a release has such a watch.
    fn changes_brief_stack(&self, event: &Event) -> bool {
        match event {
            Event::StackUpdated { stack, .. }
            | Event::StackRemoved { stack }
            | Event::PointChanged { stack, .. }
            | Event::BuildReported { stack, .. }
            | Event::ReleaseBegan { stack, .. }
            | Event::ReleaseProgressed { stack, .. }
            | Event::ReleaseEnded { stack, .. } => {
                self.filter.stack.is_empty() || self.filter.stack == **stack
            }
            _ => false,
        }
    }

    /// Fails if the node, the service or one of the names in the request does not exist. An object that the
    /// client may not read is reported as missing too.
    pub(super) fn check_names(&self, state: &State, found: &Found) -> Result<(), Status> {
        let Filter { kind, names, node, service, rights, .. } = &self.filter;
        if !node.is_empty() && state.find_node(node).is_none() {
            return Err(missing_error("node", node));
        }
        let may_read = |service: &model::Service| {
            let owner = find_service_owner(&service.name, &service.spec);
            rights.as_ref().is_none_or(|rights| rights.allows(Action::Read, owner))
        };
        if let Some(service) = service
            && state.service_named(service).is_none_or(|service| !may_read(service))
        {
            return Err(missing_error("service", service));
        }
        if names.is_empty() {
            return Ok(());
        }
        let shown: BTreeSet<String> =
            found.values().flat_map(|object| [object.name(), object.key()]).collect();
        match names.difference(&shown).next() {
            Some(missing) => Err(missing_error(kind.word(), missing)),
            None => Ok(()),
        }
    }
}
