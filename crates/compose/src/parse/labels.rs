//! Reports the problems of labels that declare jobs or routes, and turns `x-wharf-route` into such a label.

use wharf_routes::labels::{LabelProblem, Labels, ROUTE_LABEL, check_short_route, read_labels};

use super::field::Field;
use crate::model::Project;
use crate::report::Report;

/// Parses one route or a list of them, and adds them to the labels of a service.
pub(super) fn parse_routes(field: &Field<'_>, labels: &mut Labels, report: &mut Report) {
    let list_items;
    let items = if field.is_list() {
        list_items = field.parse_non_empty_items(report);
        list_items.as_slice()
    } else if field.is_empty_value() {
        return;
    } else {
        std::slice::from_ref(field)
    };
    for item in items {
        let Some(text) = item.parse_text(report) else { continue };
        match check_short_route(text.trim()) {
            Ok(()) => {
                let label = labels.entry(ROUTE_LABEL.to_owned()).or_default();
                if !label.is_empty() {
                    label.push(',');
                }
                label.push_str(text.trim());
            }
            Err(cause) => item.error_hint(
                report,
                cause,
                "write the host name and the port of the container, such as shop.example.org:8080",
            ),
        }
    }
}

/// Reports the warnings about labels. `definitions` contains the services as they are defined in the files.
pub(super) fn report_warnings(project: &Project, definitions: &[(&str, Field<'_>)], report: &mut Report) {
    for (name, definition) in definitions {
        let Some(service) = project.services.get(*name) else { continue };
        let routes = read_labels(name, [&service.container.labels, &service.deploy.labels], true);
        for warning in project.find_ofelia_jobs(service).warnings.into_iter().chain(routes.problems) {
            report_warning(definition, warning, report);
        }
    }
}

/// Reports a warning at its label in `labels` or `deploy.labels`, or else at the service.
fn report_warning(service: &Field<'_>, warning: LabelProblem, report: &mut Report) {
    let deploy = service.as_object().and_then(|service| service.field("deploy"));
    match find_label(service, &warning.label).or_else(|| find_label(&deploy?, &warning.label)) {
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
