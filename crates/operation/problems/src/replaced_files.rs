//! Problem of a service that still has the earlier content of a replaced secret or config.

use wharf_model::Service;
use wharf_proto::v1::Problem;
use wharf_replicated::state::State;

use crate::{
    Kind, Severity,
    problem::{advise, create_problem, offer_apply, offer_restart},
};

/// Returns a problem if the present or the next tasks of a service have a content that was replaced.
#[must_use]
pub fn find_replaced_file_problem(state: &State, service: &Service) -> Option<Problem> {
    let files = state.list_replaced_files(service);
    if files.is_empty() || !state.runs_by_itself(service) {
        return None;
    }
    let name = service.name.to_string();
    let listed = Vec::from_iter(files.iter().map(|file| format!("{} {}", file.kind, file.name))).join(", ");
    let title = format!("{name} still uses the earlier value of {listed}");
    let (reason, remedies) = if service.spec.schedule.is_some() {
        let remedies = vec![
            advise("To run it now, and from then on, with the new value:", &["restart", &name]),
            offer_apply("To give it the new value without a run, run:"),
        ];
        ("The value was replaced, but the runs of its schedule keep the earlier one.", remedies)
    } else {
        let remedies = vec![offer_restart("To give it the new value:", &name)];
        ("The value was replaced, but its tasks keep the earlier one until you restart it.", remedies)
    };
    let problem = create_problem(Kind::SecretOutdated, &name, Severity::Warning, title, reason, remedies);
    Some(Problem { stack: service.name.stack.to_string(), service: name, ..problem })
}
