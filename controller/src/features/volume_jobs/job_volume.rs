//! A volume as a snapshot, backup or restore sees it: the node that has its data, and the backup *policy*
//! (repository, secrets and retention) that applies. The policy comes from the request, from the volume's
//! stack, or is the default that uses the cluster's shared repository. This file also checks that the job may
//! use that repository's secrets.

use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};

use super::{locks::Resource, repositories::Access};
use crate::core::Core;
use wharf_model::{
    BackupPolicy, ClusterRepository, CopyMode, RUN_STACK, Volume,
    ids::{NodeId, VolumeId},
};
use wharf_proto::v1::{OpenRepository, volume_step::Step};
use wharf_replicated::{
    access::{Rights, Subject, check_backup_policy},
    backup::{
        Repository, SET_REPOSITORY_COMMAND, Section, advise_restore, check_scheduled_path, choose_copy_mode,
        find_backup_policy,
    },
    command::Command,
    state::State,
};

/// Volume whose data is in a directory of one node, or in a CSI driver.
#[derive(Clone)]
pub(crate) struct JobVolume {
    pub(crate) name: String,
    /// Id of the volume. A job can wait for so long that another volume gets the name.
    pub(crate) id: Option<VolumeId>,
    /// True for the volume of a CSI driver, for which `node` and `node_name` have no meaning.
    pub(crate) is_csi: bool,
    pub(crate) node: NodeId,
    pub(crate) node_name: String,
    /// Name under which backups are looked up. It differs from `name` if the backups of another volume are
    /// listed or restored.
    pub(crate) source: String,
    /// Present if the job reads the backups that `source` has made under this earlier name.
    pub(crate) former_name: Option<Arc<str>>,
    pub(crate) policy: Option<Arc<BackupPolicy>>,
    /// True if `policy` is the policy of the request, and not the policy of a stack.
    pub(crate) is_policy_requested: bool,
    /// The cluster's repository at the start of the job.
    pub(crate) cluster_repository: Option<Arc<ClusterRepository>>,
    /// Tells whether the containers are stopped, paused or left running during a copy.
    pub(crate) mode: CopyMode,
    /// True if the volume is not on `node`, which only reads its repository or gets the restored data.
    pub(crate) is_elsewhere: bool,
    /// True if the request has only named a directory around the volume.
    pub(crate) is_inner: bool,
    /// True if the volume goes on with a snapshot on `node`, wherever it is now (`wharf volume use`).
    pub(crate) is_switched: bool,
    /// True if nobody has agreed that a restore replaces the files in a directory of `node`.
    pub(crate) keeps_files: bool,
    /// Present if the volume does not exist: the stack of the stand-in whose backups are listed.
    pub(crate) former_stack: Option<Arc<str>>,
}

impl JobVolume {
    /// Returns a volume with its own settings, or the reason why it cannot be copied.
    pub(crate) fn find(state: &State, volume: &Volume) -> Result<Self> {
        let name = &volume.name;
        if volume.removing {
            bail!("volume {name} is being removed");
        }
        if volume.csi.is_some() {
            // The driver has the data, so the node is only a dummy.
            let found = JobVolume::new(state, volume, NodeId(0));
            return Ok(JobVolume { is_csi: true, node_name: String::new(), ..found });
        }
        // A CSI volume gets its `csi` record when it is first used.
        if state.is_csi_volume(volume) {
            bail!("volume {name} has not been used yet");
        }
        if !volume.spec.can_be_copied() {
            bail!(
                "volume {name} has a driver or driver_opts: use the tools of the storage that has its data"
            );
        }
        let nodes: Vec<NodeId> = volume.data.list_homes().collect();
        let restore = advise_restore(volume).map(|advice| advice + "; ").unwrap_or_default();
        let reason = match nodes[..] {
            _ if state.is_volume_lost(volume) => format!(
                "was on a node that has left the cluster; {restore}to start with an empty one: wharf volume use {name} --node NODE"
            ),
            [] => format!(
                "is on no node yet; {restore}to start with an empty one: wharf volume use {name} --node NODE"
            ),
            [node] => return Ok(JobVolume::new(state, volume, node)),
            _ => "has different data on several nodes, which snapshots and backups do not support".to_owned(),
        };
        Err(anyhow!("volume {name} {reason}"))
    }

    /// Returns a volume for a job on a node that need not have it.
    pub(crate) fn find_for_node(state: &State, volume: &Volume, node: NodeId) -> Result<Self> {
        // `find` handles a volume that the node has, and explains why the other cases are impossible.
        if volume.removing || !volume.spec.can_be_copied() || volume.data.is_on(node) {
            return JobVolume::find(state, volume);
        }
        Ok(JobVolume { is_elsewhere: true, ..JobVolume::new(state, volume, node) })
    }

