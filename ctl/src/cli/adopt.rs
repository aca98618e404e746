//! Arguments of `wharf adopt`.

use clap::Args;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf adopt --plan
  wharf adopt
  wharf adopt shop --node a1
  wharf adopt --undo
  wharf adopt --finish")]
pub struct Adopt {
    /// Compose projects, stacks of Swarm, or single containers [default: all]
    #[arg(value_name = "PROJECT")]
    pub projects: Vec<String>,
    /// Look only at the Docker of this node, also if it is not trusted
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Print the plan, and change nothing
    #[arg(long, visible_alias = "dry-run")]
    pub plan: bool,
    /// Node whose data to take for a volume that several nodes of a swarm have; can be repeated
    #[arg(long = "volume", value_name = "NAME=NODE", value_parser = parse_choice, conflicts_with = "undo")]
    pub volumes: Vec<(String, String)>,
    /// Give the projects back to Docker, with the data that was written since
    #[arg(long)]
    pub undo: bool,
    /// Remove the old containers and volumes of adopted projects from Docker, and so the way back
    #[arg(long, conflicts_with_all = ["undo", "volumes"])]
    pub finish: bool,
    /// With --finish, accept that jobs of the machine then back up empty volumes; --yes does not
    #[arg(long, requires = "finish")]
    pub accept_loss: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

fn parse_choice(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, node)) if !name.is_empty() && !node.is_empty() => Ok((name.to_owned(), node.to_owned())),
        _ => Err("expected a volume and a node, such as shop_data=a1".to_owned()),
    }
}
