//! Arguments of `wharf secret` and `config-object`. Secrets and configs are both files that the cluster
//! stores, so they share most subcommands. A *recipient* is a public key of the encryption tool age.

use super::ListArgs;
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    #[command(flatten)]
    Stored(StoredFileCommand),
    /// Print the recipient of age for which SOPS encrypts the files of a stack
    ///
    /// The first call creates the stack's key. It stays in the cluster as the secret STACK/sops-key.
    #[command(after_help = "\
Example:
  wharf secret recipient shop")]
    Recipient(Recipient),
}

#[derive(Debug, Args)]
pub struct Recipient {
    /// Name of the stack, which need not exist yet
    pub stack: String,
    /// Use the key for the previews of the stack's source
    #[arg(long)]
    pub previews: bool,
    /// Store the keys in this file of age instead of creating one; - is standard input
    #[arg(long, value_name = "FILE")]
    pub import: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub enum StoredFileCommand {
    /// Create a secret or config from a file or standard input
    #[command(after_help = "\
Examples:
  wharf secret create site-key site.key
  wharf config create nginx-conf nginx.conf")]
    Create(CreateFile),
    /// List secrets or configs
    Ls {
        #[command(flatten)]
        list: ListArgs,
    },
    /// List secrets or configs by name, or print the content of a config
    Get {
        /// Names of the secrets or configs [default: all]
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        list: ListArgs,
        /// Print only the content; not available for secrets
        #[arg(long)]
        content: bool,
    },
    /// Print all fields of secrets or configs as JSON
    Inspect {
        /// Names of the secrets or configs
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Remove secrets or configs that no service uses
    #[command(after_help = "\
Examples:
  wharf secret rm site-key
  wharf config rm nginx-conf")]
    Rm {
        /// Names of the secrets or configs
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct CreateFile {
    /// Name of the secret or config
    pub name: String,
    /// File to store, or - for standard input
    pub file: PathBuf,
    /// Label; can be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub labels: Vec<(String, String)>,
    /// Replace the existing content; services get it with their next restart or apply
    #[arg(long)]
    pub replace: bool,
}

/// Parses `KEY=VALUE`.
pub(super) fn parse_key_value(text: &str) -> anyhow::Result<(String, String)> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => anyhow::bail!("expected KEY=VALUE"),
    }
}
