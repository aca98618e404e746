//! Volume of a snapshot, backup or restore, with the settings of the job.

use std::sync::Arc;

use super::turns::Resource;
use crate::core::Core;
use wharf_cluster::{
    backup::choose_copy_mode,
    ids::NodeId,
    model::{BackupPolicy, CopyMode, FileKind, Volume},
    state::State,
};
use wharf_proto::v1::{OpenRepository, volume_step::Step};

/// Volume whose data is in a directory of one node, or in a CSI driver.
#[derive(Clone)]
pub(crate) struct JobVolume {
    pub(crate) name: String,
    /// True for the volume of a CSI driver, for which `node` and `node_name` have no meaning.
    pub(crate) is_csi: bool,
    pub(crate) node: NodeId,
    pub(crate) node_name: String,
    /// Name under which its backups are looked for.
    pub(crate) source: String,
    pub(crate) policy: Option<Arc<BackupPolicy>>,
    pub(crate) mode: CopyMode,
}

impl JobVolume {
    /// Returns a volume with its own settings, or the reason why it cannot be copied.
    pub(crate) fn find(state: &State, volume: &Volume) -> Result<Self, String> {
        let name = volume.name.to_string();
        let nodes: Vec<NodeId> = volume.nodes.keys().copied().collect();
        let reason = match nodes[..] {
            _ if volume.csi.is_some() && !volume.removing => {
                let (mode, source) = (choose_copy_mode(state, &name), name.clone());
                let (node, node_name) = (NodeId(0), String::new());
                return Ok(JobVolume { name, is_csi: true, node, node_name, source, policy: None, mode });
            }
            _ if state.is_csi_volume(volume) && !volume.removing => "has not been used yet".to_owned(),
            _ if !volume.spec.is_directory() && !volume.removing => {
                "has a driver or driver_opts: use the tools of the storage that has its data".to_owned()
            }
            _ if volume.removing => "is being removed".to_owned(),
            _ if state.is_volume_lost(volume) => format!(
                "was on a node that has left the cluster; to start with an empty one: wharf volume use {name} --node NODE"
            ),
            [] => format!("is on no node yet; to choose one: wharf volume use {name} --node NODE"),
            [node] => {
                let policy = volume.spec.backup.clone();
                let mode = policy
                    .as_ref()
                    .and_then(|policy| policy.programs)
                    .unwrap_or_else(|| choose_copy_mode(state, &name));
                return Ok(JobVolume {
                    source: name.clone(),
                    name,
                    is_csi: false,
                    node,
                    node_name: state.node_name(node),
                    policy,
                    mode,
                });
            }
            _ => "has different data on several nodes, which snapshots and backups do not support".to_owned(),
        };
        Err(format!("volume {name} {reason}"))
    }

    /// Fails if the volume was moved or removed since the start of the job.
    pub(super) fn check_is_on_node(&self, state: &State) -> Result<(), String> {
        match state
            .volume(&self.name)
            .is_some_and(|volume| !volume.removing && (self.is_csi || volume.nodes.keys().eq([&self.node])))
        {
            true => Ok(()),
            false => Err(format!("volume {} is no longer on {}; try again", self.name, self.node_name)),
        }
    }

    /// Returns the nodes on which tasks may use the volume.
    pub(super) fn list_nodes(&self, state: &State) -> Vec<NodeId> {
        match self.is_csi {
            true => state.tasks_using_volume(&self.name).filter_map(|task| task.node).collect(),
            false => vec![self.node],
        }
    }

    pub(crate) fn find_policy(&self) -> Result<&BackupPolicy, String> {
        self.policy.as_deref().ok_or_else(|| {
            format!(
                "volume {} has no repository for backups: add x-wharf-backup to its Compose file, or use --repository",
                self.source
            )
        })
    }

    /// Returns the volume and its repository.
    pub(super) fn list_resources(&self) -> impl Iterator<Item = Resource> + use<> {
        let repository =
            self.policy.as_ref().map(|policy| policy.repository.trim_end_matches('/').to_owned());
        [Resource::Volume(self.name.clone())].into_iter().chain(repository.map(Resource::Repository))
    }

    /// Returns the step that opens the volume's repository, with the decrypted secrets.
    pub(super) fn open_repository(&self, core: &Core, create: bool) -> Result<Step, String> {
        let (policy, state, kind) = (self.find_policy()?, core.published.state(), FileKind::Secret);
        let read = |(purpose, name): (&String, &String)| {
            let stored = state
                .file(kind, name)
                .and_then(|file| Some((file, state.file_version(kind, name, &file.current)?)));
            let (file, version) = stored.ok_or_else(|| {
                format!("there is no secret {name}; to create it: wharf secret create {name} FILE")
            })?;
            let content = core.vault.decode_content(&state, kind, name, &file.current, version.data.bytes());
            Ok((purpose.clone(), content.map_err(|status| status.message().to_owned())?.into()))
        };
        let secrets = policy.secrets.iter().map(read).collect::<Result<_, String>>()?;
        Ok(Step::OpenRepository(OpenRepository { repository: policy.repository.clone(), secrets, create }))
    }
}
