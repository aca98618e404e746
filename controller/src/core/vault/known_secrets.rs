//! Collects the secret values that the programs of a service may print.

use super::Vault;
use wharf_model::{ContainerSpec, FileKind, KnownSecrets, decode_marked_values, ids::TaskId};
use wharf_replicated::state::State;

impl Vault {
    /// Returns the secret values of a task's service, in all of its versions. If the task is gone, as after a
    /// rollback, returns those of all services of `stack`.
    pub(crate) fn collect_secrets(&self, state: &State, task: TaskId, stack: &str) -> KnownSecrets {
        let services = match state.task(task).and_then(|task| state.service(task.service)) {
            Some(service) => vec![service],
            None => state.services_of(stack).collect(),
        };
        let mut known = KnownSecrets::default();
        for service in services {
            for template in service.templates.values().rev() {
                known.add_container(&template.spec.container);
                self.add_secret_files(state, &template.spec.container, &mut known);
            }
        }
        known
    }

    fn add_secret_files(&self, state: &State, container: &ContainerSpec, known: &mut KnownSecrets) {
        for file in container.files.iter().filter(|file| file.kind == FileKind::Secret) {
            let Some(stored) = state.file_version(file.kind, &file.source, &file.version) else { continue };
            let decoded =
                self.decode_content(state, file.kind, &file.source, &file.version, stored.data.bytes());
            let Ok(content) = decoded else { continue };
            if file.is_environment() {
                for value in decode_marked_values(&content).values() {
                    known.add_secret(value);
                }
            } else {
                known.add_secret(&String::from_utf8_lossy(&content));
            }
        }
    }
}
