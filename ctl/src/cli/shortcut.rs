//! Shortcuts for users of docker, compose and kubectl. Each one expands to another command.

use super::{
    Apply, BuildImage, Command, ComposeFileArgs, Format, Get, ImageCommand, Inspect, ListArgs, ListImages,
    Logs, PullImage, PushImage, Rm, RolloutCommand, Scale, Update,
};
use clap::{Args, Subcommand};
use std::path::PathBuf;
use wharf_proto::kinds::{Description, SERVICES, STACKS, TASKS};

// Shortcuts are hidden, so that the help lists one command for each purpose. The end of the help names the
// shortcuts.
#[derive(Debug, Subcommand)]
pub enum Shortcut {
    /// List tasks (same as: wharf get tasks)
    #[command(hide = true)]
    Ps(Ps),
    /// List stacks (same as: wharf get stacks)
    #[command(hide = true)]
    Ls(Ls),
    /// Build an image (same as: wharf image build)
    #[command(hide = true, after_help = "To build the images of a Compose file, use wharf compose build.")]
    Build(Box<BuildImage>),
    /// Pull an image (same as: wharf image pull)
    #[command(hide = true)]
    Pull(PullImage),
    /// Push an image (same as: wharf image push)
    #[command(hide = true)]
    Push(PushImage),
    /// List images (same as: wharf image ls)
    #[command(hide = true)]
    Images(ListImages),
    /// Manage services
    #[command(hide = true, subcommand)]
    Service(ServiceCommand),
    /// Manage stacks
    #[command(hide = true, subcommand)]
    Stack(StackCommand),
}

#[derive(Debug, Args)]
pub struct Ps {
    /// Only list tasks of these stacks and services, or these tasks
    #[arg(value_name = "STACK|SERVICE|TASK")]
    pub names: Vec<String>,
    /// Include tasks that have ended
    #[arg(short, long)]
    pub all: bool,
    /// Print names only
    #[arg(short, long, conflicts_with = "output")]
    pub quiet: bool,
    #[command(flatten)]
    pub list: ListArgs,
}

#[derive(Debug, Args)]
pub struct Ls {
    /// Print names only
    #[arg(short, long, conflicts_with = "output")]
    pub quiet: bool,
    #[command(flatten)]
    pub list: ListArgs,
}

/// Subcommands of `wharf service`, with the names of those of `docker service`.
#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    /// List services (same as: wharf get services)
    Ls(Ls),
    /// List the tasks of services (same as: wharf get tasks)
    Ps(Ps),
    /// Print the logs of services (same as: wharf logs)
    Logs(Logs),
    /// Print all fields of services as JSON (same as: wharf inspect service/NAME)
    Inspect {
        /// Names of the services
        #[arg(required = true, value_name = "SERVICE")]
        services: Vec<String>,
    },
    /// Set the number of replicas of services (same as: wharf scale)
    Scale(Scale),
    /// Update the image or environment variables of a service (same as: wharf update)
    Update(Update),
    /// Roll back a service to the previous version (same as: wharf rollout undo)
    Rollback {
        /// Name of the service
        service: String,
        /// Print the plan, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Exit immediately instead of waiting until the rollback finishes
        #[arg(short, long)]
        detach: bool,
    },
    /// Remove services (same as: wharf rm service)
    Rm(RemoveArgs),
}

