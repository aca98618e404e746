//! `wharf upgrade`: installs a version on all machines of a cluster through SSH, one after the other.
//!
//! 1. Prepare: check the versions, find all machines, take a lock against other upgrades, and plan the work.
//! 2. Stage: copy the packages, try their programs, and back up the cluster. No machine has changed yet.
//! 3. Install the programs, and restart controllers and agents. The controllers keep the feature level, so
//!    the previous version can still read all data, and the user can go back.
//! 4. Finish: restart the controllers so that the level can rise, and the registries. This cannot be undone.
//!
//! `--from` is a directory or URL with Wharf's packages. `shell.call` runs a function of `actions.sh` on a
//! machine, and `facts` are what the machine has reported about itself.

mod health;
mod plan;

use crate::{
    client::Client,
    cluster_steps::ClusterSteps,
    facts::{AGENT, CONTROLLER, Machine, REGISTRY},
    failure::{Failure, Result},
    members::Members,
    options::Upgrade,
    output::{advise_wharf, print_line},
    prompts::confirm,
    release::{Package, Release},
    selection::{Selection, rank},
    shell::RunningAction,
    steps::{advise, run_all},
};
use plan::Work;
use wharf_model::NodeState;

const UNCHANGED: &str = "No machine was changed";

/// Machine with its part of the plan.
struct Step {
    machine: Machine,
    package: Package,
    work: Work,
}

/// Runs the steps that the module's comment lists.
pub async fn upgrade(client: &Client, args: &Upgrade, cluster: &dyn ClusterSteps) -> Result<()> {
    let release = Release::new(&args.from);
    let (_lock, steps) =
        prepare(client, args, &release).await.map_err(|failure| advise(failure, UNCHANGED))?;
    // `prepare` has checked that all machines get the same version.
    let version = steps.first().map_or("", |step| &step.package.version);
    let restarting: Vec<&Step> = steps.iter().filter(|step| step.work.restarts).collect();
    let finishing: Vec<&Step> = steps.iter().filter(|step| step.work.finishes && !args.no_finish).collect();
    let Some(first) = restarting.first().or(finishing.first()) else {
        return print_line(&format!("nothing to do: the machines run version {version}"));
    };
    // Check the controllers' health as before the first restart, so that an unhealthy cluster fails before
    // the plan is printed.
    let members = health::wait_for_others(client, &first.machine.facts).await;
    let members = members.map_err(|failure| advise(failure, UNCHANGED))?;
    // The cluster's current feature level, at which the new controllers are held until step 4.
    let level = members
        .controllers
        .iter()
        .map(|controller| controller.cluster_level)
        .max()
        .unwrap_or_default()
        .to_string();
    print_plan(&restarting, !finishing.is_empty(), args)?;
    if args.dry_run {
        return Ok(());
    }
    confirm("Continue?", args.yes).await?;

    let staged = async {
        run_all(restarting.iter().filter(|step| step.work.installs).map(|step| step.stage(&release, &level)))
            .await?;
        std::fs::create_dir_all(&args.backup_dir).map_err(Failure::of_file("create", &args.backup_dir))?;
        let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
        let file = args.backup_dir.join(format!("wharf-{time}.bak"));
        cluster.write_backup(client, &file).await
    };
    staged.await.map_err(|failure| advise(failure, UNCHANGED))?;

    for Step { machine, package, .. } in &restarting {
        eprintln!("{}: changing to version {version}", machine.shell.name);
        let restarted =
            health::restart_guarded(client, machine, &["upgrade_programs", &package.name, version, &level])
                .await;
        restarted.map_err(|failure| {
            advise(failure, "The upgrade has stopped. To continue, run it again. To go back, run it with the previous packages in --from")
        })?;
    }
    if args.no_finish {
        return print_line(&format!(
            "controllers and agents run version {version}; to finish, run this command without --no-finish, or go back with the \
             previous packages in --from"
        ));
    }
    confirm_open_ports(client, args.yes).await?;
    finish(client, finishing).await.map_err(|failure| {
        advise(failure, "The last step of the upgrade has stopped. To continue, run it again")
    })?;
    print_line(&format!("the machines run version {version}"))
}

/// Asks before the last step if ports are open that a new service could not open. The upgrade closes none.
async fn confirm_open_ports(client: &Client, yes: bool) -> Result<()> {
    let lines = crate::open_ports::describe_inherited_ports(client).await?;
    if lines.is_empty() {
        return Ok(());
    }
    lines.iter().try_for_each(|line| print_line(line))?;
    let question = "These ports stay open, and are problems until you decide about them. Finish the upgrade?";
    let confirmed = confirm(question, yes).await;
    // The usual message of a declined question says that nothing was changed.
    let message =
        "The upgrade is not finished. To continue, run it again, and confirm or give --yes".to_owned();
    confirmed.map_err(|failure| Failure { message, ..failure })
}