    pub(super) fn new(state: &State, volume: &Volume, node: NodeId) -> Self {
        let policy = find_backup_policy(state, volume).or_else(|| volume.spec.find_wanted_backup().cloned());
        JobVolume { id: volume.id, ..JobVolume::with_policy(state, volume.name.to_string(), policy, node) }
    }

    /// Returns a stand-in that does not exist, for a job that only lists its backups.
    pub(super) fn for_missing_stand_in(state: &State, name: &str, stack: &str, node: NodeId) -> Self {
        let found = JobVolume::with_policy(state, name.to_owned(), /* policy */ None, node);
        JobVolume { former_stack: Some(stack.into()), is_elsewhere: true, ..found }
    }

    fn with_policy(state: &State, name: String, policy: Option<Arc<BackupPolicy>>, node: NodeId) -> Self {
        let cluster_repository = state.cluster_repository().cloned();
        // A volume without any policy can be saved by hand in the cluster's repository.
        let policy = policy.or_else(|| cluster_repository.is_some().then(Arc::default));
        let mode = policy
            .as_ref()
            .and_then(|policy| policy.programs)
            .unwrap_or_else(|| choose_copy_mode(state, &name));
        JobVolume {
            source: name.clone(),
            former_name: None,
            name,
            id: None,
            is_csi: false,
            node,
            node_name: state.node_name(node),
            policy,
            is_policy_requested: false,
            cluster_repository,
            mode,
            is_elsewhere: false,
            is_inner: false,
            is_switched: false,
            keeps_files: false,
            former_stack: None,
        }
    }