/// Subcommands of `wharf stack`, with the names of those of `docker stack`.
#[derive(Debug, Subcommand)]
pub enum StackCommand {
    /// List stacks (same as: wharf get stacks)
    Ls(Ls),
    /// List the tasks of stacks (same as: wharf get tasks)
    Ps(Ps),
    /// List the services of a stack (same as: wharf get services --stack STACK)
    Services {
        /// Name of the stack
        stack: String,
    },
    /// Create or update a stack from a Compose file (same as: wharf apply)
    Deploy {
        /// Compose file; can be repeated, and later files override earlier ones
        #[arg(short = 'c', long = "compose-file", value_name = "FILE")]
        compose_files: Vec<PathBuf>,
        /// Show the values of environment variables and other settings that may be secret
        #[arg(long)]
        show_values: bool,
        /// Accept a loss of data, backups or services that the files do not show; --yes does not
        #[arg(long)]
        accept_loss: bool,
        /// Take no restore point before a service gets another image
        #[arg(long)]
        no_restore_point: bool,
        /// Print the plan, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Exit immediately instead of waiting until all tasks run
        #[arg(short, long)]
        detach: bool,
        /// Name of the stack
        stack: String,
    },
    /// Remove stacks (same as: wharf rm stack)
    Rm(RemoveArgs),
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Names
    #[arg(required = true, value_name = "NAME")]
    pub targets: Vec<String>,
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
}

impl Shortcut {
    /// Returns the command that this shortcut stands for.
    pub fn expand(self) -> Command {
        match self {
            Shortcut::Ps(args) => list_tasks(args),
            Shortcut::Ls(args) => list(&STACKS, args),
            Shortcut::Build(args) => Command::Image(ImageCommand::Build(args)),
            Shortcut::Pull(args) => Command::Image(ImageCommand::Pull(args)),
            Shortcut::Push(args) => Command::Image(ImageCommand::Push(args)),
            Shortcut::Images(args) => Command::Image(ImageCommand::Ls(args)),
            Shortcut::Service(command) => match command {
                ServiceCommand::Ls(args) => list(&SERVICES, args),
                ServiceCommand::Ps(args) => list_tasks(args),
                ServiceCommand::Logs(args) => Command::Logs(args),
                ServiceCommand::Inspect { services } => {
                    let targets = services.iter().map(|name| format!("service/{name}")).collect();
                    Command::Inspect(Inspect { targets, output: Format::Json })
                }
                ServiceCommand::Scale(args) => Command::Scale(args),
                ServiceCommand::Update(args) => Command::Update(args),
                ServiceCommand::Rollback { service, dry_run, detach } => {
                    let (name, show_values) = (service, false);
                    Command::Rollout(RolloutCommand::Undo {
                        name,
                        to: None,
                        with_data: false,
                        accept_loss: false,
                        no_restore_point: false,
                        dry_run,
                        yes: false,
                        detach,
                        show_values,
                    })
                }
                ServiceCommand::Rm(args) => remove("service", args),
            },
            Shortcut::Stack(command) => match command {
                StackCommand::Ls(args) => list(&STACKS, args),
                StackCommand::Ps(args) => list_tasks(args),
                StackCommand::Services { stack } => {
                    Command::Get(Get { stack: Some(stack), ..Get::all(&SERVICES, Format::Table.into()) })
                }
                StackCommand::Deploy {
                    compose_files,
                    show_values,
                    accept_loss,
                    no_restore_point,
                    dry_run,
                    yes,
                    detach,
                    stack,
                } => {
                    let files = ComposeFileArgs {
                        compose_files,
                        project_name: Some(stack),
                        ..ComposeFileArgs::default()
                    };
                    Command::Apply(Apply {
                        files,
                        plan: dry_run,
                        show_values,
                        yes,
                        accept_loss,
                        no_restore_point,
                        detach,
                        ..Apply::default()
                    })
                }
                StackCommand::Rm(args) => remove("stack", args),
            },
        }
    }
}

fn list_tasks(args: Ps) -> Command {
    let list = apply_quiet(args.list, args.quiet);
    Command::Get(Get { names: args.names, all: args.all, ..Get::all(&TASKS, list) })
}

fn list(kind: &'static Description, args: Ls) -> Command {
    Command::Get(Get::all(kind, apply_quiet(args.list, args.quiet)))
}

fn apply_quiet(list: ListArgs, is_quiet: bool) -> ListArgs {
    if is_quiet { ListArgs { output: Format::Name.into(), ..list } } else { list }
}

