//! Arguments of `wharf volume`.

use super::{ListArgs, store::parse_key_value};
use clap::{ArgGroup, Args, Subcommand, ValueEnum};

/// Side of a conflict whose files stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum KeptVersion {
    Container,
    Project,
}

#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List volumes
    Ls {
        /// Only list volumes of this stack
        #[arg(long)]
        stack: Option<String>,
        /// Only list volumes on this node
        #[arg(long)]
        node: Option<String>,
        /// List the deleted volumes that can still be brought back
        #[arg(long, conflicts_with = "node")]
        deleted: bool,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Print all fields of volumes as JSON
    Inspect {
        /// Names of the volumes
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Create a volume, for stacks that declare it as external
    #[command(after_help = "\
Example:
  wharf volume create archive --node a1")]
    Create {
        /// Name of the volume
        name: String,
        /// Node to create the volume on [default: the node of the first task that uses it]
        #[arg(long)]
        node: Option<String>,
        /// Label of the volume; can be repeated
        #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
        labels: Vec<(String, String)>,
        /// Volume plugin or CSI driver that has the data [default: local]
        #[arg(short, long, value_name = "PLUGIN")]
        driver: Option<String>,
        /// Option of the plugin, mount option (type=, o= or device=) or limit (size=10G), as in driver_opts
        /// of a Compose file; can be repeated
        #[arg(short = 'o', long = "opt", value_name = "KEY=VALUE", value_parser = parse_key_value)]
        options: Vec<(String, String)>,
    },
    /// Move a volume with its data to another node
    ///
    /// Copies the data while the tasks run. Then stops them, copies the last changes, verifies the copy, and
    /// starts the tasks on the new node. The volume stays on its current node until the copy is complete: if
    /// the move is interrupted, the tasks run there.
    #[command(after_help = "\
Examples:
  wharf volume move shop_data --to a2
  wharf volume move shop_data --to a2 --detach")]
    Move {
        /// Name of the volume
        name: String,
        /// Name or ID of the new node
        #[arg(long, value_name = "NODE")]
        to: String,
        /// Exit when the volume has moved, instead of waiting until its services run again
        #[arg(short, long)]
        detach: bool,
        /// Accepted for scripts; this command asks for no confirmation
        #[arg(short, long, hide = true)]
        yes: bool,
    },
    /// Keep a copy of volumes on their nodes
    ///
    /// All volumes are copied at one moment. Their programs run while most data is copied, and are paused for
    /// the last changes. A snapshot is lost with its node, and is removed with its volume. A CSI driver makes
    /// and keeps the snapshots of its volumes itself.
    #[command(after_help = "\
Examples:
  wharf volume snapshot shop_data --name before-upgrade
  wharf volume snapshot --stack shop --programs stop")]
    Snapshot {
        #[command(flatten)]
        copy: CopyArgs,
        /// Name of the snapshot [default: the time]
        #[arg(long)]
        name: Option<String>,
    },
    /// List the snapshots of volumes
    Snapshots {
        #[command(flatten)]
        volumes: VolumeSelection,
        /// Node that had the volume before a change to its standby [default: that of the volume]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Store an encrypted copy of volumes in a repository now
    ///
    /// The nodes need the program restic. With x-wharf-backup in a Compose file, backups are made by a
    /// schedule. A volume without this key uses the cluster's repository (see wharf backup).
    #[command(after_help = "\
Examples:
  wharf volume backup --stack shop
  wharf volume backup shop_data --repository /mnt/backups --secret password=backup_password")]
    Backup {
        #[command(flatten)]
        copy: CopyArgs,
        #[command(flatten)]
        repository: RepositoryArgs,
        /// Go on with the present data, if the backups are paused because the data was replaced
        #[arg(long)]
        resume: bool,
        /// Create the repository if it is missing, although it has had backups
        #[arg(long)]
        new_repository: bool,
    },
    /// Search the repositories of volumes for damage
    ///
    /// Checks their structure, and reads 2% of their data. Repositories of scheduled backups are checked
    /// every week.
    Check {
        #[command(flatten)]
        volumes: VolumeSelection,
        #[command(flatten)]
        repository: RepositoryArgs,
    },
    /// Choose the version of files that both a container and the project have changed
    ///
    /// The other version is deleted. A file keeps its owner, and one that the project has removed stays. If
    /// the conflict has stopped an apply, the choice takes effect when you apply again.
    #[command(after_help = "\
Example:
  wharf volume resolve shop_dir.config --keep project")]
    Resolve {
        /// Volume that wharf apply or wharf status names
        name: String,
        /// Whose version to keep
        #[arg(long, value_name = "SIDE")]
        keep: KeptVersion,
    },
    /// List the snapshots, backups, restores, checks and moves that are running
    Jobs {
        #[command(flatten)]
        list: ListArgs,
    },
    /// End a snapshot, backup, restore, check or move
    ///
    /// The volumes keep their data and their nodes, and stopped tasks start again.
    #[command(after_help = "\
Example:
  wharf volume cancel 5c0e91b7")]
    Cancel {
        /// ID from wharf volume jobs
        id: String,
    },
    /// List the backups of volumes
    Backups {
        #[command(flatten)]
        volumes: VolumeSelection,
        /// List the backups of this volume, which need not exist in this cluster
        #[arg(long, value_name = "VOLUME", conflicts_with = "stack")]
        of: Option<String>,
        /// Node that reads the repository [default: that of the volume, or another one if that is
        /// unreachable]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        #[command(flatten)]
        repository: RepositoryArgs,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Replace the data of volumes by a snapshot or backup
    ///
    /// The services run until the data is on the node, and are then restarted. The previous data becomes a
    /// snapshot.
    #[command(after_help = "\
Examples:
  wharf volume restore shop_data --backup latest
  wharf volume restore shop_data --backup latest --node a2
  wharf volume restore --stack shop --snapshot before-upgrade
  wharf volume create check --node a1
  wharf volume restore check --backup 4f1c9a02 --of shop_data")]
    Restore(RestoreVolume),
    /// Start a volume from one of its copies
    ///
    /// wharf volume ls shows the copies. The volume gets the data that the node has, or else its best former
    /// copy. No copy is deleted. Empty or older data needs --force while a better copy is known.
    /// Its backups are paused until you restore one, or make one with --resume.
    ///
    /// The data of a bind mount belongs to a task such as shop/db.1. After you have copied the directory to
    /// another node, use this command with the name of the task.
    ///
    /// If tasks wait because the data of a volume or a path is missing, they start with what is there now.
    #[command(after_help = "\
Examples:
  wharf volume use shop_data --node a2
  wharf volume use /srv/uploads --node a1")]
    Use {
        /// Name of the volume or of a task with bind mounts, or an absolute path
        name: String,
        /// Name or ID of the node
        #[arg(long, value_name = "NODE")]
        node: String,
        /// Start from this snapshot or former copy on the node
        #[arg(long, value_name = "NAME")]
        snapshot: Option<String>,
        /// Accept empty or older data although a better copy is known
        #[arg(long)]
        force: bool,
    },
    /// Hide a notice about a volume or a path, or accept that it is not saved
    ///
    /// This changes no data. The notice returns if its cause ends and comes again.
    #[command(after_help = "\
Example:
  wharf volume dismiss left-behind:shop_data")]
    Dismiss {
        /// ID of the notice, as wharf status shows it
        id: String,
    },
    /// Remove unused volumes with their data on all nodes
    ///
    /// Nodes keep the data for two days, unless they need its space; see wharf volume undelete. A node that
    /// is down learns of the removal when it returns. A volume whose nodes have all left the cluster can be
    /// removed even if services use it: they start with an empty volume.
    ///
    /// With the name of a task such as shop/db.1, it may start on any node again, without the data of its
    /// bind mounts. This deletes no data.
    #[command(after_help = "\
Examples:
  wharf volume rm shop_data
  wharf volume rm shop_data --erase")]
    Rm {
        /// Names of the volumes, or of tasks with bind mounts
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Remove the volumes immediately, without waiting until their nodes have deleted the data
        #[arg(short, long)]
        force: bool,
        /// Erase the data at once; this also takes the names and IDs of deleted volumes
        #[arg(long, conflicts_with_all = ["node", "snapshot", "backup"])]
        erase: bool,
        /// Only delete the unused copy or the snapshot on this node, not the volume itself
        #[arg(long, value_name = "NODE", conflicts_with = "force")]
        node: Option<String>,
        /// Only delete the snapshot with this name, not the volume itself
        #[arg(long, value_name = "NAME", conflicts_with = "force")]
        snapshot: Option<String>,
        /// Only delete the backup with this ID, not the volume itself
        #[arg(long, value_name = "ID", conflicts_with_all = ["force", "node", "snapshot"])]
        backup: Option<String>,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Bring deleted volumes back
    ///
    /// A volume returns with its data, snapshots and settings, and the next wharf apply of its stack uses it.
    /// To list what can come back: wharf volume ls --deleted
    #[command(after_help = "\
Examples:
  wharf volume undelete shop_data
  wharf volume undelete shop_data --as shop_old")]
    Undelete {
        /// Names or IDs of the deleted volumes
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Name that the volume gets [default: the one that it had]
        #[arg(long = "as", value_name = "NAME")]
        new_name: Option<String>,
    },
    /// Remove all unused volumes with their data
    ///
    /// Volumes that were found on a node and have not been used since are kept. Remove them by name.
    #[command(after_help = "\
Example:
  wharf volume prune")]
    Prune {
        /// Erase the data at once, and also that of all deleted volumes
        #[arg(long)]
        erase: bool,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// Volumes of a snapshot, backup or restore.
#[derive(Debug, Args)]
pub struct VolumeSelection {
    /// Names of the volumes
    #[arg(required_unless_present = "stack", conflicts_with = "stack", value_name = "NAME")]
    pub names: Vec<String>,
    /// Select the volumes of this stack
    #[arg(long)]
    pub stack: Option<String>,
}

/// Repository that replaces the one in the Compose file.
#[derive(Debug, Default, Args)]
pub struct RepositoryArgs {
    /// Directory on the volume's node, s3:HOST/BUCKET or sftp:USER@HOST:/PATH [default: as in x-wharf-backup,
    /// or the cluster's repository]
    #[arg(long, value_name = "LOCATION", requires = "secrets")]
    pub repository: Option<String>,
    /// Secret for --repository: password, access_key, secret_key, ssh_key or known_hosts; can be repeated
    #[arg(long = "secret", value_name = "PURPOSE=SECRET", value_parser = parse_key_value, requires = "repository")]
    pub secrets: Vec<(String, String)>,
}

#[derive(Debug, Args)]
pub struct CopyArgs {
    #[command(flatten)]
    pub volumes: VolumeSelection,
    /// Treatment of the programs while the last changes are copied [default: as in x-wharf-backup, or pause]
    #[arg(long, value_name = "ACTION", value_parser = ["pause", "stop", "run"])]
    pub programs: Option<String>,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("origin").required(true).args(["snapshot", "backup"])))]
pub struct RestoreVolume {
    #[command(flatten)]
    pub volumes: VolumeSelection,
    /// Name of the snapshot
    #[arg(long, value_name = "NAME", conflicts_with_all = ["of", "repository", "node"])]
    pub snapshot: Option<String>,
    /// ID of the backup, or latest
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    /// Use a backup of this volume [default: of the restored volume itself]
    #[arg(long, value_name = "VOLUME", conflicts_with = "stack")]
    pub of: Option<String>,
    /// New node of a volume whose node has left the cluster
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    #[command(flatten)]
    pub repository: RepositoryArgs,
    /// Exit when the data is restored, instead of waiting until the services run again
    #[arg(short, long)]
    pub detach: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
}