/// Locks the cluster, and returns the lock and the steps in the order in which they have to run.
async fn prepare(client: &Client, args: &Upgrade, release: &Release) -> Result<(RunningAction, Vec<Step>)> {
    let members = Members::fetch(client).await?;
    plan::check_versions(&members).map_err(|reason| Failure::failed(reason.to_string()))?;
    let selection = Selection {
        ssh: &args.ssh,
        skip: &args.skip,
        nodes: members.nodes.iter().collect(),
        controllers: members.controllers.iter().collect(),
    };
    let mut machines = selection.find_machines(&members).await?;
    let lock = lock_cluster(&machines, &members).await?;
    // Another upgrade may have changed the machines before the lock was taken.
    run_all(machines.iter_mut().map(Machine::refresh)).await?;
    machines.sort_by_key(|machine| rank(&machine.facts, &members));
    let steps = run_all(machines.into_iter().map(|machine| plan_step(machine, release))).await?;
    if let Some(other) = steps.iter().find(|step| step.package.version != steps[0].package.version) {
        let first = &steps[0].package.name;
        let second = &other.package.name;
        return Err(Failure::failed(format!(
            "the packages have two versions, {first} and {second}; list only one in SHA256SUMS"
        )));
    }
    steps.iter().try_for_each(|step| step.check_upgraded_node(&members))?;
    Ok((lock, steps))
}

/// Takes a lock that keeps two upgrades from restarting controllers at the same time. The lock is on the
/// machine of the controller with the lowest id, and is held until the result is dropped.
async fn lock_cluster(machines: &[Machine], members: &Members) -> Result<RunningAction> {
    let controllers =
        machines.iter().filter_map(|machine| Some((&members.find_controller(&machine.facts)?.id, machine)));
    let (_, machine) = controllers
        .min_by_key(|(id, _)| *id)
        .ok_or_else(|| Failure::failed("the cluster lists no controller"))?;
    machine.shell.start(&["lock_cluster"]).await
}

async fn plan_step(machine: Machine, release: &Release) -> Result<Step> {
    let package = release.find_package(&machine.shell).await?;
    let work = plan::find_work(&machine.facts, &package.version);
    let work = work.map_err(|reason| Failure::failed(format!("{}: {reason}", machine.shell.name)))?;
    Ok(Step { machine, package, work })
}

fn print_plan(restarting: &[&Step], finishes: bool, args: &Upgrade) -> Result<()> {
    print_line(&format!("back up the cluster in {}", args.backup_dir.display()))?;
    for Step { machine: Machine { shell, facts }, package, work } in restarting {
        // The registry is only restarted in the last step.
        let programs =
            facts.programs.iter().filter(|program| program.role != REGISTRY && program.is_wanted());
        let restarts = programs.map(|program| format!("restart its {}", program.role));
        let installed =
            Some(facts.get("version")).filter(|version| !version.is_empty()).unwrap_or("an unknown version");
        let install = work.installs.then(|| format!("replace {installed} with {}", package.version));
        print_line(&format!(
            "{}: {}",
            shell.name,
            install.into_iter().chain(restarts).collect::<Vec<_>>().join(", ")
        ))?;
    }
    if finishes {
        print_line(
            "finish: restart each controller so that the feature level can rise, and the registries; then there is no way back",
        )?;
    }
    Ok(())
}

impl Step {
    /// Fails if an earlier attempt has upgraded this machine's agent, and its node is not ready although the
    /// agent runs. The new version may be the cause, so the other nodes must not get it.
    fn check_upgraded_node(&self, members: &Members) -> Result<()> {
        let Machine { shell, facts } = &self.machine;
        // Only the last step is left, so the agent already runs the new version.
        let is_upgraded = self.work.finishes && !self.work.restarts && facts.is_wanted(AGENT);
        match members.find_node(facts) {
            Some(node) if is_upgraded && node.state() != Some(NodeState::Ready) => {
                Err(Failure::failed(format!(
                    "{}: its node is not ready with the new version; repair it ({}), or go back to the \
                     previous version",
                    shell.name,
                    advise_wharf(["doctor", &shell.name])
                )))
            }
            _ => Ok(()),
        }
    }

    /// Brings the package to the machine, and tries its programs there.
    async fn stage(&self, release: &Release, level: &str) -> Result<()> {
        let shell = &self.machine.shell;
        release.store(shell, &self.package).await?;
        shell.call(&["try_package", &self.package.name, level]).await.map(drop)
    }
}

/// Runs the last step on each machine. It only restarts controllers and registries, so other machines need no
/// health checks.
async fn finish(client: &Client, mut steps: Vec<&Step>) -> Result<()> {
    // The leader may have changed during the restarts, so the order is computed again.
    let members = Members::fetch(client).await?;
    steps.sort_by_key(|step| rank(&step.machine.facts, &members));
    for Step { machine, .. } in steps {
        if machine.facts.is_wanted(CONTROLLER) || machine.facts.is_wanted(REGISTRY) {
            eprintln!("{}: finishing", machine.shell.name);
            health::restart_guarded(client, machine, &["finish_upgrade"]).await?;
        } else {
            machine.shell.call(&["finish_upgrade"]).await?;
        }
    }
    Ok(())
}
