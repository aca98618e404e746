//! `wharf machine rm` for the last machine: ends the cluster, and uninstalls Wharf.
//!
//! The controller runs until the data of all volumes is in plain directories, so the command can be repeated
//! if that fails. Afterwards there is no cluster to ask, so a failed step does not stop the later ones.

use super::{check_containers, close_own_ports, empty_node};
use crate::{
    cli::RemoveMachine,
    client::Client,
    commands::{
        cluster::{drain::Drain, drain_progress::WaitLimit, node},
        confirm,
        machine::{
            advise,
            facts::{AGENT, Facts, Machine},
            members::Members,
        },
    },
    contexts::Contexts,
    docker_contexts,
    failure::Result,
    output::{advise_wharf, print_line},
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
    Machine { shell, facts }: &Machine,
    members: &Members,
    limit: WaitLimit,
) -> Result<()> {
    let name = &shell.name;
    let own_node = members.find_node(facts);
    let addresses = [client.addresses(), members.list_addresses()].concat();
    if let Some(own_node) = own_node {
        check_containers(client, own_node).await.map_err(|failure| advise(failure, "Nothing was changed"))?;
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

    let steps = async {
        if let Some(own_node) = own_node {
            // The drain also withdraws the node's DNS records, and detaches its CSI volumes.
            let drain =
                Drain { client, node: &own_node.name, live: false, volumes: false, at_once: true, limit };
            empty_node(&drain, own_node, /* prints_impact */ false).await?;
            shell.call(&["stop_programs", AGENT]).await?;
            node::remove(
                client,
                &own_node.name,
                /* force */ true,
                /* accepted_losses */ Vec::new(),
            )
            .await?;
        }
        shell.call(&["clean_up", &members.cluster]).await
    };
    let advice = format!("To continue, run this command again with the name {name}");
    let kept = steps.await.map_err(|failure| advise(failure, &advice))?;
    let print = |text: &str| {
        text.lines().try_for_each(|line| print_line(&format!("{name}: {}", clean_output_line(line))))
    };
    print(&kept)?;
    close_own_ports(shell).await;
    let uninstalled = shell.call(&["uninstall"]).await;
    remove_contexts(&members.cluster, &addresses)?;
    let advice = "The cluster has ended. Remove the package wharf from its machine yourself";
    print(&uninstalled.map_err(|failure| advise(failure, advice))?)?;
    print_line(&format!("the cluster has ended, and Wharf is uninstalled from {name}"))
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
