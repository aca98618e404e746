//! API calls that start jobs on volumes: moves of volumes and tasks, snapshots, backups and restores.
//!
//! Each call checks the request and the caller's permissions, records the decision in the audit log, spawns
//! the job, and returns a stream with its progress.
//!
//! Relative mounts of a Compose project, such as `./app` and `./app/data`, become volumes that are called
//! *directories*. The *companions* of a directory are the directories around or within it, which must be on
//! the same node.

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio_stream::{StreamExt, wrappers::UnboundedReceiverStream};
use tonic::Status;

use super::{MAX_VOLUMES, RunningJobs, describe_job_kind, path_backups, run_request};
use crate::{
    access::{
        Call, ResponseStream,
        audit::{describe_command, describe_volume_job},
        refuse,
        write_request::find_node,
    },
    core::propose::parse_request_id,
    features::volume_jobs::{Job, JobVolume, MoveClient, TaskMover, VolumeMover},
    leader::dispatcher::{Sessions, require_sessions},
};
use wharf_model::{BackupPolicy, RUN_STACK, Volume, ids::NodeId};
use wharf_proto::{
    attach_advice,
    convert::{check_snapshot_name, check_stored_volume_name, parse_copy_mode},
    v1::{
        Cause, MoveTaskRequest, MoveVolumeProgress, MoveVolumeRequest, VolumeJobProgress, VolumeJobRequest,
        volume_job_request::What,
    },
};
use wharf_replicated::{
    access::{Action, Refusal, Subject, check_backup_policy, find_service_owner, hide_foreign_names},
    backup::{check_path_permit, find_stack_without_stand_in, list_nodes_with_restic},
    command::Command,
    directories::{CopiedVolumes, list_companions, select_copied_volumes},
    state::State,
    trust::choose_trusted_nodes,
};
use wharf_units::{CommandLine, text::quote_word};

/// Starts the move of a volume to another node. The returned stream shows the progress.
pub(crate) async fn move_volume(
    call: &Call,
    request: MoveVolumeRequest,
) -> Result<ResponseStream<MoveVolumeProgress>, Status> {
    let core = &call.core;
    let sessions = require_sessions(core)?;
    let to = find_node(core, &request.to)?;
    let request_id = parse_request_id(&request.request_id)?;
    let state = core.published.state();
    let command = Command::MoveVolume { name: request.name.clone(), to };
    call.record_decision(describe_command(&state, &command), call.check(&state, &command)).await?;
    check_followers(&state, &request, to)?;
    let (sender, stream) = mpsc::unbounded_channel();
    let client = MoveClient {
        sender,
        running: core.extension::<RunningJobs>().add(
            &state,
            "move",
            vec![request.name.clone()],
            /* stack */ None,
        ),
    };
    let homes = state.volume(&request.name).into_iter().flat_map(|volume| volume.data.list_homes());
    for node in homes.chain([to]) {
        client.running.hold(sessions.reserve_stream(node, &call.to_holder())?);
    }
    let mover = VolumeMover { core: core.clone(), sessions, name: request.name, to, request_id, client };
    mover.start().await.map_err(|error| call.confine_error(error))?;
    Ok(confine_stream(call, stream, |progress| &mut progress.note))
}

/// Returns the messages of a job as its client may read them. They name the tasks that use a volume, which
/// may be those of other stacks.
fn confine_stream<T: Send + 'static>(
    call: &Call,
    messages: mpsc::UnboundedReceiver<Result<T, Status>>,
    get_note: fn(&mut T) -> &mut String,
) -> ResponseStream<T> {
    let call = call.clone();
    Box::pin(UnboundedReceiverStream::new(messages).map(move |message| match message {
        Ok(mut progress) => {
            let note = get_note(&mut progress);
            *note = hide_foreign_names(&call.published.state(), call.rights(), note);
            Ok(progress)
        }
        Err(error) => Err(call.confine_error(error)),
    }))
}

/// Fails if a move would separate a volume from its companions, so that their services would find no node.
/// `request.followers` are the companions that the client is going to move next.
fn check_followers(state: &State, request: &MoveVolumeRequest, to: NodeId) -> Result<(), Status> {
    let name = &request.name;
    let companions = state.volume(name).map(|volume| list_companions(state, volume)).unwrap_or_default();
    let left_behind = companions.iter().filter(|other| !other.data.is_on(to)).map(|other| &*other.name);
    let left_behind = Vec::from_iter(
        left_behind.filter(|other| !request.followers.iter().any(|follower| follower == other)),
    );
    if left_behind.is_empty() {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "services need volume {name} together with {}; name these volumes as followers and move them next, or run: wharf \
         volume move {name} --to {}",
        left_behind.join(", "),
        state.node_name(to)
    )))
}

