//! gRPC client of the Container Storage Interface, on the Unix socket of one plugin.
//!
//! It translates the leader's `CsiCall`s into the calls of the CSI specification. In a call, `id` is the
//! driver's id of the volume or snapshot, and `key` is the name that Wharf asks the driver to create.
//! Drivers differ in the access modes and file systems that they accept, so calls that contain a
//! `VolumeCapability` try several (`try_capabilities`).

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};
use wharf_model::{CsiRole, CsiSharing, CsiSpec, Topology};
use wharf_proto::csi::controller_client::ControllerClient;
use wharf_proto::csi::identity_client::IdentityClient;
use wharf_proto::csi::node_client::NodeClient;
use wharf_proto::csi::{self, AccessMode, ControllerCapability, Empty, NodeCapability, PluginCapability};
use wharf_proto::v1::csi_call::Action;
use wharf_proto::v1::{
    CsiCall, CsiCreateSnapshot, CsiCreateVolume, CsiMount, CsiPlugin, CsiReply, CsiTopology,
};
use wharf_replicated::csi::is_reachable;

/// Timeout of a call that changes something. After it, the plugin continues its work, and a retry receives
/// the result.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout of a call that may copy all data of a volume. It is long, because the NFS driver would start a
/// second copy for each retry, and write the same archive twice concurrently.
const COPY_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// Timeout of a read-only call.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// File system type that leaves the choice to the driver.
const ANY_FS_TYPE: &str = "";

/// Connection to a plugin.
pub(crate) struct Plugin {
    channel: Channel,
    /// File of the socket. The channel connects through its descriptor, also when it connects again.
    _socket: File,
}

impl Plugin {
    pub(crate) async fn connect(socket: &Path) -> Result<Self> {
        // At any time, the plugin's container could replace the socket by a link to any socket of the node.
        // So the file is opened once without following links, and all connections use this descriptor.
        let opened = File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(socket);
        let is_socket = |file: &File| file.metadata().is_ok_and(|found| found.file_type().is_socket());
        let socket = opened.ok().filter(is_socket).context("it has not created its socket")?;
        let endpoint = Endpoint::from_shared(format!("unix:///proc/self/fd/{}", socket.as_raw_fd()));
        let endpoint = endpoint?.connect_timeout(QUERY_TIMEOUT);
        let channel = endpoint.connect().await.map_err(|_| anyhow!("it does not listen on its socket"))?;
        Ok(Plugin { channel, _socket: socket })
    }

    /// Returns the capabilities of a ready plugin, and what it reports about the node. The fields for the
    /// plugin's task and process id are left empty for the caller.
    pub(crate) async fn describe(&self, role: CsiRole) -> Result<CsiPlugin> {
        self.read_description(role).await.map_err(|status| anyhow!(describe_error(&status)))
    }

    /// Fails if the plugin is not ready.
    pub(crate) async fn probe(&self) -> Result<()> {
        let answer = query(IdentityClient::new(self.channel.clone()).probe(Empty {})).await;
        let answer = answer.map_err(|status| anyhow!(describe_error(&status)))?;
        // By the specification, an answer without the field `ready` means ready.
        if answer.ready.is_none_or(|ready| ready.value) { Ok(()) } else { bail!("it is still starting") }
    }

    async fn read_description(&self, role: CsiRole) -> Result<CsiPlugin, Status> {
        let plugin_capabilities =
            query(IdentityClient::new(self.channel.clone()).get_plugin_capabilities(Empty {})).await?;
        let mut plugin = CsiPlugin::default();
        if role.includes(CsiRole::Controller)
            && has_capability(&plugin_capabilities, PluginCapability::Controller)
        {
            let controller = query(self.controller().controller_get_capabilities(Empty {})).await?;
            plugin.can_create = has_capability(&controller, ControllerCapability::Create);
            plugin.can_attach = has_capability(&controller, ControllerCapability::Attach);
            plugin.can_snapshot = has_capability(&controller, ControllerCapability::Snapshot);
        }
        if role.includes(CsiRole::Node) {
            let info = query(self.node().node_get_info(Empty {})).await?;
            // Reject an empty id, because a request to detach with it would detach the volume from all nodes.
            if info.node_id.is_empty() {
                return Err(Status::internal("it has no id for the node"));
            }
            plugin.node_id = info.node_id;
            plugin.max_volumes = info.max_volumes.try_into().unwrap_or_default();
            if has_capability(&plugin_capabilities, PluginCapability::Topology) {
                plugin.topology = info.topology.unwrap_or_default().segments;
            }
        }
        Ok(plugin)
    }

