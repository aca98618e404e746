//! Commands of `wharf volume` for *copies* of volumes: snapshots, which stay on the volume's node, and
//! backups, which go to a repository.
//!
//! Each command builds a `VolumeJobRequest` for the named volumes, or for the suitable volumes of a stack.
//! The leader runs it as a *volume job*, and streams its progress. It cancels the job if the connection is
//! lost. The field `programs` says whether the processes that use a volume are paused or stopped meanwhile.
//!
//! A *project directory* is a volume that holds a bind mount with a relative path, such as `./data`. Such
//! directories can lie within each other.

mod stack_moments;

use crate::{
    cli::{CopyArgs, Format, ListArgs, RepositoryArgs, RestoreVolume, VolumeSelection},
    client::{Api, Client, into_volumes, list_request},
    failure::{Failure, Result},
    operations::volume_jobs::{JobResult, follow_job},
    output::{
        Table, advise_wharf, print_items, print_line, print_name, print_sentence, print_value,
        serialize_item,
        time::{format_age, format_timestamp},
    },
    prompts::confirm,
    steps::follow::{self, Scope},
};
use std::{collections::BTreeSet, time::Duration};
use wharf_proto::v1::{
    BackupPolicy, Kind, NoArguments, SavedCopy, Volume, VolumeJobRequest, volume_job_request::What,
};
use wharf_units::text::{clean_output_line, escape_value};

/// Kind of the copies that a command concerns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Snapshot,
    /// `needs_policy` is true if the command names no repository, so that each volume needs its own backup
    /// settings.
    Backup {
        needs_policy: bool,
    },
}

pub(super) async fn create_snapshot(client: &Client, copy: CopyArgs, name: Option<String>) -> Result<()> {
    let name = name.unwrap_or_else(|| jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string());
    let request =
        create_request(client, copy.volumes, RepositoryArgs::default(), What::CreateSnapshot(name.clone()))
            .await?;
    let requested = request.names.clone();
    let result =
        run_job(client, VolumeJobRequest { programs: copy.programs.unwrap_or_default(), ..request }).await?;
    print_sentence(&format!("created snapshot {name} of {}", result.volumes.unwrap_or(requested).join(", ")))
}

pub(super) async fn list_snapshots(
    client: &Client,
    volumes: VolumeSelection,
    node: Option<String>,
    args: &ListArgs,
) -> Result<()> {
    let request =
        create_request(client, volumes, RepositoryArgs::default(), What::ListSnapshots(NoArguments {}))
            .await?;
    let request = VolumeJobRequest { node: node.unwrap_or_default(), ..request };
    let copies = run_job(client, request).await?.copies;
    print_items(copies, args, serialize_item, |copies, format| print_copies(&copies, "snapshot", format))
}

/// Returns whether a node lists the snapshots of a volume, and `snapshot` is not among them.
pub(super) async fn lacks_snapshot(client: &Client, volume: &str, node: &str, snapshot: &str) -> bool {
    let request = VolumeJobRequest {
        names: vec![volume.to_owned()],
        node: node.to_owned(),
        what: Some(What::ListSnapshots(NoArguments {})),
        ..VolumeJobRequest::default()
    };
    run_job(client, request).await.is_ok_and(|listed| listed.copies.iter().all(|copy| copy.id != snapshot))
}

pub(super) async fn remove_snapshot(
    client: &Client,
    names: Vec<String>,
    snapshot: String,
    node: Option<String>,
    yes: bool,
) -> Result<()> {
    let description = format!("snapshot {snapshot} of {}", names.join(", "));
    confirm(&format!("Delete {description}?"), yes).await?;
    run_job(
        client,
        VolumeJobRequest {
            names,
            node: node.unwrap_or_default(),
            what: Some(What::RemoveSnapshot(snapshot)),
            ..Default::default()
        },
    )
    .await?;
    print_line(&format!("removed {description}"))
}

/// Makes backups. `flags` has the fields `resume` and `new_repository` of the request.
pub(super) async fn create_backup(
    client: &Client,
    copy: CopyArgs,
    repository: RepositoryArgs,
    flags: VolumeJobRequest,
) -> Result<()> {
    let VolumeJobRequest { names, backup, what, .. } =
        create_request(client, copy.volumes, repository, What::CreateBackup(NoArguments {})).await?;
    let programs = copy.programs.unwrap_or_default();
    let backups = run_job(client, VolumeJobRequest { names, backup, programs, what, ..flags }).await?.copies;
    backups
        .iter()
        .try_for_each(|backup| print_sentence(&format!("created backup {} of {}", backup.id, backup.volume)))
}

pub(super) async fn remove_backup(client: &Client, names: Vec<String>, id: String, yes: bool) -> Result<()> {
    confirm(&format!("Delete backup {id} of {}?", names.join(", ")), yes).await?;
    run_job(client, VolumeJobRequest { names, what: Some(What::RemoveBackup(id)), ..Default::default() })
        .await
        .map(drop)
}

