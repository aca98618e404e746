//! Arguments of `wharf node`, `controller`, `token` and `context`.

use super::ListArgs;
use clap::{Subcommand, ValueEnum};
use std::{path::PathBuf, time::Duration};

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List nodes
    Ls {
        #[command(flatten)]
        list: ListArgs,
    },
    /// Give a node no new tasks, except those whose data it has
    #[command(after_help = "\
Example:
  wharf node cordon a1")]
    Cordon {
        /// Name or ID of the node
        node: String,
    },
    /// Move all tasks off a node, and wait until their successors run
    ///
    /// Moves as many replicas of a service at a time as an update replaces, in the same order. Global tasks
    /// stop last. The default timeout counts from the last progress. Before an explicit --timeout ends, the
    /// rest goes at once.
    ///
    /// Lists the services whose tasks fit on no other node, with the reason, and the standalone containers
    /// (those of docker run), which stay on the node. With --live or --volumes, such tasks keep running
    /// instead, and the node is not drained.
    #[command(after_help = "\
Examples:
  wharf node drain a1 --dry-run
  wharf node drain a1 --volumes")]
    Drain {
        /// Name or ID of the node
        node: String,
        /// Exit immediately instead of waiting until the tasks have moved
        #[arg(short, long)]
        detach: bool,
        /// Stop all tasks at once, and do not wait for their successors
        #[arg(long)]
        at_once: bool,
        /// First move tasks and containers with their memory where that is possible, as wharf move does
        #[arg(long, conflicts_with = "detach")]
        live: bool,
        /// First move the volumes that services use to other nodes, as wharf volume move does
        #[arg(long, conflicts_with = "detach")]
        volumes: bool,
        /// Print the plan, and change nothing
        #[arg(long, conflicts_with = "detach")]
        dry_run: bool,
        /// Do not ask before tasks stop that fit on no other node. Without a terminal, it never asks
        #[arg(short, long)]
        yes: bool,
    },
    /// Make a cordoned or drained node schedulable again
    #[command(after_help = "\
Example:
  wharf node activate a1")]
    Activate {
        /// Name or ID of the node
        node: String,
    },
    /// Declare unreachable nodes lost, and replace their tasks elsewhere immediately
    ///
    /// The cluster marks a node as down by itself when it misses several heartbeats. If more than a third of
    /// the nodes disappear at the same time, a network or power failure is more likely, and their tasks may
    /// still be running. The cluster then shows these nodes as "unknown" and keeps their tasks in place until
    /// the nodes return. It replaces the tasks when no node has disappeared or returned for two minutes
    /// (wharf-controller --mass-loss-hold), or when you declare the nodes lost with this command.
    ///
    /// A task that writes to a volume on a network file system is only replaced when its node returns or is
    /// declared lost here. Otherwise, two tasks could write to the same data. The same holds for the volumes
    /// of CSI drivers.
    ///
    /// Make sure that the nodes are really down: tasks on a node that is only disconnected run twice until
    /// the node reconnects. The command refuses nodes that respond. A node that returns becomes ready again,
    /// and one of each pair of duplicate tasks is stopped.
    #[command(after_help = "\
