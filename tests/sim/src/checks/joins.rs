//! Checks of node registration: a machine is registered once per join, even if it repeats its request, and
//! only removed nodes are rejected as removed.

use super::{Check, Checked, ExpectedHistory, ensure};
use std::collections::BTreeMap;
use wharf_model::ids::NodeId;
use wharf_replicated::event::Event;

/// Number of started joins and registrations by host name.
#[derive(Debug, Default)]
pub struct Joins {
    started: BTreeMap<String, u64>,
    registered: BTreeMap<String, u64>,
}

impl Joins {
    /// Records that a machine starts to join.
    pub fn start_join(&mut self, hostname: &str) {
        *self.started.entry(hostname.to_owned()).or_default() += 1;
    }

    /// Checks the events of a command.
    ///
    /// # Errors
    /// If a machine was registered twice.
    pub fn apply_events(&mut self, events: &[Event]) -> Checked {
        for event in events {
            let Event::NodeRegistered { node } = event else { continue };
            let hostname = &node.description.hostname;
            let registered = self.registered.entry(hostname.clone()).or_default();
            *registered += 1;
            let started = self.started.get(hostname).copied().unwrap_or_default();
            ensure(*registered <= started, Check::RegisteredTwice, || {
                format!(
                    "{hostname} is registered {registered} times, the last as {}; it joined {started} times",
                    node.id
                )
            })?;
        }
        Ok(())
    }

    /// Checks a node that is rejected as removed.
    ///
    /// # Errors
    /// If the node exists.
    pub fn check_removal(history: &ExpectedHistory, node: NodeId) -> Checked {
        let exists = history.latest_state().and_then(|state| state.node(node)).is_some();
        ensure(!exists, Check::FalselyRemoved, || format!("node {node} was rejected as removed"))
    }
}
