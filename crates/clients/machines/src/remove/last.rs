//! `wharf machine rm` for the last machine: ends the cluster, and uninstalls Wharf.
//!
//! The controller runs until the data of all volumes is in plain directories, so the command can be repeated
//! if that fails. Then the machine gets a mark, and this computer forgets the cluster. The remaining steps
//! need only SSH, and a repeated command takes them for each machine with that mark.

use super::{announce_continuation, check_adoptions, check_containers, close_own_ports, empty_node};
use crate::{
    client::Client,
    cluster_steps::{ClusterSteps, Drain},
    contexts::Contexts,
    docker_contexts,
    facts::{AGENT, CONTROLLER, Facts, Machine},
    failure::{Failure, Result},
    members::Members,
    options::RemoveMachine,
    output::{advise_wharf, print_line},
    prompts::confirm,
    steps::advise,
    uninstalls,
};
use wharf_units::text::clean_output_line;

/// Returns whether the cluster has no controller and no node on other machines.
pub(super) fn is_last(facts: &Facts, members: &Members) -> bool {
    members.find_controller(facts).is_some()
        && members.controllers.len() == 1
        && members.nodes.len() == usize::from(members.find_node(facts).is_some())
}

/// Ends the cluster after a question. The machine has proven that it is its only member.
pub(super) async fn end_cluster(
    client: &Client,
    args: &RemoveMachine,
    machine: &Machine,
    members: &Members,
    cluster_steps: &dyn ClusterSteps,
) -> Result<()> {
    let Machine { shell, facts } = machine;
    let name = &shell.name;
    let own_node = members.find_node(facts);
    let addresses = [client.addresses(), members.list_addresses()].concat();
    if let Some(own_node) = own_node {
        check_containers(client, own_node).await.map_err(|failure| advise(failure, "Nothing was changed"))?;
        let adoptions = check_adoptions(cluster_steps, client, own_node, args.force).await;
        adoptions.map_err(|failure| advise(failure, "Nothing was changed"))?;
    }
    for line in [
        format!("{name} is the last machine, so the cluster ends, and all its services stop"),
        format!(
            "{name}: keep the volumes and their snapshots as plain directories, and the registry's images"
        ),
        format!(
            "{name}: delete the stacks, secrets, keys and passwords of backups; to save them: {}",
            advise_wharf(["backup", "FILE"])
        ),
        format!("{name}: remove the containers, units, contexts, firewall rules and programs of Wharf"),
        "this computer: remove the contexts of the cluster".to_owned(),
    ] {
        print_line(&line)?;
    }
    if args.dry_run {
        return Ok(());
    }
    confirm(&format!("End the cluster, and uninstall Wharf from {name}?"), args.yes).await?;
    uninstalls::record_begin(name);

    let steps = async {
        if let Some(own_node) = own_node {
            // The drain also withdraws the node's DNS records, and detaches its CSI volumes.
            let drain = Drain { client, node: &own_node.name, volumes: false, at_once: true };
            empty_node(cluster_steps, &drain, own_node, /* prints_impact */ false).await?;
            shell.call(&["stop_programs", AGENT]).await?;
            cluster_steps.remove_node(client, &own_node.name).await?;
        }
        print_output(name, &shell.call(&["begin_ending", &members.cluster]).await?)?;
        // A repeated command could not do this: without its keys, the machine cannot prove its cluster.
        remove_contexts(&members.cluster, &addresses)?;
        uninstall(machine, &members.cluster).await
    };
    let advice = announce_continuation(shell);
    steps.await.map_err(|failure| advise(failure, &advice))
}

/// Returns the id of the cluster whose end was interrupted on a machine. The mark is outdated if the machine
/// has become a node again, or has joined another cluster.
pub(super) fn find_ended_cluster(facts: &Facts) -> Option<&str> {
    let cluster = facts.find("ending")?;
    (facts.find_id(AGENT).is_none() && facts.list_clusters().all(|own| own == cluster)).then_some(cluster)
}

