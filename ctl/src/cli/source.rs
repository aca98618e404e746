//! Arguments of `wharf source`.
//!
//! A *source* is a Git repository from which the cluster deploys a stack whenever it changes. A *preview* is
//! an additional stack for another branch of that repository. A *forge* is the Git hosting service, such as
//! GitHub, to which the cluster reports the result for each commit.

use super::ListArgs;
use clap::{Args, Subcommand};
use std::{path::PathBuf, time::Duration};
use wharf_model::FORGES;

/// Examples in the help of `wharf source`.
pub(super) const EXAMPLES: &str = "\
Examples:
  wharf source add shop git@forge.example.org:team/shop.git
  wharf source add shop https://forge.example.org/team/all.git --token-file token.txt --directory apps/shop
  wharf source set shop --tags '^1.2' --needs-approval
  wharf source show shop";

#[derive(Debug, Subcommand)]
pub enum SourceCommand {
    /// Let a stack follow a repository, and print its deploy key
    ///
    /// The source has your rights. So has everybody who can push to its branch.
    #[command(after_help = "\
Example:
  wharf source add shop git@git.example.org:team/shop.git --branch main")]
    Add {
        /// Name of the stack
        #[arg(value_name = "STACK")]
        name: String,
        /// Address of the repository: git@HOST:PATH, ssh://git@HOST:PORT/PATH or https://HOST/PATH
        url: String,
        #[command(flatten)]
        settings: Box<SourceSettings>,
    },
    /// Change the settings of a source
    ///
    /// Options that are not given keep their values, and an empty text removes one. From then on, the source
    /// has your rights.
    #[command(after_help = "\
Example:
  wharf source set shop --branch stable")]
    Set {
        /// Name of the source
        #[arg(value_name = "SOURCE")]
        name: String,
        /// Address of the repository; a new one needs its tokens again
        #[arg(long)]
        url: Option<String>,
        /// Remove a variable; can be repeated
        #[arg(long = "remove-var", value_name = "NAME")]
        removed_variables: Vec<String>,
        /// Trust the next key of each SSH server
        #[arg(long)]
        forget_host_keys: bool,
        /// Replace the deploy key and the secret of webhooks
        #[arg(long)]
        renew_keys: bool,
        #[command(flatten)]
        settings: Box<SourceSettings>,
    },
    /// List sources
    Ls {
        #[command(flatten)]
        list: ListArgs,
    },
    /// Show the commits, the whole error, the waiting plan and the keys of a source
    Show {
        /// Name of the source, or of one of its previews
        #[arg(value_name = "SOURCE")]
        name: String,
        /// Show the values of environment variables and other settings that may be secret
        #[arg(long)]
        show_values: bool,
    },
    /// Deploy the newest commit now
    ///
    /// This also repeats a commit that has failed, undoes changes by hand, and looks for new images under the
    /// same tags.
    #[command(after_help = "\
Example:
  wharf source deploy shop")]
    Deploy {
        /// Name of the source, or of one of its previews
        #[arg(value_name = "SOURCE")]
        name: String,
        /// Accept a loss of data, backups or services that the commit's files do not show
        #[arg(long)]
        accept_loss: bool,
        /// Do not wait for the deployment
        #[arg(short, long)]
        detach: bool,
    },
    /// Show the plan that waits for approval, and apply it
    #[command(after_help = "\
Example:
  wharf source approve shop")]
    Approve {
        /// Name of the source, or of one of its previews
        #[arg(value_name = "SOURCE")]
        name: String,
        /// Approve only if the plan is that of this commit
        #[arg(long, value_name = "ID")]
        commit: Option<String>,
        /// Show the values of environment variables and other settings that may be secret
        #[arg(long)]
        show_values: bool,
        /// Print the plan, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Do not wait for the deployment
        #[arg(short, long)]
        detach: bool,
    },
    /// Stop following a repository; its stacks keep running
    #[command(after_help = "\
Example:
  wharf source rm shop")]
    Rm {
        /// Name of the source
        #[arg(value_name = "SOURCE")]
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct SourceSettings {
    /// Branch to follow [default: the repository's default branch]
    #[arg(long, conflicts_with = "tags")]
    pub branch: Option<String>,
    /// Follow the highest tag in a range of versions, such as ^1.2 or *
    #[arg(long, value_name = "RANGE")]
    pub tags: Option<String>,
    /// Directory of the project in the repository
    #[arg(long, value_name = "PATH")]
    pub directory: Option<String>,
    /// Compose file, relative to that directory; can be repeated [default: compose.yaml]
    #[arg(short = 'f', long = "file", value_name = "PATH")]
    pub files: Vec<String>,
    /// File with variables, relative to that directory; can be repeated [default: .env]
    #[arg(long = "env-file", value_name = "PATH")]
    pub env_files: Vec<String>,
    /// Profile to activate; can be repeated
    #[arg(long = "profile", value_name = "NAME")]
    pub profiles: Vec<String>,
    /// Variable for the Compose files, stored like a secret; NAME alone takes it from the environment; can be
    /// repeated
    #[arg(long = "var", value_name = "NAME[=VALUE]")]
    pub variables: Vec<String>,
    /// Download submodules [default: true]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub submodules: Option<bool>,
    /// Time between two looks at the repository [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub interval: Option<Duration>,
    /// Time without progress after which a commit is rolled back [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub deploy_timeout: Option<Duration>,
    /// Apply each plan only after wharf source approve
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub needs_approval: Option<bool>,
    /// Give each branch that matches a pattern, such as feature/*, a stack of its own
    #[arg(long, value_name = "PATTERN")]
    pub previews: Option<String>,
    /// Largest number of previews [default: 5]
    #[arg(long, value_name = "N")]
    pub max_previews: Option<u32>,
    /// Time after which the volumes and images of a removed preview are deleted, or forever [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = parse_keep_time)]
    pub keep_preview_data: Option<Duration>,
    /// File with the certificate of the authority of the repository's server and of the forge
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<String>,
    /// File with a token or password for HTTPS; - is standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// User name that belongs to the token, if the server needs one
    #[arg(long)]
    pub user: Option<String>,
    /// Key of the SSH server, such as "ssh-ed25519 AAAA..."; can be repeated [default: the first key that it
    /// shows]
    #[arg(long = "host-key", value_name = "KEY")]
    pub host_keys: Vec<String>,
    /// Kind of the server that shows the results at the commits, if its name does not tell
    #[arg(long, value_parser = FORGES)]
    pub forge: Option<String>,
    /// Address of that server, if it differs from that of the repository
    #[arg(long, value_name = "URL")]
    pub forge_url: Option<String>,
    /// File with a token that may write the statuses of commits; - is standard input
    #[arg(long, value_name = "FILE")]
    pub forge_token_file: Option<PathBuf>,
    /// Do not wait for the deployment
    #[arg(short, long)]
    pub detach: bool,
}

/// Parses a duration of at least one second, or `forever`. The API represents `forever` as 0.
fn parse_keep_time(text: &str) -> anyhow::Result<Duration> {
    if text == "forever" {
        return Ok(Duration::ZERO);
    }
    let time = humantime::parse_duration(text)?;
    anyhow::ensure!(time >= Duration::from_secs(1), "must be at least 1s, or forever");
    Ok(time)
}
