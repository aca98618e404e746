//! Arguments of the commands that change stacks and services.

use super::{Format, StoredFileCommand};
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;

/// Compose files, and the values that they are read with.
#[derive(Clone, Debug, Default, Args)]
pub struct ComposeFileArgs {
    /// Compose file, or - for standard input; can be repeated, and later files override earlier ones
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    pub compose_files: Vec<PathBuf>,
    /// Name of the stack [default: the name in the Compose file]
    #[arg(short = 'p', long = "project-name", value_name = "NAME")]
    pub project_name: Option<String>,
    /// File with environment variables; can be repeated [default: .env]
    #[arg(long = "env-file", value_name = "FILE")]
    pub env_files: Vec<PathBuf>,
    /// Profile to enable, or * for all; can be repeated
    #[arg(long = "profile", value_name = "NAME")]
    pub profiles: Vec<String>,
    /// Directory at which relative paths begin [default: that of the first Compose file]
    #[arg(long, value_name = "DIR")]
    pub project_directory: Option<PathBuf>,
}

impl ComposeFileArgs {
    /// Returns whether the command line has any of these options.
    #[must_use]
    pub fn is_given(&self) -> bool {
        !(self.compose_files.is_empty() && self.env_files.is_empty() && self.profiles.is_empty())
            || self.project_name.is_some()
            || self.project_directory.is_some()
    }
}

#[derive(Debug, Default, Args)]
pub struct Apply {
    /// Apply only these services and their dependencies; all others stay as they are
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    #[command(flatten)]
    pub files: ComposeFileArgs,
    /// Print the plan, and change nothing
    #[arg(long, visible_alias = "dry-run")]
    pub plan: bool,
    /// Build and push the images of services with a build section first; missing images are always built
    #[arg(long)]
    pub build: bool,
    /// When to resolve image tags to digests; by default, services with data keep their digest
    #[arg(long, env = "WHARF_RESOLVE_IMAGE", value_name = "WHEN")]
    pub resolve_image: Option<ResolveImage>,
    /// Show the values of environment variables and other settings that may be secret
    #[arg(long)]
    pub show_values: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Accept a loss of data, backups or services that the files do not show; --yes does not
    #[arg(long)]
    pub accept_loss: bool,
    /// Take no restore point before a service gets another image
    #[arg(long)]
    pub no_restore_point: bool,
    /// Exit immediately instead of waiting until all tasks run
    #[arg(short, long)]
    pub detach: bool,
}

/// Time at which image tags are resolved to digests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum ResolveImage {
    /// Resolve all tags: services are updated if their tag refers to a new image
    #[default]
    Always,
    /// Resolve only the tags of services whose image name has changed
    Changed,
    /// Resolve no tags: each node runs the image that the tag refers to when the node pulls it
    Never,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf plan -f stack.yaml
  wharf plan -f stack.yaml -o json
  wharf plan --without-node a1                 What would happen if a1 were lost
  wharf plan -f stack.yaml --without-node a1   The same, after applying the file")]
