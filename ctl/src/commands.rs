//! Implementation of the commands. The folders `stacks`, `services`, `tasks`, `queries` and `cluster` have
//! one module for each command. `access`, `image`, `machine`, `network`, `volume`, `store` and `registry`
//! have the subcommands of these words, and `compose` translates those of Docker Compose to them.

mod access;
mod adopt;
mod cluster;
mod compose;
mod console;
mod image;
mod login;
mod machine;
mod network;
mod queries;
mod registry;
mod services;
mod source;
mod stacks;
mod store;
mod tasks;
mod volume;

use crate::{
    cli::{AuthCommand, Cli, Command, Config, ContextCommand, ImageCommand},
    client::Client,
    completion,
    failure::Result,
    login::{EnvironmentLogin, GlobalOptions},
    project,
    steps::{details, nodes::drain_progress},
    suggestions,
};
use stacks::{outdated, plan::plan};
use std::{cell::OnceCell, time::Duration};
use wharf_model::FileKind;

/// Runs a command, and adds suggestions for misspelled names to its failure.
///
/// # Errors
/// If the command fails.
pub(crate) async fn run(mut cli: Cli) -> Result<()> {
    if let Command::Compose(args) = &mut cli.command {
        args.verb.take_timeout(&mut cli.timeout);
    }
    let call_timeout = cli.call_timeout();
    let wait_timeout = cli.wait_timeout();
    let given_timeout = cli.timeout;
    let options = GlobalOptions {
        context: cli.context.as_deref(),
        controllers: &cli.controller,
        timeout: call_timeout,
    };
    let client = OnceCell::new();
    // Environment variables such as `WHARF_TOKEN` can request a login in place of a stored context. It must
    // happen now, because `open_client` is not async. Some commands turn out to need no cluster, so a failure
    // is only reported when the command asks for the client.
    let mut login_failure = None;
    if options.context.is_none() && EnvironmentLogin::is_requested() && may_use_cluster(&cli.command) {
        match Client::log_in(options).await {
            Ok(opened) => {
                client.get_or_init(|| opened);
            }
            Err(failure) => login_failure = Some(failure),
        }
    }
    // The client is created when a command first needs it, because some commands also work without a cluster.
    let open_client = || match client.get() {
        Some(client) => Ok(client),
        None => {
            if let Some(failure) = &login_failure {
                return Err(failure.clone());
            }
            let opened = Client::open(cli.context.as_deref(), &cli.controller, call_timeout)?;
            Ok(client.get_or_init(|| opened))
        }
    };
    let result = execute(cli.command, &open_client, options, wait_timeout, given_timeout).await;
    // Suggestions and updates of the context need the client, so they are skipped if the command has used
    // none.
    let Some(client) = client.get() else { return result };
    let result = match result {
        Err(failure) => Err(suggestions::add_suggestion(client, failure).await),
        Ok(()) => Ok(()),
    };
    client.finish_context_updates().await;
    result
}

/// Returns whether a command may need the client. The others do not wait for a login that the environment
/// requests.
fn may_use_cluster(command: &Command) -> bool {
    match command {
        // Without a name, `wharf context docker` exports the login of the environment.
        Command::Context(command) => matches!(command, ContextCommand::Docker { name: None, .. }),
        Command::Config(Config { stored: None, .. })
        | Command::Auth(AuthCommand::Login(_))
        | Command::Completion { .. }
        | Command::Complete { .. } => false,
        _ => true,
    }
}

