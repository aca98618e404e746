//! Index of the services that depend on other services (`depends_on`).

use super::State;
use crate::model::{Service, ServiceName, ServiceSpec};
use std::sync::Arc;

impl State {
    /// Returns the services that depend on `service`.
    pub fn dependents_of<'a>(
        &'a self,
        service: &ServiceName,
    ) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
        let lowest_name = ServiceName { stack: "".into(), service: "".into() };
        let service = service.clone();
        self.dependents
            .range((service.clone(), lowest_name)..)
            .take_while(move |(other, _)| *other == service)
            .filter_map(|(_, name)| self.service_named(name))
    }

    /// Adds the dependencies of the service `name` to the index.
    pub(super) fn add_dependencies(&mut self, name: &ServiceName, spec: &ServiceSpec) {
        self.dependents.extend(list_dependency_keys(name, spec));
    }

    /// Removes the dependencies of the service `name` from the index.
    pub(super) fn remove_dependencies(&mut self, name: &ServiceName, spec: &ServiceSpec) {
        for key in list_dependency_keys(name, spec) {
            self.dependents.remove(&key);
        }
    }
}

/// Returns the index keys of a service: pairs of a service that it depends on and its own name.
fn list_dependency_keys(
    name: &ServiceName,
    spec: &ServiceSpec,
) -> impl Iterator<Item = (ServiceName, ServiceName)> {
    spec.depends_on.keys().map(move |other| (ServiceName::new(&name.stack, other), name.clone()))
}