/// Starts the move of a running task to another node. The returned stream shows the progress.
pub(crate) async fn move_task(
    call: &Call,
    request: &MoveTaskRequest,
) -> Result<ResponseStream<MoveVolumeProgress>, Status> {
    let core = &call.core;
    let sessions = require_sessions(core)?;
    let to = (!request.to.is_empty()).then(|| find_node(core, &request.to)).transpose()?;
    let request_id = parse_request_id(&request.request_id)?;
    let state = core.published.state();
    let task = request.task.parse().ok().and_then(|id| state.task(id));
    let found = task.and_then(|task| Some((task, task.node?)));
    let (task, from) =
        found.ok_or_else(|| Status::not_found(format!("no node has a task with the id {}", request.task)))?;
    // This command is only used for the permission check and the audit log. Without `to`, the new node is
    // chosen later. The current node then stands in for it, and is removed from the audit entry.
    let command = Command::MoveTask { task: task.id, to: to.unwrap_or(from) };
    let mut entry = describe_command(&state, &command);
    if to.is_none() {
        entry.detail.clear();
    }
    call.record_decision(entry, call.check(&state, &command)).await?;
    let (sender, stream) = mpsc::unbounded_channel();
    // The stack decides who may see and cancel the job.
    let stack = state
        .service(task.service)
        .map_or(RUN_STACK, |service| find_service_owner(&service.name, &service.spec));
    let volumes = state.volumes_of(task).into_iter().map(String::from).collect();
    let running = core.extension::<RunningJobs>().add(&state, "task move", volumes, Some(stack));
    for node in std::iter::once(from).chain(to) {
        running.hold(sessions.reserve_stream(node, &call.to_holder())?);
    }
    let name = state.task_name(task);
    let client = MoveClient { sender, running };
    let mover = TaskMover { core: core.clone(), sessions, task: task.id, name, from, request_id, client };
    if request.restart {
        let to = to.ok_or_else(|| Status::invalid_argument("to: is needed for a restart"))?;
        tokio::spawn(mover.run_with_restart(to));
    } else {
        tokio::spawn(mover.run(to));
    }
    Ok(confine_stream(call, stream, |progress| &mut progress.note))
}

/// Starts a job with snapshots or backups. The returned stream shows the progress.
pub(crate) async fn start_job(
    call: &Call,
    mut request: VolumeJobRequest,
) -> Result<ResponseStream<VolumeJobProgress>, Status> {
    let core = &call.core;
    let sessions = require_sessions(core)?;
    let complete = VolumeJobProgress { complete: true, ..Default::default() };
    match &request.what {
        Some(What::ListJobs(_)) => {
            call.rights().check_anywhere(Action::Read).map_err(refuse)?;
            let mut jobs: Vec<_> = core
                .extension::<RunningJobs>()
                .list(call.rights())
                .iter()
                .map(|job| job.describe())
                .collect();
            let mut ended_jobs = core.extension::<RunningJobs>().list_ended(call.rights());
            let steps = jobs.iter_mut().map(|job| &mut job.step);
            for text in steps.chain(ended_jobs.iter_mut().map(|job| &mut job.failure)) {
                *text = hide_foreign_names(&core.published.state(), call.rights(), text);
            }
            return Ok(Box::pin(tokio_stream::once(Ok(VolumeJobProgress { jobs, ended_jobs, ..complete }))));
        }
        Some(What::CancelJob(id)) => {
            cancel_job(call, id).await?;
            return Ok(Box::pin(tokio_stream::once(Ok(complete))));
        }
        _ => {}
    }
    let requested = request.names.clone();
    let first_message = authorize_job(call, &mut request).await?;
    let mut volumes = match request.what {
        Some(What::ResolveConflicts(_)) => {
            super::conflicts::find_copies(&call.published.state(), &sessions, &request)?
        }
        _ => find_volumes(call, &sessions, &request)?,
    };
    for volume in &mut volumes {
        volume.is_inner = !requested.contains(&volume.name);
    }
    let state = core.published.state();
    check_operation(call, &state, &request, &volumes)?;
    let (client, stream) = mpsc::unbounded_channel();
    if let Some(message) = first_message {
        // This cannot fail, because this function still has the receiver.
        let _ = client.send(Ok(message));
    }
    let names = volumes.iter().map(|volume| volume.name.clone()).collect();
    let running = core.extension::<RunningJobs>().add(
        &state,
        describe_job_kind(&request),
        names,
        /* stack */ None,
    );
    for volume in volumes.iter().filter(|volume| !volume.is_csi) {
        running.hold(sessions.reserve_stream(volume.node, &call.to_holder())?);
    }
    let job = Job::new(core.clone(), sessions, running, Some((client, call.rights().clone())));
    tokio::spawn(run_request(job, volumes, request));
    Ok(confine_stream(call, stream, |progress| &mut progress.note))
}

