//! `wharf machine reboot`: patches and reboots machines through SSH, one after the other.
//!
//! 1. Prepare: find the machines, take locks against upgrades and other reboots, and read how far an earlier
//!    command has come (`record`).
//! 2. Choose the `order`, and print it (`preview`).
//! 3. `visit` each machine. The next turn begins when the `workload` of the last one works again.
//! 4. Spread the replicas, and remove the records.

mod order;
mod preview;
mod record;
mod visit;
mod workload;

use crate::{
    client::{Client, list_request},
    cluster_steps::ClusterSteps,
    facts::{CONTROLLER, Machine},
    failure::{Failure, Result, set_interruption_advice},
    members::{Members, SSH_LABEL},
    options::RebootMachines,
    output::{print_line, print_sentence},
    programs::check_unit_settings,
    prompts::confirm,
    proof::prove_node,
    selection::{Selection, rank},
    shell::RunningAction,
    steps::{advise, run_all},
};
use order::{Candidate, Turn};
use record::{Progress, Record, find_former_availability, find_progress, identify_command};
use std::collections::{BTreeMap, BTreeSet};
use visit::{Target, Visit};
use wharf_model::Availability;
use wharf_proto::v1::{Kind, PlanRebalanceRequest, Service};

const UNCHANGED: &str = "No machine was changed";
const CONTINUATION: &str = "To continue, run this command again";

/// Locks on the machines of all controllers that can be reached. One lock would not do, because it ends with
/// the reboot of its machine.
struct Locks {
    /// By the destination of the machine.
    held: BTreeMap<String, RunningAction>,
    /// Machines that only hold a lock. Their logins must last.
    _bystanders: Vec<Machine>,
}

/// Runs the steps that the module's comment lists.
pub async fn reboot(client: &Client, args: &RebootMachines, cluster: &dyn ClusterSteps) -> Result<()> {
    let command = identify_command(args);
    let prepared = prepare(client, args, &command).await;
    let (mut locks, members, targets) = prepared.map_err(|failure| advise(failure, UNCHANGED))?;
    let (done, mut targets): (Vec<Target>, Vec<Target>) =
        targets.into_iter().partition(|target| target.progress == Progress::Done);
    // With `--run`, the need shows only after the command.
    if args.if_needed && args.run.is_none() {
        targets.retain(|target| target.is_unfinished() || target.machine.facts.has("needs", "reboot"));
    }
    if targets.is_empty() && done.is_empty() {
        return print_line("nothing to do: no machine needs a reboot");
    }
    let turns = plan(client, &members, &targets).await.map_err(|failure| advise(failure, UNCHANGED))?;
    for target in &done {
        print_sentence(&format!("{} is done already", target.name))?;
    }
    preview::print_plan(client, &members, args, &targets, &turns).await?;
    if args.dry_run {
        return Ok(());
    }
    confirm("Continue?", args.yes).await?;
    set_interruption_advice(&format!("A node may still be drained. {CONTINUATION}"));

    let records = done.iter().filter_map(|target| Record::read(&target.machine.facts));
    let mut services = BTreeSet::from_iter(records.flat_map(|record| record.workload.services.into_keys()));
    for (position, turn) in turns.iter().enumerate() {
        let target = &targets[turn.index];
        let later = turns[position + 1..].iter().map(|later| &targets[later.index].machine.facts);
        let waiting = later.filter_map(|facts| facts.find_id(CONTROLLER)).map(str::to_owned).collect();
        let handovers = &turn.handovers;
        let visit = Visit { client, cluster, args, command: &command, target, handovers, waiting };
        let stop = |failure: Failure| {
            let name = &target.name;
            let advice =
                format!("No machine after {name} was touched, and it may still be drained. {CONTINUATION}");
            advise(failure, &advice)
        };
        let outcome = visit.run().await.map_err(stop)?;
        if outcome.has_rebooted {
            locks.take(&target.machine).await.map_err(|failure| advise(failure, CONTINUATION))?;
        }
        services.extend(outcome.workload.services.into_keys());
    }
    let finish = async {
        spread_replicas(client, cluster, &services).await?;
        let shells = done.iter().chain(&targets).map(|target| &target.machine.shell);
        run_all(shells.map(|shell| shell.call(&["remove_reboot_record"]))).await
    };
    finish.await.map_err(|failure| advise(failure, CONTINUATION))?;
    print_line("all machines are done")
}

async fn prepare(
    client: &Client,
    args: &RebootMachines,
    command: &str,
) -> Result<(Locks, Members, Vec<Target>)> {
    let members = Members::fetch(client).await?;
    let mut machines = find_machines(&members, args).await?;
    let locks = Locks::take_all(&machines, &members, &args.skip).await?;
    // Another command may have changed the machines before the locks were taken.
    run_all(machines.iter_mut().map(Machine::refresh)).await?;
    let members = Members::fetch(client).await?;
    let targets = machines.into_iter().map(|machine| create_target(client, &members, machine, command));
    let mut targets = run_all(targets).await?;
    targets.sort_by(|first, second| first.name.cmp(&second.name));
    Ok((locks, members, targets))
}