pub(super) async fn check(
    client: &Client,
    volumes: VolumeSelection,
    repository: RepositoryArgs,
) -> Result<()> {
    run_job(
        client,
        create_request(client, volumes, repository, What::CheckRepository(NoArguments {})).await?,
    )
    .await?;
    print_line("no damage was found")
}

pub(super) async fn list_backups(
    client: &Client,
    volumes: VolumeSelection,
    source: Option<String>,
    node: Option<String>,
    repository: RepositoryArgs,
    args: &ListArgs,
) -> Result<()> {
    let request = create_request(client, volumes, repository, What::ListBackups(NoArguments {})).await?;
    let backups = run_job(
        client,
        VolumeJobRequest { source: source.unwrap_or_default(), node: node.unwrap_or_default(), ..request },
    )
    .await?;
    print_items(backups.copies, args, serialize_item, |copies, format| {
        print_copies(&copies, "backup", format)
    })
}

/// Restores volumes, and then waits for the services that use them.
pub(super) async fn restore(client: &Client, args: RestoreVolume, wait_timeout: Duration) -> Result<()> {
    let (what, origin) = match (args.snapshot, args.backup.unwrap_or_default()) {
        (Some(name), _) => (What::RestoreSnapshot(name.clone()), format!("snapshot {name}")),
        (None, id) => (What::RestoreBackup(id.clone()), format!("backup {id}")),
    };
    let is_whole_stack = args.volumes.stack.is_some();
    let mut request = create_request(client, args.volumes, args.repository, what).await?;
    let volumes = into_volumes(client.get(&list_request(Kind::Volume)).await?);
    // Nobody should agree to a restore that cannot begin. The controller says why, and how to go on.
    if let Some(unknown) =
        request.names.iter().find(|name| volumes.iter().all(|volume| volume.name != **name))
    {
        read_snapshots(client, unknown).await?;
    }
    if is_whole_stack && let Some(What::RestoreSnapshot(snapshot)) = &request.what {
        request.names = omit_later_directories(client, &volumes, &request.names, snapshot).await?;
    }
    request.node = args.node.unwrap_or_default();
    if is_whole_stack && args.of.is_none() {
        request.names = stack_moments::select_volumes(client, &volumes, &request).await?;
    }
    let restored: Vec<&Volume> =
        volumes.iter().filter(|volume| request.names.contains(&volume.name)).collect();
    // The controller adds the project directories within these volumes that were copied with them.
    let inner = restored.iter().flat_map(|volume| &volume.inner_volumes);
    let inner: BTreeSet<&str> =
        inner.filter(|name| args.of.is_none() && !request.names.contains(name)).map(String::as_str).collect();
    let within = if inner.is_empty() {
        String::new()
    } else {
        format!(" (with {})", escape_value(&Vec::from_iter(inner.iter().copied()).join(", ")))
    };
    // The question shows the age of the latest backup. The cluster only knows that age for backups that it
    // has made of these volumes with their own settings, so not for another repository or another volume
    // (`--of`).
    let is_age_known = matches!(&request.what, Some(What::RestoreBackup(id)) if id == "latest")
        && request.backup.is_none()
        && args.of.is_none();
    let oldest = restored.iter().filter_map(|volume| Some(volume.last_backup.as_ref()?.at)).min();
    let age = match oldest {
        Some(time) if is_age_known => format!(", which is {} old", format_age(time)),
        _ => String::new(),
    };
    let inner_volumes = volumes.iter().filter(|volume| inner.contains(volume.name.as_str()));
    let users =
        restored.iter().copied().chain(inner_volumes).flat_map(|volume| volume.used_by.iter().cloned());
    let services = Vec::from_iter(users.collect::<BTreeSet<String>>());
    let names = request.names.join(", ");
    let restart =
        if services.is_empty() { String::new() } else { format!(", and restart {}", services.join(", ")) };
    // On another node, such a directory may have files that were never in the volume.
    let specs = restored.iter().filter_map(|volume| volume.spec.as_ref());
    let paths =
        Vec::from_iter(specs.filter_map(|spec| spec.options.get("device")).map(|path| escape_value(path)));
    let files =
        if paths.is_empty() { String::new() } else { format!(", and all files in {},", paths.join(", ")) };
    confirm(&format!("Replace the data of {names}{within}{files} by {origin}{age}{restart}?"), args.yes)
        .await?;
    let before = follow::record_state_of_services(client, &services).await?;
    let source = args.of.unwrap_or_default();
    let request = VolumeJobRequest { source, includes_inner: true, replaces_files: true, ..request };
    let result = run_job(client, request).await?;
    // A controller that adds volumes names them.
    if result.volumes.is_none() {
        for name in inner.iter().copied().map(clean_output_line) {
            eprintln!(
                "warning: volume {name} lies within this directory, and has kept its data; to restore it, name it"
            );
        }
    }
    let names = result.volumes.map_or(names, |all| escape_value(&all.join(", ")));
    print_line(&format!("restored {names} from {origin}"))?;
    if args.detach || services.is_empty() {
        return Ok(());
    }
    follow::wait_until_running(client, &Scope::Services(services), &before, wait_timeout).await
}

