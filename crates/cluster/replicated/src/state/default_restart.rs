//! Decides which services without a restart policy run once, as under Docker Compose.

use super::State;
use wharf_model::{RestartOrigin, ServiceName, StackSpec, Task};

impl State {
    /// Returns whether a task gets no successor if its program ends by itself, because its Compose file names
    /// no restart policy, and nothing shows that it is a server.
    ///
    /// A dependent or the image's `EXPOSE` is enough for a restart after a failure. Exit code 0 is still the
    /// end then, because set-up containers have dependents too.
    #[must_use]
    pub fn runs_once(&self, task: &Task) -> bool {
        let Some((service, template)) = self.service(task.service).zip(self.template_of(task)) else {
            return false;
        };
        service.spec.has_default_restart(template)
            && !service.spec.always_restarts_with(template)
            && (task.status.exposed_port.is_none() || !template.container.runs_command_of_image())
            && self.dependents_of(&service.name).next().is_none()
    }

    /// Lets each service of `spec` whose stored restart policy stays also keep its meaning, unless both the
    /// service and the request tell its origin. An unchanged file then changes nothing after an upgrade.
    pub fn keep_restart_origins(&self, spec: &mut StackSpec) {
        for (name, wanted) in &mut spec.services {
            let Some(present) = self.service_named(&ServiceName::new(&spec.name, name)) else { continue };
            let origins = [present.spec.restart_origin, wanted.restart_origin];
            if origins.contains(&RestartOrigin::Unknown)
                && present.spec.template.restart == wanted.template.restart
            {
                wanted.restart_origin = present.spec.restart_origin;
            }
        }
    }
}
