//! Image volumes: the data at paths that only the image of a service declares. The record of a volume has its
//! `ImageMount`, and this module keeps `Service::image_volumes` equal to these records.

use crate::state::{Candidate, State, domain::change};
use std::sync::Arc;
use wharf_model::{
    DataId, ImageMount, ImageVolumeScope, Mode, Node, NodeState, Service, ServiceName, Volume,
    find_image_volume_name,
    ids::{ServiceId, TaskId},
    parse_slot_volume_path,
};

impl State {
    /// Returns who owns the data in the image volumes of a service. Several replicas stand in for each other,
    /// so their data must not keep them from leaving a lost node. Nor must it keep a service from following
    /// its other volumes to their standby.
    #[must_use]
    pub fn find_image_volume_scope(&self, service: &Service) -> ImageVolumeScope {
        if service.is_run() || !self.follows_compose(service) {
            return ImageVolumeScope::Task;
        }
        match service.spec.mode {
            Mode::ReplicatedJob { .. } | Mode::GlobalJob => ImageVolumeScope::Task,
            Mode::Global => ImageVolumeScope::Cluster,
            Mode::Replicated { replicas } => {
                let most = service.spec.active_scale().map_or(replicas, |policy| policy.max);
                let names = service.spec.template.container.volume_names();
                let has_standby =
                    names.filter_map(|name| self.volume(name)).any(|volume| volume.spec.standby.is_some());
                if most > 1 || has_standby { ImageVolumeScope::Node } else { ImageVolumeScope::Cluster }
            }
        }
    }

    /// Returns the service of this name, and the services of this name that are being removed. All of them
    /// use the same image volumes.
    pub fn list_namesakes(&self, name: &ServiceName) -> impl Iterator<Item = &Arc<Service>> {
        self.service_named(name).into_iter().chain(self.removing_services_named(name))
    }

    /// Returns the image volume that a slot uses in place of `volume`, if that has the unused data of an
    /// earlier task. Nodes name such data after that volume and the task.
    #[must_use]
    pub fn find_superseding_volume(&self, volume: &Volume) -> Option<(&str, &ImageMount)> {
        let (usual, task) = volume.name.rsplit_once('.').filter(|_| volume.found)?;
        let used = self.volume(usual)?;
        let mount = used.image_mount.as_deref()?;
        let is_earlier = task.parse().is_ok_and(|task: TaskId| task < mount.first_task);
        (is_earlier && self.services_using_volume(&volume.name).is_empty()).then_some((&used.name, mount))
    }

    /// Returns the service that uses a volume as an image volume, in its current template or in a live task.
    pub(super) fn find_image_volume_user(&self, name: &str) -> Option<&ServiceName> {
        let mount = self.volume(name)?.image_mount.as_deref()?;
        let is_user = |service: &Arc<Service>| {
            let mut declared = service.list_image_volumes(&service.spec.template.container, mount.slot);
            let live = self.slot_tasks(service.id, mount.slot).filter(|task| !task.is_final());
            let mut mounted = live.flat_map(|task| service.list_task_image_volumes(task));
            (!service.removing && declared.any(|(used, _)| **used == *name))
                || mounted.any(|(used, _)| **used == *name)
        };
        self.list_image_volume_holders(mount).find(|service| is_user(service)).map(|service| &service.name)
    }