    /// Returns the record of the volume, unless it was removed since the start of the job.
    pub(super) fn find_record<'a>(&self, state: &'a State) -> Option<&'a Arc<Volume>> {
        state.volume(&self.name).filter(|volume| self.id.is_none() || volume.id == self.id)
    }

    /// Returns the name under which the repository has the backups that the job reads.
    pub(super) fn get_stored_name(&self) -> &str {
        self.former_name.as_deref().unwrap_or(&self.source)
    }

    /// Fails if the volume was moved or removed since the start of the job, or if its node still has the data
    /// of an earlier volume with its name.
    pub(crate) fn check_is_on_node(&self, state: &State) -> Result<()> {
        if self.former_stack.is_some() {
            return Ok(());
        }
        let JobVolume { name, node_name, .. } = self;
        let is_in_place =
            |volume: &Volume| self.is_csi || self.is_elsewhere || volume.data.list_homes().eq([self.node]);
        if !self.find_record(state).is_some_and(|volume| !volume.removing && is_in_place(volume)) {
            bail!("volume {name} is no longer on {node_name}; try again");
        }
        if state.node(self.node).is_some_and(|node| node.volumes.awaits_removal(name)) {
            bail!("node {node_name} is still deleting older data of volume {name}; try again later");
        }
        Ok(())
    }

    /// Returns the command which declares that the job's node has the right data of the volume.
    pub(super) fn create_acceptance(&self) -> Command {
        if self.is_switched {
            return Command::SwitchVolume { name: self.name.clone(), node: self.node };
        }
        Command::AcceptVolumeData { name: self.name.clone(), node: self.node }
    }

    /// Returns the nodes on which tasks may use the volume.
    pub(super) fn list_nodes(&self, state: &State) -> Vec<NodeId> {
        if self.is_csi {
            state.tasks_using_volume(&self.name).filter_map(|task| task.node).collect()
        } else {
            vec![self.node]
        }
    }

    pub(crate) fn find_policy(&self) -> Result<&BackupPolicy> {
        self.policy.as_deref().with_context(|| self.describe_missing_repository())
    }

    /// Returns the cluster's repository if the settings use it.
    fn find_cluster_repository(&self) -> Result<Option<&ClusterRepository>> {
        if !self.find_policy()?.uses_cluster_repository() {
            return Ok(None);
        }
        self.cluster_repository.as_deref().map(Some).with_context(|| self.describe_missing_repository())
    }

    fn describe_missing_repository(&self) -> String {
        format!(
            "volume {} has no repository for backups: add x-wharf-backup to its Compose file, use --repository, or give the \
             cluster a repository ({SET_REPOSITORY_COMMAND})",
            self.source
        )
    }

    /// Returns the location of the restic repository that the job opens.
    pub(super) fn locate_repository(&self) -> Result<String> {
        Ok(match self.find_cluster_repository()? {
            Some(repository) => Section::Volume(self.get_stored_name()).locate(&repository.policy.repository),
            None => self.find_policy()?.repository.clone(),
        })
    }

    /// Returns what a job has to lock: the volume and its repository.
    pub(super) fn list_resources(&self) -> impl Iterator<Item = Resource> + use<> {
        [Resource::Volume(self.name.clone())].into_iter().chain(self.find_repository_resource())
    }

    pub(super) fn find_repository_resource(&self) -> Option<Resource> {
        Some(Resource::Repository(self.locate_repository().ok()?.trim_end_matches('/').to_owned()))
    }

    /// Returns whether both volumes open the same repository with the same secrets.
    pub(super) fn shares_repository_with(&self, other: &JobVolume) -> bool {
        let Some((own, theirs)) = self.policy.as_ref().zip(other.policy.as_ref()) else {
            return self.name == other.name;
        };
        // Within the cluster's repository, each volume has its own restic repository.
        if own.uses_cluster_repository() {
            return self.name == other.name;
        }
        // The same path on two nodes is two repositories.
        let is_directory = Repository::parse(&own.repository) == Ok(Repository::Directory);
        (&own.repository, &own.secrets) == (&theirs.repository, &theirs.secrets)
            && (!is_directory || self.node == other.node)
    }

    /// Fails unless the job may read the secrets of its repository now. `rights` are the permissions of the
    /// user who has started it, or `None` for a scheduled job.
    ///
    /// * A policy from the request needs the user's permits.
    /// * A policy that a stack still declares is allowed.
    /// * Otherwise, only the cluster's repository can be used, with the user's permits.
    pub(crate) fn check_policy(&self, state: &State, rights: Option<&Rights>) -> Result<()> {
        let policy = self.find_policy()?;
        // For a user, `api` has checked the permit for a directory of the node.
        if rights.is_none()
            && let Some(volume) = state.volume(&self.name)
        {
            check_scheduled_path(state, volume).map_err(|refusal| anyhow!(refusal.0))?;
        }
        let check_permits = || {
            let Some(rights) = rights.filter(|rights| !rights.is_admin()) else { return Ok(()) };
            let stack = Subject::Volume(&self.name)
                .find_owner(state)
                .or(self.former_stack.as_deref())
                .unwrap_or(RUN_STACK);
            check_backup_policy(state, rights, stack, policy).map_err(|refusal| anyhow!(refusal.0))
        };
        if self.is_policy_requested {
            return check_permits();
        }
        // While a stack declares a policy, its secrets cannot be removed. Afterwards, somebody else could
        // create secrets with the same names, so the policy is no longer trusted.
        let volumes = [&self.source, &self.name].into_iter().filter_map(|name| state.volume(name));
        let mut declared = volumes.filter_map(|volume| state.active_backup_policy(volume));
        if declared.any(|declared| {
            (&declared.repository, &declared.secrets) == (&policy.repository, &policy.secrets)
        }) {
            return Ok(());
        }
        if policy.uses_cluster_repository() {
            // Nobody has asked for this job, and its node may have lost the cluster's trust since it was due.
            if rights.is_none() && state.node(self.node).is_some_and(|node| !state.is_trusted(node)) {
                bail!(
                    "node {} is not trusted, so it does not get the password of the backups of volume {}",
                    self.node_name,
                    self.source
                );
            }
            return check_permits();
        }
        let secrets: Vec<String> =
            policy.secrets.keys().map(|purpose| format!(" --secret {purpose}=SECRET")).collect();
        Err(anyhow!(
            "no stack declares these backups of volume {} any more: apply its stack, or add --repository {}{}",
            self.source,
            policy.repository,
            secrets.concat()
        ))
    }

    /// Returns the step that opens the volume's repository, with the decrypted secrets.
    pub(super) fn open_repository(
        &self,
        core: &Core,
        rights: Option<&Rights>,
        access: Access,
    ) -> Result<Step> {
        let policy = self.find_policy()?;
        let state = core.published.state();
        // Check again, because the job may have waited for a long time since the request was checked.
        self.check_policy(&state, rights)?;
        if access != Access::Read {
            state.check_active("change or lock repositories")?;
        }
        let read = |(purpose, name): (&String, &String)| {
            Ok((purpose.clone(), core.vault.read_secret(&state, name)?.into()))
        };
        let request = match self.find_cluster_repository()? {
            Some(repository) => core.vault.unlock_section(
                &state,
                repository,
                Section::Volume(self.get_stored_name()),
                self.node,
            )?,
            None => OpenRepository {
                repository: policy.repository.clone(),
                secrets: policy.secrets.iter().map(read).collect::<Result<_>>()?,
                ..OpenRepository::default()
            },
        };
        Ok(access.create_step(request))
    }
}
