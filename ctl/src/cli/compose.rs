//! Arguments of `wharf compose`, which are those of `docker compose`.

mod refusals;

pub use refusals::explain_refusal;

use super::{ComposeFileArgs, ConfigFormat, parse_seconds};
use crate::cli::ProgressMode;
use clap::{ArgAction, Args, Subcommand, ValueEnum};
use std::{path::PathBuf, time::Duration};

#[derive(Debug, Args)]
pub struct Compose {
    #[command(flatten)]
    pub files: ComposeFileArgs,
    /// Change nothing, and print the plan or the commands that would run
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// Form of the progress of builds
    #[arg(long, default_value = "auto", value_name = "MODE")]
    pub progress: ProgressMode,
    /// With never, logs have no colours
    #[arg(long, value_name = "WHEN", value_parser = ["auto", "always", "never"])]
    pub ansi: Option<String>,
    /// Accepted; the cluster limits its own work
    #[arg(long = "parallel", hide = true, allow_negative_numbers = true)]
    _parallel: Option<i32>,
    /// Accepted; the keys in deploy always apply
    #[arg(long = "compatibility", hide = true)]
    _compatibility: bool,
    /// Accepted; there is no further output
    #[arg(long = "verbose", hide = true)]
    _verbose: bool,
    #[command(subcommand)]
    pub verb: Verb,
}

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Create or update services, and start them
    ///
    /// Applies the project, and waits until its services run. Without --detach, it then follows their logs,
    /// and Ctrl+C stops them.
    #[command(after_help = "\
Examples:
  wharf compose up -d
  wharf compose up -d --no-deps --build web")]
    Up(Up),
    /// Remove the project, or some services with their dependents
    #[command(after_help = "Example:\n  wharf compose down -v")]
    Down(Down),
    /// List the containers of the project
    #[command(after_help = "Example:\n  wharf compose ps --format json web")]
    Ps(Ps),
    /// Print the logs of services
    #[command(after_help = "Example:\n  wharf compose logs -f --tail 100 web")]
    Logs(Logs),
    /// Run a command in a running container
    #[command(after_help = "Example:\n  wharf compose exec -T db pg_dump shop > shop.sql")]
    Exec(Exec),
    /// Run a command in a new container of a service, after starting its dependencies
    #[command(after_help = "Example:\n  wharf compose run --rm web ./manage.py migrate")]
    Run(Run),
    /// Start services that are stopped or have ended
    #[command(after_help = "Example:\n  wharf compose start db")]
    Start(Start),
    /// Stop services
    #[command(after_help = "Example:\n  wharf compose stop -t 60 db")]
    Stop(Stop),
    /// Restart services
    #[command(after_help = "Example:\n  wharf compose restart web")]
    Restart(Restart),
    /// Look up the newest images of the tags, for the next up
    #[command(after_help = "Example:\n  wharf compose pull; wharf compose up -d")]
    Pull(Pull),
    /// Build and push the images of services
    #[command(after_help = "Example:\n  wharf compose build --no-cache web")]
    Build(Build),
    /// Validate and print the resolved Compose file
    #[command(after_help = "Example:\n  wharf compose config --services")]
    Config(Config),
    /// Copy files between a running container and this machine
    #[command(after_help = "Example:\n  wharf compose cp web:/etc/app.conf .")]
    Cp(Cp),
    /// List the processes of services
    #[command(after_help = "Example:\n  wharf compose top web")]
    Top(Services),
    /// Stop services at once, or send them a signal
    #[command(after_help = "Example:\n  wharf compose kill -s HUP web")]
    Kill(Kill),
    /// Pause services
    #[command(after_help = "Example:\n  wharf compose pause web")]
    Pause(Services),
    /// Resume paused services
    #[command(after_help = "Example:\n  wharf compose unpause web")]
    Unpause(Services),
    /// Print the address at which a port of a container is published
    #[command(after_help = "Example:\n  wharf compose port web 80")]
    Port(Port),
    /// List the images of the project's containers
    #[command(after_help = "Example:\n  wharf compose images")]
    Images(Images),
    /// List the projects of the cluster
    Ls(Ls),
    /// Print the version of this client
    Version {
        /// Print only the number
        #[arg(long)]
        short: bool,
        /// Output format [default: pretty]
        #[arg(short, long, value_name = "pretty|json", hide_possible_values = true)]
        format: Option<VersionFormat>,
    },
}

