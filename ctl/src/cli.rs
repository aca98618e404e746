//! Command line of `wharf`: commands, options and their help texts.

mod access;
mod adopt;
mod audit;
mod auth;
mod backup;
mod balance;
mod cluster;
mod columns;
mod command;
pub mod compose;
mod help;
#[cfg(test)]
mod help_snapshot;
mod image;
mod job;
mod machine;
mod network;
mod notify;
mod proxy;
mod query;
mod registry;
mod registry_user;
#[cfg(test)]
mod remedies;
mod shortcut;
mod source;
mod stack;
mod stop;
mod store;
mod task;
mod volume;

pub use access::{
    AuthCommand, CanI, GroupCommand, PermitCommand, QuotaCommand, RoleChanges, SetQuota, UserCommand,
};
pub use adopt::Adopt;
pub use audit::{Audit, AuditCommand, AuditFormat, AuditServer, CertificateCommand, RevocableRole};
pub use auth::{
    AccessTokenCommand, Admission, AuthLogin, Expiry, GivenRoles, Invitation, ProviderCommand,
    ProviderSettings, RuleCommand,
};
pub use backup::{Backup, InspectFormat, Restore, RestoreOnMachine};
pub use balance::{Rebalance, Switch};
pub use cluster::{ContextCommand, ControllerCommand, NodeCommand, TokenCommand, TokenRole};
pub use columns::{Column, FieldPath, ListArgs, ListOutput};
pub use command::Command;
pub use help::{HELP_ALL, build_full_parser, build_parser};
pub use image::{
    BuildImage, ImageCommand, ImageUpdates, Import, InspectImage, ListImages, Load, ProgressMode, PullImage,
    PushImage, RegistryArgs, Save,
};
pub use job::JobCommand;
pub use machine::{AddMachines, Doctor, JoinCommand, MachineCommand, RebootMachines, RemoveMachine, Upgrade};
pub use network::{CreateNetwork, NetworkCommand};
pub use notify::{AddTarget, NotifyCommand, Severity, SilencedProblems};
pub use proxy::{ProxyCommand, ProxyLogs, ProxySettings};
pub use query::{Describe, Events, Get, LabelFilter, Logs, Status};
pub use registry::{Login, RegistryCommand, ReplaceRegistry, SetRegistry};
pub use registry_user::{GrantArgs, RegistryUserCommand};
pub use shortcut::{Shortcut, suggest_alternative};
pub use source::{SourceCommand, SourceSettings};
pub use stack::{
    Apply, ComposeFileArgs, Config, ConfigFormat, Down, Download, Outdated, Plan, ResolveImage, Rm,
    RolloutCommand, Scale, Update,
};
pub use stop::{Start, Stop};
pub use store::{CreateFile, Recipient, SecretCommand, StoredFileCommand};
pub use task::{
    Attach, Commit, Cp, DetachArgs, Diff, Exec, Export, Inspect, Kill, Move, Pause, PortForward, PortPair,
    Restart, Run, Stats, Top, Wait,
};
pub use volume::{CopyArgs, KeptVersion, RepositoryArgs, RestoreVolume, VolumeCommand, VolumeSelection};

use clap::{Parser, ValueEnum};
use std::time::Duration;

/// Timeout of one request, unless `--timeout` is given.
const DEFAULT_CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of waiting for tasks, unless `--timeout` is given.
const DEFAULT_WAIT_TIMEOUT: Duration = Duration::from_secs(600);

/// Argument that stands for the stack of the project in the current directory.
pub const LOCAL_STACK: &str = "./";

/// ID of the option `--controller` in clap.
pub const CONTROLLER_ADDRESSES_ID: &str = "controller_addresses";
/// Heading of the options that every command accepts. Help shows them last.
const GLOBAL_HEADING: &str = "Global options";

