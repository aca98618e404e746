//! Image volumes: the data at paths that only the image of a service declares. The record of a volume has its
//! `ImageMount`, and this module keeps `Service::image_volumes` equal to these records.

use crate::{
    ids::{ServiceId, TaskId},
    model::{DataId, ImageMount, ImageVolumeScope, Mode, Service, ServiceName, Volume},
    state::{State, domain::change},
};
use std::sync::Arc;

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
        self.list_namesakes(&mount.service).any(is_user).then_some(&mount.service)
    }

    /// Replaces the image mount of a volume.
    pub(super) fn set_image_mount(&mut self, name: &Arc<str>, mount: Option<&Arc<ImageMount>>) {
        let Some(previous) = self.volume(name).map(|volume| volume.image_mount.clone()) else { return };
        if previous.is_none() && mount.is_none() {
            return;
        }
        if let Some(previous) = previous {
            self.change_namesakes(&previous.service, |service| {
                let Some(volumes) = service.image_volumes.get_mut(&previous.slot) else { return };
                volumes.remove(name);
                if volumes.is_empty() {
                    service.image_volumes.remove(&previous.slot);
                }
            });
        }
        change(&mut self.volumes, name, |volume| volume.image_mount = mount.cloned());
        if let Some(mount) = mount {
            self.change_namesakes(&mount.service, |service| add_to_index(service, name, mount));
        }
    }

    /// Adds a volume from a snapshot. The services precede the volumes there.
    pub(in crate::state) fn restore_volume(&mut self, volume: Arc<Volume>) {
        if let Some(mount) = &volume.image_mount {
            self.change_namesakes(&mount.service, |service| add_to_index(service, &volume.name, mount));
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
    pub(in crate::state) fn list_image_mounts_of<'a>(
        &'a self,
        service: &'a ServiceName,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<ImageMount>)> {
        let prefix: Arc<str> = format!("{}_{}_", service.stack, service.service).into();
        let named =
            self.volumes.range(prefix.clone()..).take_while(move |(name, _)| name.starts_with(&*prefix));
        let mounts = named.filter_map(|(name, volume)| Some((name, volume.image_mount.as_ref()?)));
        mounts.filter(move |(_, mount)| mount.service == *service)
    }

    fn change_namesakes(&mut self, name: &ServiceName, edit: impl Fn(&mut Service)) {
        let ids: Vec<ServiceId> = self.list_namesakes(name).map(|service| service.id).collect();
        for id in ids {
            change(&mut self.services, &id, &edit);
        }
    }
}

fn add_to_index(service: &mut Service, name: &Arc<str>, mount: &Arc<ImageMount>) {
    service.image_volumes.entry(mount.slot).or_default().insert(name.clone(), mount.clone());
}
