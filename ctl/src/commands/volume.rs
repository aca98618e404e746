//! `wharf volume`: manages volumes, and moves them to other nodes. `copies` has the commands for snapshots and backups.

mod copies;
mod csi;
mod directories;
mod jobs;
mod sizes;

pub(super) use sizes::add_sizes;

use super::{
    confirm, move_progress,
    queries::get,
    stacks::follow::{self, Scope},
};
use crate::{
    cli::{Format, VolumeCommand},
    client::{Api, Client, into_volumes, list_request, request_id},
    failure::{Failure, Result},
    output::{self, print_line},
};
use std::{collections::BTreeSet, time::Duration};
use wharf_proto::v1::{
    CreateVolumeRequest, GetRequest, Kind, MoveVolumeRequest, RemoveVolumeRequest, UseVolumeRequest,
    VolumeJobRequest, VolumeSpec,
};

/// Runs a subcommand of `wharf volume`.
///
/// # Errors
/// If the cluster rejects the request.
pub(crate) async fn run(client: &Client, command: VolumeCommand, wait_timeout: Duration) -> Result<()> {
    match command {
        VolumeCommand::Ls { stack, node, output } => {
            let request = GetRequest {
                node: node.unwrap_or_default(),
                ..crate::names::select_stack(Kind::Volume, stack.unwrap_or_default())
            };
            let mut volumes = client.get(&request).await?;
            if output != Format::Name {
                add_sizes(client, &mut volumes).await;
            }
            get::print_list(&volumes, output)?;
            if matches!(output, Format::Table | Format::Wide) {
                let listed = into_volumes(volumes.clone());
                csi::print_messages(volumes);
                listed.iter().for_each(copies::print_backup_trouble);
                if !listed.is_empty() {
                    jobs::print_hints(client, &Vec::from_iter(listed.into_iter().map(|volume| volume.name)))
                        .await;
                }
            }
            Ok(())
        }
        VolumeCommand::Inspect { names } => {
            let request = GetRequest { names, ..list_request(Kind::Volume) };
            let mut volumes = client.get(&request).await?;
            add_sizes(client, &mut volumes).await;
            output::print_objects(&volumes, Format::Json)
        }
        VolumeCommand::Create { name, node, labels, driver, options } => {
            let spec = VolumeSpec {
                labels: labels.into_iter().collect(),
                options: options.into_iter().collect(),
                driver: driver.unwrap_or_default(),
                ..VolumeSpec::default()
            };
            client.check_volume_level(&spec).await?;
            let request = CreateVolumeRequest {
                request_id: request_id(),
                name: name.clone(),
                spec: Some(spec),
                node: node.unwrap_or_default(),
            };
            client.write(request, async |mut api, request| api.create_volume(request).await).await?;
            print_line(&format!("volume {name} created"))
        }
        VolumeCommand::Move { name, to, detach } => move_volume(client, name, to, detach, wait_timeout).await,
        // Selects the copy that already exists on the node. No data is copied.
        VolumeCommand::Use { name, node } => {
            let request =
                UseVolumeRequest { request_id: request_id(), name: name.clone(), node: node.clone() };
            client.write(request, async |mut api, request| api.use_volume(request).await).await?;
            match is_task(&name) {
                true => print_line(&format!("{name} now uses its directories on {node}")),
                false => {
                    print_line(&format!("volume {name} is now on {node}"))?;
                    copies::report_backup_trouble(client, &[name]).await;
                    Ok(())
                }
            }
        }
        VolumeCommand::Snapshot { copy, name } => copies::create_snapshot(client, copy, name).await,
        VolumeCommand::Snapshots { volumes, output } => copies::list_snapshots(client, volumes, output).await,
        VolumeCommand::Backup { copy, repository, resume, new_repository } => {
            let flags = VolumeJobRequest { resume, new_repository, ..VolumeJobRequest::default() };
            copies::create_backup(client, copy, repository, flags).await
        }
        VolumeCommand::Check { volumes, repository } => copies::check(client, volumes, repository).await,
        VolumeCommand::Jobs { output } => jobs::list(client, output).await,
        VolumeCommand::Cancel { id } => jobs::cancel(client, id).await,
        VolumeCommand::Backups { volumes, of, node, repository, output } => {
            copies::list_backups(client, volumes, of, node, repository, output).await
        }
        VolumeCommand::Restore(args) => copies::restore(client, args, wait_timeout).await,
        VolumeCommand::Rm { names, snapshot: Some(snapshot), yes, .. } => {
            copies::remove_snapshot(client, names, snapshot, yes).await
        }
        VolumeCommand::Rm { names, backup: Some(id), yes, .. } => {
            copies::remove_backup(client, names, id, yes).await
        }
        VolumeCommand::Rm { names, force, node, snapshot: None, backup: None, yes } => {
            let location = node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
            let question = match names.iter().all(|name| is_task(name)) {
                true => format!("Start {} without the data of its bind mounts?", names.join(", ")),
                false => format!("Delete the data of {}{location}?", names.join(", ")),
            };
            confirm(&question, yes).await?;
            remove_all(client, &names, force, node.as_deref()).await?;
            copies::report_backup_trouble(client, &names).await;
            Ok(())
        }
        VolumeCommand::Prune { yes } => prune(client, yes).await,
    }
}