    /// Makes a call to the plugin's controller service: creates or deletes a volume or snapshot, or attaches
    /// or detaches a volume.
    pub(super) async fn call_controller(&self, call: &CsiCall) -> Result<CsiReply, Status> {
        let mut client = self.controller();
        let id = call.id.clone();
        let secrets = call.secrets.clone();
        let mut reply = CsiReply::default();
        match call.action.clone() {
            Some(Action::CreateVolume(create)) => return self.create_volume(call, &create).await,
            Some(Action::CreateSnapshot(CsiCreateSnapshot { parameters })) => {
                let request =
                    csi::CreateSnapshotRequest { volume_id: id, name: call.key.clone(), secrets, parameters };
                let answer =
                    send_within(COPY_TIMEOUT, request, |request| client.create_snapshot(request)).await?;
                let snapshot =
                    answer.snapshot.filter(|snapshot| !snapshot.id.is_empty()).ok_or_else(no_id_error)?;
                reply.id = snapshot.id;
                reply.incomplete = !snapshot.ready;
            }
            Some(Action::DeleteVolume(_)) => {
                send_change(csi::DeleteRequest { id, secrets }, |request| client.delete_volume(request))
                    .await?;
            }
            Some(Action::DeleteSnapshot(_)) => {
                send_change(csi::DeleteRequest { id, secrets }, |request| client.delete_snapshot(request))
                    .await?;
            }
            Some(Action::Attach(node_id)) => {
                let volume_context = call.context.clone();
                let request =
                    csi::AttachRequest { volume_id: id, node_id, capability: None, secrets, volume_context };
                let attach = |capability| {
                    let request = csi::AttachRequest { capability: Some(capability), ..request.clone() };
                    let mut client = self.controller();
                    send_change(
                        request,
                        |request| async move { client.controller_publish_volume(request).await },
                    )
                };
                let (answer, _fs_type) = try_capabilities(&read_spec(call)?, ANY_FS_TYPE, attach).await?;
                reply.context = answer.publish_context;
            }
            Some(Action::Detach(node_id)) => {
                let request = csi::DetachRequest { volume_id: id, node_id, secrets };
                send_change(request, |request| client.controller_unpublish_volume(request)).await?;
            }
            Some(Action::Mount(_) | Action::Unmount(_)) | None => {
                return Err(Status::unavailable("the agent does not support the request: upgrade the node"));
            }
        }
        Ok(reply)
    }

    async fn create_volume(&self, call: &CsiCall, create: &CsiCreateVolume) -> Result<CsiReply, Status> {
        let spec = read_spec(call)?;
        // Creating a volume from a snapshot may copy all data.
        let timeout = if create.snapshot.is_empty() { CALL_TIMEOUT } else { COPY_TIMEOUT };
        let send = |capability| {
            let request = create_volume_request(call, create, &spec, capability);
            let mut client = self.controller();
            send_within(timeout, request, |request| async move { client.create_volume(request).await })
        };
        let (answer, fs_type) = try_capabilities(&spec, &create.default_fs_type, send).await?;
        let volume = answer.volume.filter(|volume| !volume.id.is_empty()).ok_or_else(no_id_error)?;
        Ok(CsiReply {
            id: volume.id,
            context: volume.context,
            topology: volume
                .topology
                .into_iter()
                .map(|place| CsiTopology { segments: place.segments })
                .collect(),
            bytes: volume.capacity_bytes.try_into().unwrap_or_default(),
            fs_type: fs_type.to_owned(),
            ..CsiReply::default()
        })
    }

    pub(super) async fn needs_staging(&self) -> Result<bool, Status> {
        // Callers read an error's code as a statement about the volume. The code of this query is none, so it
        // is replaced by `Unavailable`.
        let capabilities = query(self.node().node_get_capabilities(Empty {})).await;
        let capabilities = capabilities.map_err(|status| Status::unavailable(status.message()))?;
        Ok(has_capability(&capabilities, NodeCapability::Stage))
    }

    pub(super) async fn stage(&self, call: &CsiCall, mount: &CsiMount, staging: &Path) -> Result<(), Status> {
        let request = csi::StageRequest {
            volume_id: call.id.clone(),
            publish_context: mount.context.clone(),
            staging_path: staging.display().to_string(),
            capability: None,
            secrets: call.secrets.clone(),
            volume_context: call.context.clone(),
        };
        let stage = |capability| {
            let request = csi::StageRequest { capability: Some(capability), ..request.clone() };
            let mut client = self.node();
            send_change(request, |request| async move { client.node_stage_volume(request).await })
        };
        try_capabilities(&read_spec(call)?, ANY_FS_TYPE, stage).await.map(drop)
    }

