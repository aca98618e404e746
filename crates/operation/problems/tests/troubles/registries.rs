//! An unreachable registry, and the tasks that cannot pull from it.

use wharf_model::ids::Timestamp;
use wharf_problems::{ProblemTracker, describe_unreachable_registry, find_service_problem};
use wharf_proto::v1::{Problem, Service, Task};

/// Returns the problem of a service whose only task has failed for good.
fn create_failure(service: &str, task: Task) -> Problem {
    let task = Task { id: "t1".to_owned(), state: "rejected".to_owned(), ..task };
    let service = Service {
        name: service.to_owned(),
        desired: 1,
        given_up: vec![task.id.clone()],
        ..Service::default()
    };
    find_service_problem(&service, &[task], Timestamp(1000)).unwrap_or_default()
}

fn fail_pull(image: &str) -> Task {
    Task { image: image.to_owned(), failed_pull: true, ..Task::default() }
}

#[test]
fn a_pull_has_failed_if_the_agent_says_so_and_not_if_a_program_names_the_image() {
    let find = |message: &str| {
        let task = Task { failed_pull: false, message: message.to_owned(), ..fail_pull("r.lan:5000/web:1") };
        create_failure("shop/web", task).failed_registry
    };
    assert_eq!(find("exit code 1: r.lan:5000/web:1 has no settings"), "");
    assert_eq!(find("cannot pull image r.lan:5000/web:1: a program has printed this"), "");
    assert_eq!(create_failure("shop/web", fail_pull("r.lan:5000/web:1")).failed_registry, "r.lan:5000");
}

#[test]
fn the_remedy_for_a_rate_limit_reaches_the_problem() {
    let message = format!(
        "cannot pull image nginx:1: registry docker.io has a rate limit, which is used up ({}); wait, or raise it \
         with a login, which is docker login on your own computer. For all nodes, run: wharf login docker.io",
        "x".repeat(200)
    );
    let problem = create_failure("shop/web", Task { message, ..fail_pull("nginx:1") });
    assert!(problem.reason.contains("wharf login docker.io"), "{}", problem.reason);
}

#[test]
fn a_restart_of_the_registry_is_no_problem_and_its_loss_explains_only_pulls_from_it() {
    let mut tracker = ProblemTracker::default();
    let problems = vec![
        describe_unreachable_registry("r.lan:5000", "connection refused", None),
        create_failure("shop/own", fail_pull("r.lan:5000/web:1")),
        create_failure("shop/other", fail_pull("other.lan:5000/web:1")),
    ];
    tracker.record((), problems);
    for now in [1000, 30_000] {
        assert_eq!(
            Vec::from_iter(tracker.compile(Timestamp(now)).problems.iter().map(|found| &*found.id)),
            ["service-failing:shop/other"]
        );
    }
    let listed = tracker.compile(Timestamp(31_000)).problems;
    let [registry, own, other] = &listed[..] else { panic!("{listed:?}") };
    assert!(own.cause == registry.id && own.remedies.starts_with(&registry.remedies), "{own:?}");
    let offers_apply = |problem: &Problem| crate::list_commands(problem).contains(&"wharf apply");
    assert!(other.cause.is_empty() && offers_apply(other) && !offers_apply(own), "{listed:?}");
}
