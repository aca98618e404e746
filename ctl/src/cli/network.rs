//! Arguments of `wharf network`.

use super::{ListArgs, store::parse_key_value};
use clap::{Args, Subcommand};
use wharf_model::{AddressRange, Subnet};

#[derive(Debug, Subcommand)]
pub enum NetworkCommand {
    /// List networks
    Ls {
        /// Only list networks of this stack
        #[arg(long)]
        stack: Option<String>,
        /// Only list networks that have a subnet on this node
        #[arg(long)]
        node: Option<String>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Print all fields of networks as JSON
    Inspect {
        /// Full names of the networks, such as shop_back
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Create a network
    ///
    /// Stacks create their own networks. Create a network to share it between stacks, or to attach tasks of
    /// wharf run. To use it in a Compose file, declare it as external:
    ///
    ///   networks: { shared: { external: true } }
    ///
    /// The network ingress carries the traffic of ports that are published on all nodes. The cluster creates
    /// it when it is needed; this command sets its subnet and encryption, also if it exists.
    #[command(after_help = "\
Examples:
  wharf network create shared
  wharf network create --attachable --subnet 10.90.0.0/16 lab
  wharf network create --encrypted ingress     Encrypt published ports even in a private range")]
    Create(CreateNetwork),
    /// Connect a running task to a network
    ///
    /// The task can be connected to networks of its own stack and to attachable networks. It stays connected
    /// to its other networks.
    ///
    /// The connection ends with the task: a task that replaces it has the networks of the service. To connect
    /// all tasks of a service, add the network to the Compose file.
    #[command(after_help = "\
Examples:
  wharf network connect lab shop/web.1
  wharf network connect --alias store lab run/db")]
    Connect {
        /// Additional DNS name of the task in this network; can be repeated
        #[arg(long = "alias", value_name = "NAME")]
        aliases: Vec<String>,
        /// Name of the network
        network: String,
        /// Name of the task, such as shop/web.1
        task: String,
    },
    /// Disconnect a running task from a network
    ///
    /// Open connections of the task in this network break.
    #[command(after_help = "\
Example:
  wharf network disconnect lab shop/web.1")]
    Disconnect {
        /// Name of the network
        network: String,
        /// Name of the task, such as shop/web.1
        task: String,
    },
    /// Show or set the range for new networks, or the ranges that need no encryption
    ///
    /// New networks get their subnets from 10.64.0.0/10. Choose another range if your machines reach such
    /// addresses through their default route, or through a route for all of 10.0.0.0/8. Subnets for which a
    /// node has a narrower route are avoided anyway.
    ///
    /// Existing networks keep their subnets.
    ///
    /// Traffic between nodes is encrypted. If nobody else can read their network, declare it private: two
    /// nodes of one site then send plain packets if both have their address in a private range.
    #[command(after_help = "\
Examples:
  wharf network pool
  wharf network pool 172.16.0.0/12
  wharf network pool --private 192.168.5.0/24     Do not encrypt between these nodes")]
    Pool {
        /// New range; without one, the present one is shown
        #[arg(value_name = "CIDR")]
        pool: Option<Subnet>,
        /// Replace the private ranges of the nodes' addresses; without any, the present ones are shown
        #[arg(long, value_name = "CIDR", num_args = 0.., conflicts_with = "pool")]
        private: Option<Vec<AddressRange>>,
        /// Remove all private ranges
        #[arg(long, conflicts_with_all = ["pool", "private"])]
        no_private: bool,
    },
    /// Remove networks that no service uses
    #[command(after_help = "\
Example:
  wharf network rm lab")]
    Rm {
        /// Names of the networks
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Remove all networks that no service uses
    #[command(after_help = "\
Example:
  wharf network prune")]
    Prune {
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub struct CreateNetwork {
    /// Name of the network
    pub name: String,
    /// Driver: overlay (across all nodes), bridge (separate on each node) or cni (by CNI plugins)
    #[arg(short, long, default_value = "overlay", value_parser = ["overlay", "bridge", "cni"], value_name = "DRIVER")]
    pub driver: String,
    /// With --driver cni: name of the CNI configuration list on the nodes [default: the network's name]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub conf_list: String,
    /// Subnet, of which each node gets a part [default: an unused subnet]
    #[arg(long, value_name = "10.90.0.0/16")]
    pub subnet: Option<Subnet>,
    /// Block traffic between the network and the outside
    #[arg(long)]
    pub internal: bool,
    /// Allow tasks of all stacks and of wharf run to connect to the network
    #[arg(long)]
    pub attachable: bool,
    /// Encrypt its traffic even between nodes in a VPN or a private range
    #[arg(long)]
    pub encrypted: bool,
    /// Largest packet size of its containers [default: the largest that fits between the nodes]
    #[arg(long, value_name = "BYTES")]
    pub mtu: Option<u16>,
    /// Assign IPv6 addresses in addition to IPv4
    #[arg(long)]
    pub ipv6: bool,
    /// Label of the network; can be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub labels: Vec<(String, String)>,
}