    pub(super) async fn publish(
        &self,
        call: &CsiCall,
        mount: &CsiMount,
        staging: Option<&Path>,
        target: &Path,
    ) -> Result<(), Status> {
        let spec = read_spec(call)?;
        let request = csi::PublishRequest {
            volume_id: call.id.clone(),
            publish_context: mount.context.clone(),
            staging_path: staging.map(|path| path.display().to_string()).unwrap_or_default(),
            target_path: target.display().to_string(),
            capability: None,
            read_only: spec.sharing == CsiSharing::ReadOnly,
            secrets: call.secrets.clone(),
            volume_context: call.context.clone(),
        };
        let publish = |capability| {
            let request = csi::PublishRequest { capability: Some(capability), ..request.clone() };
            let mut client = self.node();
            send_change(request, |request| async move { client.node_publish_volume(request).await })
        };
        try_capabilities(&spec, ANY_FS_TYPE, publish).await.map(drop)
    }

    pub(super) async fn unpublish(&self, call: &CsiCall, target: &Path) -> Result<(), Status> {
        let mut client = self.node();
        send_change(unmount_request(call, target), |request| client.node_unpublish_volume(request))
            .await
            .map(drop)
    }

    pub(super) async fn unstage(&self, call: &CsiCall, staging: &Path) -> Result<(), Status> {
        let mut client = self.node();
        send_change(unmount_request(call, staging), |request| client.node_unstage_volume(request))
            .await
            .map(drop)
    }

    fn controller(&self) -> ControllerClient<Channel> {
        ControllerClient::new(self.channel.clone())
    }

    fn node(&self) -> NodeClient<Channel> {
        NodeClient::new(self.channel.clone())
    }
}

/// Returns the message of an error, or the meaning of its code if it has none.
pub(super) fn describe_error(status: &Status) -> String {
    if status.message().is_empty() { status.code().description() } else { status.message() }.to_owned()
}

async fn query<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(QUERY_TIMEOUT, call).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("it does not answer"))).map(Response::into_inner)
}

async fn send_change<M, T, F>(message: M, send: impl FnOnce(Request<M>) -> F) -> Result<T, Status>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    send_within(CALL_TIMEOUT, message, send).await
}

/// Sends a request with a deadline, which the plugin and the channel observe.
async fn send_within<M, T, F>(
    timeout: Duration,
    message: M,
    send: impl FnOnce(Request<M>) -> F,
) -> Result<T, Status>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    // The channel enforces the deadline only until the response headers arrive, so an outer timeout is
    // needed.
    let answer = tokio::time::timeout(timeout + QUERY_TIMEOUT, send(request)).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("it does not answer"))).map(Response::into_inner)
}

fn has_capability(list: &csi::Capabilities, wanted: impl Into<i32>) -> bool {
    let wanted = wanted.into();
    list.capabilities.iter().any(|capability| capability.kind.is_some_and(|kind| kind.number == wanted))
}

fn read_spec(call: &CsiCall) -> Result<CsiSpec, Status> {
    Ok(CsiSpec::try_from(call.spec.clone().unwrap_or_default())?)
}

fn unmount_request(call: &CsiCall, path: &Path) -> csi::UnmountRequest {
    csi::UnmountRequest { volume_id: call.id.clone(), path: path.display().to_string() }
}

fn no_id_error() -> Status {
    Status::internal("the driver's answer has no id")
}

