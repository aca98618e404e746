//! Arguments of `wharf registry user`.

use super::ListArgs;
use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub enum RegistryUserCommand {
    /// Create an account and print its password
    ///
    /// The password is not shown again. It is the only text on standard output.
    #[command(after_help = "\
Example:
  wharf registry user add ci --push 'shop/*' --pull '*'")]
    Add {
        /// Name of the account
        name: String,
        #[command(flatten)]
        grants: GrantArgs,
        /// Read the password from standard input instead of generating one
        #[arg(long)]
        password_stdin: bool,
        /// Registry [default: the registry of the context]
        #[arg(long, value_name = "HOST:PORT")]
        registry: Option<String>,
    },
    /// List accounts with the repositories that they may use
    Ls {
        /// Registry [default: the registry of the context]
        #[arg(long, value_name = "HOST:PORT")]
        registry: Option<String>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Replace the repositories that an account may use
    #[command(after_help = "\
Example:
  wharf registry user set ci --pull 'shop/*'")]
    Set {
        /// Name of the account
        name: String,
        #[command(flatten)]
        grants: GrantArgs,
        /// Registry [default: the registry of the context]
        #[arg(long, value_name = "HOST:PORT")]
        registry: Option<String>,
    },
    /// Replace the password of an account and print the new one
    #[command(after_help = "\
Example:
  wharf registry user password ci")]
    Password {
        /// Name of the account
        name: String,
        /// Read the password from standard input instead of generating one
        #[arg(long)]
        password_stdin: bool,
        /// Registry [default: the registry of the context]
        #[arg(long, value_name = "HOST:PORT")]
        registry: Option<String>,
    },
    /// Remove accounts
    ///
    /// Clients that are logged in with them lose access within seconds.
    #[command(after_help = "\
Example:
  wharf registry user rm ci")]
    Rm {
        /// Names of the accounts
        #[arg(required = true, value_name = "ACCOUNT")]
        accounts: Vec<String>,
        /// Registry [default: the registry of the context]
        #[arg(long, value_name = "HOST:PORT")]
        registry: Option<String>,
    },
}

/// Repositories that an account may use.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct GrantArgs {
    /// Repositories from which the account may pull; can be repeated, and * stands for any characters
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    pub pull: Vec<String>,
    /// Repositories to which the account may push; this includes pulling
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    pub push: Vec<String>,
    /// Repositories in which the account may delete images
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    pub delete: Vec<String>,
}
