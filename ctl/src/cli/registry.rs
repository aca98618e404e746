//! Arguments of `wharf login` and `wharf registry`.

use super::{ListArgs, RegistryUserCommand};
use clap::{Args, Subcommand};

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf login registry.example.com:5000 -u deploy
  pass show registry | wharf login registry.example.com -u deploy --password-stdin
  wharf login docker.io -u ann")]
pub struct Login {
    /// Registry, as HOST or HOST:PORT [default: the cluster's default registry]
    pub registry: Option<String>,
    /// User name; prompted for if omitted
    #[arg(short, long = "username", value_name = "USER")]
    pub user: Option<String>,
    /// Read the password or access token from standard input
    #[arg(long)]
    pub password_stdin: bool,
}

#[derive(Debug, Subcommand)]
pub enum RegistryCommand {
    /// List registries
    Ls {
        #[command(flatten)]
        list: ListArgs,
    },
    /// Set the options of a registry
    ///
    /// Options that are not given keep their values.
    #[command(after_help = "\
Examples:
  wharf registry set 10.0.0.20:5000 --default
  wharf registry set docker.io --mirror mirror.lan:5000")]
    Set(SetRegistry),
    /// Remove registries with their settings and logins
    #[command(after_help = "\
Example:
  wharf registry rm 10.0.0.20:5000")]
    Rm {
        /// Registries, as HOST or HOST:PORT
        #[arg(required = true, value_name = "REGISTRY")]
        registries: Vec<String>,
    },
    /// Replace a lost registry, and fill the new one from the nodes
    ///
    /// Nodes push the images of all services, with the same digests and tags. The new registry takes over the
    /// settings of the lost one, and becomes its mirror, so that no service has to change. Running the
    /// command again is safe.
    #[command(after_help = "\
Examples:
  wharf registry replace 192.0.2.1:5000 --machine web2
  wharf registry replace 192.0.2.1:5000 --with 192.0.2.2:5000")]
    Replace(ReplaceRegistry),
    /// Print a password for docker login at the cluster's registry
    ///
    /// The password has your roles. It ends after 8 hours, or earlier with your login or access. Any user
    /// name works with it.
    #[command(after_help = "\
Example:
  wharf registry password | docker login 192.0.2.1:5000 -u ann --password-stdin")]
    Password {
        /// Registry [default: the registry of the context]
        #[arg(long, value_name = "HOST:PORT")]
        registry: Option<String>,
    },
    /// Manage accounts in a registry of the cluster
    ///
    /// Users and machines without a certificate of the cluster log in with an account, for example with
    /// docker login. Nodes need none.
    #[command(
        subcommand,
        after_help = "\
Examples:
  wharf registry user add ci --push 'shop/*' --pull '*'
  wharf registry user add ann --pull '*' --password-stdin < password.txt
  wharf registry user ls
  wharf registry user password ci
  wharf registry user rm ci"
    )]
    User(RegistryUserCommand),
}

#[derive(Debug, Args)]
pub struct ReplaceRegistry {
    /// Lost registry, as HOST:PORT
    #[arg(value_name = "REGISTRY")]
    pub lost: String,
    /// Start the new registry on this machine, through SSH: the name of a node, or as ssh names it
    #[arg(long, value_name = "NODE", required_unless_present = "with", conflicts_with = "with")]
    pub machine: Option<String>,
    /// Use a registry that runs already; it can have the address of the lost one
    #[arg(long, value_name = "HOST:PORT")]
    pub with: Option<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct SetRegistry {
    /// Registry, as HOST or HOST:PORT; docker.io is Docker Hub
    pub registry: String,
    /// Mirror to try before the registry; can be repeated, and replaces the existing mirrors
    #[arg(long = "mirror", value_name = "HOST:PORT")]
    pub mirrors: Vec<String>,
    /// Remove all mirrors
    #[arg(long, conflicts_with = "mirrors")]
    pub no_mirrors: bool,
    /// Connect to the registry with plain HTTP
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub plain_http: Option<bool>,
    /// Use the registry for image names without a registry, such as nginx:1
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub default: Option<bool>,
    /// Let all nodes pull images of other registries through this one, which keeps copies
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub cache: Option<bool>,
}