/// Moves a volume and shows the progress, then waits for the services that use it.
async fn move_volume(
    client: &Client,
    name: String,
    to: String,
    detach: bool,
    wait_timeout: Duration,
) -> Result<()> {
    let request = GetRequest { names: vec![name.clone()], ..list_request(Kind::Volume) };
    let named = into_volumes(client.get(&request).await?);
    let volumes = into_volumes(client.get(&list_request(Kind::Volume)).await?);
    let followers = directories::list_followers(&volumes, &name, &to);
    let users =
        named.iter().chain(followers.iter().copied()).flat_map(|volume| volume.used_by.iter().cloned());
    let services = Vec::from_iter(users.collect::<BTreeSet<String>>());
    let before = follow::record_state_of_services(client, &services).await?;
    request_move(client, &name, &to).await?;
    for follower in followers {
        let other = &follower.name;
        request_move(client, other, &to).await.map_err(|failure| {
            Failure::failed(format!(
                "{}\nservices that need both {name} and {other} wait; to try again: wharf volume move {other} --to {to}",
                failure.message
            ))
        })?;
    }
    if detach || services.is_empty() {
        return Ok(());
    }
    follow::wait_until_running(client, &Scope::Services(services), &before, wait_timeout).await
}

/// Moves one volume and shows the progress.
pub(super) async fn request_move(client: &Client, name: &str, to: &str) -> Result<()> {
    let request = MoveVolumeRequest { request_id: request_id(), name: name.to_owned(), to: to.to_owned() };
    let call = |mut api: Api, request| async move { api.move_volume(request).await };
    let progress = client.write(request, call).await?;
    move_progress::follow(progress, &format!("volume {name}"), "wharf volume ls").await?;
    print_line(&format!("volume {name} is now on {to}"))
}

/// Removes volumes with their data on all nodes, or only the unused copies on `node`. With `force`, the cluster does not
/// wait until the nodes have deleted the data.
async fn remove_all(client: &Client, names: &[String], force: bool, node: Option<&str>) -> Result<()> {
    let volumes = into_volumes(client.get(&list_request(Kind::Volume)).await?);
    let mut in_drivers = Vec::new();
    for name in names {
        let request = RemoveVolumeRequest {
            request_id: request_id(),
            name: name.clone(),
            force,
            node: node.unwrap_or_default().to_owned(),
        };
        client.write(request, async |mut api, request| api.remove_volume(request).await).await?;
        match (node, volumes.iter().find(|volume| volume.name == *name && volume.csi.is_some())) {
            _ if is_task(name) => print_line(&format!("{name} may start on any node"))?,
            (Some(node), _) => print_line(&format!("removed the unused copy of volume {name} on {node}"))?,
            (None, Some(volume)) if force && volume.removing => {
                print_line(&format!("volume {name} forgotten; its data stays in the driver"))?;
            }
            (None, Some(_)) => in_drivers.push(name.as_str()),
            (None, None) => print_line(&format!("volume {name} removed"))?,
        }
    }
    csi::wait_until_deleted(client, in_drivers).await
}

/// Returns whether a name is that of a task with bind mounts. Names of volumes contain no slash.
fn is_task(name: &str) -> bool {
    name.contains('/')
}

async fn prune(client: &Client, yes: bool) -> Result<()> {
    let found = client.get(&list_request(Kind::Volume)).await?;
    let unused: Vec<String> = into_volumes(found)
        .into_iter()
        // `homes` are the nodes that the volume is assigned to, and `copies` are other nodes with data under its name.
        // A volume that only has copies was found on a node. It may belong to a stack that will be applied again.
        .filter(|volume| !volume.homes.is_empty() || volume.copies.is_empty())
        .filter(|volume| volume.used_by.is_empty() && !volume.removing)
        .map(|volume| volume.name)
        .collect();
    if unused.is_empty() {
        return print_line("there are no unused volumes");
    }
    confirm(&format!("Delete the data of {}?", unused.join(", ")), yes).await?;
    remove_all(client, &unused, false, None).await
}
