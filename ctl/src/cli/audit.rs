//! Arguments of `wharf audit` and `wharf certificate`.

use super::ListArgs;
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Examples:
  wharf audit
  wharf audit --user alice --stack shop --since 24h
  wharf audit -f -o json")]
pub struct Audit {
    #[command(subcommand)]
    pub command: Option<AuditCommand>,
    /// Only show entries of this user, token, admin or node
    #[arg(short, long, value_name = "NAME")]
    pub user: Option<String>,
    /// Only show entries about this stack; required unless you are an admin
    #[arg(long)]
    pub stack: Option<String>,
    /// Only show entries since a time (2026-01-31T12:00:00Z) or a duration ago (10m)
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Only show entries until a time or a duration ago
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Number of most recent entries to show [default: 50 in a table without --since, otherwise all]
    #[arg(long, short = 'n', value_name = "ENTRIES")]
    pub tail: Option<u32>,
    /// Watch for new entries
    #[arg(short, long)]
    pub follow: bool,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub output: AuditFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum AuditFormat {
    /// Table
    Table,
    /// One JSON object in each line
    Json,
}

#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Show or set the HTTP server that gets all entries
    ///
    /// The leader posts the entries as lines of JSON, each at least once. Without arguments, shows the server
    /// and how many entries wait for it.
    #[command(after_help = "\
Examples:
  wharf audit server https://logs.example.org/wharf --authorization-file header.txt
  wharf audit server
  wharf audit server --off")]
    Server(AuditServer),
}

#[derive(Debug, Args)]
pub struct AuditServer {
    /// URL of the server
    pub url: Option<String>,
    /// File with the value of the header Authorization, such as "Bearer TOKEN"
    #[arg(long, value_name = "FILE", requires = "url")]
    pub authorization_file: Option<PathBuf>,
    /// File with the certificate of the server's authority, if the controllers' machines do not trust it
    #[arg(long, value_name = "FILE", requires = "url")]
    pub ca_file: Option<PathBuf>,
    /// Stop sending entries
    #[arg(long, conflicts_with = "url")]
    pub off: bool,
}

#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// Store a certificate for host names that you have got elsewhere
    ///
    /// Routes use it instead of an automatic one until it expires. A certificate with the same name is
    /// replaced.
    #[command(after_help = "\
Examples:
  wharf certificate add --cert fullchain.pem --key privkey.pem
  wharf certificate add company --cert certificate-and-key.pem")]
    Add {
        /// Name in lists [default: its first host name]
        name: Option<String>,
        /// PEM file with the certificate, followed by those of its issuers
        #[arg(long, value_name = "FILE")]
        cert: PathBuf,
        /// PEM file with the private key [default: that of --cert]
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
    },
    /// Remove a certificate that was added
    #[command(
        alias = "remove",
        after_help = "\
Examples:
  wharf certificate rm shop.example.org"
    )]
    Rm {
        /// Name of the certificate, as in wharf get certificates
        name: String,
    },
    /// Request the certificate for a host name now
    #[command(after_help = "\
Examples:
  wharf certificate renew shop.example.org")]
    Renew {
        /// Name of the certificate, as in wharf get certificates
        name: String,
    },
    /// Print the certificate with which clients check internal host names
    #[command(after_help = "\
Examples:
  wharf certificate authority > wharf-routes.pem")]
    Authority,
    /// List the identities that have certificates, and the state of a rotation
    #[command(
        alias = "list",
        after_help = "\
Examples:
  wharf certificate ls
  wharf certificate ls -o json"
    )]
    Ls {
        #[command(flatten)]
        list: ListArgs,
    },
    /// Refuse all certificates of an admin or a registry
    ///
    /// This includes all copies and renewals, and ends open connections. It cannot be undone. A controller
    /// replaces its admin.json if that is revoked.
    #[command(after_help = "\
Examples:
  wharf certificate revoke admin c1-0a1b2c3d
  wharf certificate revoke registry r1 --yes")]
    Revoke {
        /// Role of the identity
        role: RevocableRole,
        /// Name of the identity, as in wharf certificate ls
        name: String,
        /// Also revoke your own identity, or one that the cluster has not seen
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Start to replace the cluster's certificate authority
    ///
    /// Both authorities are trusted until finish-rotation. Controllers, nodes and registries get new
    /// certificates within seconds, and contexts with their next command. The join tokens are replaced.
    /// Containers keep running.
    #[command(after_help = "\
Examples:
  wharf certificate rotate-authority")]
    RotateAuthority {
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Stop trusting the old certificate authority
    #[command(after_help = "\
Examples:
  wharf certificate finish-rotation
  wharf certificate finish-rotation --force")]
    FinishRotation {
        /// Lock out all who have no certificate of the new authority
        #[arg(long)]
        force: bool,
        /// Accepted for scripts; this command asks for no confirmation
        #[arg(short, long, hide = true)]
        yes: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RevocableRole {
    /// Holder of an admin.json
    Admin,
    /// Registry that has joined the cluster
    Registry,
    // These roles cannot be revoked, but `wharf certificate ls` shows them. They are accepted so that the
    // error can name the right command (`commands/cluster/certificate.rs`).
    #[value(hide = true)]
    User,
    #[value(hide = true)]
    Agent,
    #[value(hide = true)]
    Controller,
}
