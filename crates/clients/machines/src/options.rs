//! The options of the work on machines. The client fills them from its command line.

use std::{net::Ipv4Addr, path::PathBuf};

/// URL of the packages that have this program. Only the workflow that publishes them knows it.
pub const PUBLISHED_RELEASE: Option<&str> = option_env!("WHARF_BUILD_RELEASE");

/// Options of `wharf machine add`.
pub struct AddMachines {
    /// Machines, as ssh names them.
    pub machines: Vec<String>,
    /// Only tells the cluster the new address of this machine, without SSH.
    pub local: bool,
    /// Packages to install: a directory on this computer, or a URL.
    pub from: Option<String>,
    /// Address of each machine, in their order. Empty if they are to be detected.
    pub address: Vec<Ipv4Addr>,
    /// Number of controllers that the cluster shall have.
    pub controllers: Option<usize>,
    /// Backup from which the cluster begins.
    pub restore: RestoreOnMachine,
    /// Stops after the plan.
    pub dry_run: bool,
    /// Asks for no confirmation.
    pub yes: bool,
}

/// Options of `wharf machine add --restore`.
pub struct RestoreOnMachine {
    /// Location of the repository; `None` if nothing is restored.
    pub restore: Option<String>,
    /// File with the password of the repository.
    pub password_file: Option<PathBuf>,
    /// Purpose and file of each secret for the repository.
    pub secret_files: Vec<(String, String)>,
    /// Id of the backup of the state; `None` for the newest.
    pub backup: Option<String>,
    /// Lets the restored cluster act on the outside world.
    pub original_is_gone: bool,
}

/// Options of `wharf machine command`.
pub struct JoinCommand {
    /// Packages to install: a URL, or a directory on the machine.
    pub from: String,
    /// Prints user data for cloud-init.
    pub cloud_init: bool,
}

/// Options of `wharf machine rm`.
pub struct RemoveMachine {
    /// Name of the node, or the machine as ssh names it.
    pub machine: String,
    /// Node that gets a controller before the machine's controller leaves.
    pub controller_to: Option<String>,
    /// First moves the volumes that services use.
    pub volumes: bool,
    /// Stops all tasks together, and does not wait for their successors.
    pub at_once: bool,
    /// Leaves data on the machine, and stops tasks that cannot run elsewhere.
    pub force: bool,
    /// Stops after the plan.
    pub dry_run: bool,
    /// Asks for no confirmation.
    pub yes: bool,
}

/// Options of `wharf machine reboot`.
pub struct RebootMachines {
    /// Names of nodes, or machines as ssh names them. Empty for all machines.
    pub machines: Vec<String>,
    /// Shell command that each machine runs before its reboot.
    pub run: Option<String>,
    /// Reboots only the machines whose updates need that.
    pub if_needed: bool,
    /// Machines whose destination for ssh the cluster does not know.
    pub ssh: Vec<String>,
    /// Members to leave as they are.
    pub skip: Vec<String>,
    /// Stops after the plan.
    pub dry_run: bool,
    /// Asks for no confirmation.
    pub yes: bool,
}

/// Options of `wharf upgrade`.
pub struct Upgrade {
    /// Packages to install: a directory on this computer, or a URL.
    pub from: String,
    /// Machines whose destination for ssh the cluster does not know.
    pub ssh: Vec<String>,
    /// Nodes to leave as they are.
    pub skip: Vec<String>,
    /// Stops before the last step, after which there is no way back.
    pub no_finish: bool,
    /// Directory for the backup.
    pub backup_dir: PathBuf,
    /// Stops after the plan.
    pub dry_run: bool,
    /// Asks for no confirmation.
    pub yes: bool,
}

/// Options of `wharf doctor`.
pub struct Doctor {
    /// Machines to check instead of the cluster: names of nodes, or as ssh names them.
    pub machines: Vec<String>,
    /// Checks this machine instead of the cluster.
    pub local: bool,
    /// Checks the cluster and all its machines.
    pub all: bool,
    /// Archive to write for a bug report.
    pub archive: Option<PathBuf>,
    /// Version of the client, for the archive.
    pub version: &'static str,
}
