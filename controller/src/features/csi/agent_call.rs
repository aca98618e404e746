//! Makes one call to a CSI plugin: sends the call through a stream to the agent on the plugin's node, and
//! waits for the reply. A failure on the way there is reported as a temporary error.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Result, anyhow};

use crate::{core::Core, leader::dispatcher::Sessions};
use wharf_model::{CsiHandle, CsiOrigin, Volume};
use wharf_proto::{
    convert::convert_csi_reply,
    v1::{
        CsiCall, CsiCreateSnapshot, CsiCreateVolume, CsiMount, CsiNoArguments, CsiSpec, StreamData, csi_call,
        open_stream::What, stream_data::Data,
    },
};
use wharf_replicated::csi::{
    Action, Call, CallError, ErrorKind, choose_default_fs_type, choose_snapshot_options,
};

/// Interval at which the agent's session is checked during a call. The agent itself limits the time of the
/// call.
const SESSION_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn call_plugin(
    core: &Core,
    sessions: &Sessions,
    volume: &Volume,
    call: &Call,
) -> Result<CsiHandle, CallError> {
    let failed = |message: String| CallError { kind: ErrorKind::Temporary, message };
    let node = core.published.state().node_name(call.node);
    let request = create_request(core, volume, call).map_err(|error| failed(format!("{error:#}")))?;
    let opened = sessions.open_stream(call.node, What::Csi(request)).await;
    let mut stream = opened.map_err(|error| failed(format!("node {node}: {error}")))?;
    // If the agent stops responding, no reply will arrive.
    let session_ended = async {
        while sessions.is_responding(call.node) {
            tokio::time::sleep(SESSION_INTERVAL).await;
        }
    };
    let message = tokio::select! {
        message = stream.inbound.message() => message.ok().flatten(),
        () = session_ended => None,
    };
    match message {
        Some(StreamData { data: Some(Data::CsiReply(reply)) }) => convert_csi_reply(reply),
        Some(StreamData { data: Some(Data::Error(reason)) }) => Err(failed(format!("node {node}: {reason}"))),
        _ => Err(failed(format!("node {node} has not answered"))),
    }
}

/// Converts a planned call to the message for the agent, with the volume's settings and decrypted secrets.
fn create_request(core: &Core, volume: &Volume, call: &Call) -> Result<CsiCall> {
    use csi_call::Action as Request;
    // The driver's id of the object on which the call acts. For a new snapshot, this is the source volume.
    let mut id = call.id.clone();
    let no_arguments = CsiNoArguments {};
    let action = match call.action.clone() {
        Action::Create { origin: CsiOrigin::SnapshotOf(source), .. } => {
            id = source;
            Request::CreateSnapshot(CsiCreateSnapshot { parameters: choose_snapshot_options(&volume.spec) })
        }
        Action::Create { origin, place, .. } => {
            let default_fs_type = choose_default_fs_type(volume, &origin).to_owned();
            let snapshot =
                if let CsiOrigin::FromSnapshot(snapshot) = origin { snapshot } else { String::new() };
            Request::CreateVolume(CsiCreateVolume {
                parameters: volume.spec.options.clone(),
                place,
                snapshot,
                default_fs_type,
            })
        }
        Action::Delete { origin } if origin.is_snapshot() => Request::DeleteSnapshot(no_arguments),
        Action::Delete { .. } => Request::DeleteVolume(no_arguments),
        Action::Attach { node_id, .. } => Request::Attach(node_id),
        Action::Detach { node_id, .. } => Request::Detach(node_id),
        Action::Mount { context, tasks } => {
            Request::Mount(CsiMount { context, tasks: tasks.iter().map(ToString::to_string).collect() })
        }
        Action::Unmount => Request::Unmount(no_arguments),
    };
    let mut spec: CsiSpec = volume.spec.csi.as_deref().map(Into::into).unwrap_or_default();
    let handle = volume.csi.as_ref().and_then(|csi| csi.storage.handle.as_ref());
    let is_creating = matches!(call.action, Action::Create { .. });
    // If the spec names no file system type, calls for an existing volume use the type that was recorded for
    // it.
    if let Some(handle) = handle
        && spec.fs_type.is_empty()
        && !is_creating
    {
        spec.fs_type.clone_from(&handle.fs_type);
    }
    Ok(CsiCall {
        volume: volume.name.to_string(),
        driver: volume.spec.driver.clone(),
        task: call.plugin.map(|(task, _)| task.to_string()).unwrap_or_default(),
        key: call.key.clone(),
        id,
        context: call.context.clone(),
        spec: Some(spec),
        secrets: match read_secrets(core, volume) {
            // An unmount proceeds even if the secrets cannot be read. The agent would use them only to redact
            // its error messages.
            Err(_) if call.action == Action::Unmount => BTreeMap::new(),
            secrets => secrets?,
        },
        action: Some(action),
    })
}

/// Returns the decrypted secrets of a volume, by their keys.
fn read_secrets(core: &Core, volume: &Volume) -> Result<BTreeMap<String, String>> {
    let state = core.published.state();
    let read = |(key, name): (&String, &String)| {
        let text = String::from_utf8(core.vault.read_secret(&state, name)?);
        Ok((key.clone(), text.map_err(|_| anyhow!("secret {name} is no text, which CSI requires"))?))
    };
    volume.spec.csi.iter().flat_map(|spec| &spec.secrets).map(read).collect()
}
