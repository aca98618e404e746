//! An unreachable registry, and the tasks that cannot pull from it.

use wharf_cluster::ids::Timestamp;
use wharf_problems::{ProblemTracker, describe_unreachable_registry};
use wharf_proto::v1::{Problem, Remedy};

fn create_failure(service: &str, message: &str) -> Problem {
    Problem {
        id: format!("service-failing:{service}"),
        kind: "service-failing".to_owned(),
        reason: format!("{service}.1 on a1: {message}"),
        remedies: vec![Remedy { command: "wharf apply".to_owned(), ..Remedy::default() }],
        ..Problem::default()
    }
}

#[test]
fn a_restart_of_the_registry_is_no_problem_and_its_loss_explains_only_pulls_from_it() {
    let mut tracker = ProblemTracker::default();
    let problems = vec![
        describe_unreachable_registry("r.lan:5000", "connection refused", None),
        create_failure("shop/own", "cannot pull image r.lan:5000/web:1: it is unreachable"),
        create_failure("shop/other", "cannot pull image other.lan:5000/web:1: it is unreachable"),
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
    assert_eq!((&own.cause, &own.remedies), (&registry.id, &registry.remedies));
    assert_eq!((&*other.cause, &*other.remedies[0].command), ("", "wharf apply"));
}