impl Verb {
    /// Returns whether Ctrl+C means more than the end of this process.
    pub fn handles_signals(&self) -> bool {
        match self {
            Verb::Up(args) => args.is_attached(),
            _ => matches!(self, Verb::Exec(_) | Verb::Run(_)),
        }
    }

    /// Takes the value of the global `--timeout` if Docker Compose has an option of that name for this verb.
    pub fn take_timeout(&mut self, timeout: &mut Option<Duration>) {
        if let Verb::Up(Up { grace, .. })
        | Verb::Down(Down { grace, .. })
        | Verb::Stop(Stop { grace, .. })
        | Verb::Restart(Restart { grace, .. }) = self
        {
            grace.time = timeout.take().or(grace.time);
        }
    }
}

#[derive(Debug, Args)]
pub struct Services {
    /// Services of the project [default: all]
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
}

#[derive(Clone, Copy, Debug, Args)]
pub struct Grace {
    /// Time until containers that have to stop are killed [default: their stop_grace_period]
    #[arg(short = 't', value_name = "SECONDS", value_parser = parse_seconds)]
    pub time: Option<Duration>,
}

/// Options for the images that `up` and `run` need.
#[derive(Debug, Args)]
pub struct ImageOptions {
    /// Build the images first; missing ones are always built
    #[arg(long)]
    pub build: bool,
    /// With always, take the newest images of the tags, also for services with data
    #[arg(long, value_name = "WHEN", value_parser = ["always", "missing", "never", "policy"])]
    pub pull: Option<String>,
    /// Print no progress of builds
    #[arg(long)]
    pub quiet_build: bool,
    /// Accepted; pulls print no progress
    #[arg(long = "quiet-pull", hide = true)]
    _quiet_pull: bool,
}

/// Options for the form of log lines.
#[derive(Debug, Args)]
pub struct LogStyle {
    /// Do not colour the names of the containers
    #[arg(long)]
    pub no_color: bool,
    /// Do not begin each line with the name of its container
    #[arg(long)]
    pub no_log_prefix: bool,
}

#[derive(Debug, Args)]
pub struct Up {
    #[command(flatten)]
    pub services: Services,
    /// Exit when the services run, instead of following their logs
    #[arg(short, long)]
    pub detach: bool,
    /// Same as --detach
    #[arg(long)]
    pub wait: bool,
    /// Longest wait for the services [default: 10m]
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub wait_timeout: Option<Duration>,
    #[command(flatten)]
    pub images: ImageOptions,
    /// Build no image, not even a missing one
    #[arg(long, conflicts_with = "build")]
    pub no_build: bool,
    /// Leave the dependencies as they are
    #[arg(long)]
    pub no_deps: bool,
    /// Also replace the containers that have not changed, and delete their own files
    #[arg(long)]
    pub force_recreate: bool,
    /// Remove the services that the files no longer have [default: COMPOSE_REMOVE_ORPHANS]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_name = "true|false", hide_possible_values = true)]
    pub remove_orphans: Option<bool>,
    /// Number of replicas of a service, instead of that in the files; can be repeated
    #[arg(long, value_name = "SERVICE=N", value_parser = parse_scale)]
    pub scale: Vec<(String, u32)>,
    #[command(flatten)]
    pub grace: Grace,
    #[command(flatten)]
    pub style: LogStyle,
    /// Show the timestamps of log lines
    #[arg(long)]
    pub timestamps: bool,
    /// Accepted; there is no menu
    #[arg(long = "menu", hide = true)]
    _menu: bool,
    /// Do not prompt for confirmation if the plan warns about data
    #[arg(short, long)]
    pub yes: bool,
    /// Accept a loss of data, backups or services that the files do not show; --yes does not
    #[arg(long)]
    pub accept_loss: bool,
    /// Take no restore point before a service gets another image
    #[arg(long)]
    pub no_restore_point: bool,
}

impl Up {
    /// Returns whether the command goes on to follow the logs.
    pub fn is_attached(&self) -> bool {
        !self.detach && !self.wait
    }
}

