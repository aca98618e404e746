//! `wharf compose`: the commands of `docker compose`. It decides nothing about the cluster that the other
//! commands would not: it finds the project's services, and then runs their command lines (`lines`), takes
//! the steps of `wharf apply` (`up`, `run`, `images`), or prints lists in Docker's form (`lists`, `config`).

mod config;
mod containers;
mod down;
mod images;
mod lines;
mod lists;
pub(super) mod run;
mod template;
mod up;

use super::{
    services::{restart, stop},
    stacks, tasks, volume,
};
use crate::{
    cli::{
        Cli, Command, ComposeFileArgs,
        compose::{Compose, Verb, VersionFormat},
    },
    client::Client,
    failure::{CONFLICT, FAILED, Failure, Result, USAGE},
    output::{advise, print_line},
    project::{Warnings, has_local_project, load_outline, reject_service},
    steps::follow::list_stack_services,
};
use clap::Parser;
use std::time::Duration;
use wharf_compose::OrphanSettings;
use wharf_proto::v1::Service;
use wharf_units::CommandLine;

/// Wait that stands for no limit. A longer one could overflow the clock.
const ENDLESS_WAIT: Duration = Duration::from_secs(365 * 24 * 3600);

/// Runs a command of Docker Compose.
///
/// # Errors
/// If it fails. As in Docker Compose, the exit code is then 1, unless it is that of a program.
pub(super) async fn run<'a>(
    open_client: impl Fn() -> Result<&'a Client>,
    args: &Compose,
    wait_timeout: Duration,
) -> Result<()> {
    let result = match &args.verb {
        Verb::Config(config) => config::print(&args.files, config),
        Verb::Version { short: true, .. } => print_line(crate::version::get_version()),
        Verb::Version { format: Some(VersionFormat::Json), .. } => {
            print_line(&serde_json::json!({ "version": crate::version::get_version() }).to_string())
        }
        Verb::Version { .. } => print_line(&format!("Wharf version {}", crate::version::get_version())),
        _ => async { Invocation { client: open_client()?, args, wait_timeout }.run_verb().await }.await,
    };
    result.map_err(|failure| {
        let is_own = !failure.message.is_empty() && (USAGE..=CONFLICT).contains(&failure.exit_code);
        if is_own { Failure { exit_code: FAILED, ..failure } } else { failure }
    })
}

/// Command of Docker Compose with its cluster.
#[derive(Clone, Copy)]
struct Invocation<'a> {
    client: &'a Client,
    args: &'a Compose,
    wait_timeout: Duration,
}

/// Services that a command concerns, as the cluster has them.
struct Selection {
    stack: String,
    services: Vec<Service>,
    /// Short names of the active services to which the files give replicas.
    replicated: Vec<String>,
    orphans: OrphanSettings,
}

/// Says what a command without names does about the services of inactive profiles.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Profiles {
    Active,
    All,
}