/// Sends a request with each suitable combination of file system and access mode, the best first, until the
/// driver answers with anything but `InvalidArgument`.
///
/// The file system is the one in `spec`, if the user has chosen one. Otherwise `default_fs_type` is tried
/// first, and then `ANY_FS_TYPE`. Returns the driver's answer, and the one of these two with which the
/// attempt was made.
async fn try_capabilities<'a, T, F>(
    spec: &CsiSpec,
    default_fs_type: &'a str,
    send: impl Fn(csi::VolumeCapability) -> F,
) -> Result<(T, &'a str), Status>
where
    F: Future<Output = Result<T, Status>>,
{
    let fallback_types: &[&str] =
        if default_fs_type.is_empty() { &[ANY_FS_TYPE] } else { &[default_fs_type, ANY_FS_TYPE] };
    // This first value is never returned, because there is at least one attempt.
    let mut last_rejection = Status::invalid_argument("");
    for &fallback_type in fallback_types {
        for &mode in list_access_modes(spec) {
            let fs_type =
                if spec.fs_type.is_empty() { fallback_type.to_owned() } else { spec.fs_type.clone() };
            let capability = csi::VolumeCapability {
                file_system: Some(csi::FileSystem { fs_type, mount_flags: spec.mount_flags.clone() }),
                access: Some(csi::Access { mode: mode.into() }),
            };
            match send(capability).await {
                Err(status) if status.code() == Code::InvalidArgument => last_rejection = status,
                result => return result.map(|answer| (answer, fallback_type)),
            }
        }
    }
    Err(last_rejection)
}

/// Returns the access modes that suit a volume, the best first.
fn list_access_modes(spec: &CsiSpec) -> &'static [AccessMode] {
    let is_read_only = spec.sharing == CsiSharing::ReadOnly;
    match (spec.is_for_one_node(), is_read_only) {
        (true, false) => &[AccessMode::SingleNodeWriter],
        // The drivers of Hetzner and EBS have no mode for readers. The mode for writers is safe, because the
        // volume is still published read-only.
        (true, true) => &[AccessMode::SingleNodeReader, AccessMode::SingleNodeWriter],
        // This includes `sharing: onewriter`, because its writer may be on any node. The leader ensures that
        // there is only one.
        (false, false) => &[AccessMode::MultiNodeWriter],
        (false, true) => &[AccessMode::MultiNodeReader],
    }
}

fn create_volume_request(
    call: &CsiCall,
    create: &CsiCreateVolume,
    spec: &CsiSpec,
    capability: csi::VolumeCapability,
) -> csi::CreateVolumeRequest {
    let [required_bytes, limit_bytes] = [spec.required_bytes, spec.limit_bytes].map(u64::cast_signed);
    let snapshot =
        Some(create.snapshot.clone()).filter(|id| !id.is_empty()).map(|id| csi::SnapshotSource { id });
    csi::CreateVolumeRequest {
        name: call.key.clone(),
        capacity: (required_bytes > 0 || limit_bytes > 0)
            .then_some(csi::CapacityRange { required_bytes, limit_bytes }),
        capabilities: vec![capability],
        parameters: create.parameters.clone(),
        secrets: call.secrets.clone(),
        source: snapshot.map(|snapshot| csi::ContentSource { snapshot: Some(snapshot) }),
        topology: build_topology_requirement(spec, &create.place),
    }
}

/// Returns the topologies (such as zones) in which a volume may be created. `task_topology` is the topology
/// of the node of the volume's first task. It is empty if the driver does not support topologies, and such a
/// driver must not get a requirement.
fn build_topology_requirement(spec: &CsiSpec, task_topology: &Topology) -> Option<csi::TopologyRequirement> {
    if task_topology.is_empty() {
        return None;
    }
    // If the user has listed no requisite topologies, the task's topology and the preferred ones are allowed.
    let mut requisite: Vec<&Topology> = if spec.requisite.is_empty() {
        let other_preferred = spec.preferred.iter().filter(|preferred| *preferred != task_topology);
        [task_topology].into_iter().chain(other_preferred).collect()
    } else {
        spec.requisite.iter().collect()
    };
    // Topologies that the task can reach come first, in the order of the user's preference.
    requisite.sort_by_key(|&topology| {
        let is_unreachable = !is_reachable(std::slice::from_ref(topology), task_topology);
        let preference =
            spec.preferred.iter().position(|preferred| preferred == topology).unwrap_or(usize::MAX);
        (is_unreachable, preference)
    });
    let places: Vec<_> =
        requisite.into_iter().map(|topology| csi::Topology { segments: topology.clone() }).collect();
    Some(csi::TopologyRequirement { requisite: places.clone(), preferred: places })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_place_of_the_first_task_is_preferred_within_the_required_ones() {
        let zones = |names: &str| {
            Vec::from_iter(names.chars().map(|name| Topology::from([("zone".into(), name.into())])))
        };
        let require = |requisite, preferred| {
            let spec =
                CsiSpec { requisite: zones(requisite), preferred: zones(preferred), ..CsiSpec::default() };
            assert!(build_topology_requirement(&spec, &Topology::new()).is_none());
            let places = build_topology_requirement(&spec, &zones("b")[0]).unwrap();
            assert!(places.preferred.iter().all(|place| places.requisite.contains(place)));
            places.preferred.iter().map(|place| place.segments["zone"].as_str()).collect::<String>()
        };
        assert_eq!([require("", ""), require("", "cb"), require("abc", "cd")], ["b", "bc", "bca"]);
    }
}