fn parse_scale(text: &str) -> Result<(String, u32), &'static str> {
    let parsed =
        text.split_once('=').and_then(|(name, number)| Some((name.to_owned(), number.parse().ok()?)));
    parsed.ok_or("expected SERVICE=NUMBER")
}

#[derive(Debug, Args)]
pub struct Down {
    #[command(flatten)]
    pub services: Services,
    /// Also delete the volumes, which can come back for two days; relative paths such as ./data stay
    #[arg(short, long)]
    pub volumes: bool,
    /// Also remove the containers that run has left [default: COMPOSE_REMOVE_ORPHANS]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_name = "true|false", hide_possible_values = true)]
    pub remove_orphans: Option<bool>,
    #[command(flatten)]
    pub grace: Grace,
}

#[derive(Debug, Args)]
pub struct Ps {
    #[command(flatten)]
    pub services: Services,
    /// Include containers that do not run
    #[arg(short, long)]
    pub all: bool,
    /// Print only the IDs of the tasks
    #[arg(short, long)]
    pub quiet: bool,
    /// Print only the names of the services
    #[arg(long = "services")]
    pub only_services: bool,
    /// Only list containers in this state; can be repeated
    #[arg(long, value_name = "STATE", value_parser = STATES)]
    pub status: Vec<String>,
    /// Same as --status
    #[arg(long, value_name = "status=STATE", value_parser = parse_status_filter)]
    pub filter: Option<String>,
    /// table, json, or a template with fields such as {{.Name}}, which may begin with table
    #[arg(long, default_value = "table", value_name = "FORMAT")]
    pub format: String,
    /// Accepted; nothing is truncated
    #[arg(long = "no-trunc", hide = true)]
    _no_trunc: bool,
}

/// States of Docker's containers.
const STATES: [&str; 8] =
    ["created", "running", "paused", "restarting", "exited", "removing", "dead", "unknown"];

fn parse_status_filter(text: &str) -> Result<String, &'static str> {
    let state = text.strip_prefix("status=").filter(|state| STATES.contains(state));
    state.map(str::to_owned).ok_or("expected status=STATE, such as status=running")
}

#[derive(Debug, Args)]
pub struct Logs {
    #[command(flatten)]
    pub services: Services,
    /// Follow the log output
    #[arg(short, long)]
    pub follow: bool,
    /// Number of lines to show from the end of each log, or all
    #[arg(short = 'n', long, default_value = "all", value_name = "LINES")]
    pub tail: String,
    /// Only show lines since a time (2026-01-31T12:00:00Z) or a duration ago (10m)
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Only show lines until a time or a duration ago
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Show timestamps
    #[arg(short, long)]
    pub timestamps: bool,
    /// Number of the replica
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    #[command(flatten)]
    pub style: LogStyle,
}

/// Options for the program that `exec` and `run` start.
#[derive(Debug, Args)]
pub struct Program {
    /// Run it in the background
    #[arg(short, long)]
    pub detach: bool,
    /// Allocate no terminal [default: one if input and output are terminals]
    #[arg(short = 'T', long, alias = "no-TTY")]
    pub no_tty: bool,
    /// Accepted; a terminal is the default
    #[arg(short = 't', long = "tty", hide = true)]
    _tty: bool,
    /// Pass standard input on
    #[arg(
        short,
        long,
        num_args = 0..=1,
        require_equals = true,
        default_value_t = true,
        default_missing_value = "true",
        action = ArgAction::Set,
        value_name = "true|false"
    )]
    pub interactive: bool,
    /// Environment variable; can be repeated
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub env: Vec<String>,
    /// User that runs it, as USER[:GROUP]
    #[arg(short, long, value_name = "USER")]
    pub user: Option<String>,
    /// Working directory
    #[arg(short, long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Service, and the command with its arguments
    // With one argument for both, no word after the service is taken for an option.
    #[arg(required = true, trailing_var_arg = true, value_name = "SERVICE COMMAND")]
    words: Vec<String>,
}

impl Program {
    /// Returns the name of the service, and the command.
    pub fn split_words(&self) -> (&str, &[String]) {
        match &self.words[..] {
            [service, separator, command @ ..] if separator == "--" => (service.as_str(), command),
            [service, command @ ..] => (service.as_str(), command),
            [] => ("", &[]),
        }
    }
}