/// Runs a command. `open_client` returns the client and creates it if necessary. `given_timeout` is the value
/// of `--timeout`, and `wait_timeout` the time for which commands wait for tasks: the same value, or a
/// default.
async fn execute<'a>(
    mut command: Command,
    open_client: impl Fn() -> Result<&'a Client> + Copy,
    options: GlobalOptions<'_>,
    wait_timeout: Duration,
    given_timeout: Option<Duration>,
) -> Result<()> {
    let limit = drain_progress::WaitLimit { time: wait_timeout, is_given: given_timeout.is_some() };
    project::name_local_stack(&mut command)?;
    match command {
        Command::Apply(args) => Box::pin(stacks::apply::apply(open_client, args, wait_timeout)).await,
        Command::Compose(args) => Box::pin(compose::run(open_client, &args, wait_timeout)).await,
        Command::Plan(args) => plan(open_client, &args).await,
        // With a subcommand, `wharf config` manages stored configs. Without a subcommand, it prints a Compose
        // file.
        Command::Config(Config { stored: Some(command), .. }) => {
            store::run(open_client()?, FileKind::Config, command).await
        }
        Command::Config(args) => stacks::config::print_config(&args),
        Command::Status(args) => {
            let printing = async { queries::status::print_status(open_client()?, &args).await };
            wharf_machines::uninstalls::explain_unfinished_uninstalls(printing.await)
        }
        Command::Get(args) => queries::get::get(open_client()?, args).await,
        Command::Describe(args) => details::describe(open_client()?, &args).await,
        Command::Scale(args) => services::scale::scale(open_client()?, args, wait_timeout).await,
        Command::Rm(args) => stacks::rm::remove(open_client()?, args, wait_timeout).await,
        Command::Outdated(args) => outdated::list(open_client()?, &args).await,
        Command::Update(args) => services::update::update(open_client()?, args, wait_timeout).await,
        Command::Down(args) => stacks::down::remove_stacks(open_client, args, wait_timeout).await,
        Command::Download(args) => stacks::download::download(open_client()?, &args).await,
        Command::Adopt(args) => Box::pin(adopt::run(open_client()?, &args, given_timeout)).await,
        Command::Rollout(command) => services::rollout::run(open_client()?, command, wait_timeout).await,
        Command::Job(command) => services::job::run(open_client()?, command, given_timeout).await,
        Command::Source(command) => source::run(open_client()?, command, wait_timeout).await,
        Command::Exec(args) => tasks::exec::exec(open_client()?, args).await,
        Command::Run(args) => tasks::run::run(open_client()?, *args).await,
        Command::Attach(args) => tasks::attach::attach(open_client()?, args).await,
        Command::Kill(args) => tasks::kill::kill(open_client()?, &args).await,
        Command::Cp(args) => tasks::cp::copy(open_client()?, args).await,
        Command::PortForward(args) => tasks::port_forward::forward_ports(open_client()?, &args).await,
        Command::Diff(args) => tasks::diff::print_changes(open_client()?, &args).await,
        Command::Inspect(args) => queries::inspect::inspect(open_client()?, &args).await,
        Command::Stop(args) => services::stop::stop(open_client()?, args, wait_timeout).await,
        Command::Start(args) => services::stop::start(open_client()?, args, wait_timeout).await,
        Command::Restart(args) => services::restart::restart(open_client()?, args, wait_timeout).await,
        Command::Move(args) => tasks::moves::move_task(open_client()?, args, wait_timeout).await,
        Command::Rebalance(args) => cluster::rebalance::rebalance(open_client()?, args, wait_timeout).await,
        Command::Commit(args) => tasks::commit::commit(open_client()?, *args).await,
        Command::Export(args) => tasks::export::export(open_client()?, args).await,
        Command::Import(args) => image::run(open_client, ImageCommand::Import(args)).await,
        Command::Pause(args) => tasks::pause::set_paused(open_client()?, &args, true).await,
        Command::Unpause(args) => tasks::pause::set_paused(open_client()?, &args, false).await,
        Command::Top(args) => tasks::top::print_processes(open_client()?, &args).await,
        Command::Stats(args) => tasks::stats::print_usage(open_client()?, args).await,
        Command::Wait(args) => tasks::wait::wait(open_client()?, &args).await,
        Command::Logs(args) => tasks::logs::print_logs(open_client()?, args).await,
        Command::Node(command) => cluster::node::run(open_client()?, command, limit).await,
        Command::Controller(command) => cluster::controller::run(open_client()?, command).await,
        Command::Machine(command) => machine::run(open_client, options, command, limit).await,
        Command::Upgrade(args) => machine::upgrade(open_client()?, args, limit).await,
        Command::Doctor(args) => match tasks::connection::parse_question(&args)? {
            Some(question) => tasks::connection::diagnose(open_client()?, &question).await,
            None => machine::diagnose(open_client, options, args).await,
        },
        Command::Backup(args) => cluster::backup::backup(open_client, args).await,
        Command::Restore(args) => cluster::restore::restore(open_client()?, args, given_timeout).await,
        Command::Notify(command) => cluster::notify::run(open_client()?, command).await,
        Command::Audit(args) => cluster::audit::run(open_client()?, args).await,
        Command::Console { link: true, user, .. } => console::print_link(open_client()?, user).await,
        Command::Console { port, no_browser, .. } => console::serve(open_client()?, port, !no_browser).await,
        Command::Proxy(command) => cluster::proxy::run(open_client()?, command).await,
        Command::Certificate(command) => cluster::certificate::run(open_client()?, command).await,
        Command::Token(command) => cluster::token::run(open_client()?, command).await,
        Command::Image(command) => image::run(open_client, command).await,
        Command::Secret(command) => store::run_for_secrets(open_client()?, command).await,
        Command::ConfigObject(command) => store::run(open_client()?, FileKind::Config, command).await,
        Command::Volume(command) => volume::run(open_client()?, command, wait_timeout).await,
        Command::Network(command) => network::run(open_client()?, command, wait_timeout).await,
        Command::Login(args) => login::login(open_client()?, args).await,
        Command::Logout { registry } => login::logout(open_client()?, registry.as_deref()).await,
        Command::Registry(command) => registry::run(open_client()?, command).await,
        Command::User(command) => access::users::run(open_client()?, command).await,
        Command::Group(command) => access::groups::run(open_client()?, command).await,
        Command::Permit(command) => access::permits::run(open_client()?, command).await,
        Command::Quota(command) => access::quotas::run(open_client()?, command).await,
        Command::Auth(command) => access::run_auth(open_client, options, command).await,
        Command::Context(command) => cluster::context::run(open_client, command).await,
        Command::Events(args) => queries::events::print_events(open_client()?, args).await,
        Command::Completion { shell } => completion::print_script(shell),
        Command::Complete { words } => completion::complete(words).await,
        Command::Shortcut(shortcut) => {
            // An async function can only call itself through a box.
            Box::pin(execute(shortcut.expand(), open_client, options, wait_timeout, given_timeout)).await
        }
        Command::Version => cluster::version::print_versions(open_client, given_timeout).await,
    }
}
