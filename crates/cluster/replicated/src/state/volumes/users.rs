//! Index from volumes to the services that mount them. A question about one volume searches all services, so
//! code that asks about many volumes builds this index first.

use crate::state::State;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{Service, ServiceName, Task, expand::find_fixed_prefix, ids::ServiceId};

/// Services of one state, by the volumes that their templates name.
pub struct VolumeUsers<'a> {
    state: &'a State,
    by_name: BTreeMap<&'a str, BTreeSet<ServiceId>>,
    /// For names with placeholders, by the text before the first placeholder.
    by_prefix: BTreeMap<&'a str, BTreeSet<ServiceId>>,
}

impl State {
    /// Indexes the users of all volumes. It reads each template once, and no task.
    #[must_use]
    pub fn index_volume_users(&self) -> VolumeUsers<'_> {
        let mut index = VolumeUsers { state: self, by_name: BTreeMap::new(), by_prefix: BTreeMap::new() };
        for service in self.services() {
            let templates = service.templates.values().map(|template| &template.spec.container);
            for container in templates.chain([&service.spec.template.container]) {
                for name in container.volume_names() {
                    let users = match find_fixed_prefix(name) {
                        Some(prefix) => index.by_prefix.entry(prefix),
                        None => index.by_name.entry(name),
                    };
                    users.or_default().insert(service.id);
                }
            }
        }
        index
    }
}

impl<'a> VolumeUsers<'a> {
    /// Returns the same as [`State::services_using_volume`].
    #[must_use]
    pub fn list_services(&self, volume: &str) -> BTreeSet<ServiceName> {
        let state = self.state;
        let candidates = self.find_candidates(volume).into_iter().filter_map(|id| state.service(id));
        let is_user = |service: &&Arc<Service>| {
            state.is_using(service, |template| state.may_use_volume(template, volume))
        };
        let names = candidates.filter(is_user).map(|service| &service.name);
        let named = names.chain(state.find_image_volume_user(volume)).cloned();
        named.chain(state.list_represented_services(volume)).collect()
    }

    /// Returns the same tasks as [`State::tasks_using_volume`].
    #[must_use]
    pub fn list_tasks(&self, volume: &str) -> Vec<&'a Arc<Task>> {
        let state = self.state;
        let mut services = self.find_candidates(volume);
        if let Some(mount) = state.volume(volume).and_then(|volume| volume.image_mount.as_deref()) {
            services.extend(state.list_image_volume_holders(mount).map(|service| service.id));
        }
        for name in state.list_represented_services(volume) {
            services.extend(state.list_namesakes(&name).map(|service| service.id));
        }
        let tasks = services.into_iter().flat_map(|id| state.tasks_of(id));
        tasks.filter(|task| state.is_mounting(task, volume)).collect()
    }

    /// Returns the services with a template that may name the volume.
    fn find_candidates(&self, volume: &str) -> BTreeSet<ServiceId> {
        let prefixes = (0..=volume.len()).filter_map(|end| self.by_prefix.get(volume.get(..end)?));
        prefixes.chain(self.by_name.get(volume)).flatten().copied().collect()
    }
}