Example:
  wharf node down a3")]
    Down {
        /// Names or IDs of the nodes
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Set whether it is a problem that the cluster would not survive the loss of a node
    ///
    /// While this is on, wharf status lists each node with tasks that would find no other place.
    #[command(after_help = "\
Example:
  wharf node check-loss on")]
    CheckLoss {
        /// New setting; without one, the present one is shown
        switch: Option<super::Switch>,
    },
    /// Set or remove labels of a node
    #[command(after_help = "\
Examples:
  wharf node label a1 disk=ssd
  wharf node label a1 zone-        Remove the label zone")]
    Label {
        /// Name or ID of the node
        node: String,
        /// Labels to set (KEY=VALUE) or to remove (KEY-)
        #[arg(required = true, value_name = "KEY=VALUE|KEY-")]
        labels: Vec<String>,
    },
    /// Replace a lost or drained node with a new one
    ///
    /// Join the new machine first: it becomes a separate node, named for example a1-2 if its host name is
    /// also a1. This command removes the old node and gives its name and labels to the new one. Tasks of the
    /// old node run on other nodes, or on the new one if its labels require that. The volumes of the old node
    /// are abandoned unless you have copied their data to the new machine and use --volumes.
    #[command(after_help = "\
Examples:
  wharf node replace a1 a1-2
  wharf node replace a1 a1-2 --volumes    The volumes of a1 have been copied to a1-2")]
    Replace {
        /// Name or ID of the old node
        node: String,
        /// Name or ID of the new node
        #[arg(value_name = "NEW_NODE")]
        new_node: String,
        /// Use the copies of the old node's volumes on the new node, and run the services that need them
        /// there
        #[arg(long)]
        volumes: bool,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Forget the refused copies of a node's machine
    ///
    /// A copy of a node's disk is refused until you run this command. Run it when you have reset or deleted
    /// the copy. A copy that still runs is refused again if the original is connected. Otherwise it becomes
    /// the node, and services start on its data.
    #[command(after_help = "\
Example:
  wharf node forget-copies a1")]
    ForgetCopies {
        /// Name or ID of the node
        node: String,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Remove a node from the cluster
    ///
    /// Lists the volumes that have data on the node, also with --yes. Their data is not deleted: it stays on
    /// the machine and is found again if the machine rejoins the cluster.
    #[command(after_help = "\
Example:
  wharf node rm a3")]
    Rm {
        /// Name or ID of the node
        node: String,
        /// Remove the node even if it is ready
        #[arg(long)]
        force: bool,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Subcommand)]
pub enum ControllerCommand {
    /// List controllers
    Ls {
        #[command(flatten)]
        list: ListArgs,
    },
    /// Remove a controller from the cluster permanently
    ///
    /// If the controller is the leader, it transfers its leadership first. The command fails if the remaining
    /// reachable controllers would not form a majority. The removed controller stops by itself. To add it
    /// again, move its data directory away and join it.
    #[command(after_help = "\
Examples:
  wharf controller rm c3
  wharf controller rm c3 --force    The machine of c3 is lost")]
    Rm {
        /// Name or ID of the controller
        controller: String,
        /// Remove the controller even if it is unreachable
        #[arg(long)]
        force: bool,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Make a non-voting controller a voter, and wait until its log is up to date
    #[command(after_help = "\
Example:
  wharf controller promote c1")]
    Promote {
        /// Name or ID of the controller
        controller: String,
    },
    /// Make a controller a non-voting member
    ///
    /// The controller keeps a copy of the state and serves requests. If it is the leader, it transfers its
    /// leadership first. The command fails if the remaining reachable voters would not form a majority.
    #[command(after_help = "\
Example:
  wharf controller demote c1")]
    Demote {
        /// Name or ID of the controller
        controller: String,
    },
    /// Set the cluster's time back to that of the controllers' clocks
    ///
    /// The cluster's time stays ahead after the clocks of most controllers were. Correct these clocks first;
    /// the command compares them with the clock of this computer. Schedules then continue from the present,
    /// and containers keep running.
    #[command(after_help = "\
Example:
  wharf controller reset-time")]
    ResetTime,
    /// Transfer leadership to a controller
    #[command(after_help = "\
Example:
  wharf controller transfer-leader c2")]
    TransferLeader {
        /// Name or ID of the new leader, which must be a voter
        controller: String,
    },
}

/// Role that a join token grants.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum TokenRole {
    /// Machine that runs containers
    Agent,
    /// Machine that runs a controller
    Controller,
    /// Machine that runs an image registry for the cluster
    Registry,
}

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Print a join token
    Show {
        /// Role of the machines that join with the token
        #[arg(long)]
        role: TokenRole,
    },
    /// Replace a join token, and print the new one
    ///
    /// Machines that have already joined are not affected.
    #[command(after_help = "\
Example:
  wharf token rotate --role agent --ttl 1h")]
    Rotate {
        /// Role of the machines that join with the token
        #[arg(long)]
        role: TokenRole,
        /// Lifetime of the new token [default: until the next rotation]
        #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION")]
        ttl: Option<Duration>,
    },
}

#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// List contexts
    Ls {
        #[command(flatten)]
        list: ListArgs,
    },
    /// Set the current context
    #[command(after_help = "\
Example:
  wharf context use home")]
    Use {
        /// Name of the context
        name: String,
    },
    /// Show a context, without its private key
    Show {
        /// Name of the context [default: the current one]
        name: Option<String>,
    },
    /// Add a context from the file that wharf-controller --bootstrap created
    #[command(after_help = "\
Example:
  wharf context add admin.json --name home --use")]
    Add {
        /// Context file
        file: PathBuf,
        /// Name of the context [default: the name in the file]
        #[arg(long)]
        name: Option<String>,
        /// Make it the current context
        #[arg(long = "use")]
        make_current: bool,
        /// Replace an existing context of this name that belongs to another cluster
        #[arg(long)]
        force: bool,
    },
    /// Set the registry or the controllers of a context
    #[command(after_help = "\
Example:
  wharf context set home --addresses 10.0.0.11:7400,10.0.0.12:7400")]
    Set {
        /// Name of the context
        name: String,
        /// Registry for image names without a registry
        #[arg(long, value_name = "HOST:PORT")]
        registry: Option<String>,
        /// Addresses of the controllers; updated whenever a controller responds
        #[arg(long, value_delimiter = ',', value_name = "HOST:PORT")]
        addresses: Vec<String>,
    },
    /// Create a Docker context, with which docker and Compose manage the cluster
    ///
    /// Writes the address of a controller and the credentials of the context to the configuration directory
    /// of Docker ($DOCKER_CONFIG or ~/.docker). Run the command again if that controller is replaced.
    #[command(after_help = "\
Examples:
  wharf context docker
  docker --context wharf run --rm -it alpine
  docker --context wharf compose up -d")]
    Docker {
        /// Name of the context [default: the current one]
        name: Option<String>,
        /// Name of the Docker context [default: the same name, but wharf instead of default]
        #[arg(long = "as", value_name = "NAME")]
        docker_name: Option<String>,
        /// Address of the Docker Engine API [default: port 2376 or 7400 of the first controller that
        /// responds]
        #[arg(long, value_name = "HOST:PORT")]
        host: Option<String>,
    },
    /// Remove a context
    #[command(after_help = "\
Example:
  wharf context rm home")]
    Rm {
        /// Name of the context
        name: String,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}
