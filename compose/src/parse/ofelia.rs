//! Finds the jobs that the services of a project declare with ofelia's labels, and reports their problems.

use super::field::Field;
use crate::job_labels::ofelia::{self, LabelledService, OfeliaJobs};
use crate::model::{Project, Service};
use crate::report::Report;

impl Project {
    /// Returns the jobs in the labels of one of the project's services.
    #[must_use]
    pub fn find_ofelia_jobs(&self, service: &Service) -> OfeliaJobs {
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

/// Reports the warnings about ofelia's labels. `definitions` contains the services as they are defined in the files.
pub(super) fn report_warnings(project: &Project, definitions: &[(&str, Field<'_>)], report: &mut Report) {
    for (name, definition) in definitions {
        let Some(service) = project.services.get(*name) else { continue };
        for warning in project.find_ofelia_jobs(service).warnings {
            let find_in = |section: &Field<'_>, report: &mut Report| {
                let labels = section.as_object()?.field("labels")?.as_object()?;
                labels.field(&warning.label).map(|label| label.warn(report, &warning.message, &warning.hint))
            };
            let deploy = definition.as_object().and_then(|service| service.field("deploy"));
            // The label may be missing, or come from a `label_file`.
            if find_in(definition, report).or_else(|| find_in(&deploy?, report)).is_none() {
                let message = format!("label {} {}", warning.label, warning.message);
                definition.warn(report, &message, warning.hint);
            }
        }
    }
}
