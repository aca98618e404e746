//! Reports the problems of labels that declare scheduled jobs or HTTP routes.

use wharf_routes::labels::{LabelProblem, read_labels};

use super::field::Field;
use crate::model::Project;
use crate::report::Report;

/// Reports the warnings about labels. `definitions` contains the services as they are defined in the files.
pub(super) fn report_warnings(project: &Project, definitions: &[(&str, Field<'_>)], report: &mut Report) {
    for (name, definition) in definitions {
        let Some(service) = project.services.get(*name) else { continue };
        let reads_traefik_labels = true;
        let routes =
            read_labels(name, [&service.container.labels, &service.deploy.labels], reads_traefik_labels);
        // ofelia is a cron daemon for Docker, whose labels Wharf also understands.
        for warning in project.find_ofelia_jobs(service).warnings.into_iter().chain(routes.problems) {
            report_warning(definition, warning, report);
        }
    }
}

/// Reports a warning at its label in `labels` or `deploy.labels`, or else at the service.
fn report_warning(service: &Field<'_>, warning: LabelProblem, report: &mut Report) {
    let find_in_deploy = || find_label(&service.as_object()?.field("deploy")?, &warning.label);
    match find_label(service, &warning.label).or_else(find_in_deploy) {
        Some(label) => label.warn(report, &warning.message, &warning.hint),
        // The label is missing, or comes from a `label_file`.
        None => {
            let message = format!("label {} {}", warning.label, warning.message);
            service.warn(report, &message, warning.hint);
        }
    }
}

fn find_label<'a>(section: &Field<'a>, name: &str) -> Option<Field<'a>> {
    section.as_object()?.field("labels")?.as_object()?.field(name)
}