/// Checks the client's permissions for a job, and records the decision in the audit log.
///
/// A snapshot, backup or restore of a directory includes the volumes within it, so this may change
/// `request.names`. It then returns a message that tells the client which volumes are copied.
async fn authorize_job(
    call: &Call,
    request: &mut VolumeJobRequest,
) -> Result<Option<VolumeJobProgress>, Status> {
    let mut decision = check_job(call, request);
    let mut message = None;
    // The inner volumes are added only after the first check, so that a refusal does not reveal which volumes
    // another stack has.
    if decision.is_ok() && includes_inner(request) {
        let mut copied = select_copied_volumes(&call.published.state(), &request.names);
        // A restore on a chosen node can give data to a directory that has none.
        if !request.node.is_empty() {
            copied.names.append(&mut copied.unwritten);
        }
        if copied.names != request.names {
            message = Some(describe_selection(&copied));
            request.names = copied.names;
            decision = check_job(call, request);
        }
    }
    let entry = describe_volume_job(&call.published.state(), request);
    match entry {
        Some(entry) => call.record_decision(entry, decision).await?,
        // This kind of job is not audited.
        None => decision?,
    }
    Ok(message)
}

/// Returns whether a job includes the volumes within its directories. A restore does so only on request,
/// because it replaces their data.
fn includes_inner(request: &VolumeJobRequest) -> bool {
    match request.what {
        Some(What::CreateSnapshot(_) | What::CreateBackup(_)) => true,
        Some(What::RestoreSnapshot(_) | What::RestoreBackup(_)) => {
            request.includes_inner && request.source.is_empty()
        }
        _ => false,
    }
}

/// Checks that the requested operation is possible with these volumes.
fn check_operation(
    call: &Call,
    state: &State,
    request: &VolumeJobRequest,
    volumes: &[JobVolume],
) -> Result<(), Status> {
    let what = request
        .what
        .as_ref()
        .ok_or_else(|| Status::invalid_argument("what: is missing, or not supported by this controller"))?;
    match what {
        What::CreateSnapshot(name) | What::RemoveSnapshot(name) | What::RestoreSnapshot(name) => {
            check_snapshot_name(name)?;
        }
        What::ListSnapshots(_) | What::ListJobs(_) | What::CancelJob(_) | What::ResolveConflicts(_) => {}
        What::CreateBackup(_)
        | What::ListBackups(_)
        | What::RestoreBackup(_)
        | What::RemoveBackup(_)
        | What::CheckRepository(_) => {
            if let Some(volume) = volumes.iter().find(|volume| volume.is_csi) {
                let reason =
                    format!("volume {} belongs to a CSI driver, so it only has snapshots", volume.name);
                return Err(Status::failed_precondition(reason));
            }
            // A restore leaves out an inner volume that has never had a backup.
            let is_restore = matches!(what, What::RestoreBackup(_));
            for volume in volumes.iter().filter(|volume| !is_restore || !volume.is_inner) {
                volume
                    .check_policy(state, Some(call.rights()))
                    .map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
            }
        }
    }
    if let What::RestoreSnapshot(snapshot) = what {
        let now = call.core.proposer.now();
        for volume in volumes.iter().filter(|volume| volume.is_switched) {
            let Some(known) = state.volume(&volume.name) else { continue };
            let checked =
                state.check_copy_choice(known, volume.node, snapshot, request.accepts_older_data, now);
            checked.map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        }
    }
    if matches!(what, What::RestoreBackup(_)) {
        // These volumes are restored on a node that does not have them.
        for volume in volumes.iter().filter(|volume| volume.is_elsewhere) {
            check_new_node(state, volume)?;
        }
    }
    Ok(())
}

/// Returns a message with the volumes that are copied, and a note about those that are left out.
fn describe_selection(CopiedVolumes { names, unwritten }: &CopiedVolumes) -> VolumeJobProgress {
    let note = if unwritten.is_empty() {
        String::new()
    } else {
        format!("leaving out {}: containers have only written to the volumes within", unwritten.join(", "))
    };
    VolumeJobProgress { note, volumes: names.clone(), ..Default::default() }
}

