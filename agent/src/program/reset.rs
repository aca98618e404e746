//! Removes everything that agents created on this machine, for `wharf-agent reset`.

use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::time::{Instant, sleep};
use wharf_files::if_exists;
use wharf_identity::{CredentialsCell, IdentityDirectory};
use wharf_runtime::host::HostFacts;

use crate::host::directories;
use crate::host::local_address::find_inner_address;
use crate::network::dns_supervisor;
use crate::program::node::{LocalState, Node, build_cgroup_parent};
use crate::program::node_identity;
use crate::proxy;
use crate::rootless::Namespaces;
use crate::settings::Settings;
use crate::spec::volume_data_dir;
use crate::tasks::secrets;
use crate::volumes::snapshots::Snapshots;
use crate::volumes::standby;
use crate::worker::{AssignmentChange, find_lasting_memory, list_volumes_with_data, unmount_all};

/// Time for containers to stop. It is independent of their own grace periods, which may be long.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for the kernel to release the cgroups of the stopped containers.
const CGROUP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Stops all containers of the node and removes the content of the data and run directories. Volumes with
/// data are kept unless the user wants to delete them. After an error, the reset can be repeated. `yes` and
/// `delete_volumes` are the options of the command `reset`.
///
/// # Errors
/// If an agent is running, the user does not confirm, or something cannot be stopped or removed.
pub(crate) async fn reset(
    settings: &Settings,
    namespaces: Option<&Namespaces>,
    yes: bool,
    delete_volumes: bool,
) -> Result<()> {
    // Without a data directory, there are no containers. Only background processes and the run directory may
    // be left.
    if !settings.data_dir.exists() {
        proxy::stop_all(&settings.run_dir.join(proxy::DIRECTORY)).await;
        dns_supervisor::stop_all(&settings.run_dir.join(dns_supervisor::DIRECTORY)).await;
        release_namespaces(namespaces).await?;
        return remove_run_dir(&settings.run_dir);
    }
    let local = LocalState::open(settings)?;
    let volumes = local.data_dir.join("volumes");
    let volumes_with_data =
        list_volumes_with_data(&volumes).with_context(|| format!("cannot read {}", volumes.display()))?;
    // The question is asked on a thread of its own, so that Ctrl-C works while the program waits for the
    // answer.
    let confirmed = tokio::task::spawn_blocking(move || confirm(&volumes_with_data, yes, delete_volumes));
    let delete_volumes = confirmed.await??;
    proxy::stop_all(&local.run_dir.join(proxy::DIRECTORY)).await;
    // Without an identity, no container was ever started.
    if let Some(credentials) = IdentityDirectory::new(node_identity::identity_dir(&local.data_dir)).load()? {
        // Stopping and removing tasks needs the running parts of an agent.
        let cell = CredentialsCell::new(credentials.clone());
        let address = settings.advertise_address.and_then(find_inner_address);
        let node = Node::start(settings, namespaces, &local, &cell, address).await?;
        stop_tasks(&node).await?;
        // This also stops the DNS server.
        if let Some(router) = &node.router {
            router.remove().await?;
        }
        remove_cgroups(&local.host, &build_cgroup_parent(credentials.identity())).await;
    }
    let data_dir = local.data_dir.clone();
    let run_dir = local.run_dir.clone();
    if !delete_volumes {
        // The lock of the data directory is still held, so no agent starts meanwhile.
        standby::unpack_stores(&volumes)?;
        for name in Snapshots::list_volumes(&volumes)? {
            Snapshots::of(&volumes, &name).unpack().with_context(|| {
                format!(
                    "cannot turn the snapshots of volume {name} into directories, so they stay as they are"
                )
            })?;
        }
    }
    drop(local);
    release_namespaces(namespaces).await?;
    remove_run_dir(&run_dir)?;
    remove_data_dir(&data_dir, delete_volumes)
}