pub struct Plan {
    #[command(flatten)]
    pub files: ComposeFileArgs,
    /// Show where the tasks of this node would go if it were lost: now, or with -f after the apply; can be
    /// repeated
    #[arg(long, value_name = "NODE")]
    pub without_node: Vec<String>,
    /// When to resolve image tags to digests; by default, services with data keep their digest
    #[arg(long, env = "WHARF_RESOLVE_IMAGE", value_name = "WHEN")]
    pub resolve_image: Option<ResolveImage>,
    /// Show the values of environment variables and other settings that may be secret
    #[arg(long)]
    pub show_values: bool,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub output: Format,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Examples:
  wharf config -f stack.yaml                    Print the resolved Compose file
  wharf config -f stack.yaml --quiet            Validate the Compose file
  wharf config create nginx-conf nginx.conf     Store a file as a config
  wharf config ls                               List configs")]
pub struct Config {
    /// Operation on stored configs; without one, the resolved Compose file is printed.
    #[command(subcommand)]
    pub stored: Option<StoredFileCommand>,
    #[command(flatten)]
    pub files: ComposeFileArgs,
    /// Output format
    #[arg(short, long, default_value = "yaml", value_name = "FORMAT")]
    pub output: ConfigFormat,
    /// Print only the names of the services
    #[arg(long)]
    pub services: bool,
    /// Validate only: print errors and warnings
    #[arg(short, long)]
    pub quiet: bool,
}

/// Output format of a Compose model.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum ConfigFormat {
    Yaml,
    Json,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf scale shop/web=20
  wharf scale web=3 db=1 --detach")]
pub struct Scale {
    /// Services with their number of replicas
    #[arg(required = true, value_name = "SERVICE=N")]
    pub targets: Vec<String>,
    /// Scale even if that may damage data, as a second database server on one volume does
    #[arg(long)]
    pub accept_loss: bool,
    /// Print the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Exit immediately instead of waiting until the tasks run
    #[arg(short, long)]
    pub detach: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf download shop
  wharf download shop shop-as-applied")]
pub struct Download {
    /// Stack whose project to download
    #[arg(value_name = "STACK")]
    pub stack: String,
    /// New directory for the files [default: the name of the stack]
    #[arg(value_name = "DIRECTORY")]
    pub directory: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf down
  wharf down shop --volumes")]
pub struct Down {
    /// Stacks to remove [default: the stack of the Compose file]
    #[arg(value_name = "STACK")]
    pub stacks: Vec<String>,
    #[command(flatten)]
    pub files: ComposeFileArgs,
    // The client removes the volumes after the tasks have stopped, so it cannot exit before.
    /// Remove the volumes of the stacks with their data
    #[arg(short, long, conflicts_with = "detach")]
    pub volumes: bool,
    /// With --volumes, erase the data at once instead of keeping it for two days
    #[arg(long, requires = "volumes")]
    pub erase: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Exit immediately instead of waiting until the tasks have stopped
    #[arg(short, long)]
    pub detach: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf outdated
  wharf outdated shop -o json")]
pub struct Outdated {
    /// Only check the services of this stack
    pub stack: Option<String>,
    /// Output format; name lists the outdated services
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub output: super::Format,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf update shop
  wharf update shop/web --image web:2
  wharf update shop/web --env LEVEL=debug --env-rm TRACE --yes")]
pub struct Update {
    /// Stack to update; with --image, --env or --env-rm, a service [default: the project in this directory]
    #[arg(default_value = super::LOCAL_STACK, hide_default_value = true, value_name = "STACK|SERVICE")]
    pub service: String,
    /// New image
    #[arg(long, value_name = "IMAGE")]
    pub image: Option<String>,
    /// Environment variable to set; without =VALUE, the value is taken from this client's environment
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub env: Vec<String>,
    /// Environment variable to remove
    #[arg(long, value_name = "KEY")]
    pub env_rm: Vec<String>,
    /// Print the plan, and change nothing
    #[arg(long, visible_alias = "dry-run")]
    pub plan: bool,
    /// When to resolve image tags to digests
    #[arg(long, env = "WHARF_RESOLVE_IMAGE", default_value = "always", value_name = "WHEN")]
    pub resolve_image: ResolveImage,
    /// Show the values of environment variables and other settings that may be secret
    #[arg(long)]
    pub show_values: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Accept a loss of data that the change does not show, such as a moved VOLUME; --yes does not
    #[arg(long)]
    pub accept_loss: bool,
    /// Take no restore point before a service gets another image
    #[arg(long)]
    pub no_restore_point: bool,
    /// Exit immediately instead of waiting until the tasks are replaced
    #[arg(short, long)]
    pub detach: bool,
}

#[derive(Debug, Args)]
pub struct Rm {
    /// Kind (stack, service or node) and names; without a kind, SHOP is a stack and SHOP/WEB a service
    #[arg(required = true, value_name = "[KIND] NAME")]
    pub names: Vec<String>,
    /// Also remove the volumes of the stacks with their data
    #[arg(long, conflicts_with = "detach")]
    pub volumes: bool,
    /// With --volumes, erase the data at once instead of keeping it for two days
    #[arg(long, requires = "volumes")]
    pub erase: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Exit immediately instead of waiting until the tasks have stopped
    #[arg(short, long)]
    pub detach: bool,
    /// Remove nodes even if they are ready
    #[arg(long)]
    pub force: bool,
    /// True if the caller deletes volumes afterwards, so that none is reported as kept.
    #[arg(skip)]
    pub hides_kept_volumes: bool,
}

#[derive(Debug, Subcommand)]
pub enum RolloutCommand {
    /// Show the status of a rollout, and wait until it finishes
    Status {
        /// Service, as STACK/SERVICE
        service: String,
        /// Show the current status and exit
        #[arg(long)]
        now: bool,
    },
    /// List the releases of a stack, or the versions of a service
    History {
        /// Stack or service; STACK/ always means a stack [default: the project in this directory]
        #[arg(default_value = super::LOCAL_STACK, hide_default_value = true, value_name = "STACK|SERVICE")]
        name: String,
        /// Output format
        #[arg(short, long, default_value = "table", value_name = "FORMAT")]
        output: Format,
        /// Show values that may be secret, such as those of environment variables
        #[arg(long)]
        show_values: bool,
    },
    /// Let an update continue after its canary
    ///
    /// The new version then replaces all tasks, whatever its figures are. To reject it: wharf rollout undo
    #[command(after_help = "\
Example:
  wharf rollout promote shop/web")]
    Promote {
        /// Service, as STACK/SERVICE
        service: String,
        /// Exit immediately instead of waiting until the update finishes
        #[arg(short, long)]
        detach: bool,
    },
    /// Return a stack to an earlier release, or a service to an earlier version
    #[command(after_help = "\
Examples:
  wharf rollout undo shop
  wharf rollout undo shop --to 12
  wharf rollout undo shop --with-data
  wharf rollout undo shop/web")]
    Undo {
        /// Stack or service; STACK/ always means a stack [default: the project in this directory]
        #[arg(default_value = super::LOCAL_STACK, hide_default_value = true, value_name = "STACK|SERVICE")]
        name: String,
        /// Release or version to return to [default: the last good release, or the previous version]
        #[arg(long, value_name = "NUMBER")]
        to: Option<u64>,
        /// Also return the stack's data to its restore point; later writes are set aside, not deleted
        #[arg(long)]
        with_data: bool,
        /// Return even if the earlier version may damage data, or leaves data behind; --yes does not
        #[arg(long)]
        accept_loss: bool,
        /// Take no restore point before a service gets another image
        #[arg(long, conflicts_with = "with_data")]
        no_restore_point: bool,
        /// Print the plan, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Exit immediately instead of waiting until the rollback finishes
        #[arg(short, long)]
        detach: bool,
        /// Show values that may be secret, such as those of environment variables
        #[arg(long)]
        show_values: bool,
    },
    /// Replace all tasks of a service without changing it
    #[command(after_help = "\
Example:
  wharf rollout restart shop/web")]
    Restart {
        /// Service, as STACK/SERVICE
        service: String,
        /// Print the plan, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Exit immediately instead of waiting until the tasks are replaced
        #[arg(short, long)]
        detach: bool,
    },
}
