//! Arguments of `wharf machine`, `wharf upgrade` and `wharf doctor`.

use clap::{
    Args, Subcommand,
    builder::{PossibleValuesParser, TypedValueParser},
};
use std::{net::Ipv4Addr, path::PathBuf};
use wharf_machines::options::PUBLISHED_RELEASE;

#[derive(Debug, Subcommand)]
pub enum MachineCommand {
    /// Install Wharf on machines, and add them to the cluster
    ///
    /// Logs in with the program ssh, as root or as a user with sudo. Checks the machines, shows a plan, opens
    /// ports in their firewalls, installs, joins, and tests containers, names, ports, routes and builds.
    /// Running it again is safe.
    ///
    /// If you have no context, or --context names a new one, the first machine creates the cluster and the
    /// context.
    ///
    /// If a machine or this computer has a new address, add the machine again. That updates its programs, the
    /// firewalls and the context.
    #[command(after_help = "\
Examples:
  wharf machine add root@203.0.113.7 --from target/package
  wharf machine add admin@web1 admin@web2 --address 10.0.0.11 --address 10.0.0.12
  wharf machine add ssh://pi@home.example.org:2222 --context home")]
    Add(AddMachines),
    /// Print a command that adds a machine as a node, without SSH
    ///
    /// Run the command on the machine, in a shell of root. It contains the join token.
    #[command(after_help = "\
Examples:
  wharf machine command --from https://files.example.org/wharf
  wharf machine command --from https://files.example.org/wharf --cloud-init > user-data")]
    Command(JoinCommand),
    /// Patch and reboot machines, one at a time
    ///
    /// Shows a plan. Then it drains each machine, runs your command there, reboots it, and waits until its
    /// programs, standbys and services work again. The order keeps the majority of the controllers, and lets
    /// a database with a standby change its node once. At the end, replicas are spread again.
    ///
    /// A failure stops it before the next machine. To continue, run it again.
    #[command(after_help = "\
Examples:
  wharf machine reboot --all --run 'apt-get update && apt-get -y upgrade' --if-needed
  wharf machine reboot --all --dry-run
  wharf machine reboot a1 a2")]
    Reboot(RebootMachines),
    /// Drain a machine, remove it from the cluster, and clean it up
    ///
    /// Refuses to leave data behind, to stop tasks that cannot run elsewhere, and to endanger the majority of
    /// the controllers. It deletes the machine's containers, images and keys, but no volume.
    ///
    /// The removal of the last machine ends the cluster, and uninstalls Wharf. After an interruption, run it
    /// again with the machine as ssh names it.
    #[command(visible_alias = "remove")]
    #[command(after_help = "\
Examples:
  wharf machine rm a3 --dry-run
  wharf machine rm a3")]
    Rm(RemoveMachine),
}

#[derive(Debug, Args)]
pub struct AddMachines {
    /// Machines, as ssh names them
    #[arg(required_unless_present = "local", value_name = "[USER@]HOST")]
    pub machines: Vec<String>,
    /// Only tell the cluster the new address of this machine, without SSH
    #[arg(long, conflicts_with_all = ["machines", "controllers", "restore"])]
    pub local: bool,
    /// Packages to install: a directory on this computer, or a URL that the machines can reach
    #[arg(long, env = "WHARF_RELEASE", value_name = "DIR|URL", default_value = PUBLISHED_RELEASE)]
    pub from: Option<String>,
    /// Address at which other machines reach a new or moved one; once for each machine, in their order
    /// [default: detected]
    #[arg(long, value_name = "IP")]
    pub address: Vec<Ipv4Addr>,
    /// Start controllers on these machines until the cluster has this many [default: offer 3 if there are
    /// three machines]
    #[arg(long, value_name = "NUMBER",
          value_parser = PossibleValuesParser::new(["1", "3", "5"]).try_map(|number| number.parse::<usize>()))]
    pub controllers: Option<usize>,
    #[command(flatten)]
    pub restore: super::backup::RestoreOnMachine,
    /// Check the machines, print the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct JoinCommand {
    /// Packages to install: a URL, or a directory on the machine
    #[arg(long, env = "WHARF_RELEASE", value_name = "DIR|URL", default_value = PUBLISHED_RELEASE,
          required = PUBLISHED_RELEASE.is_none())]
    pub from: String,
    /// Print user data for cloud-init
    #[arg(long)]
    pub cloud_init: bool,
}

