//! Affinities: rules that keep the tasks of a service on the nodes of another service, or away from them.

use super::ServiceName;
use serde::{Deserialize, Serialize};
use std::{fmt, sync::Arc};

/// Largest number of affinities of one service. Each is checked for each node.
pub const MAX_AFFINITIES: usize = 32;

/// Rule about the nodes of another service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affinity {
    /// Wanted distance.
    pub distance: Distance,
    /// Stack of the other service; `None` for the own stack.
    pub stack: Option<Arc<str>>,
    /// Name of the other service within its stack.
    pub service: Arc<str>,
    /// False if the rule is only a preference.
    pub required: bool,
}

/// Distance between the tasks of two services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Distance {
    /// The node has a task of the other service.
    Near,
    /// The node has no task of the other service.
    Far,
}

impl Affinity {
    /// Creates a rule about the service `name`, which is `db` or `shop/db`.
    #[must_use]
    pub fn new(distance: Distance, name: &str, required: bool) -> Self {
        let (stack, service) =
            name.split_once('/').map_or((None, name), |(stack, service)| (Some(stack), service));
        Affinity { distance, stack: stack.map(Arc::from), service: service.into(), required }
    }

    /// Returns the name of the other service as its author wrote it.
    #[must_use]
    pub fn format_name(&self) -> String {
        match &self.stack {
            Some(stack) => format!("{stack}/{}", self.service),
            None => self.service.to_string(),
        }
    }

    /// Returns the full name of the other service. `owner` is the service that has the rule.
    #[must_use]
    pub fn resolve(&self, owner: &ServiceName) -> ServiceName {
        ServiceName {
            stack: self.stack.as_ref().unwrap_or(&owner.stack).clone(),
            service: self.service.clone(),
        }
    }

    /// Returns whether the rule requires this distance.
    #[must_use]
    pub fn requires(&self, distance: Distance) -> bool {
        self.required && self.distance == distance
    }
}

impl fmt::Display for Affinity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let preference = if self.required { "" } else { " (not required)" };
        write!(f, "{}: {}{preference}", self.distance, self.format_name())
    }
}