/// Stops and removes all tasks of the node.
async fn stop_tasks(node: &Node) -> Result<()> {
    let worker = &node.worker;
    // A full assignment without tasks stops and removes all tasks. Generations number the assignments of the
    // controllers. This assignment is from no controller, so it keeps the current generation.
    worker
        .assign(AssignmentChange {
            generation: worker.generation(),
            is_complete: true,
            ..AssignmentChange::default()
        })
        .await?;
    let deadline = Instant::now() + STOP_TIMEOUT;
    while !worker.states().is_empty() {
        if Instant::now() > deadline {
            bail!("{} tasks did not stop in time: run the command again", worker.states().len());
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Lists what would be lost and asks for confirmation, unless `yes` is set. Returns whether to delete
/// volumes.
fn confirm(volumes: &BTreeSet<String>, yes: bool, delete_volumes: bool) -> Result<bool> {
    if yes {
        return Ok(delete_volumes);
    }
    if !std::io::stdin().is_terminal() {
        let hint =
            if volumes.is_empty() { "" } else { ", and --delete-volumes to delete the data of volumes too" };
        bail!("cannot ask for confirmation without a terminal: give --yes{hint}");
    }
    if !ask_yes_no(
        "Delete this node's containers with their files and unnamed volumes, its images and its identity?",
    )? {
        bail!("cancelled: nothing was changed");
    }
    if volumes.is_empty() {
        return Ok(delete_volumes);
    }
    println!("This node has data of these volumes, perhaps the only copy: {}", join_names(volumes));
    ask_yes_no("Delete the data?")
}

fn ask_yes_no(question: &str) -> Result<bool> {
    print!("{question} [y/N] ");
    std::io::stdout().flush()?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}

fn join_names(names: &BTreeSet<String>) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// Ends the process that keeps a rootless agent's namespaces. The kernel deletes them when the current
/// process, which is in them, has ended too.
async fn release_namespaces(namespaces: Option<&Namespaces>) -> Result<()> {
    match namespaces {
        Some(namespaces) => namespaces.release().await,
        None => Ok(()),
    }
}

fn remove_run_dir(run_dir: &Path) -> Result<()> {
    secrets::unmount(&directories::secrets(run_dir));
    wharf_runtime::client::unmount_run_dir(&directories::containers(run_dir));
    // Tasks have mounts of their volumes there. They are left if the identity or the data directory was
    // deleted by hand.
    unmount_all(run_dir).with_context(|| format!("cannot unmount volumes in {}", run_dir.display()))?;
    remove_dir(run_dir, /* kept */ None)
}

/// Removes the content of the data directory. Volumes with data stay, and so does the memory of written host
/// paths, unless `delete_volumes` is set.
fn remove_data_dir(data_dir: &Path, delete_volumes: bool) -> Result<()> {
    let volumes = data_dir.join("volumes");
    // The content of mounted volumes does not belong to the agent, and must not be deleted.
    unmount_all(&volumes).with_context(|| format!("cannot unmount volumes in {}", volumes.display()))?;
    if delete_volumes {
        return remove_dir(data_dir, /* kept */ None);
    }
    // The volumes are checked again, because containers may have written data since the user was asked.
    let kept =
        list_volumes_with_data(&volumes).with_context(|| format!("cannot read {}", volumes.display()))?;
    let mut entries = BTreeSet::from_iter(find_lasting_memory(data_dir).map(str::to_owned));
    if !kept.is_empty() {
        remove_dir(&volumes, Some(&kept))?;
        entries.insert("volumes".to_owned());
    }
    remove_dir(data_dir, (!entries.is_empty()).then_some(&entries))?;
    kept.iter().try_for_each(|name| print_kept_data(&volumes, name))
}

/// Prints the directories that have the data of a volume and of its snapshots.
fn print_kept_data(volumes: &Path, name: &str) -> Result<()> {
    let data = volume_data_dir(volumes, name);
    if std::fs::read_dir(&data).is_ok_and(|mut entries| entries.next().is_some()) {
        println!("kept volume {name} in {}", data.display());
    }
    let snapshots = Snapshots::of(volumes, name);
    for snapshot in snapshots.list().with_context(|| format!("cannot list the snapshots of {name}"))? {
        println!("kept a snapshot of {name} in {}", snapshots.find_data(&snapshot.id)?.display());
    }
    Ok(())
}

/// Removes the content of a directory except for the entries in `kept`, and the directory itself if nothing
/// is kept and nothing is mounted on it.
fn remove_dir(path: &Path, kept: Option<&BTreeSet<String>>) -> Result<()> {
    let is_kept = |entry: &Path| {
        let name = entry.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| kept.is_some_and(|kept| kept.contains(name)))
    };
    let entries =
        if_exists(std::fs::read_dir(path)).with_context(|| format!("cannot read {}", path.display()))?;
    let Some(entries) = entries else { return Ok(()) };
    for entry in entries {
        let entry = entry.with_context(|| format!("cannot read {}", path.display()))?.path();
        if is_kept(&entry) {
            continue;
        }
        let removed = if entry.is_dir() && !entry.is_symlink() {
            wharf_image::remove_tree(&entry)
        } else {
            std::fs::remove_file(&entry)
        };
        removed.with_context(|| format!("cannot remove {}", entry.display()))?;
    }
    if kept.is_some() {
        return Ok(());
    }
    match std::fs::remove_dir(path) {
        // The directory is a mount point.
        Err(error) if error.kind() == std::io::ErrorKind::ResourceBusy => Ok(()),
        result => result.with_context(|| format!("cannot remove {}", path.display())),
    }
}

/// Removes the cgroups of this node's containers from every hierarchy. A cgroup cannot be removed until the
/// kernel has finished with its last process.
async fn remove_cgroups(host: &HostFacts, parent: &str) {
    let deadline = Instant::now() + CGROUP_TIMEOUT;
    for mount in &host.cgroup_mounts {
        let group = mount.path.join(parent.trim_start_matches('/'));
        while group.exists() && std::fs::remove_dir(&group).is_err() {
            if Instant::now() > deadline {
                tracing::warn!(group = %group.display(), "cannot remove a cgroup: it still contains processes or cgroups");
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        if let Some(shared_parent) = group.parent() {
            // Removing the shared cgroup fails if it does not exist, or if another agent uses it.
            let _ = std::fs::remove_dir(shared_parent);
        }
    }
}
