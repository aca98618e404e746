//! Adds the column STATE, such as "failing", to the tables of services and stacks, and explains broken
//! routes. Both are derived from the cluster's problems, which are what `wharf status` lists.

use crate::{
    client::{Client, into_services, list_request},
    failure::Result,
    output::{fit_rows, print_line},
};
use std::time::Duration;
use wharf_problems::{Subject, find_subject, judge_service, judge_stack};
use wharf_proto::{
    kinds::{Cell, Row},
    v1::{Kind, Object, Problem, Service, object},
};

/// Longest wait for the problems. After it, the table is printed without states.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the problems that the user may see, or `None` if they cannot be read.
pub(super) async fn read_problems(client: &Client) -> Option<Vec<Problem>> {
    let list = tokio::time::timeout(TIMEOUT, wharf_client::problems::list_problems(client, "")).await;
    Some(list.ok()?.ok()?.problems)
}

/// Prints the table of services or stacks, with the state of each after its name.
pub(super) async fn print_with_states(
    client: &Client,
    kind: Kind,
    objects: &[Object],
    wide: bool,
) -> Result<()> {
    let problems = read_problems(client).await;
    let services = match kind {
        Kind::Stack => into_services(client.get(&list_request(Kind::Service)).await?),
        _ => Vec::new(),
    };
    let create_row = |object: &Object| -> Option<Row> {
        let mut row = object.message()?.row();
        if let Some(state) = problems.as_ref().and_then(|problems| judge(object, &services, problems)) {
            row.0.insert(1, Cell { heading: "STATE", is_wide: false, value: state.into() });
        }
        Some(row)
    };
    print_line(fit_rows(objects.iter().filter_map(create_row), wide).render().trim_end())
}

/// Returns the state of a service or stack. A stack needs `services` to contain its own.
pub(super) fn judge<'a>(
    object: &Object,
    services: impl IntoIterator<Item = &'a Service>,
    problems: &[Problem],
) -> Option<&'static str> {
    let (_, state) = match object.object.as_ref()? {
        object::Object::Service(service) => judge_service(service, problems),
        object::Object::Stack(stack) => {
            // `owner` also covers containers that name their stack in a label.
            let own = services.into_iter().filter(|service| service.owner == stack.name);
            judge_stack(&stack.name, own, problems)
        }
        _ => return None,
    };
    Some(state)
}

/// Returns the reason of a route's problem; empty if it has none.
pub(super) fn explain_route(problems: &[Problem], name: &str) -> String {
    let found = problems.iter().find(|problem| find_subject(problem) == Some(Subject::Route(name)));
    found.map(|problem| problem.reason.clone()).unwrap_or_default()
}