/// Continues an interrupted end of a cluster. Returns `failure`, which says why there is no cluster to ask,
/// if the machine has none.
pub(super) async fn resume_without_cluster(args: &RemoveMachine, failure: Failure) -> Result<()> {
    let machine = match Machine::inspect(&args.machine, &[]).await {
        Ok(machine) => machine,
        Err(login) => return Err(advise(failure, &format!("error: {}", login.message))),
    };
    match find_ended_cluster(&machine.facts) {
        Some(cluster) => resume(args, &machine, cluster).await,
        None if machine.facts.get("installation").is_empty() => {
            uninstalls::forget(&machine.shell.name);
            Err(advise(failure, &format!("Wharf is not installed on {}", machine.shell.name)))
        }
        None => Err(failure),
    }
}

/// Takes the remaining steps of an interrupted end of `cluster`, after a question.
pub(super) async fn resume(args: &RemoveMachine, machine: &Machine, cluster: &str) -> Result<()> {
    let name = &machine.shell.name;
    print_line(&format!("{name} was the last machine of its cluster, and its removal was interrupted"))?;
    print_line(&format!(
        "{name}: keep the volumes in /var/lib/wharf/agent/volumes, and the registry's images"
    ))?;
    print_line(&format!("{name}: remove the remaining keys, units, firewall rules and programs of Wharf"))?;
    if args.dry_run {
        return Ok(());
    }
    confirm(&format!("Uninstall Wharf from {name}?"), args.yes).await?;
    let advice = announce_continuation(&machine.shell);
    uninstall(machine, cluster).await.map_err(|failure| advise(failure, &advice))
}

/// Takes the steps that need only SSH.
async fn uninstall(Machine { shell, facts }: &Machine, cluster: &str) -> Result<()> {
    let name = &shell.name;
    // This step needs the units, which an earlier attempt may have removed after it.
    if facts.is_member() || !facts.has("unconfigured", CONTROLLER) {
        print_output(name, &shell.call(&["end_members", cluster]).await?)?;
    }
    close_own_ports(shell).await;
    print_output(name, &shell.call(&["uninstall"]).await?)?;
    uninstalls::forget(name);
    print_line(&format!("the cluster has ended, and Wharf is uninstalled from {name}"))
}

fn print_output(machine: &str, text: &str) -> Result<()> {
    text.lines().try_for_each(|line| print_line(&format!("{machine}: {}", clean_output_line(line))))
}

/// Removes this computer's contexts for a cluster, and the contexts of `docker` that have their keys.
///
/// A restored cluster has the id of its original. So only the `addresses` of its controller tell the contexts
/// of a drill from those of an original that still runs.
fn remove_contexts(cluster: &str, addresses: &[String]) -> Result<()> {
    // A client that logs in through environment variables may have no home directory.
    let Ok(contexts) = Contexts::open() else { return Ok(()) };
    for name in contexts.names()? {
        let Ok(context) = contexts.load(&name) else { continue };
        if !context.credentials().is_ok_and(|credentials| credentials.identity().cluster == cluster) {
            continue;
        }
        if !context.addresses.iter().all(|address| addresses.contains(address)) {
            print_line(&format!(
                "context {name} stays: it leads to other machines, such as the original of a drill"
            ))?;
            continue;
        }
        if docker_contexts::remove_contexts(&context.cert_pem)? {
            print_line(
                "its context of docker is removed; if it was in use, run: docker context use default",
            )?;
        }
        contexts.remove(&name)?;
        print_line(&format!("context {name} removed"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_of_an_ended_cluster_does_not_end_a_later_one() {
        let is_ended =
            |mark, members: &[(&str, &str)]| find_ended_cluster(&Facts::example(mark, members)).is_some();
        assert!(is_ended("ending=home", &[]));
        assert!(is_ended("ending=home", &[(CONTROLLER, "c1")]));
        assert!(!is_ended("ending=home", &[(CONTROLLER, "c1"), (AGENT, "n1")]));
        assert!(!is_ended("ending=earlier", &[(CONTROLLER, "c1")]));
        assert!(!is_ended("", &[]));
    }
}