#[derive(Debug, Args)]
pub struct Exec {
    /// Number of the replica [default: the first that runs]
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    /// Give the command all capabilities
    #[arg(long)]
    pub privileged: bool,
    #[command(flatten)]
    pub program: Program,
}

#[derive(Debug, Args)]
pub struct Run {
    /// Remove the container when it exits
    #[arg(long)]
    pub rm: bool,
    /// Do not start the dependencies
    #[arg(long)]
    pub no_deps: bool,
    /// Take no restore point before the command gets another image than its service has
    #[arg(long)]
    pub no_restore_point: bool,
    /// Name of the container, which becomes run/NAME
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Command line to run instead of the entrypoint; may be empty
    #[arg(long, value_name = "PROGRAM")]
    pub entrypoint: Option<String>,
    /// File with environment variables; can be repeated
    #[arg(long, value_name = "FILE")]
    pub env_from_file: Vec<String>,
    /// Mount a volume or a path of the node, as SOURCE:/TARGET[:ro]; can be repeated
    #[arg(short, long, value_name = "VOLUME")]
    pub volume: Vec<String>,
    /// Publish a port, as [IP:]PORT:TARGET[/udp]; can be repeated
    #[arg(short, long, value_name = "PORT")]
    pub publish: Vec<String>,
    /// Publish the ports of the service
    #[arg(short = 'P', long, conflicts_with = "publish")]
    pub service_ports: bool,
    /// Accepted; standard output has only the program's output
    #[arg(short = 'q', long = "quiet", hide = true)]
    _quiet: bool,
    /// Remove the services that the files no longer have
    #[arg(long)]
    pub remove_orphans: bool,
    #[command(flatten)]
    pub images: ImageOptions,
    #[command(flatten)]
    pub program: Program,
}

#[derive(Debug, Args)]
pub struct Start {
    #[command(flatten)]
    pub services: Services,
    /// Accepted; the command always waits
    #[arg(long = "wait", hide = true)]
    _wait: bool,
    /// Longest wait for the services [default: 10m]
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub wait_timeout: Option<Duration>,
}

#[derive(Debug, Args)]
pub struct Stop {
    #[command(flatten)]
    pub services: Services,
    #[command(flatten)]
    pub grace: Grace,
}

#[derive(Debug, Args)]
pub struct Restart {
    #[command(flatten)]
    pub services: Services,
    /// Do not restart the services that depend on these with restart: true
    #[arg(long)]
    pub no_deps: bool,
    #[command(flatten)]
    pub grace: Grace,
}

#[derive(Debug, Args)]
pub struct Pull {
    #[command(flatten)]
    pub services: Services,
    /// Also look up the images of the dependencies
    #[arg(long)]
    pub include_deps: bool,
    /// Succeed even if an image is not found
    #[arg(long)]
    pub ignore_pull_failures: bool,
    /// Accepted; images that the project builds are always left out
    #[arg(long = "ignore-buildable", hide = true)]
    _ignore_buildable: bool,
    /// Accepted; Docker Compose ignores it too
    #[arg(long = "parallel", hide = true)]
    _parallel: bool,
    /// Accepted; Docker Compose ignores it too
    #[arg(long = "no-parallel", hide = true)]
    _no_parallel: bool,
    /// Print only errors
    #[arg(short, long)]
    pub quiet: bool,
}

