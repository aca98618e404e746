//! Queries about volumes, their users, and the nodes with their data.

pub(super) mod copies;
pub(super) mod deleted;
pub(super) mod events;
pub(crate) mod identities;
mod image_volumes;
mod project_directories;
mod stand_ins;
pub(super) mod standby_events;
pub mod standby_units;
pub(super) mod users;

use super::{Rejection, RejectionKind, State};
use std::{borrow::Cow, collections::BTreeSet, sync::Arc};
use wharf_model::{
    BackupPolicy, Node, ServiceName, Stack, Task, TaskTemplate, Volume, VolumeSpec,
    expand::{self, TaskContext},
    find_pattern_policy,
    ids::NodeId,
    level::Level,
    mask_mount_flags, mask_volume_options,
};

impl State {
    /// Returns the volumes, by name.
    pub fn volumes(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.volumes.values()
    }

    /// Returns a volume.
    #[must_use]
    pub fn volume(&self, name: &str) -> Option<&Arc<Volume>> {
        self.volumes.get(name)
    }

    /// Returns the stack of a volume, unless it was removed or does not declare the volume any more.
    #[must_use]
    pub fn find_declaring_stack(&self, volume: &Volume) -> Option<&Arc<Stack>> {
        let stack = self.stack(volume.stack.as_ref()?)?;
        let is_declared = match stack.volumes.get(&*volume.name) {
            Some(spec) => !spec.external,
            None => {
                let policy = volume.spec.backup.as_ref();
                policy.is_some() && policy == find_pattern_policy(&stack.volumes, &volume.name)
            }
        };
        is_declared.then_some(stack)
    }

    /// Returns the settings of a new volume that a task of `stack` creates.
    pub(crate) fn create_volume_spec(&self, stack: Option<&str>, name: &str) -> VolumeSpec {
        let declared = stack.and_then(|stack| self.stack(stack));
        let backup = declared.and_then(|stack| find_pattern_policy(&stack.volumes, name)).cloned();
        VolumeSpec { backup, ..VolumeSpec::default() }
    }

