//! Finds the users of a *stand-in* (`crate::backup::host_paths`): the services of its stack that mount its
//! host path, or a part of it. They run the commands of its backups, and stop for its restores.

use crate::state::State;
use std::collections::BTreeSet;
use wharf_model::{ServiceName, Task, Volume};

impl State {
    /// Returns the services for whose bind mounts the volume `name` stands in.
    pub(crate) fn list_represented_services(&self, name: &str) -> BTreeSet<ServiceName> {
        let mut users = BTreeSet::new();
        let Some(volume) = self.volume(name).filter(|volume| volume.backups.is_stand_in) else {
            return users;
        };
        for service in self.services_of(volume.stack.as_deref().unwrap_or_default()) {
            if self.is_using(service, |template| volume.stands_in_for(&service.name, &template.container)) {
                users.insert(service.name.clone());
            }
        }
        users
    }

    /// Returns whether a volume stands in for a bind mount of a task on its node.
    pub(crate) fn is_represented_by(&self, task: &Task, volume: &Volume) -> bool {
        volume.backups.is_stand_in
            && task.node.is_some_and(|node| volume.data.is_on(node))
            && (self.service(task.service).zip(self.template_of(task)))
                .is_some_and(|(service, template)| volume.stands_in_for(&service.name, &template.container))
    }

    /// Returns the stand-ins that keep their tasks away.
    pub fn list_held_stand_ins(&self) -> impl Iterator<Item = &Volume> {
        self.volumes()
            .map(|volume| &**volume)
            .filter(|volume| volume.backups.is_stand_in && volume.hold.is_some())
    }

    /// Returns whether a host path of a task is being copied or restored, so that the task must not run.
    #[must_use]
    pub fn has_held_path(&self, task: &Task) -> bool {
        let Some((service, template)) = self.service(task.service).zip(self.template_of(task)) else {
            return false;
        };
        let container = &template.container;
        container.list_mounted_directories().next().is_some()
            && self.list_held_stand_ins().any(|volume| volume.stands_in_for(&service.name, container))
    }
}
