//! Changes of secrets, configs and volumes.

use std::{collections::BTreeMap, time::Duration};

use tonic::Status;

use crate::{
    access::{
        Call, refuse,
        write_request::{find_node, write},
    },
    core::Core,
};
use wharf_model::{DataId, NoticeId, RUN_STACK, ServiceName};
use wharf_proto::{
    convert::{
        check_content, check_file_name, check_labels, check_stored_volume_name, convert_volume_spec,
        parse_file_kind,
    },
    v1::{
        CreateVolumeRequest, DismissNoticeRequest, LabelFileRequest, RemoveFileRequest, RemoveVolumeRequest,
        StoreFileRequest, UseVolumeRequest, WriteResponse,
    },
};
use wharf_replicated::{
    access::{Action, STACK_LABEL, Subject, find_labelled_stack, label_with_stack},
    command::Command,
    state::State,
};

/// Largest number of labels of a secret or config.
const MAX_LABELS: usize = 256;
/// Longest path that Linux accepts.
const MAX_PATH_BYTES: usize = 4096;
/// Time for plugins to remove a volume whose name is used again. Docker's clients do not wait for that.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn store_file(call: &Call, request: StoreFileRequest) -> Result<WriteResponse, Status> {
    let kind = parse_file_kind(&request.kind)?;
    let name = request.name;
    check_file_name(kind, &name)?;
    check_content(kind, &request.data)?;
    check_file_labels(&request.labels)?;
    let state = call.published.state();
    // The version is a digest of the content.
    let version = call.vault.content_version(&state, kind, &name, &request.data)?;
    let command = Command::StoreFile {
        kind,
        labels: add_file_stack(call, &state, Subject::File(kind, &name), &name, request.labels),
        data: call.vault.encode_content(&state, kind, &name, &version, &request.data)?,
        size: request.data.len() as u64,
        replace: request.replace,
        version,
        name,
    };
    write(call, &request.request_id, command).await
}

/// Replaces the labels of a secret or config. Rejects the request if it contains other content than the
/// stored one.
pub(super) async fn label_file(call: &Call, request: LabelFileRequest) -> Result<WriteResponse, Status> {
    let LabelFileRequest { request_id, kind, name, labels, data } = request;
    let kind = parse_file_kind(&kind)?;
    check_file_labels(&labels)?;
    let state = call.published.state();
    // Authorize first. The comparison of the content below would otherwise let anybody test guesses of a
    // secret.
    Subject::File(kind, &name).check_change(&state, call.rights()).map_err(refuse)?;
    let labels = add_file_stack(call, &state, Subject::File(kind, &name), &name, labels);
    if let (Some(data), Some(known)) = (&data, state.file(kind, &name)) {
        check_content(kind, data)?;
        if *call.vault.content_version(&state, kind, &name, data)? != *known.current {
            return Err(Status::invalid_argument(format!(
                "data: only the labels of {kind} {name} can change"
            )));
        }
    }
    write(call, &request_id, Command::LabelFile { kind, name, labels }).await
}

/// Adds the label with the owning stack to the new labels of a secret or config, unless they name a stack. An
/// existing file stays in its stack. Otherwise, `label_with_stack` chooses one of a non-admin user's stacks.
fn add_file_stack(
    call: &Call,
    state: &State,
    file: Subject<'_>,
    name: &str,
    mut labels: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    // The owner `RUN_STACK` means that the file belongs to no particular stack. The refusal would name a
    // stack that the caller may not see.
    if let Some(stack) = file.find_owner(state)
        && stack != RUN_STACK
        && call.rights().allows(Action::Read, stack)
        && find_labelled_stack(&labels).is_none()
    {
        labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    }
    label_with_stack(call.rights(), name, &mut labels);
    labels
}

fn check_file_labels(labels: &BTreeMap<String, String>) -> Result<(), Status> {
    if labels.len() > MAX_LABELS {
        return Err(Status::invalid_argument(format!("labels: more than {MAX_LABELS}")));
    }
    Ok(check_labels(labels)?)
}

pub(super) async fn remove_file(call: &Call, request: RemoveFileRequest) -> Result<WriteResponse, Status> {
    let command = Command::RemoveFile { kind: parse_file_kind(&request.kind)?, name: request.name };
    write(call, &request.request_id, command).await
}

