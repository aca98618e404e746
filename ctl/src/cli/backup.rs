//! Arguments of `wharf backup` and `wharf restore`.

use clap::{Args, ValueEnum};
use std::path::PathBuf;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf backup wharf-monday.bak
  wharf backup - | gpg --encrypt -r ops > wharf.bak.gpg
  wharf backup --inspect wharf-monday.bak")]
pub struct Backup {
    /// File to write, or - for standard output
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Verify an existing backup and print its details, without connecting to a cluster
    #[arg(long, conflicts_with = "force")]
    pub inspect: bool,
    /// Output format of --inspect
    #[arg(short, long, default_value = "table", value_name = "FORMAT", requires = "inspect")]
    pub output: InspectFormat,
    /// Overwrite the file even if it is not a backup
    #[arg(long)]
    pub force: bool,
}

/// Output format of `wharf backup --inspect`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum InspectFormat {
    /// Table
    Table,
    /// JSON
    Json,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf-controller --bootstrap --advertise 10.0.0.1:7400       On the controller's machine
  wharf context add admin.json --name home --use
  wharf restore wharf-monday.bak
  wharf get nodes")]
pub struct Restore {
    /// Backup file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
}
