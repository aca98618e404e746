//! Arguments of `wharf image`.

use super::{Format, ListArgs};
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;

/// Options for access to a registry.
#[derive(Debug, Default, Args)]
pub struct RegistryArgs {
    /// Connect to the registry with plain HTTP
    #[arg(long)]
    pub plain_http: bool,
    /// User name for the registry, with the password in WHARF_REGISTRY_PASSWORD [default: the credentials of
    /// docker login]
    #[arg(long, env = "WHARF_REGISTRY_USER", value_name = "NAME")]
    pub user_name: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Build an image from a Dockerfile on a node, and push it
    #[command(after_help = "\
Examples:
  wharf image build -t app:1 .
  wharf image build -t app:1 -f docker/app.Dockerfile --target test --build-arg VERSION=3 .
  wharf image build -t app:1 --secret id=token,src=$HOME/.token --output type=local,dest=out .
  wharf image build -t tool:1 - < Dockerfile")]
    Build(Box<BuildImage>),
    /// Create an image from a root file system, and push it
    #[command(after_help = "\
Examples:
  wharf image import rootfs/ 10.0.0.20:5000/base:1 --cmd /bin/sh
  wharf image import app.tar.gz app:2 --entrypoint /app --env PORT=80 --user 1000")]
    Import(Box<Import>),
    /// Push an image from the local store to a registry
    #[command(after_help = "\
Example:
  wharf image push nginx:1.27 10.0.0.20:5000/nginx:1.27")]
    Push(PushImage),
    /// Pull an image into the local store, or to nodes
    ///
    /// The local store belongs to the current user of this machine. From there, the image can be pushed to
    /// another registry. With --node or --nodes, nodes pull the image before tasks need it.
    #[command(after_help = "\
Examples:
  wharf image pull nginx:1.27
  wharf image pull nginx:1.27 --node a1")]
    Pull(PullImage),
    /// List the images of a registry, of the local store or of nodes
    Ls(ListImages),
    /// Show details of an image in a registry
    Inspect(InspectImage),
    /// Show the history of an image in a registry
    History(InspectImage),
    /// Create a tag that refers to an existing image, in the same or another registry
    #[command(after_help = "\
Example:
  wharf image tag app:2 app:stable")]
    Tag {
        /// Name of the existing image
        source: String,
        /// New name [default registry: that of the context]
        target: String,
        #[command(flatten)]
        registry: RegistryArgs,
    },
    /// Save images from registries to an archive that Docker and OCI tools can load
    #[command(after_help = "\
Example:
  wharf image save app:2 -o app.tar")]
    Save(Save),
    /// Load images from an archive (docker save, OCI layout) and push them
    #[command(after_help = "\
Example:
  wharf image load app.tar")]
    Load(Load),
    /// Remove unused image data from nodes
    ///
    /// Removes data that belongs to no tagged image and that no task uses. With --all, also removes tagged
    /// images that no task uses, and, without --unused-for, the caches of builds.
    #[command(after_help = "\
Example:
  wharf image prune --node a1")]
    Prune {
        /// Also remove tagged images that no task uses
        #[arg(short, long)]
        all: bool,
        /// Only remove images that have not been used for this long
        #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = humantime::parse_duration)]
        unused_for: std::time::Duration,
        /// Only prune this node; can be repeated
        #[arg(long = "node", value_name = "NODE")]
        nodes: Vec<String>,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Show or choose the labels of other tools that make services follow new images
    ///
    /// Services with such a label follow the digest of their tag, with these settings. The Compose key
    /// x-wharf-update needs none of this.
    #[command(after_help = "\
Examples:
  wharf image updates
  wharf image updates --watchtower-labels on --window '* 2-4 * * *'
  wharf image updates --label shepherd.autodeploy=true --interval 5m")]
    Updates(ImageUpdates),
    /// Remove an image from its registry or from the local store
    #[command(after_help = "\
Example:
  wharf image rm app:1")]
    Rm {
        /// Name of the image
        name: String,
        /// Remove the image from the local store instead of the registry
        #[arg(long)]
        local: bool,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        registry: RegistryArgs,
    },
}

#[derive(Debug, Args)]
pub struct ImageUpdates {
    /// Follow the services that Watchtower's labels enable or monitor
    #[arg(long, value_name = "SWITCH", value_parser = ["on", "off"])]
    pub watchtower_labels: Option<String>,
    /// Follow the services with this label, as with Shepherd's FILTER_SERVICES; "" for none
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub label: Option<String>,
    /// Time between two checks, such as 15m
    #[arg(long, value_name = "DURATION")]
    pub interval: Option<String>,
    /// Time for which the cluster must have known an image, such as 3d
    #[arg(long, value_name = "DURATION")]
    pub min_age: Option<String>,
    /// Minutes in which an update may begin, as an expression of cron; "" for all
    #[arg(long, value_name = "CRON")]
    pub window: Option<String>,
    /// Time zone of the window, such as Europe/Berlin
    #[arg(long, value_name = "NAME")]
    pub time_zone: Option<String>,
    /// Only report new images
    #[arg(long, value_name = "SWITCH", value_parser = ["on", "off"])]
    pub report_only: Option<String>,
}

#[derive(Debug, Args)]
pub struct PushImage {
    /// Name of the image in the local store
    pub name: String,
    /// Name to push the image as [default: the same name]
    pub target: Option<String>,
    #[command(flatten)]
    pub registry: RegistryArgs,
}

#[derive(Debug, Args)]
pub struct PullImage {
    /// Name of the image
    pub name: String,
    #[command(flatten)]
    pub nodes: NodeSelection,
    /// Platform, as OS/ARCHITECTURE [default: the platform of this machine]
    #[arg(long)]
    pub platform: Option<String>,
    #[command(flatten)]
    pub registry: RegistryArgs,
}

#[derive(Debug, Args)]
pub struct ListImages {
    /// Registry to list [default: the registry of the context]
    #[arg(long, value_name = "HOST:PORT")]
    pub registry: Option<String>,
    #[command(flatten)]
    pub access: RegistryArgs,
    /// List the images of the local store
    #[arg(long, conflicts_with = "registry")]
    pub local: bool,
    #[command(flatten)]
    pub nodes: NodeSelection,
    #[command(flatten)]
    pub list: ListArgs,
}

/// Selection of nodes, for commands that also work without nodes.
#[derive(Debug, Default, Args)]
pub struct NodeSelection {
    /// Use all ready nodes
    #[arg(long = "nodes", conflicts_with = "named")]
    pub all: bool,
    /// Use this node; can be repeated
    #[arg(long = "node", value_name = "NODE", id = "named")]
    pub named: Vec<String>,
}

impl NodeSelection {
    /// Returns the selected nodes, where an empty list stands for all ready nodes. Returns `None` if neither
    /// option is given.
    pub fn selected(&self) -> Option<&[String]> {
        (self.all || !self.named.is_empty()).then_some(&self.named[..])
    }
}

#[derive(Debug, Args)]
pub struct InspectImage {
    /// Name of the image [default registry: that of the context]
    pub name: String,
    /// Platform, as OS/ARCHITECTURE [default: the platform of this machine]
    #[arg(long)]
    pub platform: Option<String>,
    /// Output format
    #[arg(short, long, value_name = "FORMAT")]
    pub output: Option<Format>,
    #[command(flatten)]
    pub registry: RegistryArgs,
}

#[derive(Debug, Args)]
pub struct Save {
    /// Names of the images [default registry: that of the context]
    #[arg(required = true, value_name = "NAME")]
    pub images: Vec<String>,
    /// File to write [default: standard output]
    #[arg(short = 'o', long = "output", value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Platform, as OS/ARCHITECTURE [default: the platform of this machine]
    #[arg(long)]
    pub platform: Option<String>,
    /// Save all platforms and all other parts of the images, such as attestations
    #[arg(long, conflicts_with = "platform")]
    pub all_platforms: bool,
    #[command(flatten)]
    pub registry: RegistryArgs,
}

#[derive(Debug, Args)]
pub struct Load {
    /// Archive to load [default: standard input]
    #[arg(value_name = "FILE")]
    pub file: Option<String>,
    /// New name of the image [default: the names in the archive]; the first argument if --input is given
    pub name: Option<String>,
    /// Archive to load, as an alternative to the FILE argument
    #[arg(short, long, value_name = "FILE")]
    pub input: Option<PathBuf>,
    #[command(flatten)]
    pub registry: RegistryArgs,
}

#[derive(Debug, Args)]
pub struct Import {
    /// Root file system: a directory, a tar archive, or - for a tar archive on standard input
    pub source: PathBuf,
    /// Name of the image, as HOST:PORT/NAME:TAG [default registry: that of the context]
    pub name: String,
    /// Entrypoint of the image, split into words like in a shell
    #[arg(long, value_name = "COMMAND")]
    pub entrypoint: Option<String>,
    /// Default command of the image, split into words like in a shell
    #[arg(long, value_name = "COMMAND", allow_hyphen_values = true)]
    pub cmd: Option<String>,
    /// Environment variable of the image; can be repeated
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub env: Vec<String>,
    /// User that runs the command, as USER[:GROUP]
    #[arg(long)]
    pub user: Option<String>,
    /// Working directory of the command
    #[arg(long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Label of the image; can be repeated
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
    /// Platform, as OS/ARCHITECTURE [default: the platform of this machine]
    #[arg(long)]
    pub platform: Option<String>,
    #[command(flatten)]
    pub registry: RegistryArgs,
}

#[derive(Debug, Args)]
pub struct BuildImage {
    /// Directory of the build context, or - to read only a Dockerfile from standard input
    #[arg(value_name = "PATH")]
    pub directory: String,
    /// Name of the image, as HOST:PORT/NAME:TAG [default registry: that of the context]; can be repeated
    #[arg(short, long, value_name = "NAME")]
    pub tag: Vec<String>,
    /// Dockerfile [default: PATH/Dockerfile]
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Build argument; without =VALUE, the value is taken from this client's environment
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub build_arg: Vec<String>,
    /// Stage to build [default: the last one]
    #[arg(long, value_name = "STAGE")]
    pub target: Option<String>,
    /// Platform, as OS/ARCHITECTURE [default: the platform of the node]; with several, separated by commas,
    /// the result is an index with an image for each
    #[arg(long, value_delimiter = ',')]
    pub platform: Vec<String>,
    /// Secret for RUN --mount=type=secret; can be repeated
    #[arg(long, value_name = "id=NAME,src=FILE")]
    pub secret: Vec<String>,
    /// SSH agent or key for RUN --mount=type=ssh and ADD git@HOST:PATH; can be repeated
    #[arg(long, value_name = "default|ID[=SOCKET|KEY]")]
    pub ssh: Vec<String>,
    /// Label of the image; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
    /// Additional build context: replaces the stage or image NAME by a directory or by docker-image://IMAGE
    #[arg(long, value_name = "NAME=PATH")]
    pub build_context: Vec<String>,
    /// Network of RUN instructions without --network: default, host or none
    #[arg(long, value_name = "NETWORK")]
    pub network: Option<String>,
    /// Let the Dockerfile use the node's network with RUN --network=host
    #[arg(long, value_name = "ENTITLEMENT", value_parser = [wharf_compose::Build::HOST_NETWORK])]
    pub allow: Vec<String>,
    /// Additional entry in /etc/hosts of RUN instructions; can be repeated
    #[arg(long, value_name = "NAME:ADDRESS")]
    pub add_host: Vec<String>,
    /// Size of /dev/shm of RUN instructions
    #[arg(long, value_name = "SIZE")]
    pub shm_size: Option<String>,
    /// Resource limit of RUN instructions, such as nofile=1024:2048; can be repeated
    #[arg(long, value_name = "NAME=SOFT[:HARD]")]
    pub ulimit: Vec<String>,
    /// Do not use the build cache
    #[arg(long)]
    pub no_cache: bool,
    /// Check registries for newer base images
    #[arg(long)]
    pub pull: bool,
    /// Write the image to type=local|tar|oci,dest=PATH instead of pushing it
    #[arg(short, long, value_name = "OUTPUT")]
    pub output: Option<String>,
    /// Image to use as a cache source, as NAME or type=registry,ref=NAME; can be repeated
    #[arg(long, value_name = "NAME")]
    pub cache_from: Vec<String>,
    /// Name to push the build cache as, for use with --cache-from; or type=registry,ref=NAME,mode=min|max
    #[arg(long, value_name = "NAME")]
    pub cache_to: Option<String>,
    /// Node that runs the build [default: selected by the cluster]
    #[arg(long)]
    pub node: Option<String>,
    /// Progress output
    #[arg(long, default_value = "auto")]
    pub progress: ProgressMode,
    /// Print only the digest of the image
    #[arg(short, long)]
    pub quiet: bool,
}

/// Form in which the progress of a build is shown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum ProgressMode {
    /// Like tty on a terminal, otherwise like plain
    #[default]
    Auto,
    /// Print log lines
    Plain,
    /// Show the running steps
    Tty,
    /// Print no progress
    Quiet,
}