#[derive(Debug, Args)]
pub struct RebootMachines {
    /// Names of nodes, or machines as ssh names them
    #[arg(required_unless_present = "all", value_name = "NODE")]
    pub machines: Vec<String>,
    /// Take all machines of the cluster
    #[arg(long, conflicts_with = "machines")]
    pub all: bool,
    /// Command that bash runs as root on each machine, after its drain and before its reboot
    #[arg(long, value_name = "COMMAND")]
    pub run: Option<String>,
    /// Reboot a machine only if it has a new kernel, or a package has asked for a reboot
    #[arg(long)]
    pub if_needed: bool,
    /// Machine that was not added with wharf machine add, or that you reach differently; can be repeated
    #[arg(long, value_name = "[USER@]HOST")]
    pub ssh: Vec<String>,
    /// Node to leave out of --all; can be repeated
    #[arg(long, value_name = "NODE", conflicts_with = "machines")]
    pub skip: Vec<String>,
    /// Print the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct RemoveMachine {
    /// Name of the node, or the machine as ssh names it
    #[arg(value_name = "NODE")]
    pub machine: String,
    /// First start a controller on this node, in place of the machine's controller
    #[arg(long, value_name = "NODE")]
    pub controller_to: Option<String>,
    /// First move the volumes that services use to other nodes
    #[arg(long)]
    pub volumes: bool,
    /// Stop all tasks at once, and do not wait for their successors
    #[arg(long)]
    pub at_once: bool,
    /// Leave data on the machine, and stop tasks that cannot run elsewhere
    #[arg(long)]
    pub force: bool,
    /// Print the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf upgrade --from wharf-new
  wharf upgrade --from wharf-new --no-finish    Try the new version first
  wharf upgrade --from wharf-old                Go back")]
pub struct Upgrade {
    /// Packages to install: a directory on this computer, or a URL that the machines can reach
    #[arg(long, env = "WHARF_RELEASE", value_name = "DIR|URL", default_value = PUBLISHED_RELEASE,
          required = PUBLISHED_RELEASE.is_none())]
    pub from: String,
    /// Machine that was not added with wharf machine add, or that you reach differently; can be repeated
    #[arg(long, value_name = "[USER@]HOST")]
    pub ssh: Vec<String>,
    /// Node without a controller to leave as it is; can be repeated
    #[arg(long, value_name = "NODE")]
    pub skip: Vec<String>,
    /// Stop before the last step, so that you can still go back
    #[arg(long)]
    pub no_finish: bool,
    /// Directory for the backup [default: backups, in the client's configuration directory]
    #[arg(long, value_name = "DIR")]
    pub backup_dir: Option<PathBuf>,
    /// Print the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf doctor
  wharf doctor shop/web db:5432
  wharf doctor a1 root@203.0.113.9
  wharf doctor --all --archive report.tar")]
pub struct Doctor {
    /// Machines to check through SSH instead of the cluster: names of nodes, or as ssh names them. Or a
    /// service or task, and the HOST:PORT that it cannot reach
    #[arg(value_name = "NODE")]
    pub machines: Vec<String>,
    /// Check this machine instead of the cluster
    #[arg(long, conflicts_with = "machines")]
    pub local: bool,
    /// Check the cluster, and also every machine that was added with wharf machine add
    #[arg(long, conflicts_with_all = ["machines", "local"])]
    pub all: bool,
    /// Write a tar archive for a bug report, with the results and the logs of the checked machines, and
    /// without secrets
    #[arg(long, value_name = "FILE")]
    pub archive: Option<PathBuf>,
}