/// Returns `names` without the project directories that do not have this snapshot. A directory lacks it if it
/// was first written after the snapshot of its stack was taken.
async fn omit_later_directories(
    client: &Client,
    volumes: &[Volume],
    names: &[String],
    snapshot: &str,
) -> Result<Vec<String>> {
    let is_directory = |volume: &&Volume| volume.spec.as_ref().is_some_and(|spec| spec.directory.is_some());
    let mut later = Vec::new();
    for volume in volumes.iter().filter(is_directory).filter(|volume| names.contains(&volume.name)) {
        if !read_snapshots(client, &volume.name).await?.iter().any(|copy| copy.id == snapshot) {
            later.push(&volume.name);
        }
    }
    // If no volume has the snapshot, keep all, so that the job reports the error.
    if later.len() == names.len() {
        return Ok(names.to_vec());
    }
    for name in &later {
        eprintln!("leaving out {name}, which keeps its data: it has no snapshot {snapshot}");
    }
    Ok(names.iter().filter(|name| !later.contains(name)).cloned().collect())
}

async fn read_snapshots(client: &Client, name: &str) -> Result<Vec<SavedCopy>> {
    let what = Some(What::ListSnapshots(NoArguments {}));
    Ok(run_job(client, VolumeJobRequest { names: vec![name.to_owned()], what, ..Default::default() })
        .await?
        .copies)
}

/// Returns the request for the operation `what` on the selected volumes. A repository in the arguments
/// replaces the volumes' own backup settings.
async fn create_request(
    client: &Client,
    volumes: VolumeSelection,
    repository: RepositoryArgs,
    what: What,
) -> Result<VolumeJobRequest> {
    let RepositoryArgs { repository, secrets } = repository;
    let backup = repository.map(|repository| BackupPolicy {
        repository,
        secrets: secrets.into_iter().collect(),
        ..Default::default()
    });
    let purpose = match what {
        What::CreateBackup(_) | What::ListBackups(_) | What::RestoreBackup(_) | What::CheckRepository(_) => {
            Purpose::Backup { needs_policy: backup.is_none() }
        }
        _ => Purpose::Snapshot,
    };
    let names = match volumes.stack {
        Some(stack) => find_volumes_of_stack(client, stack, purpose, &what).await?,
        None => volumes.names,
    };
    Ok(VolumeJobRequest { names, backup, what: Some(what), ..VolumeJobRequest::default() })
}

/// Returns the volumes of a stack that can be copied, and tells the user about the others.
async fn find_volumes_of_stack(
    client: &Client,
    stack: String,
    purpose: Purpose,
    what: &What,
) -> Result<Vec<String>> {
    let mut names = Vec::new();
    let volumes = into_volumes(client.get(&list_request(Kind::Volume)).await?).into_iter();
    // A stack also uses external volumes, and volumes that a user has created before it.
    let volumes = Vec::from_iter(volumes.filter(|volume| {
        volume.stack == stack || volume.used_by.iter().any(|user| is_of_stack(user, &stack))
    }));
    // A file that leaves the times to the cluster has chosen no volumes, so all go to its repository.
    let has_policy = volumes.iter().any(|volume| {
        let declared = volume.spec.as_ref().and_then(|spec| spec.backup.as_ref());
        declared.is_some_and(|policy| !policy.is_off) && volume.default_backups.is_none()
    });
    let uses_own_settings = purpose == Purpose::Backup { needs_policy: true };
    let purpose = match purpose {
        Purpose::Backup { needs_policy } => Purpose::Backup { needs_policy: needs_policy && has_policy },
        Purpose::Snapshot => purpose,
    };
    let mut saved = Vec::new();
    for volume in &volumes {
        let by_backups =
            || if uses_own_settings { find_missing_backup(volume, &volumes, what) } else { None };
        match find_reason_to_omit(volume, &stack, purpose).or_else(by_backups) {
            Some(reason) => {
                eprintln!("leaving out {}: {reason}", volume.name);
                saved.extend(volume.last_backup.is_some().then(|| volume.name.clone()));
            }
            None => names.push(volume.name.clone()),
        }
    }
    if names.is_empty() {
        return Err(Failure::failed(format!(
            "stack {stack} has no suitable volumes; to list them: {}\nan absolute path gets a volume only if the \
             cluster has a repository with nightly backups, soon after a service has written there; for the \
             paths that are left out: {}",
            advise_wharf(["volume", "ls"]),
            advise_wharf(["status"])
        )));
    }
    if uses_own_settings && let What::RestoreBackup(wanted) = what {
        stack_moments::check_whole(&names, &saved, wanted)?;
    }
    Ok(names)
}

