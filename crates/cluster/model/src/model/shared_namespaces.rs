//! Namespaces that tasks of different services share.

use super::is_default;
use serde::{Deserialize, Serialize};

/// Services of the same stack whose namespaces a task uses. A task in slot 3 uses the namespaces of the other
/// service's task in slot 3.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedNamespaces {
    /// Service whose network namespace is used; the container's own network mode is `None` then.
    #[serde(skip_serializing_if = "is_default")]
    pub network: Option<String>,
    /// Service whose IPC namespace is used: shared memory, semaphores and message queues.
    #[serde(skip_serializing_if = "is_default")]
    pub ipc: Option<String>,
    /// Service whose PID namespace is used.
    #[serde(skip_serializing_if = "is_default")]
    pub pid: Option<String>,
}

impl SharedNamespaces {
    /// Returns whether no namespace is shared.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == SharedNamespaces::default()
    }

    /// Returns the services, each once.
    pub fn services(&self) -> impl Iterator<Item = &str> {
        let all = [&self.network, &self.ipc, &self.pid];
        // A service may be named for several namespaces. Only its first occurrence is returned.
        let is_first = move |index: usize| !all[..index].contains(&all[index]);
        all.into_iter()
            .enumerate()
            .filter(move |(index, _)| is_first(*index))
            .filter_map(|(_, name)| name.as_deref())
    }
}