/// Fails if a restore would put a directory on another node than the volumes around or within it.
fn check_new_node(state: &State, restored: &JobVolume) -> Result<(), Status> {
    let name = &restored.name;
    let companions = state.volume(name).map(|volume| list_companions(state, volume)).unwrap_or_default();
    for other in companions.iter().filter(|other| !other.data.is_on(restored.node)) {
        if let Some(node) = other.data.list_homes().find_map(|node| state.node(node)) {
            let command = CommandLine::wharf(["node", "rm", &node.name]);
            let message = format!(
                "services need volume {name} together with {}, which is on {1}: restore it with --node {1}, or if that node is \
                 lost: {command}",
                other.name, node.name
            );
            return Err(attach_advice(Status::failed_precondition(message), &[command]));
        }
    }
    Ok(())
}

/// Cancels a job, if the client could have started it.
async fn cancel_job(call: &Call, id: &str) -> Result<(), Status> {
    let job = call.core.extension::<RunningJobs>().list(call.rights()).into_iter().find(|job| job.id == id);
    let job = job
        .ok_or_else(|| Status::not_found(format!("there is no job {id}; to list them: wharf volume jobs")))?;
    let decision = if job.is_allowed(call.rights(), Action::Deploy) {
        Ok(())
    } else {
        Err(refuse(Refusal::new(format!("to cancel job {id}, you need the role deploy in its stacks"))))
    };
    let request = VolumeJobRequest {
        names: job.volumes.clone(),
        what: Some(What::CancelJob(id.to_owned())),
        ..Default::default()
    };
    match describe_volume_job(&call.published.state(), &request) {
        Some(entry) => call.record_decision(entry, decision).await?,
        None => decision?,
    }
    job.cancel().map_err(|error| Status::failed_precondition(format!("{error:#}")))
}

/// Checks that a client may start a job: it needs a role in the stack of each volume, including the volume
/// whose backups are read (`source`), and it must be allowed to use the repository that the request names.
fn check_job(call: &Call, request: &VolumeJobRequest) -> Result<(), Status> {
    let state = call.published.state();
    let rights = call.rights();
    if rights.is_admin() {
        return Ok(());
    }
    // Listing needs only the role to read, unless the request chooses a repository or a node.
    let action = match request.what {
        Some(What::ListSnapshots(_) | What::ListBackups(_))
            if request.backup.is_none() && request.node.is_empty() =>
        {
            Action::Read
        }
        _ => Action::Deploy,
    };
    let policy = request.backup.clone().map(BackupPolicy::try_from).transpose()?;
    let source = (!request.source.is_empty()).then_some(&request.source);
    for name in request.names.iter().chain(source) {
        // A removed volume has no owner, but repositories keep its backups. Guess its stack from the name:
        // `my_shop_data` can belong to `my` or `my_shop`. A wrong guess reveals nothing, because
        // `repositories::read_list` leaves out the backups of other stacks.
        let guess_stack = || {
            name.match_indices('_').map(|(end, _)| &name[..end]).find(|stack| rights.allows(action, stack))
        };
        let stack = Subject::Volume(name).find_owner(&state).or_else(guess_stack).unwrap_or(RUN_STACK);
        rights
            .check_owner(action, stack)
            .map_err(|refusal| refuse(Refusal::new(format!("volume {name}: {refusal}"))))?;
        if action == Action::Deploy
            && let Some(volume) = state.volume(name)
        {
            check_path_permit(&state, volume).map_err(refuse)?;
        }
        if let Some(policy) = &policy {
            check_backup_policy(&state, rights, stack, policy).map_err(refuse)?;
        }
    }
    Ok(())
}