    /// Returns the services whose tasks may use an image volume: those with the name in `mount`, and those
    /// that had it before a rename and are still stopping.
    pub fn list_image_volume_holders<'a>(
        &'a self,
        mount: &'a ImageMount,
    ) -> impl Iterator<Item = &'a Arc<Service>> {
        self.list_namesakes(&mount.service)
            .chain(mount.former_services.iter().filter_map(|id| self.service(*id)))
    }

    /// Reads the name of a volume as that of an image volume, and returns its service, its path, and the text
    /// for its slot. Of several stacks or services that fit, the one with the longest name counts.
    #[must_use]
    pub fn parse_image_volume_name<'a>(&self, name: &'a str) -> Option<(&Arc<Service>, String, &'a str)> {
        let (start, slot) = name.rsplit_once('-')?;
        let (stack, rest) = list_splits(start).find(|(stack, _)| self.stack(stack).is_some())?;
        let (service, path) = list_splits(rest).find_map(|(service, path)| {
            Some((self.service_named(&ServiceName::new(stack, service))?, path))
        })?;
        let path = parse_slot_volume_path(path)?;
        let is_usual = find_image_volume_name(&service.name, &path, slot).is_some_and(|usual| usual == name);
        is_usual.then_some((service, path, slot))
    }

    /// Returns the volumes whose names begin with `prefix`.
    pub fn list_volumes_with_prefix<'a>(
        &'a self,
        prefix: &str,
    ) -> impl Iterator<Item = &'a Arc<Volume>> + use<'a> {
        let prefix: Arc<str> = prefix.into();
        let volumes = self.volumes.range(prefix.clone()..).map(|(_, volume)| volume);
        volumes.take_while(move |volume| volume.name.starts_with(&*prefix))
    }

    /// Returns the node whose report a new task of a slot has to wait for, among those that have not
    /// reported their volumes. A restored state may lack an image volume that the slot has got since.
    pub(crate) fn find_unreported_image_node<'a>(
        &self,
        candidate: Candidate<'_>,
        unreported: &[&'a Node],
    ) -> Option<&'a Node> {
        if unreported.is_empty() {
            return None;
        }
        let service = self.service(candidate.service)?;
        let container = &candidate.template.container;
        let last =
            self.slot_tasks(service.id, candidate.slot).filter(|task| task.status.has_started()).last()?;
        if self.find_image_volume_scope(service) != ImageVolumeScope::Cluster
            || service.list_image_volumes(container, candidate.slot).next().is_some()
        {
            return None;
        }
        // A backup from before feature level 8 does not tell which images declare paths. A connected node
        // reports within moments, so every slot can wait for it.
        let has_paths = last.status.has_image_volumes && container.disposable_paths.is_empty();
        let may_have_data = |node: &&Node| {
            let is_last = last.node == Some(node.id);
            // Unless other data ties it to its node, the slot may have gone anywhere before its first write.
            let is_possible = is_last || !container.writes_data();
            match node.status.state {
                NodeState::Ready => is_possible,
                NodeState::Unknown => is_possible && has_paths,
                NodeState::Down => is_last && has_paths,
            }
        };
        unreported.iter().copied().find(may_have_data)
    }

    /// Replaces the image mount of a volume.
    pub(super) fn set_image_mount(&mut self, name: &Arc<str>, mount: Option<&Arc<ImageMount>>) {
        let Some(previous) = self.volume(name).map(|volume| volume.image_mount.clone()) else { return };
        if previous.is_none() && mount.is_none() {
            return;
        }
        if let Some(previous) = previous {
            self.image_volume_names.remove(&(previous.service.clone(), name.clone()));
            self.change_holders(&previous, |service| {
                let Some(volumes) = service.image_volumes.get_mut(&previous.slot) else { return };
                volumes.remove(name);
                if volumes.is_empty() {
                    service.image_volumes.remove(&previous.slot);
                }
            });
        }
        change(&mut self.volumes, name, |volume| volume.image_mount = mount.cloned());
        if let Some(mount) = mount {
            self.index_image_mount(name, mount);
        }
    }

    /// Adds a volume from a snapshot. The services precede the volumes there.
    pub(in crate::state) fn restore_volume(&mut self, volume: Arc<Volume>) {
        if let Some(mount) = &volume.image_mount {
            self.index_image_mount(&volume.name, mount);
        }
        let name = volume.name.clone();
        self.volumes.insert(name.clone(), volume);
        self.index_writers(&DataId::Volume(name));
    }

    /// Gives a new service the image volumes that an earlier service of its name has left.
    pub(in crate::state) fn index_image_volumes(&self, service: &mut Service) {
        let service_name = service.name.clone();
        for (name, mount) in self.list_image_mounts_of(&service_name) {
            add_to_index(service, name, mount);
        }
    }

    /// Returns the image volumes of all slots of a service, which need not exist, each with its name.
    pub(crate) fn list_image_mounts_of<'a>(
        &'a self,
        service: &'a ServiceName,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<ImageMount>)> {
        let first: (ServiceName, Arc<str>) = (service.clone(), Arc::default());
        let own = self.image_volume_names.range(first..).take_while(move |(owner, _)| owner == service);
        own.filter_map(|(_, name)| Some((name, self.volume(name)?.image_mount.as_ref()?)))
    }

    fn index_image_mount(&mut self, name: &Arc<str>, mount: &Arc<ImageMount>) {
        self.image_volume_names.insert((mount.service.clone(), name.clone()));
        self.change_holders(mount, |service| add_to_index(service, name, mount));
    }

    fn change_holders(&mut self, mount: &ImageMount, edit: impl Fn(&mut Service)) {
        let ids: Vec<ServiceId> = self.list_image_volume_holders(mount).map(|service| service.id).collect();
        for id in ids {
            change(&mut self.services, &id, &edit);
        }
    }
}

/// Returns the texts before and after each `_`, the last one first.
fn list_splits(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.rmatch_indices('_').map(|(at, _)| (&text[..at], &text[at + 1..]))
}

fn add_to_index(service: &mut Service, name: &Arc<str>, mount: &Arc<ImageMount>) {
    service.image_volumes.entry(mount.slot).or_default().insert(name.clone(), mount.clone());
}
