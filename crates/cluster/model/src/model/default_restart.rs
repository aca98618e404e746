//! The restart policy of a service whose Compose file names none.
//!
//! All such services store the same policy, and what it means follows from the rest of their spec. So a new
//! number of replicas changes the rule without replacing a task. `State::runs_once` has the part that depends
//! on other services.

use super::{ContainerSpec, HealthTest, Mode, RestartCondition, RestartPolicy, ServiceSpec, TaskTemplate};
use serde::{Deserialize, Serialize};
use wharf_routes::labels::{has_route_labels, read_labels};

/// Origin of a service's restart policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartOrigin {
    /// The service is older than this record, or has no Compose file. Its policy holds as it is stored.
    #[default]
    Unknown,
    /// The Compose file names the policy, or implies it.
    File,
    /// The Compose file leaves the choice to the cluster.
    Default,
}

impl RestartPolicy {
    /// Returns the policy that is stored if the Compose file names none.
    #[must_use]
    pub fn without_key() -> Self {
        RestartPolicy { condition: RestartCondition::OnFailure, ..RestartPolicy::default() }
    }
}

impl ContainerSpec {
    /// Returns whether the container runs its image's own command. The image's `EXPOSE` says nothing about
    /// another command, such as an import with the image of a web server.
    #[must_use]
    pub fn runs_command_of_image(&self) -> bool {
        self.command.is_none() && self.entrypoint.is_none()
    }
}

impl ServiceSpec {
    /// Returns whether the cluster chooses when tasks of `template` are restarted.
    #[must_use]
    pub fn has_default_restart(&self, template: &TaskTemplate) -> bool {
        self.restart_origin == RestartOrigin::Default
            && !self.mode.is_job()
            && template.restart == RestartPolicy::without_key()
    }

    /// Returns whether the service's program is meant to run for ever, so that exit code 0 restarts it too.
    #[must_use]
    pub fn always_restarts(&self) -> bool {
        self.always_restarts_with(&self.template)
    }

    /// Like [`ServiceSpec::always_restarts`], for the tasks of one of the service's templates.
    #[must_use]
    pub fn always_restarts_with(&self, template: &TaskTemplate) -> bool {
        template.restart.condition == RestartCondition::Any
            || (self.has_default_restart(template) && self.is_server(&template.container))
    }

    fn is_server(&self, container: &ContainerSpec) -> bool {
        let test = container.healthcheck.as_ref().map(|check| &check.test);
        let labels = [&container.labels, &self.labels];
        !matches!(self.mode, Mode::Replicated { replicas: 0 | 1 })
            || self.scale.is_some()
            || !container.ports.is_empty()
            || container.csi_driver.is_some()
            || test.is_some_and(|test| *test != HealthTest::Disabled)
            // A label such as `traefik.enable=false` declares no route.
            || (has_route_labels(labels)
                && !read_labels("service", labels, /* reads_traefik */ true).routers.is_empty())
    }
}
