//! `wharf machine`, `wharf upgrade` and `wharf doctor`: gives `wharf-machines` its options, and the steps
//! that it shares with other commands.

use crate::{
    cli::{
        AddMachines, Doctor, JoinCommand, MachineCommand, RebootMachines, RemoveMachine, RestoreOnMachine,
        Upgrade,
    },
    client::Client,
    contexts::Contexts,
    failure::Result,
    login::GlobalOptions,
    steps::{
        adoptions, backup_files,
        follow::{self, Scope},
        nodes::{drain::Drain, drain_progress::WaitLimit, evacuation, removal},
        rebalancing,
    },
};
use async_trait::async_trait;
use std::{path::Path, time::Duration};
use wharf_machines::{
    add,
    cluster_steps::{self, ClusterSteps},
    doctor, join_command, options, reboot, remove, upgrade,
};
use wharf_model::{Availability, keywords::Keyword};
use wharf_proto::v1::{Loss, Node, RebalanceMove, StrandedService};

/// Runs a subcommand of `wharf machine`.
///
/// # Errors
/// If a check or a step fails.
pub(super) async fn run<'a>(
    open_client: impl Fn() -> Result<&'a Client>,
    global: GlobalOptions<'_>,
    command: MachineCommand,
    limit: WaitLimit,
) -> Result<()> {
    let steps = Steps { limit };
    match command {
        MachineCommand::Add(args) => {
            Box::pin(add::add(open_client, global, &convert_addition(args), &steps)).await
        }
        MachineCommand::Command(JoinCommand { from, cloud_init }) => {
            join_command::print(open_client()?, &options::JoinCommand { from, cloud_init }).await
        }
        MachineCommand::Reboot(args) => {
            let RebootMachines { machines, all, run, if_needed, ssh, skip, dry_run, yes } = args;
            let machines = if all { Vec::new() } else { machines };
            let args = options::RebootMachines { machines, run, if_needed, ssh, skip, dry_run, yes };
            Box::pin(reboot::reboot(open_client()?, &args, &steps)).await
        }
        MachineCommand::Rm(RemoveMachine {
            machine,
            controller_to,
            volumes,
            at_once,
            force,
            dry_run,
            yes,
        }) => {
            let args =
                options::RemoveMachine { machine, controller_to, volumes, at_once, force, dry_run, yes };
            Box::pin(remove::remove(open_client(), &args, &steps)).await
        }
    }
}

fn convert_addition(args: AddMachines) -> options::AddMachines {
    let AddMachines { machines, local, from, address, controllers, restore, dry_run, yes } = args;
    let RestoreOnMachine { restore, password_file, secret_files, backup, original_is_gone } = restore;
    let restore =
        options::RestoreOnMachine { restore, password_file, secret_files, backup, original_is_gone };
    options::AddMachines { machines, local, from, address, controllers, restore, dry_run, yes }
}

/// Runs `wharf upgrade`.
pub(super) async fn upgrade(client: &Client, args: Upgrade, limit: WaitLimit) -> Result<()> {
    let Upgrade { from, ssh, skip, no_finish, backup_dir, dry_run, yes } = args;
    // The backup has the CA's key, which `git add .` or a build would take from the current directory.
    let backup_dir = match backup_dir {
        Some(directory) => directory,
        None => Contexts::open()?.locate_backups(),
    };
    let args = options::Upgrade { from, ssh, skip, no_finish, backup_dir, dry_run, yes };
    upgrade::upgrade(client, &args, &Steps { limit }).await
}

/// Runs `wharf doctor`.
pub(super) async fn diagnose<'a>(
    open_client: impl Fn() -> Result<&'a Client>,
    global: GlobalOptions<'_>,
    args: Doctor,
) -> Result<()> {
    let Doctor { machines, local, all, archive } = args;
    let args = options::Doctor { machines, local, all, archive, version: crate::version::get_version() };
    doctor::diagnose(open_client, global, &args).await
}

struct Steps {
    limit: WaitLimit,
}

impl Steps {
    fn convert_drain<'a>(&self, drain: &cluster_steps::Drain<'a>) -> Drain<'a> {
        let cluster_steps::Drain { client, node, volumes, at_once } = *drain;
        Drain { client, node, live: false, volumes, at_once, limit: self.limit }
    }
}

#[async_trait(?Send)]
impl ClusterSteps for Steps {
    fn wait_timeout(&self) -> Duration {
        self.limit.time
    }

    async fn print_drain_plan(&self, drain: &cluster_steps::Drain<'_>) -> Result<()> {
        self.convert_drain(drain).print_plan().await
    }

    async fn move_volumes(&self, drain: &cluster_steps::Drain<'_>) -> Result<Vec<StrandedService>> {
        self.convert_drain(drain).move_volumes().await
    }

    async fn evacuate(
        &self,
        drain: &cluster_steps::Drain<'_>,
        prints_impact: bool,
    ) -> Result<Vec<StrandedService>> {
        evacuation::evacuate(&self.convert_drain(drain), /* detach */ false, prints_impact).await
    }

    async fn set_availability(&self, client: &Client, node: &str, availability: Availability) -> Result<()> {
        evacuation::set_availability(client, node, availability.keyword(), /* is_paced */ false)
            .await
            .map(drop)
    }

    async fn rebalance(&self, client: &Client, moves: &[RebalanceMove]) -> Result<()> {
        // It prints each task that has stayed.
        rebalancing::replace_tasks(client, moves, self.limit.time).await.map(drop)
    }

    async fn remove_node(&self, client: &Client, name: &str) -> Result<()> {
        removal::remove(client, name, /* force */ true, /* accepted_losses */ Vec::new()).await
    }

    async fn list_unstored_losses(&self, client: &Client, node: &Node) -> Vec<Loss> {
        adoptions::list_unstored_losses(client, node).await
    }

    async fn write_backup(&self, client: &Client, file: &Path) -> Result<()> {
        backup_files::write_file(client, file).await
    }

    async fn wait_until_running(&self, client: &Client, services: Vec<String>) -> Result<()> {
        let before = follow::record_state_of_services(client, &services).await?;
        follow::wait_until_running(client, &Scope::Services(services), &before, self.limit.time).await
    }
}
