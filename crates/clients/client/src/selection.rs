//! Applies only some services of a stack. The others are sent like services of inactive profiles, so the
//! cluster keeps them as they are, or does not create them.

use crate::apply::Stack;
use std::collections::BTreeSet;
use wharf_compose::{BuildContext, Project};
use wharf_proto::v1::ServiceSpec;

/// Returns these services, and all that they need to start or to be built.
#[must_use]
pub fn add_dependencies(project: &Project, names: &[String]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut unexamined = Vec::from_iter(names);
    while let Some(name) = unexamined.pop() {
        // An optional dependency may have an inactive profile.
        let Some(service) = project.services.get(name) else { continue };
        if !found.insert(name.clone()) {
            continue;
        }
        unexamined.extend(service.depends_on.keys());
        for context in service.build.iter().flat_map(|build| build.additional_contexts.values()) {
            if let BuildContext::Service(other) = context {
                unexamined.push(other);
            }
        }
    }
    found
}

impl Stack {
    /// Makes the cluster keep these services as they are. They need not be in the files.
    pub fn leave_out(&mut self, names: &BTreeSet<String>) {
        let spec = &mut self.spec;
        let left = Vec::from_iter(names.iter().filter_map(|name| spec.services.remove(name)));
        // New content of a secret would restart the service that is left out.
        let mut unused = BTreeSet::from_iter(left.iter().flat_map(list_used_objects));
        for name in spec.services.values().flat_map(list_used_objects) {
            unused.remove(name);
        }
        for volume in spec.volumes.values() {
            let of_backups = volume.backup.iter().flat_map(|policy| policy.secrets.values());
            for name in of_backups.chain(volume.csi.iter().flat_map(|csi| csi.secrets.values())) {
                unused.remove(name);
            }
        }
        spec.secrets.retain(|name, _| !unused.contains(name));
        spec.configs.retain(|name, _| !unused.contains(name));
        spec.networks.retain(|name, _| !unused.contains(name));
        if let Some(project) = &mut spec.project {
            project.mounts.retain(|mount| !names.contains(&mount.service));
            project.inactive_services.extend(names.iter().cloned());
        }
        self.project.services.retain(|name, _| !names.contains(name));
        self.intent.completing_services.retain(|name| !names.contains(name));
        self.intent.outside_services.retain(|name| !names.contains(name));
    }
}

/// Returns the full names of the secrets, configs and networks of a service.
fn list_used_objects(service: &ServiceSpec) -> Vec<&String> {
    let Some(container) = service.template.as_ref().and_then(|template| template.container.as_ref()) else {
        return Vec::new();
    };
    container.files.iter().map(|file| &file.source).chain(container.networks.keys()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn a_service_that_is_left_out_takes_only_its_own_objects_along() {
        let text = "
services:
  web: {image: web, depends_on: [db], secrets: [shared]}
  db: {image: db}
  worker: {image: web, secrets: [shared, own], networks: [default, back]}
secrets: {shared: {content: a}, own: {content: b}}
networks: {back: {}}
";
        let mut stack = Stack::parse("shop", text, BTreeMap::new()).unwrap();
        assert_eq!(Vec::from_iter(add_dependencies(&stack.project, &["web".to_owned()])), ["db", "web"]);
        stack.leave_out(&BTreeSet::from(["worker".to_owned()]));
        assert_eq!(Vec::from_iter(stack.spec.services.keys()), ["db", "web"]);
        assert_eq!(Vec::from_iter(stack.spec.secrets.keys()), ["shop_shared"]);
        assert_eq!(Vec::from_iter(stack.spec.networks.keys()), ["shop_default"]);
        assert_eq!(stack.spec.project.unwrap().inactive_services, ["worker"]);
    }
}
