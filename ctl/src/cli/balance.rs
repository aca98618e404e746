//! Arguments of `wharf rebalance`.

use super::Format;
use clap::{Args, ValueEnum};
use std::time::Duration;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf rebalance
  wharf rebalance shop/web --live     Move the tasks of one service with their memory
  wharf rebalance --auto on           Let the cluster do it, slowly")]
pub struct Rebalance {
    /// Stacks or services whose tasks may move [default: all]
    #[arg(value_name = "STACK|SERVICE")]
    pub names: Vec<String>,
    /// Move the tasks with their memory, as wharf move does, instead of replacing them
    #[arg(long)]
    pub live: bool,
    /// Print the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Output format of --dry-run
    #[arg(short, long, default_value = "table", value_name = "FORMAT", requires = "dry_run")]
    pub output: Format,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Set whether the cluster rebalances by itself, and move nothing now; without a value, show that
    #[arg(long, value_name = "SWITCH", conflicts_with_all = ["names", "live", "dry_run"])]
    pub auto: Option<Option<Switch>>,
    /// With --auto on: time for which a node has to be ready before tasks move to it or from it [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, requires = "auto")]
    pub stable_for: Option<Duration>,
}

/// Value of a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    On,
    Off,
}