/// Returns the volumes of a request with their settings. The backup policy is the first of: the policy of the
/// request, the policy of the volume whose backups are read (`source`), and the volume's own policy.
fn find_volumes(
    call: &Call,
    sessions: &Sessions,
    request: &VolumeJobRequest,
) -> Result<Vec<JobVolume>, Status> {
    let mut names: Vec<&String> = request.names.iter().collect();
    names.sort();
    names.dedup();
    if !(1..=MAX_VOLUMES).contains(&names.len()) {
        return Err(Status::invalid_argument(format!("names: a job needs 1 to {MAX_VOLUMES} volumes")));
    }
    let source = Some(&request.source).filter(|source| !source.is_empty());
    if let Some(source) = source {
        check_stored_volume_name(source)?;
        if names.len() > 1 {
            return Err(Status::invalid_argument("source: is only possible with a single volume"));
        }
    }
    let policy = request.backup.clone().map(BackupPolicy::try_from).transpose()?.map(Arc::new);
    let mode = parse_copy_mode(&request.programs)?;
    let state = call.published.state();
    let requested_node = match &request.what {
        _ if request.node.is_empty() => None,
        Some(
            What::RestoreSnapshot(_)
            | What::ListBackups(_)
            | What::RestoreBackup(_)
            | What::ListSnapshots(_)
            | What::RemoveSnapshot(_),
        ) => Some(find_node(call, &request.node)?),
        _ => {
            return Err(Status::invalid_argument(
                "node: is only possible to list or restore backups, and to list or remove snapshots",
            ));
        }
    };
    let find = |name: &String| {
        let mut found = find_volume(&state, sessions, request, name, requested_node)?;
        found.is_policy_requested = policy.is_some();
        found.is_switched = requested_node.is_some()
            && !found.is_csi
            && matches!(request.what, Some(What::RestoreSnapshot(_)));
        // On the volume's own node, the files are the data that the request asks to replace.
        found.keeps_files = found.is_elsewhere
            && matches!(request.what, Some(What::RestoreBackup(_)))
            && !request.replaces_files;
        if let Some(source) = source {
            found.policy =
                state.volume(source).and_then(|source| source.spec.backup.clone()).or(found.policy);
            found.source.clone_from(source);
        }
        Ok(JobVolume { policy: policy.clone().or(found.policy), mode: mode.unwrap_or(found.mode), ..found })
    };
    names.into_iter().map(find).collect()
}

/// Returns a volume of a request with its own settings, and the node that does the work.
fn find_volume(
    state: &State,
    sessions: &Sessions,
    request: &VolumeJobRequest,
    name: &str,
    requested_node: Option<NodeId>,
) -> Result<JobVolume, Status> {
    let to_status = |error: anyhow::Error| Status::failed_precondition(format!("{error:#}"));
    let lists_backups = matches!(request.what, Some(What::ListBackups(_)));
    if lists_backups
        && state.volume(name).is_none_or(|volume| volume.removing)
        && let Some(stack) = path_backups::parse_stack(name)
    {
        check_stored_volume_name(name)?;
        return path_backups::find_missing(state, sessions, name, stack, requested_node).map_err(to_status);
    }
    check_stand_in(state, name, matches!(request.what, Some(What::RestoreBackup(_))))?;
    let volume = state.volume(name).ok_or_else(|| {
        Cause::missing("volume", name).attach(Status::not_found(format!(
            "there is no volume {name}; to create an empty one: wharf volume create {} --node NODE",
            quote_word(name)
        )))
    })?;
    let node = match requested_node {
        None if lists_backups => choose_reader(state, sessions, volume),
        requested => requested,
    };
    let found = match node {
        Some(node) => JobVolume::find_for_node(state, volume, node),
        None => JobVolume::find(state, volume),
    };
    found.map_err(to_status)
}

/// Fails if `name` is that of a host path's stand-in which is missing, or if a restore would fill a namesake.
fn check_stand_in(state: &State, name: &str, is_restore: bool) -> Result<(), Status> {
    let Some(stack) = find_stack_without_stand_in(state, name) else { return Ok(()) };
    let way_back = format!(
        "the volume for the directory appears, with its backups, soon after stack {stack} runs and has written \
         there; if it does not, see why: wharf status"
    );
    match state.volume(name) {
        None => Err(Status::not_found(format!("there is no volume {name} now; {way_back}"))),
        Some(_) if is_restore => {
            let command = CommandLine::wharf(["volume", "rm", name]);
            let message = format!(
                "{name} is an ordinary volume, so a restore would not reach the directory that it is named after; \
                 remove it: {command}; {way_back}"
            );
            Err(attach_advice(Status::failed_precondition(message), &[command]))
        }
        Some(_) => Ok(()),
    }
}

/// Returns another node to list the backups of a volume, if no node of the volume responds. The node gets the
/// password of the repository, so it must be trusted. Nodes that have made backups come first, because they
/// have restic.
fn choose_reader(state: &State, sessions: &Sessions, volume: &Volume) -> Option<NodeId> {
    if volume.data.list_homes().any(|node| sessions.is_responding(node)) {
        return None;
    }
    let with_restic = list_nodes_with_restic(state);
    let nodes = choose_trusted_nodes(state, |node| Some(with_restic.contains(&node.id)));
    nodes.iter().map(|node| node.id).find(|node| sessions.is_responding(*node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_replaces_inner_volumes_only_on_request() {
        let what = Some(What::RestoreSnapshot("before".to_owned()));
        let request = VolumeJobRequest { what, ..VolumeJobRequest::default() };
        assert!(!includes_inner(&request));
        assert!(includes_inner(&VolumeJobRequest { includes_inner: true, ..request }));
    }
}
