//! `wharf machine rm`: drains a machine, takes it out of the cluster, and cleans it up.
//!
//! 1. Verify that the machine is the member that it claims to be.
//! 2. Print the plan. Refuse if data would be left behind or tasks would stay down ("losses"), unless
//!    `--force` is given.
//! 3. Start a controller on a free machine, if the user wants that (`successor`). Drain the node, remove the
//!    controller, and then remove the node. Close the others' firewalls for the machine.
//! 4. Check that the cluster works without the machine, and only then delete the machine's data.
//!
//! The machine keeps its certificates until the last step, so that a second run finds what is left to do. The
//! module `last` removes the last machine.
//!
//! `Facts` are what the machine reports about itself, such as the ids in these certificates. `Members` are
//! the controllers and nodes of the cluster.

mod last;
mod registry_identity;
mod successor;

use crate::{
    checks,
    client::{Client, into_tasks, into_volumes, list_request, request_id},
    cluster_steps::{ClusterSteps, Drain},
    facts::{AGENT, CONTROLLER, Facts, Machine, REGISTRY},
    failure::{Failure, Result, UNREACHABLE, set_interruption_advice},
    firewall::{
        self,
        needs::{Host, REGISTRY_PORT},
        removal,
    },
    members::Members,
    operations::shortfalls,
    options::RemoveMachine,
    output::{advise_wharf, find_advice_context, print_line, print_sentence, time::now_millis},
    prompts::confirm,
    proof,
    registries::{Registries, check_registry},
    shell::Shell,
    steps::{POLL_INTERVAL, advise},
};
use registry_identity::revoke_registry;
use std::time::Duration;
use successor::Successor;
use tokio::time::{Instant, sleep};
use wharf_client::{removals::list_losses, rollout::is_final};
use wharf_model::{NodeState, ids::Timestamp};
use wharf_proto::v1::{
    Controller, GetRequest, Kind, Loss, LossKind, Node, NodeRemoval, Registry, RemoveControllerRequest,
    StrandedService, Volume, plan_removal_request::Target,
};
use wharf_units::text::clean_message_line;

fn advise_for_lost_machine() -> String {
    format!(
        "If ssh has another name for the machine, give that one. If the machine is lost, use {} and {}",
        advise_wharf(["node", "rm"]),
        advise_wharf(["controller", "rm", "--force"])
    )
}

fn advise_for_distrusted_machine() -> String {
    let [node, controller] = ["node", "controller"].map(|kind| advise_wharf([kind, "rm"]));
    format!("To remove a member without asking its machine, use {node} and {controller}")
}