fn remove(kind: &str, args: RemoveArgs) -> Command {
    let names = std::iter::once(kind.to_owned()).chain(args.targets).collect();
    let RemoveArgs { volumes, erase, yes, detach, .. } = args;
    Command::Rm(Rm { names, volumes, erase, yes, detach, force: false, hides_kept_volumes: false })
}

/// Returns a hint for a command that other tools have and `wharf` does not.
pub fn suggest_alternative(command: &str) -> Option<&'static str> {
    Some(match command {
        "create" => {
            "to create a stack, use: wharf apply -f FILE; to create other objects, use: wharf secret|config|volume|network create"
        }
        "edit" | "patch" | "set" | "replace" => {
            "to change a service, use: wharf update SERVICE --image IMAGE; or edit its Compose file and use: wharf apply -f FILE"
        }
        "cordon" => "to mark a node as unschedulable, use: wharf node cordon NODE",
        "uncordon" => "to make a node schedulable again, use: wharf node activate NODE",
        "drain" => "to move all tasks off a node, use: wharf node drain NODE",
        "label" | "taint" => "to label a node, use: wharf node label NODE KEY=VALUE",
        "port" | "expose" => {
            "to reach a port from this computer, use: wharf port-forward SERVICE PORT; to list published ports, use: wharf get services"
        }
        "info" | "system" | "cluster-info" | "swarm" => {
            "to show the state of the cluster, use: wharf get nodes, wharf get controllers"
        }
        "container" | "task" | "pod" | "pods" => "to list tasks, use: wharf ps",
        "rmi" => "to remove an image, use: wharf image rm IMAGE",
        "tag" | "save" | "load" | "history" | "prune" | "builder" | "buildx" | "search" => {
            "image commands start with: wharf image"
        }
        "api-resources" | "explain" => "to list the kinds of objects, use: wharf get --help",
        "rename" => "objects cannot be renamed; apply the stack with the new name and remove the old one",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::Parser;

    fn expand(line: &str) -> Command {
        let cli = Cli::try_parse_from(line.split(' ')).unwrap();
        match cli.command {
            Command::Shortcut(shortcut) => shortcut.expand(),
            other => other,
        }
    }

    #[test]
    fn shortcuts_equal_their_full_commands() {
        for (short, long) in [
            ("wharf ps -a shop", "wharf get tasks -a shop"),
            ("wharf ps -q", "wharf get tasks -o name"),
            ("wharf ls", "wharf get stacks"),
            // `up` and `delete` are aliases in clap, not shortcuts.
            ("wharf up -f a.yaml -d", "wharf apply -f a.yaml -d"),
            ("wharf build -t app:1 .", "wharf image build -t app:1 ."),
            ("wharf pull nginx:1", "wharf image pull nginx:1"),
            ("wharf push nginx:1 app:1", "wharf image push nginx:1 app:1"),
            ("wharf images --local", "wharf image ls --local"),
            ("wharf service ls", "wharf get services"),
            ("wharf service ps web", "wharf get tasks web"),
            ("wharf service logs -f web", "wharf logs -f web"),
            ("wharf service scale web=3", "wharf scale web=3"),
            ("wharf service rollback web", "wharf rollout undo web"),
            ("wharf service inspect web", "wharf inspect service/web"),
            ("wharf service rm -y web", "wharf rm -y service web"),
            ("wharf service update --image a:2 web", "wharf update --image a:2 web"),
            ("wharf stack services shop", "wharf get services --stack shop"),
            ("wharf stack deploy -c a.yaml shop", "wharf apply -f a.yaml -p shop"),
            ("wharf stack rm shop", "wharf rm stack shop"),
            ("wharf delete shop", "wharf rm shop"),
        ] {
            assert_eq!(format!("{:?}", expand(short)), format!("{:?}", expand(long)), "{short}");
        }
    }
}
