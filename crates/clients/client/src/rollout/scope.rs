//! Selects the services of a wait, and the requests that watch them.

use super::request_verdicts;
use crate::objects::list_request;
use std::collections::BTreeSet;
use wharf_proto::v1::{GetRequest, Kind, StackSpec};

/// Selection of the services to wait for.
#[derive(Debug, Clone)]
pub enum Scope {
    /// Services by full name, which must exist.
    Services(Vec<String>),
    /// All services of a stack. The listed ones must be created, and services that are being removed must
    /// disappear.
    Stack {
        /// Name of the stack.
        name: String,
        /// Full names of the services that must exist.
        services: Vec<String>,
    },
}

impl Scope {
    /// Returns the scope for the result of applying a stack.
    pub fn for_stack(spec: &StackSpec) -> Self {
        let services = spec.services.keys().map(|name| format!("{}/{name}", spec.name)).collect();
        Scope::Stack { name: spec.name.clone(), services }
    }

    /// Returns the request that lists the stacks, services or tasks of the scope. `all` includes tasks that
    /// have ended.
    pub(super) fn request(&self, kind: Kind) -> GetRequest {
        match (self, kind) {
            (Scope::Stack { name, .. }, Kind::Stack) => request_verdicts(name),
            (Scope::Services(names), Kind::Stack) => {
                let stacks =
                    BTreeSet::from_iter(names.iter().filter_map(|name| Some(name.split_once('/')?.0)));
                // A request selects one stack, or all.
                request_verdicts(if stacks.len() == 1 { stacks.first().copied().unwrap_or("") } else { "" })
            }
            (Scope::Stack { name, .. }, _) => {
                GetRequest { stack: name.clone(), all: true, ..list_request(kind) }
            }
            (Scope::Services(names), Kind::Service) => {
                GetRequest { names: names.clone(), ..list_request(kind) }
            }
            (Scope::Services(names), _) => match &names[..] {
                [one] => GetRequest { service: one.clone(), all: true, ..list_request(kind) },
                // A request can select the tasks of only one service, so the tasks of all services are
                // requested.
                _ => GetRequest { all: true, ..list_request(kind) },
            },
        }
    }

    /// Returns the full names of the services that must exist.
    pub(super) fn expected_services(&self) -> &[String] {
        match self {
            Scope::Services(names) => names,
            Scope::Stack { services, .. } => services,
        }
    }

    /// Returns whether a service of the scope's stacks belongs to the scope.
    pub(super) fn contains(&self, service: &str) -> bool {
        match self {
            Scope::Services(names) => names.iter().any(|name| name == service),
            Scope::Stack { .. } => true,
        }
    }
}
