//! Finds the scheduled jobs that the services of a project declare with the labels of ofelia, a cron daemon
//! for Docker.

use crate::job_labels::ofelia::{self, LabelledService, OfeliaJobs};
use crate::model::{Project, Service};

impl Project {
    /// Returns the jobs in the labels of one of the project's services.
    #[must_use]
    pub fn find_ofelia_jobs(&self, service: &Service) -> OfeliaJobs {
        // Labels refer to a container by a name that Docker derives from its service, or by its
        // `container_name`.
        let find_service = |container: &str| {
            // A `container_name` is an alias in the networks of its service.
            let has_alias = |service: &&Service| {
                service
                    .network
                    .networks()
                    .any(|(_, used)| used.aliases.iter().any(|alias| alias == container))
            };
            ofelia::find_named_service(&self.name, container, |name| self.services.contains_key(name))
                .or_else(|| self.services.values().find(has_alias).map(|service| service.name.clone()))
        };
        let labels = [&service.deploy.labels, &service.container.labels];
        ofelia::parse(LabelledService { name: &service.name, labels, find_service: &find_service })
    }
}