/// `client` is a failure if there is no context, as after the end of a cluster.
pub async fn remove(
    client: Result<&Client>,
    args: &RemoveMachine,
    cluster_steps: &dyn ClusterSteps,
) -> Result<()> {
    let client = match client {
        Ok(client) => client,
        Err(failure) => return last::resume_without_cluster(args, failure).await,
    };
    let members = match Members::fetch(client).await {
        Err(failure) if failure.exit_code == UNREACHABLE => {
            return last::resume_without_cluster(args, failure).await;
        }
        members => members?,
    };
    let machine = Machine::inspect(members.find_destination(&args.machine), &[]).await;
    let machine = machine.map_err(|failure| advise(failure, &advise_for_lost_machine()))?;
    let Machine { shell, facts } = &machine;
    // The context can belong to another cluster by now.
    let is_named_node = members.nodes.iter().any(|node| node.name == args.machine);
    if let Some(cluster) = last::find_ended_cluster(facts)
        && members.find_controller(facts).is_none()
        && !is_named_node
    {
        return last::resume(args, &machine, cluster).await;
    }
    let refuse = |reason: String| Failure::failed(format!("{reason}\nNothing was changed"));
    if let Some(reason) = find_refusal(&args.machine, &shell.name, facts, &members) {
        return Err(refuse(reason));
    }
    let node = members.find_node(facts);
    let controller = members.find_controller(facts);
    let has_registry = facts.find_id(REGISTRY).is_some();
    verify_members(client, &machine, &members).await.map_err(|failure| refuse(failure.message))?;
    if last::is_last(facts, &members) {
        return last::end_cluster(client, args, &machine, &members, cluster_steps).await;
    }

    let successor = Successor::find(&members, controller, args.controller_to.as_deref())?;

    // Print the plan for the node, the controller and the registry.
    let mut losses = Vec::new();
    if let Some(node) = node {
        check_containers(client, node).await.map_err(|failure| refuse(failure.message))?;
        print_sentence(&format!("node {}: drain and remove", node.name))?;
        print_sentence(&wharf_proto::history::describe_lost_history(&node.name))?;
        crate::operations::trust::warn_of_loss(&members.nodes, &node.name);
        cluster_steps.print_drain_plan(&create_drain(client, node, args)).await?;
        losses = list_obstacles(cluster_steps, client, node, args.volumes, /* prints_spares */ true).await?;
    }
    if let Some(controller) = controller {
        print_controller_plan(controller, &members, successor.as_ref(), args.yes)?;
    }
    let registry_address = node
        .and_then(|node| node.description.as_ref())
        .map(|found| format!("{}:{}", found.address, REGISTRY_PORT.number))
        .unwrap_or_default();
    let is_replicated = has_registry && has_other_replica(client, &registry_address, facts).await?;
    if is_replicated {
        print_sentence(&format!("{}: stop its registry; another machine has all its images", shell.name))?;
    } else if has_registry {
        losses.push("the registry stops, and nodes can no longer pull its images; start another one first (docs/registry.md)".to_owned());
    }
    print_line(&format!(
        "{}: delete its containers, images, keys, settings and firewall rules; its programs stay",
        shell.name
    ))?;
    let host = firewall::find_host(facts, &members, /* proxy */ None);
    if let Some(host) = &host {
        print_line(&format!("other machines: remove Wharf's firewall rules for {}", host.address))?;
    }
    accept_losses(&losses, args.force).map_err(|failure| refuse(failure.message))?;
    if args.dry_run {
        return Ok(());
    }
    confirm_and_start_successor(client, &members, shell, successor, args.yes).await?;

    let mut shortfalls = Vec::new();
    let steps = async {
        if let Some(node) = node {
            shortfalls = drain(cluster_steps, &create_drain(client, node, args), node, args.force).await?;
        }
        // Remove the controller before the node, because the cluster can still refuse that. The controller's
        // process must keep running until it is removed.
        if let Some(controller) = controller {
            // The drain may have taken long, so check the other controllers again.
            let current_members = Members::fetch(client).await?;
            if let Some(reason) = find_refusal(&args.machine, &shell.name, facts, &current_members) {
                return Err(Failure::failed(reason));
            }
            remove_controller(client, controller).await?;
            crate::add::addresses::forget_controller(client, controller, &members.nodes)?;
        }
        if let Some(node) = node {
            shell.call(&["stop_programs", AGENT]).await?;
            cluster_steps.remove_node(client, &node.name).await?;
        }
        // Data is only deleted when the others have shown that they work without this machine.
        let remaining_members = Members::fetch(client).await?;
        if remaining_members.find_controller(facts).is_some() {
            return Err(Failure::failed("the controller is still a member of the cluster"));
        }
        // A second run would no longer know the addresses, so this precedes the steps that can fail.
        close_firewalls(host.as_ref(), &remaining_members).await;
        if is_replicated && !args.force && !has_other_replica(client, &registry_address, facts).await? {
            return Err(Failure::failed("no other machine has all images any more; see wharf registry ls"));
        }
        if let Some(id) = facts.find_id(REGISTRY) {
            revoke_registry(client, id, &registry_address).await?;
        }
        // This prints a line for each kind of data that it keeps.
        shell.call(&["clean_up", &members.cluster]).await
    };
    let advice = announce_continuation(shell);
    let kept = steps.await.map_err(|failure| advise(failure, &advice))?;
    kept.lines().try_for_each(|line| print_sentence(&format!("{}: {line}", shell.name)))?;
    close_own_ports(shell).await;
    print_line(&format!("{} has left the cluster{}", shell.name, shortfalls::summarize_impact(&shortfalls)))
}

/// Asks the questions of a removal, and then starts the controller that takes the place of the machine's.
async fn confirm_and_start_successor(
    client: &Client,
    members: &Members,
    leaving: &Shell,
    successor: Option<Successor<'_>>,
    yes: bool,
) -> Result<()> {
    let chosen = match successor {
        Some(successor) => successor.choose(members, yes).await?,
        None => None,
    };
    confirm(&format!("Remove {}?", leaving.name), yes).await?;
    let Some(machine) = chosen else { return Ok(()) };
    let started = crate::add::controllers::start_on_machine(client, members, &machine).await;
    started.map_err(|failure| advise(failure, &format!("{} stays in the cluster", leaving.name)))
}

/// Returns the advice for a removal that fails from now on, and makes Ctrl+C print it.
fn announce_continuation(shell: &Shell) -> String {
    let advice = format!("To continue, run this command again with the name {}", shell.name);
    set_interruption_advice(&advice);
    advice
}

