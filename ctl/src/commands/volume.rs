//! `wharf volume`: manages volumes. `copies` has the commands for snapshots and backups, and `choice` starts
//! a volume from one of its copies.
//!
//! The cluster ties a task to the node that has the data of its bind mounts, as it does for volumes. So `use`
//! and `rm` also accept the name of a task, and then change or release that tie.

mod choice;
mod conflicts;
mod copies;
mod csi;
mod deleted;
mod jobs;

use crate::{
    cli::{Format, ListArgs, VolumeCommand},
    client::{Client, into_volumes, list_request, request_id},
    failure::Result,
    output::{self, print_line},
    prompts::confirm,
    steps::{
        lists, losses,
        volumes::{
            backup_trouble,
            deletion::{delete, is_task, remove_all},
            moves,
            sizes::add_sizes,
        },
    },
};
use std::time::Duration;
use wharf_client::removals::list_deleted_volumes;
use wharf_proto::v1::{
    CreateVolumeRequest, DismissNoticeRequest, GetRequest, Kind, RemoveVolumeRequest, VolumeJobRequest,
    VolumeSpec,
};

/// Runs a subcommand of `wharf volume`.
///
/// # Errors
/// If the cluster rejects the request.
pub(crate) async fn run(client: &Client, command: VolumeCommand, wait_timeout: Duration) -> Result<()> {
    match command {
        VolumeCommand::Ls { stack, deleted: true, list: args, .. } => {
            deleted::list(client, stack, &args).await
        }
        VolumeCommand::Ls { stack, node, deleted: false, list: args } => {
            let request = GetRequest {
                node: node.unwrap_or_default(),
                ..crate::names::select_stack(Kind::Volume, stack.unwrap_or_default())
            };
            list(client, &request, &args).await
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
            client.check_controllers().await?;
            let request = CreateVolumeRequest {
                request_id: request_id(),
                name: name.clone(),
                spec: Some(spec),
                node: node.unwrap_or_default(),
            };
            client.write(request, async |mut api, request| api.create_volume(request).await).await?;
            print_line(&format!("volume {name} created"))
        }
        VolumeCommand::Move { name, to, detach, .. } => {
            moves::move_volume(client, name, to, detach, wait_timeout).await
        }
        VolumeCommand::Dismiss { id } => {
            let request = DismissNoticeRequest { request_id: request_id(), id: id.clone() };
            client.write(request, async |mut api, request| api.dismiss_notice(request).await).await?;
            output::print_sentence(&format!("notice {id} dismissed"))
        }
        VolumeCommand::Use { name, node, snapshot, force } => {
            choice::use_copy(client, name, node, snapshot, force).await
        }
        VolumeCommand::Snapshot { copy, name } => copies::create_snapshot(client, copy, name).await,
        VolumeCommand::Snapshots { volumes, node, list: args } => {
            copies::list_snapshots(client, volumes, node, &args).await
        }
        VolumeCommand::Backup { copy, repository, resume, new_repository } => {
            let flags = VolumeJobRequest { resume, new_repository, ..VolumeJobRequest::default() };
            copies::create_backup(client, copy, repository, flags).await
        }
        VolumeCommand::Check { volumes, repository } => copies::check(client, volumes, repository).await,
        VolumeCommand::Resolve { name, keep } => conflicts::resolve(client, name, keep).await,
        VolumeCommand::Jobs { list: args } => jobs::list(client, &args).await,
        VolumeCommand::Cancel { id } => jobs::cancel(client, id).await,
        VolumeCommand::Backups { volumes, of, node, repository, list: args } => {
            copies::list_backups(client, volumes, of, node, repository, &args).await
        }
        VolumeCommand::Restore(args) => copies::restore(client, args, wait_timeout).await,
        VolumeCommand::Rm { names, snapshot: Some(snapshot), node, yes, .. } => {
            copies::remove_snapshot(client, names, snapshot, node, yes).await
        }
        VolumeCommand::Rm { names, backup: Some(id), yes, .. } => {
            copies::remove_backup(client, names, id, yes).await
        }
        VolumeCommand::Rm { names, force, erase, node, snapshot: None, backup: None, yes } => {
            let request =
                RemoveVolumeRequest { force, erase, node: node.unwrap_or_default(), ..Default::default() };
            remove(client, names, &request, yes).await
        }
        VolumeCommand::Undelete { names, new_name } => deleted::undelete(client, &names, new_name).await,
        VolumeCommand::Prune { erase, yes } => prune(client, erase, yes).await,
    }
}