/// Returns why a volume has no part in the backups of its stack, whose volumes are `all`.
fn find_missing_backup(volume: &Volume, all: &[Volume], what: &What) -> Option<&'static str> {
    if volume.spec.as_ref().and_then(|spec| spec.backup.as_ref()).is_some_and(|policy| policy.is_off) {
        return Some("it has x-wharf-backup: false");
    }
    let What::RestoreBackup(wanted) = what else { return None };
    // Without default backups, the user has chosen the volumes, and a missing backup is an error.
    let last_night =
        all.iter().filter(|other| other.default_backups.is_some()).filter_map(find_own_backup_time).min()?;
    let is_declared = volume.backups_declared && volume.default_backups.is_none();
    match volume.last_backup.as_ref().map(|backup| backup.at) {
        _ if is_declared => None,
        None => Some("it has no backup, and keeps its data"),
        // It would take the whole stack back to its last manual backup.
        Some(time) if time < last_night && wanted == "latest" => {
            Some("its last backup is older than those of the others")
        }
        Some(_) => None,
    }
}

/// Returns the time of a volume's last backup, unless an earlier stand-in has made it. Other volumes that
/// were created again do not know their earlier backups, so that one says nothing about the stack.
fn find_own_backup_time(volume: &Volume) -> Option<u64> {
    volume
        .last_backup
        .as_ref()
        .map(|backup| backup.at)
        .filter(|at| !volume.is_stand_in || *at >= volume.created)
}

fn is_of_stack(service: &str, stack: &str) -> bool {
    service.split('/').next() == Some(stack)
}

/// Returns why a command for a whole stack leaves a volume out, or `None` if it includes the volume.
fn find_reason_to_omit(volume: &Volume, stack: &str, purpose: Purpose) -> Option<&'static str> {
    let spec = volume.spec.clone().unwrap_or_default();
    if volume.stack != stack && !volume.used_by.iter().all(|user| is_of_stack(user, stack)) {
        return Some("another stack uses it, too");
    }
    if purpose == Purpose::Snapshot && volume.is_stand_in {
        return Some("it stands for an absolute path, which has backups but no snapshots");
    }
    // A CSI volume that exists in its driver can have snapshots, although it is not a directory of a node.
    if purpose == Purpose::Snapshot && volume.csi.as_ref().is_some_and(|csi| !csi.id.is_empty()) {
        return None;
    }
    if !wharf_model::can_copy_volume(&spec.driver, &spec.options) {
        return Some("it has a driver or driver_opts");
    }
    let has_policy = spec.backup.is_some() || volume.default_backups.is_some();
    if purpose == (Purpose::Backup { needs_policy: true }) && !has_policy {
        return Some("it has no x-wharf-backup");
    }
    // `homes` are the nodes with the volume's data.
    match volume.homes.len() {
        0 => Some("it is on no node yet"),
        1 => None,
        _ => Some("it has different data on several nodes"),
    }
}

/// Runs a job and prints its notes.
pub(super) async fn run_job(client: &Client, request: VolumeJobRequest) -> Result<JobResult> {
    let call = |mut api: Api, request| async move { api.run_volume_job(request).await };
    follow_job(client.write(request, call).await?).await
}

/// Prints snapshots or backups. `kind` is the word for one of them.
fn print_copies(copies: &[SavedCopy], kind: &str, format: Format) -> Result<()> {
    match format {
        Format::Json | Format::Yaml => print_value(&copies, format),
        Format::Name => copies.iter().try_for_each(|copy| print_name(&copy.id)),
        Format::Table | Format::Wide if copies.is_empty() => {
            eprintln!("no {kind}s found");
            Ok(())
        }
        Format::Table | Format::Wide => {
            // Only backups have a cluster, and only they get the last two columns.
            let columns = if copies.iter().any(|copy| !copy.cluster.is_empty()) { 6 } else { 4 };
            let mut table =
                Table::new(&["VOLUME", &kind.to_uppercase(), "TIME", "AGE", "CLUSTER", "STARTED"][..columns]);
            for SavedCopy { volume, id, created, cluster, by_hand, .. } in copies {
                let row = [
                    volume.clone(),
                    id.clone(),
                    format_timestamp(*created),
                    format_age(*created),
                    cluster.clone(),
                    if *by_hand { "by hand" } else { "" }.to_owned(),
                ];
                table.add_row(row[..columns].to_vec());
            }
            print_line(table.render().trim_end())
        }
    }
}