/// Fails unless the machine has the key of each member that it claims to be.
async fn verify_members(
    client: &Client,
    Machine { shell, facts }: &Machine,
    members: &Members,
) -> Result<()> {
    for (role, is_member) in [
        (AGENT, members.find_node(facts).is_some()),
        (CONTROLLER, members.find_controller(facts).is_some()),
        (REGISTRY, facts.find_id(REGISTRY).is_some()),
    ] {
        if is_member {
            let proven = proof::verify(shell, facts, role, &client.credentials.get()).await;
            proven.map_err(|failure| advise(failure, &advise_for_distrusted_machine()))?;
        }
    }
    Ok(())
}

/// Removes Wharf's rules from the firewall of a machine that has left. A failure is a warning.
async fn close_own_ports(shell: &Shell) {
    if let Err(failure) = shell.call(&["close_ports"]).await {
        eprintln!(
            "warning: a firewall may still have Wharf's rules; remove them yourself. {}",
            failure.message
        );
    }
}

/// Removes the rules that admit a former member from the firewalls of `members`. Failures are warnings.
async fn close_firewalls(former: Option<&Host>, members: &Members) {
    let Some(former) = former else { return };
    let addresses = removal::list_released_addresses(former, members);
    for warning in removal::remove_rules(&addresses, members).await {
        eprintln!("{warning}");
    }
}

fn print_controller_plan(
    controller: &Controller,
    members: &Members,
    successor: Option<&Successor<'_>>,
    yes: bool,
) -> Result<()> {
    let is_replaced = successor.is_some_and(Successor::is_named);
    let remark = if members.count_voters() == 3 && controller.role != "learner" && !is_replaced {
        "; the two others survive no further loss"
    } else {
        ""
    };
    print_sentence(&format!(
        "controller {}: remove, and delete its copy of the state{remark}",
        controller.name
    ))?;
    successor.map_or(Ok(()), |successor| print_sentence(&successor.describe_plan(yes)))
}

/// Removes a controller from the cluster. The caller has checked that the other controllers are healthy.
async fn remove_controller(client: &Client, controller: &Controller) -> Result<()> {
    let request =
        RemoveControllerRequest { request_id: request_id(), controller: controller.id.clone(), force: true };
    client.write(request, |mut api, request| async move { api.remove_controller(request).await }).await?;
    print_sentence(&format!("controller {} removed", controller.name))
}

/// Returns whether the images survive without the registry at `address`. The cluster's registry must answer,
/// and `address` must be either a standby, or the primary of a standby that has all images.
async fn has_other_replica(client: &Client, address: &String, facts: &Facts) -> Result<bool> {
    for registry in Registries::fetch(client).await?.list() {
        let is_primary_with_standby = registry.primary == *address && !registry.standbys.is_empty();
        if is_primary_with_standby
            || registry.standbys.contains(address)
            || registry.standbys_behind.contains(address)
            || follows_another_primary(facts, registry)
        {
            return Ok(check_registry(client, &registry.host).await.is_ok());
        }
    }
    Ok(false)
}

/// Returns whether the machine is a standby of `registry` by its settings. The cluster no longer lists a
/// standby that was lost, and knows no address of a machine whose node was removed.
fn follows_another_primary(facts: &Facts, registry: &Registry) -> bool {
    let primary = registry.replica_identities.get(&registry.primary);
    facts.has("registry_name", &registry.host)
        && primary.is_some_and(|id| facts.find_id(REGISTRY) != Some(id))
}

/// Returns why the machine must stay, even with `--force`. `word` is the user's name for it (a node or an SSH
/// destination), and `name` is the SSH destination that was used.
fn find_refusal(word: &str, name: &str, facts: &Facts, members: &Members) -> Option<String> {
    if let Some(finding) = checks::check_cluster_id(name, facts, Some(&members.cluster)) {
        return Some(finding.text);
    }
    let named = members.nodes.iter().find(|node| node.name == word);
    if named.is_some_and(|named| facts.find_id(AGENT) != Some(&named.id)) {
        return Some(format!("{name} is not the machine of node {word}; name the machine as USER@HOST"));
    }
    if facts.get("installation").is_empty() {
        return Some(format!(
            "{name}: no package of Wharf is installed there; for other machines, use wharf node rm"
        ));
    }
    // The remaining reasons only apply to a machine with a controller that other machines need.
    let controller = members.find_controller(facts).filter(|_| !last::is_last(facts, members))?;
    if controller.role != "learner" && members.count_voters() == 1 {
        return Some(format!(
            "{name} has the only voting controller, which the other machines need; to end the cluster, remove them first. To keep it, run: {}",
            crate::redundancy::format_command(members, crate::redundancy::DEFAULT_CONTROLLERS)
        ));
    }
    let problem = checks::check_controllers(members, Some(&controller.id)).into_iter().next()?;
    Some(format!("the other controllers must be healthy before one leaves: {}", problem.text))
}

