//! Queries about CSI (Container Storage Interface) drivers and their volumes. A driver runs as ordinary
//! services, which declare its name and their role.

use super::State;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{CsiRole, Service, Task, Volume, expand::has_placeholder};

/// Placed tasks that have not ended, by the names of their CSI volumes.
pub type CsiUsers<'a> = BTreeMap<&'a str, Vec<&'a Arc<Task>>>;

impl State {
    /// Returns the services whose tasks do the work of `role` for a driver.
    pub fn services_of_csi_driver(&self, driver: &str, role: CsiRole) -> impl Iterator<Item = &Arc<Service>> {
        self.services().filter(move |service| {
            let declared = service.spec.template.container.csi_driver.as_ref();
            declared.is_some_and(|own| own.name == driver && own.role.includes(role)) && !service.is_run()
        })
    }

    /// Returns whether a volume belongs to a CSI driver, or will at its first use.
    #[must_use]
    pub fn is_csi_volume(&self, volume: &Volume) -> bool {
        is_csi_volume(volume, || {
            self.services_of_csi_driver(&volume.spec.driver, CsiRole::Node).next().is_some()
        })
    }

    /// Returns the users of all CSI volumes.
    #[must_use]
    pub fn list_csi_users(&self) -> CsiUsers<'_> {
        let find_csi = |name: &str| self.volume(name).filter(|volume| volume.csi.is_some());
        // This filter only saves time. A name with a placeholder may expand to a CSI volume, so it passes.
        let services = self.services().filter(|service| {
            let mut names =
                service.templates.values().flat_map(|template| template.spec.container.volume_names());
            names.any(|name| has_placeholder(name) || find_csi(name).is_some())
        });
        let mut users = CsiUsers::new();
        let tasks = services.flat_map(|service| self.tasks_of(service.id));
        for task in tasks.filter(|task| task.node.is_some() && !task.is_final()) {
            let names = self.volumes_of(task).into_iter();
            for name in names.filter_map(|name| Some(&*find_csi(&name)?.name)).collect::<BTreeSet<&str>>() {
                users.entry(name).or_default().push(task);
            }
        }
        users
    }

    /// Returns the volumes of a driver that tasks have used.
    pub fn csi_volumes_of(&self, driver: &str) -> impl Iterator<Item = &Arc<Volume>> {
        self.volumes().filter(move |volume| volume.csi.is_some() && volume.spec.driver == driver)
    }

    /// Returns the CSI volumes that name a secret. Their driver still needs the secret, at least to delete
    /// them.
    pub(crate) fn csi_volumes_with_secret(&self, secret: &str) -> impl Iterator<Item = &Arc<Volume>> {
        self.volumes().filter(move |volume| {
            let mut secrets = volume.spec.csi.iter().flat_map(|spec| spec.secrets.values());
            volume.csi.is_some() && secrets.any(|used| used == secret)
        })
    }
}

/// Returns whether a volume belongs to a CSI driver. The name of a volume's driver can mean a CSI driver or a
/// Docker plugin. It means a CSI driver if a service declares a driver of that name (`is_declared`), unless
/// the Docker plugin already has the volume.
pub(crate) fn is_csi_volume(volume: &Volume, is_declared: impl FnOnce() -> bool) -> bool {
    // A Docker plugin has the volume if it is on a node already, or is global (available on all nodes).
    let is_driver_undecided = !volume.spec.driver.is_empty() && !volume.data.has_home() && !volume.global;
    volume.csi.is_some() || volume.spec.csi.is_some() || (is_driver_undecided && is_declared())
}
