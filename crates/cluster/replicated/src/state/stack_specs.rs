//! Rebuilds the spec of a stack from its objects. Its releases store only what they have replaced.

use super::{State, domain::change};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{FileSpec, NetworkSpec, ServiceSpec, Stack, StackSpec, ids::ServiceId, level::Level};

impl State {
    /// Returns the specs of a stack's services. Runs (`wharf run`) belong to no Compose file.
    #[must_use]
    pub fn list_declared_specs(&self, stack: &str) -> BTreeMap<String, ServiceSpec> {
        let declared = self.services_of(stack).filter(|service| !service.is_run());
        declared.map(|service| (service.name.service.to_string(), (*service.spec).clone())).collect()
    }

    /// Returns the specs that a stack has, or that it had at its removal.
    #[must_use]
    pub fn list_last_specs(&self, stack: &str) -> BTreeMap<String, ServiceSpec> {
        if self.stack(stack).is_some() {
            return self.list_declared_specs(stack);
        }
        let changes = self.find_removal(stack).into_iter().flat_map(|release| release.services.iter());
        changes.filter_map(|(name, change)| Some((name.clone(), change.before.as_deref()?.clone()))).collect()
    }

    /// Removes an entry of `depends_on` without any other effect. This is only for the copy of the state on
    /// which a plan is simulated.
    pub fn forget_dependency(&mut self, dependent: ServiceId, dependency: ServiceId) {
        let Some(name) = self.service(dependency).map(|service| service.name.service.clone()) else { return };
        change(&mut self.services, &dependent, |service| {
            Arc::make_mut(&mut service.spec).depends_on.remove(&*name);
        });
    }

    /// Returns the spec that gives a stack these services, and changes nothing else.
    #[must_use]
    pub fn complete_spec(&self, stack: &Stack, services: BTreeMap<String, ServiceSpec>) -> StackSpec {
        let name = stack.name.as_str();
        let mut spec = StackSpec {
            name: name.to_owned(),
            services,
            volumes: stack.volumes.clone(),
            project: self.project_version(name).unwrap_or_default().to_owned(),
            ..StackSpec::default()
        };
        let is_owned = |owner: Option<&str>| owner == Some(name);
        let containers = spec.services.values().map(|service| &service.template.container);
        let used_networks: BTreeSet<&str> =
            containers.flat_map(|container| container.networks.keys().map(String::as_str)).collect();
        let networks = self.networks().filter(|network| {
            // A network that the stack has dropped is `removing`, but a service may use it again after a
            // rollback. It is then declared as the stack's own. Otherwise, it would be declared as external
            // below, and would outlive the stack.
            let is_declared = !network.removing || used_networks.contains(&*network.name);
            is_owned(network.stack.as_deref()) && is_declared
        });
        spec.networks = networks.map(|network| (network.name.to_string(), network.spec.clone())).collect();
        for file in self.files().filter(|file| is_owned(file.stack.as_deref())) {
            let declared = FileSpec {
                labels: file.labels.clone(),
                external: false,
                version: file.current.to_string(),
                // The cluster already has the content.
                ..FileSpec::default()
            };
            spec.files_mut(file.kind).insert(file.name.to_string(), declared);
        }
        declare_external_objects(&mut spec);
        // Deployments from Git store this spec in the replicated state, so all controllers must compute the
        // same spec. Those below feature level 7 do not add these secrets.
        if self.level() >= Level::BACKUP_SECRETS_IN_SPECS {
            declare_backup_secrets(&mut spec);
        }
        spec
    }
}

/// Declares the external secrets of the volumes' backups. Without them, the spec would be rejected.
pub fn declare_backup_secrets(spec: &mut StackSpec) {
    let policies = spec.volumes.values().filter_map(|volume| volume.backup.as_ref());
    for name in policies.flat_map(|policy| policy.secrets.values()) {
        let external = || FileSpec { external: true, ..FileSpec::default() };
        spec.secrets.entry(name.clone()).or_insert_with(external);
    }
}

/// Declares the networks, secrets and configs of other stacks that the services use.
fn declare_external_objects(spec: &mut StackSpec) {
    let containers = spec.services.values().map(|service| &service.template.container);
    let mut networks = Vec::new();
    let mut files = Vec::new();
    for container in containers {
        networks.extend(container.networks.keys().cloned());
        files.extend(container.files.iter().map(|file| (file.kind, file.source.clone())));
    }
    for name in networks {
        let external = || NetworkSpec { external: true, ..NetworkSpec::default() };
        spec.networks.entry(name).or_insert_with(external);
    }
    for (kind, name) in files {
        let external = || FileSpec { external: true, ..FileSpec::default() };
        spec.files_mut(kind).entry(name).or_insert_with(external);
    }
}