impl Invocation<'_> {
    async fn run_verb(self) -> Result<()> {
        match &self.args.verb {
            Verb::Up(args) => Box::pin(up::up(self.limit_wait(args.wait_timeout), args)).await,
            Verb::Run(args) => Box::pin(run::run(self, args)).await,
            Verb::Pull(args) => Box::pin(images::pull(self, args)).await,
            Verb::Build(args) => Box::pin(images::build(self, args)).await,
            Verb::Down(args) => down::down(self, args).await,
            Verb::Logs(args) => lines::print_logs(self, args).await,
            Verb::Exec(args) => lines::exec(self, args).await,
            Verb::Start(args) => lines::start(self.limit_wait(args.wait_timeout), args).await,
            Verb::Stop(args) => lines::stop(self, &args.services.names, args.grace.time).await,
            Verb::Restart(args) => lines::restart(self, args).await,
            Verb::Kill(args) => lines::kill(self, args).await,
            Verb::Pause(args) => lines::set_paused(self, &args.names, /* paused */ true).await,
            Verb::Unpause(args) => lines::set_paused(self, &args.names, /* paused */ false).await,
            Verb::Cp(args) => lines::copy(self, args).await,
            Verb::Top(args) => lines::print_processes(self, &args.names).await,
            Verb::Ps(args) => lists::print_containers(self, args).await,
            Verb::Port(args) => lists::print_port(self, args).await,
            Verb::Images(args) => lists::print_images(self, args).await,
            Verb::Ls(args) => lists::print_projects(self.client, args).await,
            // These need no cluster, and the caller has run them.
            Verb::Config(_) | Verb::Version { .. } => Ok(()),
        }
    }

    fn limit_wait(self, timeout: Option<Duration>) -> Self {
        // For Docker Compose, 0 means no limit.
        let wait_timeout = match timeout {
            Some(timeout) if timeout.is_zero() => ENDLESS_WAIT,
            timeout => timeout.unwrap_or(self.wait_timeout),
        };
        Invocation { wait_timeout, ..self }
    }

    /// Returns the services `names` of the project, or all. One that only the files have is left out.
    async fn select(self, names: &[String], profiles: Profiles) -> Result<Selection> {
        let mut replicated = Vec::new();
        let mut orphans = OrphanSettings::read(|name| std::env::var(name).ok());
        let (stack, known, inactive) = match find_name_without_files(&self.args.files) {
            Some(stack) => (stack, Vec::new(), Vec::new()),
            None => {
                let loaded = load_outline(&self.args.files, Warnings::Hidden)?;
                orphans = loaded.orphans;
                for (name, service) in &loaded.project.services {
                    if service.deploy.replicas.is_some_and(|replicas| replicas > 0) {
                        replicated.push(name.clone());
                    }
                }
                (loaded.project.name, Vec::from_iter(loaded.profiles.into_keys()), loaded.inactive_services)
            }
        };
        let mut services = list_stack_services(self.client, &stack).await?;
        services.retain(|service| !service.removing);
        let all = Vec::from_iter(services.iter().map(get_short_name).chain(known.iter().map(String::as_str)));
        if let Some(unknown) = names.iter().find(|name| !all.contains(&name.as_str())) {
            return Err(reject_service(&stack, unknown, all.into_iter()));
        }
        services.retain(|service| {
            let is_in = |list: &[String]| list.iter().any(|name| name == get_short_name(service));
            if names.is_empty() { profiles == Profiles::All || !is_in(&inactive) } else { is_in(names) }
        });
        Ok(Selection { stack, services, replicated, orphans })
    }

    /// Runs a command line of this program with these operands. Without any, there is nothing to do.
    async fn run_line(self, line: CommandLine, operands: Vec<String>) -> Result<()> {
        if operands.is_empty() {
            return Ok(());
        }
        let line = line.arg("--").args(operands);
        if self.args.dry_run {
            return print_line(&advise(&line));
        }
        self.run_command(&line, parse_line(&line)?).await
    }

    /// Runs the command that was parsed from `line`.
    async fn run_command(self, line: &CommandLine, command: Command) -> Result<()> {
        let Invocation { client, wait_timeout, .. } = self;
        match command {
            Command::Logs(args) => Box::pin(tasks::logs::print_logs(client, args)).await,
            Command::Exec(args) => Box::pin(tasks::exec::exec(client, args)).await,
            Command::Run(args) => Box::pin(tasks::run::run(client, *args)).await,
            Command::Start(args) => Box::pin(stop::start(client, args, wait_timeout)).await,
            Command::Stop(args) => Box::pin(stop::stop(client, args, wait_timeout)).await,
            Command::Restart(args) => Box::pin(restart::restart(client, args, wait_timeout)).await,
            Command::Kill(args) => Box::pin(tasks::kill::kill(client, &args)).await,
            Command::Pause(args) => Box::pin(tasks::pause::set_paused(client, &args, true)).await,
            Command::Unpause(args) => Box::pin(tasks::pause::set_paused(client, &args, false)).await,
            Command::Cp(args) => Box::pin(tasks::cp::copy(client, args)).await,
            Command::Top(args) => Box::pin(tasks::top::print_processes(client, &args)).await,
            Command::Rm(mut args) => {
                args.hides_kept_volumes = matches!(&self.args.verb, Verb::Down(down) if down.volumes);
                Box::pin(stacks::rm::remove(client, args, wait_timeout)).await
            }
            Command::Volume(command) => Box::pin(volume::run(client, command, wait_timeout)).await,
            _ => Err(Failure::failed(format!("{} is no command for a project", advise(line)))),
        }
    }

    /// Fails for a command that cannot tell in advance what it would do.
    fn reject_dry_run(self) -> Result<()> {
        if self.args.dry_run {
            return Err(Failure::usage("this command has no dry run; to see the changes, use: wharf plan"));
        }
        Ok(())
    }
}

impl Selection {
    /// Returns the full names of the services that `is_wanted` selects.
    fn list_names(&self, is_wanted: impl Fn(&Service) -> bool) -> Vec<String> {
        self.services
            .iter()
            .filter(|service| is_wanted(service))
            .map(|service| service.name.clone())
            .collect()
    }
}

fn parse_line(line: &CommandLine) -> Result<Command> {
    // Only values that the user has given can be wrong.
    let parsed = Cli::try_parse_from(line.words()).map_err(|error| {
        Failure::usage(error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: "))
    })?;
    Ok(parsed.command)
}

/// Returns the name of the project, if the user has given it in place of its files.
fn find_name_without_files(files: &ComposeFileArgs) -> Option<String> {
    if !files.compose_files.is_empty() || files.project_directory.is_some() {
        return None;
    }
    let from_variable =
        || if has_local_project() { None } else { std::env::var("COMPOSE_PROJECT_NAME").ok() };
    // An empty name would select the services of all stacks.
    files.project_name.clone().or_else(from_variable).filter(|name| !name.is_empty())
}

fn get_short_name(service: &Service) -> &str {
    service.name.split_once('/').map_or(service.name.as_str(), |(_, name)| name)
}