/// Prints volumes. Below a table, it also tells what CSI volumes wait for, which backups need attention, and
/// which snapshots, backups or moves are running.
async fn list(client: &Client, request: &GetRequest, args: &ListArgs) -> Result<()> {
    let mut objects = client.get(request).await?;
    if args.find_needed_format() != Format::Name {
        add_sizes(client, &mut objects).await;
    }
    lists::print_chosen(objects.clone(), args)?;
    if matches!(args.output.format, Format::Table | Format::Wide) {
        let volumes = into_volumes(objects.clone());
        csi::print_messages(objects);
        volumes.iter().for_each(backup_trouble::print_backup_trouble);
        if !volumes.is_empty() {
            let names: Vec<String> = volumes.into_iter().map(|volume| volume.name).collect();
            jobs::print_hints(client, &names).await;
        }
    }
    Ok(())
}

/// Runs `wharf volume rm` with the options in `request`.
async fn remove(
    client: &Client,
    mut names: Vec<String>,
    request: &RemoveVolumeRequest,
    yes: bool,
) -> Result<()> {
    let node = Some(request.node.as_str()).filter(|node| !node.is_empty());
    let question = if names.iter().all(|name| is_task(name)) {
        format!("Start {} without the data of its bind mounts?", names.join(", "))
    } else {
        let location = node.map(|node| format!(" on {node}")).unwrap_or_default();
        format!("{} the data of {}{location}?", name_action(request.erase), names.join(", "))
    };
    // A deleted volume is erased on all nodes, which `--node` does not ask for.
    let takes_deleted = request.erase && node.is_none();
    let erased = if takes_deleted { deleted::take_deleted(client, &mut names).await? } else { Vec::new() };
    if !names.iter().all(|name| is_task(name)) {
        losses::report_volumes(client, &names, node, request.erase).await?;
    }
    deleted::report_erasure(&erased);
    confirm(&question, yes).await?;
    deleted::erase(client, &erased).await?;
    if names.is_empty() {
        return Ok(());
    }
    delete(client, &names, request).await
}

fn name_action(erases: bool) -> &'static str {
    if erases { "Erase" } else { "Delete" }
}

async fn prune(client: &Client, erase: bool, yes: bool) -> Result<()> {
    let found = client.get(&list_request(Kind::Volume)).await?;
    let unused: Vec<String> = into_volumes(found)
        .into_iter()
        // `homes` are the nodes that the volume is assigned to, and `copies` are other nodes with data under
        // its name. A volume that only has copies was found on a node, and may belong to a stack that will be
        // applied again. So it is kept.
        .filter(|volume| {
            !volume.homes.is_empty() || (volume.copies.is_empty() && volume.all_copies.is_empty())
        })
        .filter(|volume| volume.used_by.is_empty() && !volume.removing)
        .map(|volume| volume.name)
        .collect();
    let erased = if erase {
        list_deleted_volumes(client, /* stack */ "").await?
    } else {
        Vec::new()
    };
    if unused.is_empty() && erased.is_empty() {
        return print_line("there are no unused volumes");
    }
    losses::report_volumes(client, &unused, /* node */ None, erase).await?;
    deleted::report_erasure(&erased);
    let names =
        Vec::from_iter(unused.iter().chain(erased.iter().map(|volume| &volume.name)).map(String::as_str));
    confirm(&format!("{} the data of {}?", name_action(erase), names.join(", ")), yes).await?;
    deleted::erase(client, &erased).await?;
    remove_all(client, &unused, &RemoveVolumeRequest { erase, ..RemoveVolumeRequest::default() }).await
}