#[derive(Debug, Args)]
pub struct Build {
    #[command(flatten)]
    pub services: Services,
    /// Value of a build argument; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub build_arg: Vec<String>,
    /// Run all steps without the cache
    #[arg(long)]
    pub no_cache: bool,
    /// Check the registries for newer base images
    #[arg(long)]
    pub pull: bool,
    /// SSH agent or key for the builds, as default or ID=PATH; can be repeated
    #[arg(long, value_name = "ID[=PATH]")]
    pub ssh: Vec<String>,
    /// Also build the images of the dependencies
    #[arg(long)]
    pub with_dependencies: bool,
    /// Accepted; each build is pushed
    #[arg(long = "push", hide = true)]
    _push: bool,
    /// Accepted; Docker Compose ignores it too
    #[arg(long = "parallel", hide = true)]
    _parallel: bool,
    /// Accepted; Docker Compose ignores it too
    #[arg(long = "compress", hide = true)]
    _compress: bool,
    /// Accepted; Docker Compose ignores it too
    #[arg(long = "force-rm", hide = true)]
    _force_rm: bool,
    /// Accepted; Docker Compose ignores it too
    #[arg(long = "no-rm", hide = true)]
    _no_rm: bool,
    /// Accepted; Docker's BuildKit ignores it too
    #[arg(short = 'm', long = "memory", hide = true)]
    _memory: Option<String>,
    /// Form of the progress
    #[arg(long, value_name = "MODE")]
    pub progress: Option<ProgressMode>,
    /// Print no progress
    #[arg(short, long)]
    pub quiet: bool,
}

#[derive(Debug, Args)]
pub struct Config {
    #[command(flatten)]
    pub services: Services,
    /// Output format
    #[arg(long, default_value = "yaml", value_name = "FORMAT")]
    pub format: ConfigFormat,
    /// File to write [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Validate only
    #[arg(short, long)]
    pub quiet: bool,
    /// Print only the names of the services
    #[arg(long = "services", group = "list")]
    pub only_services: bool,
    /// Print only the names of the volumes
    #[arg(long, group = "list")]
    pub volumes: bool,
    /// Print only the names of the networks
    #[arg(long, group = "list")]
    pub networks: bool,
    /// Print only the names of the images
    #[arg(long, group = "list")]
    pub images: bool,
    /// Print only the names of the profiles
    #[arg(long, group = "list")]
    pub profiles: bool,
}

#[derive(Debug, Args)]
pub struct Cp {
    /// Preserve owners and all attributes
    #[arg(short, long)]
    pub archive: bool,
    /// Copy the target of a symbolic link instead of the link
    #[arg(short = 'L', long)]
    pub follow_link: bool,
    /// Number of the replica [default: from the first that runs, and to all]
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    /// SERVICE:PATH, a local path, or - for a tar archive on standard input
    pub source: String,
    /// SERVICE:PATH, a local path, or - for a tar archive on standard output
    pub destination: String,
}

#[derive(Debug, Args)]
pub struct Kill {
    #[command(flatten)]
    pub services: Services,
    /// Signal to send; after KILL, the services stay stopped
    #[arg(short, long, default_value = "KILL", value_name = "SIGNAL")]
    pub signal: String,
    /// Accepted; orphans are always included
    #[arg(long = "remove-orphans", hide = true)]
    _remove_orphans: bool,
}

#[derive(Debug, Args)]
pub struct Port {
    /// Number of the replica [default: the first that runs]
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    /// Protocol of the port
    #[arg(long, default_value = "tcp", value_parser = ["tcp", "udp"])]
    pub protocol: String,
    /// Service of the project
    pub service: String,
    /// Port in the container
    pub port: u32,
}

/// Output format of the version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum VersionFormat {
    Pretty,
    Json,
}

/// Output format of the lists that have no templates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ListFormat {
    Table,
    Json,
}

#[derive(Debug, Args)]
pub struct Images {
    #[command(flatten)]
    pub services: Services,
    /// Print only the digests
    #[arg(short, long)]
    pub quiet: bool,
    /// Output format
    #[arg(long, default_value = "table", value_name = "FORMAT")]
    pub format: ListFormat,
}

#[derive(Debug, Args)]
pub struct Ls {
    /// Include projects of which nothing runs
    #[arg(short, long)]
    pub all: bool,
    /// Print only the names
    #[arg(short, long)]
    pub quiet: bool,
    /// Only list projects whose name contains this text
    #[arg(long, value_name = "name=TEXT", value_parser = parse_name_filter)]
    pub filter: Option<String>,
    /// Output format
    #[arg(long, default_value = "table", value_name = "FORMAT")]
    pub format: ListFormat,
}

fn parse_name_filter(text: &str) -> Result<String, &'static str> {
    let is_plain = |name: &&str| name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
    let name = text.strip_prefix("name=").filter(is_plain);
    name.map(str::to_owned).ok_or("expected name=TEXT, without a pattern")
}
