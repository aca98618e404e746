//! Index of the services that depend on other services (`depends_on`).

use super::State;
use std::sync::Arc;
use wharf_model::{Service, ServiceName, ServiceSpec};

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

    /// Returns the services whose namespaces `service` joins.
    pub fn list_namespace_services(&self, service: &Service) -> Vec<&Service> {
        let names = service.spec.template.container.shared_namespaces.services();
        let owners =
            names.filter_map(|name| self.service_named(&ServiceName::new(&service.name.stack, name)));
        owners.map(|owner| &**owner).collect()
    }

    /// Returns the services whose replicas use the namespaces of `service`, directly or through each other.
    pub fn list_namespace_users(&self, service: &Service) -> Vec<&Service> {
        let mut users: Vec<&Service> = Vec::new();
        let mut unexamined = vec![service];
        while let Some(owner) = unexamined.pop() {
            for user in self.dependents_of(&owner.name).map(|user| &**user) {
                let has_replicas = !user.removing && !user.is_run() && !user.spec.mode.is_job();
                if has_replicas
                    && self.list_namespace_services(user).iter().any(|other| other.id == owner.id)
                    && users.iter().all(|known| known.id != user.id)
                {
                    users.push(user);
                    unexamined.push(user);
                }
            }
        }
        users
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