async fn find_machines(members: &Members, args: &RebootMachines) -> Result<Vec<Machine>> {
    let RebootMachines { machines: words, skip, .. } = args;
    let is_all = words.is_empty();
    let destinations = words.iter().filter(|word| members.nodes.iter().all(|node| node.name != **word));
    let ssh = Vec::from_iter(destinations.chain(&args.ssh).cloned());
    let nodes = members.nodes.iter().filter(|node| is_all || words.contains(&node.name)).collect();
    let controllers = members.controllers.iter().filter(|own| is_all && !skip.contains(&own.name)).collect();
    let mut machines = Selection { ssh: &ssh, skip, nodes, controllers }.find_machines(members).await?;
    // `--ssh` only tells the way to a machine.
    machines.retain(|Machine { shell, facts }| {
        let is_named_node = members.find_node(facts).is_some_and(|node| words.contains(&node.name));
        is_all || is_named_node || words.contains(&shell.name)
    });
    Ok(machines)
}

async fn create_target(
    client: &Client,
    members: &Members,
    machine: Machine,
    command: &str,
) -> Result<Target> {
    let Machine { shell, facts } = &machine;
    let node = members.find_node(facts);
    let proven = match node {
        Some(_) => Some(prove_node(client, shell, facts).await?),
        None => None,
    };
    let name = node.map_or(&shell.name, |node| &node.name).clone();
    let progress = find_progress(facts, node, command);
    Ok(Target { machine, name, node: proven, progress })
}

/// Returns the turns of the targets. Fails if one of them could not complete its turn.
async fn plan(client: &Client, members: &Members, targets: &[Target]) -> Result<Vec<Turn>> {
    let own_boot = wharf_proto::project::read_boot_id();
    for Target { machine: Machine { shell, facts }, name, .. } in targets {
        if own_boot.as_deref() == Some(facts.get("boot")) {
            return Err(Failure::usage(format!(
                "{name} is this computer, so its reboot would end this command; run it on another computer, or \
                 leave {name} out"
            )));
        }
        if let Some(finding) = check_unit_settings(&shell.name, facts, Some(members)) {
            return Err(Failure::failed(finding.text));
        }
    }
    let can_take_over = |name: &str| {
        members.nodes.iter().find(|node| node.name == name).is_some_and(|node| {
            // An unfinished target comes first, and so is back in time.
            let is_target = targets.iter().any(|target| target.name == name);
            let former = if is_target { find_former_availability(node) } else { None };
            former.or(node.availability()) == Some(Availability::Active)
        })
    };
    let pairs = workload::list_pairs(client, can_take_over).await?;
    let candidates = Vec::from_iter(targets.iter().map(|target| Candidate {
        node: target.node.is_some().then_some(target.name.as_str()),
        is_unfinished: target.is_unfinished(),
        rank: rank(&target.machine.facts, members),
    }));
    let turns = order::choose_order(&candidates, pairs);
    // The first turn may repair a controller, so the later ones are checked when they begin.
    let first = turns.first().and_then(|turn| members.find_controller(&targets[turn.index].machine.facts));
    match first.and_then(|own| order::find_quorum_risk(members, own)) {
        Some(risk) => Err(Failure::failed(format!("{risk}; bring them back first"))),
        None => Ok(turns),
    }
}

/// Spreads the replicas of these services over the nodes, unless that would interrupt a service.
async fn spread_replicas(
    client: &Client,
    cluster: &dyn ClusterSteps,
    moved: &BTreeSet<String>,
) -> Result<()> {
    let services: Vec<Service> = client.list(&list_request(Kind::Service)).await?;
    let replicated =
        services.into_iter().filter(|service| service.mode == "replicated" && service.running > 1);
    let mut names =
        Vec::from_iter(replicated.map(|service| service.name).filter(|name| moved.contains(name)));
    // An empty list would stand for all services.
    while !names.is_empty() {
        let request = &PlanRebalanceRequest { names: names.clone(), live: false };
        let plan = client.call(|mut api| async move { api.plan_rebalance(request.clone()).await }).await?;
        names
            .retain(|name| !plan.services.iter().any(|service| service.interrupted && service.name == *name));
        if names.len() == request.names.len() {
            return if plan.moves.is_empty() { Ok(()) } else { cluster.rebalance(client, &plan.moves).await };
        }
    }
    Ok(())
}

impl Locks {
    async fn take_all(machines: &[Machine], members: &Members, skip: &[String]) -> Result<Self> {
        let others = members.controllers.iter().filter(|controller| {
            let is_selected = |machine: &Machine| machine.facts.find_id(CONTROLLER) == Some(&controller.id);
            controller.reachable && !skip.contains(&controller.name) && !machines.iter().any(is_selected)
        });
        let destinations = Vec::from_iter(others.filter_map(|controller| {
            members.nodes.iter().find(|node| node.name == controller.name)?.labels.get(SSH_LABEL).cloned()
        }));
        // A machine that is not to reboot must not hold the command, so a failed login is ignored.
        let mut bystanders =
            Vec::from_iter(Machine::inspect_each(&destinations, &[]).await.into_iter().flatten());
        bystanders.retain(|other| {
            members.find_controller(&other.facts).is_some()
                && !machines.iter().any(|known| known.is_same(other))
        });
        let mut locks = Locks { held: BTreeMap::new(), _bystanders: Vec::new() };
        for machine in machines.iter().chain(&bystanders) {
            locks.take(machine).await?;
        }
        Ok(Locks { held: locks.held, _bystanders: bystanders })
    }

    async fn take(&mut self, Machine { shell, facts }: &Machine) -> Result<()> {
        if facts.find_id(CONTROLLER).is_some() {
            self.held.insert(shell.name.clone(), shell.start(&["lock_cluster"]).await?);
        }
        Ok(())
    }
}