/// Fails in two cases:
///
/// * The node is not ready, so nobody can stop its tasks. After its removal, their successors would write to
///   the same data.
/// * The node has standalone containers, whose files the clean-up would delete.
async fn check_containers(client: &Client, node: &Node) -> Result<()> {
    let request = GetRequest { node: node.id.clone(), all: true, ..list_request(Kind::Task) };
    let tasks = into_tasks(client.get(&request).await?);
    if tasks.iter().any(|task| !is_final(task) && task.node_state() != Some(NodeState::Ready)) {
        return Err(Failure::failed(format!(
            "node {0} is not ready, and its tasks may still run; start its agent, or run there: wharf-agent reset --run-dir \
             /run/wharf, and here: {1}",
            node.name,
            advise_wharf(["node", "rm", &node.name])
        )));
    }
    let names: Vec<String> = tasks
        .into_iter()
        // Only the task of a standalone container has `container`.
        .filter(|task| task.container.is_some() && !task.must_stop())
        .map(|task| task.service)
        .collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "node {} has standalone containers, whose files would be deleted: {}; first use wharf move or wharf rm",
        node.name,
        names.join(", ")
    )))
}

/// Describes the data that would be left on the node, and the tasks that would stay down. Copies that no task
/// needs are only printed, if `prints_spares` is set.
async fn list_obstacles(
    cluster_steps: &dyn ClusterSteps,
    client: &Client,
    node: &Node,
    moves_volumes: bool,
    prints_spares: bool,
) -> Result<Vec<String>> {
    let removal = NodeRemoval { node: node.id.clone(), drains: true, moves_volumes, force: None };
    let mut obstacles = Vec::new();
    for loss in list_node_losses(cluster_steps, client, node, removal).await? {
        if loss.needs_consent() || loss.kind() == LossKind::Task {
            obstacles.push(describe_loss(&loss));
        } else if prints_spares {
            print_sentence(&describe_loss(&loss))?;
        }
    }
    Ok(obstacles)
}

/// Returns the losses that the cluster knows, and the adoptions from Docker that only the node knows.
async fn list_node_losses(
    cluster_steps: &dyn ClusterSteps,
    client: &Client,
    node: &Node,
    removal: NodeRemoval,
) -> Result<Vec<Loss>> {
    let mut losses = list_losses(client, Target::Node(removal)).await?;
    losses.extend(cluster_steps.list_unstored_losses(client, node).await);
    Ok(losses)
}

/// Fails if the node has the way back to Docker for an adopted project. With `force`, it only says so.
async fn check_adoptions(
    cluster_steps: &dyn ClusterSteps,
    client: &Client,
    node: &Node,
    force: bool,
) -> Result<()> {
    let removal = NodeRemoval { node: node.id.clone(), ..NodeRemoval::default() };
    let mut losses = list_node_losses(cluster_steps, client, node, removal).await?;
    losses.retain(|loss| loss.kind() == LossKind::Adoption);
    accept_losses(&Vec::from_iter(losses.iter().map(describe_loss)), force)
}

/// Describes a loss, with the ways out that this command has.
fn describe_loss(loss: &Loss) -> String {
    let Loss { name, path, .. } = loss;
    match loss.kind() {
        LossKind::Data => format!(
            "volume {name} is left behind; move it with --volumes, or: {}",
            advise_wharf(["volume", "move", name, "--to", "NODE"])
        ),
        LossKind::Directory => format!(
            "directory {path} of {name} is left behind; copy it, and run: {}",
            advise_wharf(["volume", "use", name, "--node", "NODE"])
        ),
        _ => loss.describe(Timestamp(now_millis()), find_advice_context()),
    }
}

/// Fails if there are losses. With `force`, it only prints them.
fn accept_losses(losses: &[String], force: bool) -> Result<()> {
    if force || losses.is_empty() {
        return losses.iter().try_for_each(|loss| print_sentence(loss));
    }
    let lines: Vec<String> = losses.iter().map(|loss| clean_message_line(loss)).collect();
    Err(Failure::failed(format!(
        "the cluster still needs this machine; to remove it anyway, use --force:\n  {}",
        lines.join("\n  ")
    )))
}