/// Run and manage containers on a Wharf cluster
#[derive(Debug, Parser)]
#[command(name = "wharf", version)]
pub struct Cli {
    /// Context (cluster) to use instead of the current one
    #[arg(long, global = true, env = "WHARF_CONTEXT", value_name = "NAME", help_heading = GLOBAL_HEADING)]
    pub context: Option<String>,
    /// Addresses of controllers to use instead of those in the context
    // With the id `controller`, clap would also store the argument of `wharf controller rm CONTROLLER` here.
    #[arg(
        id = CONTROLLER_ADDRESSES_ID,
        long = "controller",
        global = true,
        env = "WHARF_CONTROLLERS",
        value_delimiter = ',',
        value_name = "HOST:PORT",
        help_heading = GLOBAL_HEADING
    )]
    pub controller: Vec<String>,
    /// Timeout of requests (default: 20s) and of waiting for tasks (default: 10m)
    #[arg(
        long,
        global = true,
        value_parser = parse_seconds,
        value_name = "DURATION",
        help_heading = GLOBAL_HEADING
    )]
    pub timeout: Option<Duration>,
    #[command(subcommand)]
    pub command: Command,
}

impl Command {
    /// Returns whether signals to this process are forwarded to a process in the cluster.
    pub fn forwards_signals(&self) -> bool {
        match self {
            Command::Compose(args) => args.verb.handles_signals(),
            _ => matches!(self, Command::Exec(_) | Command::Run(_) | Command::Attach(_)),
        }
    }
}

/// Parses a duration such as `2m`. As for Docker, a bare number counts seconds.
fn parse_seconds(text: &str) -> Result<Duration, humantime::DurationError> {
    text.parse::<u32>()
        .map(|seconds| Duration::from_secs(seconds.into()))
        .or_else(|_| humantime::parse_duration(text))
}

impl Cli {
    /// Returns the timeout of one call, including retries at other controllers.
    pub fn call_timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_CALL_TIMEOUT)
    }

    /// Returns the timeout of waiting for tasks.
    pub fn wait_timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_WAIT_TIMEOUT)
    }
}

/// Output format of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Table
    Table,
    /// Table with more columns
    Wide,
    /// JSON
    Json,
    /// YAML
    Yaml,
    /// Names only
    Name,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    /// clap assigns the value of a command's argument to a global argument with the same id as well.
    #[test]
    fn no_command_has_an_argument_with_the_id_of_a_global_one() {
        fn check(command: &clap::Command, globals: &[&clap::Id]) {
            for subcommand in command.get_subcommands() {
                for argument in subcommand.get_arguments() {
                    let name = subcommand.get_name();
                    let id = argument.get_id();
                    assert!(!globals.contains(&id), "{name}: {id} is global");
                }
                check(subcommand, globals);
            }
        }
        let command = Cli::command();
        let globals: Vec<&clap::Id> = command
            .get_arguments()
            .filter(|argument| argument.is_global_set())
            .map(clap::Arg::get_id)
            .collect();
        check(&command, &globals);
        let parsed = Cli::try_parse_from(["wharf", "controller", "rm", "c1"]).unwrap();
        assert_eq!(parsed.controller, [""; 0], "the controller to remove is not an address to connect to");
    }

    #[test]
    fn one_timeout_applies_to_calls_and_to_waiting() {
        let parse = |args: &[&str]| Cli::try_parse_from(args).unwrap();
        let default = parse(&["wharf", "get", "nodes"]);
        let expected = (DEFAULT_CALL_TIMEOUT, DEFAULT_WAIT_TIMEOUT);
        assert_eq!((default.call_timeout(), default.wait_timeout()), expected);
        let given = parse(&["wharf", "scale", "a/b=1", "--timeout", "2m"]);
        assert_eq!(given.wait_timeout(), Duration::from_secs(120));
        assert_eq!(given.call_timeout(), given.wait_timeout());
    }

    #[test]
    fn the_command_of_an_image_may_begin_with_a_hyphen() {
        Cli::try_parse_from(["wharf", "image", "import", "root", "app", "--cmd", "--flag"]).unwrap();
    }

    #[test]
    fn kinds_have_short_names() {
        for (word, plural) in [("svc", "services"), ("task", "tasks"), ("ps", "tasks"), ("no", "nodes")] {
            let command = Cli::try_parse_from(["wharf", "get", word]).unwrap().command;
            assert!(matches!(command, Command::Get(get) if get.kind.plural == plural), "{word}");
        }
    }
}
