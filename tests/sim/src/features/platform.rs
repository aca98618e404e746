//! Clusters on which the features run: one with Raft, sessions and agents, and a quick one for many seeds and
//! long times. The hosted one is a view of another scenario's cluster, whose nodes have disks.

mod full;
mod hosted;
mod quick;

pub use full::FullCluster;
pub(super) use hosted::HostedCluster;
pub use quick::{QuickCluster, STALLING_LABEL};

use crate::{checks::Checked, time::Micros};
use std::sync::Arc;
use wharf_controller::replica::Change;
use wharf_model::ids::{NodeId, TaskId, Timestamp};
use wharf_replicated::{command::Command, state::State};

/// Number of nodes.
const NODES: usize = 4;

/// View of a controller that leads, or has not learnt yet that it was replaced.
pub struct LeaderView {
    /// Number of the leadership. Later ones are higher.
    pub number: u64,
    /// State of its replica.
    pub state: Arc<State>,
    /// Changes since the last view.
    pub changes: Vec<Change>,
    /// Time of its proposals.
    pub now: Timestamp,
}

/// Cluster with orchestrators, a scheduler, nodes and random faults.
pub trait Platform {
    /// Returns the time since the start of the run.
    fn now(&self) -> Micros;
    /// Returns the latest state, with the number of its commands.
    fn read_state(&self) -> (Arc<State>, u64);
    /// Lets a second pass, or up to `longest` if the cluster has nothing to do.
    ///
    /// # Errors
    /// If a rule is violated.
    fn advance(&mut self, longest: Micros) -> Checked;
    /// Returns the views of the leaders, the oldest first.
    fn list_leaders(&mut self) -> Vec<LeaderView>;
    /// Proposes commands of a leader.
    fn propose(&mut self, leader: u64, commands: Vec<Command>);
    /// Sends a command of a user, after all earlier ones.
    fn request(&mut self, command: Command);
    /// Returns whether all commands of users have their results.
    fn has_answered(&self) -> bool;
    /// Returns whether the container of a task runs.
    fn is_running(&self, task: TaskId) -> bool;
    /// Returns whether the container of a task has ever started.
    fn has_started(&self, task: TaskId) -> bool;
    /// Ends all faults, and starts all machines.
    fn end_faults(&mut self);
    /// Switches the machine of a node off.
    fn switch_off(&mut self, node: NodeId);
}
