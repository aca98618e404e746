//! The steps in a cluster that the work on machines leaves to its caller, because other commands have them,
//! too.

use crate::{client::Client, failure::Result};
use async_trait::async_trait;
use std::{path::Path, time::Duration};
use wharf_model::Availability;
use wharf_proto::v1::{Loss, Node, RebalanceMove, StrandedService};

/// Drain of the node of a machine that leaves or reboots.
pub struct Drain<'a> {
    /// Client of the node's cluster.
    pub client: &'a Client,
    /// Name of the node.
    pub node: &'a str,
    /// First moves the volumes that services use.
    pub volumes: bool,
    /// Stops all tasks together, and does not wait for their successors.
    pub at_once: bool,
}

/// Steps that print their own progress.
#[async_trait(?Send)]
pub trait ClusterSteps {
    /// Returns the time for which the command waits for tasks.
    fn wait_timeout(&self) -> Duration;

    /// Prints what a drain would do.
    async fn print_drain_plan(&self, drain: &Drain<'_>) -> Result<()>;

    /// Moves the volumes that services use off the node. Returns the services that lack replicas afterwards.
    async fn move_volumes(&self, drain: &Drain<'_>) -> Result<Vec<StrandedService>>;

    /// Drains the node, and waits until its tasks have left. Returns the services that lack replicas.
    async fn evacuate(&self, drain: &Drain<'_>, prints_impact: bool) -> Result<Vec<StrandedService>>;

    /// Ends the drain of a node.
    async fn set_availability(&self, client: &Client, node: &str, availability: Availability) -> Result<()>;

    /// Replaces tasks by tasks on other nodes.
    async fn rebalance(&self, client: &Client, moves: &[RebalanceMove]) -> Result<()>;

    /// Removes a drained node whose agent was stopped, even if it still counts as ready.
    async fn remove_node(&self, client: &Client, name: &str) -> Result<()>;

    /// Returns the losses of a node's removal that only the node knows.
    async fn list_unstored_losses(&self, client: &Client, node: &Node) -> Vec<Loss>;

    /// Writes the state of the cluster to a file.
    async fn write_backup(&self, client: &Client, file: &Path) -> Result<()>;

    /// Waits until these services run.
    async fn wait_until_running(&self, client: &Client, services: Vec<String>) -> Result<()>;
}