pub(super) async fn create_volume(
    call: &Call,
    request: CreateVolumeRequest,
) -> Result<WriteResponse, Status> {
    check_stored_volume_name(&request.name)?;
    let mut spec = convert_volume_spec(request.spec.unwrap_or_default())?;
    label_with_stack(call.rights(), &request.name, &mut spec.labels);
    let node = if request.node.is_empty() { None } else { Some(find_node(call, &request.node)?) };
    if spec.backup.is_some() {
        return Err(Status::invalid_argument("backup: only stacks can declare backups"));
    }
    // CSI settings can name secrets of the cluster. Users of a node, who also reach this function, could
    // otherwise send any secret to a driver.
    if spec.csi.is_some() {
        return Err(Status::invalid_argument("csi: only stacks can declare these settings"));
    }
    if !spec.driver.is_empty() {
        // A timeout is ignored, because the command is then rejected with a message that names the node.
        let _ = tokio::time::timeout(REMOVAL_TIMEOUT, wait_for_removal(call, &request.name)).await;
    }
    write(call, &request.request_id, Command::CreateVolume { name: request.name, spec, node }).await
}

/// Waits until no node or CSI driver has to delete an earlier volume of this name.
async fn wait_for_removal(core: &Core, name: &str) {
    let mut changes = core.published.subscribe();
    let is_pending = || {
        let state = core.published.state();
        state.volume(name).is_some_and(|volume| volume.removing && volume.csi.is_some())
            || state.nodes().any(|node| node.volumes.to_delete.contains_key(name))
    };
    while is_pending() && changes.next().await.is_some() {}
}

/// Removes one of three things, depending on the request:
///
/// * for the name of a slot (`shop/db.1`): the record of which node has the slot's host directories
/// * for a volume and a node: the data that this node has under the volume's name, while the volume is
///   elsewhere
/// * for a volume alone: the volume
pub(super) async fn remove_volume(
    call: &Call,
    request: RemoveVolumeRequest,
) -> Result<WriteResponse, Status> {
    if let Some((service, slot)) = parse_slot_name(&request.name)? {
        let command = Command::UseDirectories { service, slot, node: None };
        return write(call, &request.request_id, command).await;
    }
    let command = if !request.node.is_empty() {
        Command::RemoveVolumeCopy { name: request.name, node: find_node(call, &request.node)? }
    } else if request.erase {
        Command::RemoveVolume { name: request.name, force: request.force }
    } else {
        Command::DeleteVolume { name: request.name, force: request.force }
    };
    write(call, &request.request_id, command).await
}

/// Sets the node of a volume, if several nodes may have data of it, or the node of a slot's directories.
/// For a path, it accepts the node's directory in place of missing data.
pub(super) async fn use_volume(call: &Call, request: UseVolumeRequest) -> Result<WriteResponse, Status> {
    if let DataId::Path(path) = DataId::parse(&request.name) {
        check_path_length("name", &path)?;
        let command = Command::AcceptPath { path: path.to_string(), node: find_node(call, &request.node)? };
        return write(call, &request.request_id, command).await;
    }
    if let Some((service, slot)) = parse_slot_name(&request.name)? {
        let node = Some(find_node(call, &request.node)?);
        return write(call, &request.request_id, Command::UseDirectories { service, slot, node }).await;
    }
    check_stored_volume_name(&request.name)?;
    let node = find_node(call, &request.node)?;
    let command = Command::UseVolume { name: request.name.clone(), node };
    let state = call.core.published.state();
    // A caller without the right learns nothing about the copies: `write` refuses it, and records that.
    if let Some(volume) = state.volume(&request.name)
        && call.check(&state, &command).is_ok()
    {
        let now = call.core.proposer.now();
        let checked = state.check_copy_choice(volume, node, /* snapshot */ "", request.force, now);
        checked.map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        if !request.force {
            let checked = state.check_failover_needed(volume, node);
            checked.map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        }
    }
    write(call, &request.request_id, command).await
}

/// Hides a notice about a volume or a path.
pub(super) async fn dismiss_notice(
    call: &Call,
    request: DismissNoticeRequest,
) -> Result<WriteResponse, Status> {
    check_path_length("id", &request.id)?;
    let id = request.id.parse::<NoticeId>().map_err(|error| Status::invalid_argument(error.0))?;
    write(call, &request.request_id, Command::DismissNotice { id }).await
}

/// Keeps texts that are longer than any path out of the log.
fn check_path_length(field: &str, text: &str) -> Result<(), Status> {
    if text.len() > MAX_PATH_BYTES {
        return Err(Status::invalid_argument(format!("{field}: it is longer than {MAX_PATH_BYTES} bytes")));
    }
    Ok(())
}

/// Parses the name of a slot, such as `shop/db.1`. Returns `None` for the name of a volume, which has no
/// slash.
fn parse_slot_name(name: &str) -> Result<Option<(ServiceName, u32)>, Status> {
    if !name.contains('/') {
        return Ok(None);
    }
    let slot =
        name.rsplit_once('.').and_then(|(service, slot)| Some((service.parse().ok()?, slot.parse().ok()?)));
    slot.map(Some).ok_or_else(|| {
        Status::invalid_argument(format!("name: {name:?} is neither a volume nor a task such as shop/db.1"))
    })
}