    /// Returns the settings for a volume's backups, as long as its stack declares the volume. Without the
    /// stack, the secrets of the backups are gone. `backup::find_backup_policy` adds the cluster's default.
    #[must_use]
    pub fn active_backup_policy<'a>(&self, volume: &'a Volume) -> Option<&'a BackupPolicy> {
        let policy: &BackupPolicy = volume.spec.find_wanted_backup()?;
        self.find_declaring_stack(volume).is_some().then_some(policy)
    }

    /// Returns the nodes that reported data of a volume and do not have to delete it.
    pub fn nodes_with_volume_data(&self, name: &str) -> impl Iterator<Item = &Arc<Node>> {
        let name: Arc<str> = name.into();
        self.volume_holders
            .range((name.clone(), NodeId(0))..=(name.clone(), NodeId(u64::MAX)))
            .filter_map(|(_, id)| self.nodes.get(id))
            .filter(move |node| !node.volumes.to_delete.contains_key(&name))
    }

    /// Returns whether a node's reports about a volume may decide where tasks run. Any node can list any
    /// name, so the node must be trusted, be a node of the volume, or have a task that mounts or has mounted
    /// it.
    #[must_use]
    pub fn is_credible_about_volume(&self, node: &Node, name: &str) -> bool {
        if self.level() < Level::CREDIBLE_VOLUME_REPORTS || self.is_trusted(node) {
            return true;
        }
        let Some(volume) = self.volume(name) else { return false };
        let mounts_it = |task: &Arc<Task>| {
            task.node == Some(node.id) && self.volumes_of(task).iter().any(|mounted| mounted == name)
        };
        volume.data.is_on(node.id)
            || self.services_using_volume(name).iter().any(|user| {
                self.list_namesakes(user).flat_map(|service| self.tasks_of(service.id)).any(mounts_it)
            })
    }

    /// Returns the nodes whose data of a volume keeps it from starting empty elsewhere. These are the
    /// credible ones. But a restored state has forgotten tasks, so what any node has had since then counts.
    pub fn nodes_with_relevant_data<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Arc<Node>> {
        self.nodes_with_volume_data(name).filter(move |node| {
            self.may_have_forgotten(node, name) || self.is_credible_about_volume(node, name)
        })
    }

    /// Returns whether the state has ever been restored from a backup.
    pub(crate) fn was_restored(&self) -> bool {
        self.cluster().is_some_and(|cluster| !cluster.restores.is_empty())
    }

    /// Returns whether a restore may have dropped the tasks that have left data under a name on a node.
    pub(crate) fn may_have_forgotten(&self, node: &Node, name: &str) -> bool {
        self.was_restored() && node.volumes.may_predate_restore(name)
    }

    /// Returns whether the unknown names that a node reports become volumes. Otherwise, they stay with the
    /// node, and are in nobody's way.
    pub(crate) fn may_introduce_volumes(&self, node: &Node) -> bool {
        self.level() < Level::UNTRUSTED_VOLUME_NAMES || self.is_trusted(node) || node.volumes.awaits_report
    }

    /// Returns the nodes that have data under a volume's name, while the volume is on other nodes or on none
    /// yet.
    pub fn nodes_with_copies<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = &'a Arc<Node>> {
        self.nodes_with_volume_data(&volume.name).filter(|node| !volume.data.is_on(node.id))
    }

    /// Returns whether all nodes of a volume have left the cluster.
    #[must_use]
    pub fn is_volume_lost(&self, volume: &Volume) -> bool {
        volume.data.has_home() && volume.data.list_homes().all(|node| !self.nodes.contains_key(&node))
    }

    /// Returns the tasks that have a node, have not ended and use a volume.
    pub fn tasks_using_volume<'a>(&'a self, volume: &'a str) -> impl Iterator<Item = &'a Arc<Task>> {
        let image_mount = self.volume(volume).and_then(|volume| volume.image_mount.as_deref());
        let represented = self.list_represented_services(volume);
        let services = self.services().filter(move |service| {
            represented.contains(&service.name)
                || image_mount.is_some_and(|mount| {
                    mount.service == service.name || mount.former_services.contains(&service.id)
                })
                || service.templates.values().any(|template| self.may_use_volume(&template.spec, volume))
        });
        let tasks = services.flat_map(|service| self.tasks_of(service.id));
        tasks.filter(move |task| self.is_mounting(task, volume))
    }

    fn is_mounting(&self, task: &Task, volume: &str) -> bool {
        task.node.is_some()
            && !task.is_final()
            && (self.volumes_of(task).iter().any(|name| name == volume)
                || self.volume(volume).is_some_and(|volume| self.is_represented_by(task, volume)))
    }

    /// Returns the names of a task's named volumes: those of its mounts, and then its image volumes.
    #[must_use]
    pub fn volumes_of<'a>(&'a self, task: &Task) -> Vec<Cow<'a, str>> {
        let (Some(service), Some(template)) = (self.service(task.service), self.template_of(task)) else {
            return Vec::new();
        };
        let node = task.node.and_then(|node| self.node(node)).map(|node| &**node);
        expand::expand_volume_names(&template.container, Some(TaskContext::new(service, task.slot, node)))
            .chain(service.list_task_image_volumes(task).map(|(name, _)| Cow::Borrowed(&**name)))
            .collect()
    }

    /// Returns the services with a volume in their current template or in the template of a live task.
    /// It searches all services. For many volumes, use [`State::index_volume_users`].
    #[must_use]
    pub fn services_using_volume(&self, name: &str) -> BTreeSet<ServiceName> {
        let mut users = self.services_using(|template| self.may_use_volume(template, name));
        users.extend(self.find_image_volume_user(name).cloned());
        users.extend(self.list_represented_services(name));
        users
    }

    /// Returns whether a task of this template can have a volume of this name.
    fn may_use_volume(&self, template: &TaskTemplate, volume: &str) -> bool {
        // Controllers below feature level 4 assume that a placeholder never expands to an empty text, and all
        // controllers must decide alike.
        let allow_empty = self.level() >= Level::EMPTY_PLACEHOLDERS;
        template.container.volume_names().any(|name| expand::may_expand_to(name, volume, allow_empty))
    }
}

pub(crate) fn redact_volume(spec: &mut VolumeSpec) {
    mask_volume_options(&mut spec.options);
    if let Some(csi) = &mut spec.csi {
        mask_mount_flags(&mut Arc::make_mut(csi).mount_flags);
    }
}

/// Rejects a volume that is being moved, or is *held*: its tasks are kept stopped while it is copied or
/// restored.
pub(crate) fn check_not_moved_or_held(state: &State, volume: &Volume) -> Result<(), Rejection> {
    let name = &volume.name;
    if volume.hold.is_some() {
        return Err(Rejection::Precondition(format!(
            "volume {name} is being copied or restored; try again later"
        )));
    }
    match &volume.moving {
        Some(moving) => Err(Rejection::Precondition(format!(
            "volume {name} is being moved to {}; to cancel the move, interrupt wharf volume move",
            state.node_name(moving.to)
        ))),
        None => Ok(()),
    }
}

/// Checks that all tasks of a volume would be replaced if they were stopped. A container of `wharf run` or
/// `docker run` would not, so it is rejected unless it is being removed anyway.
pub(crate) fn check_users_start_again(state: &State, volume: &Volume) -> Result<(), Rejection> {
    let mut services = state.tasks_using_volume(&volume.name).filter_map(|task| state.service(task.service));
    match services.find(|service| service.is_run() && !service.removing) {
        None => Ok(()),
        Some(service) => Err(RejectionKind::UsedByRun.advise(
            state.level(),
            [&["rm", "service", &service.name.to_string()]],
            |[command]| {
                format!(
                    "volume {} is in use by {}, which would not start again; stop it first ({command})",
                    volume.name, service.name
                )
            },
        )),
    }
}