fn create_drain<'a>(client: &'a Client, node: &'a Node, args: &RemoveMachine) -> Drain<'a> {
    Drain { client, node: &node.name, volumes: args.volumes, at_once: args.at_once }
}

/// Moves everything off the node that can move. Returns the services that lack replicas afterwards.
async fn drain(
    cluster_steps: &dyn ClusterSteps,
    drain: &Drain<'_>,
    node: &Node,
    force: bool,
) -> Result<Vec<StrandedService>> {
    let client = drain.client;
    let late = if drain.volumes { cluster_steps.move_volumes(drain).await? } else { Vec::new() };
    // New data can arrive on the node until it is drained, so the checks of the plan are repeated before and
    // after the drain. The volumes have been moved by now, so any that remain are losses.
    let check_again = async || {
        check_containers(client, node).await?;
        if force {
            Ok(())
        } else {
            let (moves_volumes, prints_spares) = (false, false);
            accept_losses(
                &list_obstacles(cluster_steps, client, node, moves_volumes, prints_spares).await?,
                /* force */ false,
            )
        }
    };
    check_again().await?;
    let shortfalls = empty_node(cluster_steps, drain, node, /* prints_impact */ true).await?;
    check_again().await?;
    Ok(shortfalls::join_shortfalls(shortfalls, late))
}

/// Drains a node, and waits until it has neither tasks nor CSI volumes. Returns the services that lack
/// replicas.
async fn empty_node(
    cluster_steps: &dyn ClusterSteps,
    drain: &Drain<'_>,
    node: &Node,
    prints_impact: bool,
) -> Result<Vec<StrandedService>> {
    let shortfalls = cluster_steps.evacuate(drain, prints_impact).await?;
    print_sentence(&format!("{} is drained", node.name))?;
    wait_for_csi_volumes(drain.client, node, cluster_steps.wait_timeout()).await?;
    Ok(shortfalls)
}

/// Waits until the node has released its CSI volumes, which only its agent can do.
async fn wait_for_csi_volumes(client: &Client, node: &Node, wait_timeout: Duration) -> Result<()> {
    let request = GetRequest { node: node.id.clone(), ..list_request(Kind::Volume) };
    let start = Instant::now();
    let is_attached =
        |volume: &Volume| volume.csi.is_some() && volume.homes.iter().any(|home| home.node_id == node.id);
    while let Some(volume) = into_volumes(client.get(&request).await?).into_iter().find(is_attached) {
        if start.elapsed() > wait_timeout {
            return Err(Failure::failed(format!(
                "volume {0} is still attached to the node; see: {1}",
                volume.name,
                advise_wharf(["describe", "volume", &volume.name])
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_that_the_cluster_has_dropped_is_not_needed() {
        let primary = "10.0.0.1:5000".to_owned();
        let replica_identities = [(primary.clone(), "m1".to_owned())].into();
        let registry = Registry { host: primary.clone(), primary, replica_identities, ..Registry::default() };
        let follows =
            |facts, id| follows_another_primary(&Facts::example(facts, &[(REGISTRY, id)]), &registry);
        assert!(follows("registry_name=10.0.0.1:5000", "m2"));
        assert!(!follows("registry_name=10.0.0.1:5000", "m1"), "it has taken over");
        assert!(!follows("installation=deb", "m2"), "it is a registry of its own");
    }

    #[test]
    fn a_removal_never_risks_the_majority_or_hits_another_machine() {
        let facts = Facts::example("installation=deb", &[(AGENT, "n1"), (CONTROLLER, "c1")]);
        let refuse = |word, machines, change: fn(&mut Members)| {
            let mut members = Members::example(machines);
            change(&mut members);
            find_refusal(word, "root@m", &facts, &members).unwrap_or_default()
        };
        assert_eq!(refuse("m1", 3, |_| ()), "");
        assert_eq!(refuse("root@m", 3, |members| members.controllers[0].reachable = false), "");
        assert!(refuse("m2", 3, |_| ()).contains("not the machine of node m2"));
        assert_eq!(refuse("m1", 1, |_| ()), "", "the last machine ends the cluster");
        assert!(
            refuse("m1", 2, |members| members.controllers.truncate(1)).contains("only voting controller")
        );
        assert!(
            refuse("m1", 2, |members| members.controllers[1].role = "learner".into()).contains("only voting")
        );
        assert!(
            refuse("m1", 3, |members| members.controllers[2].reachable = false).contains("controller m3")
        );
        assert!(refuse("m1", 3, |members| members.cluster = "work".into()).contains("another cluster"));
    }
}
