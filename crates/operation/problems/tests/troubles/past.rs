//! Problems that have ended.

use wharf_model::ids::Timestamp;
use wharf_problems::{MAX_PAST_PROBLEMS, PastProblems, ProblemTracker};
use wharf_proto::v1::Problem;

fn observe(past: &mut PastProblems, nodes: &[&str], is_complete: bool, now: u64) {
    let describe = |node: &&str| Problem {
        id: format!("node-lost:{node}"),
        details: vec!["a line of a log".to_owned()],
        ..Problem::default()
    };
    let mut tracker = ProblemTracker::default();
    tracker.record((), nodes.iter().map(describe).collect());
    let mut list = tracker.compile(Timestamp(now));
    list.is_complete = is_complete;
    past.observe(&list, Timestamp(now));
}

#[test]
fn a_problem_is_past_once_its_end_is_certain_and_only_the_latest_are_kept() {
    let mut past = PastProblems::default();
    observe(&mut past, &["a1", "a2"], true, 10);
    observe(&mut past, &[], false, 20);
    assert_eq!(past.list(), []);
    observe(&mut past, &["a2"], true, 30);
    let expected = Problem { id: "node-lost:a1".to_owned(), since: 10, ended: 30, ..Problem::default() };
    assert_eq!(past.list(), [expected]);
    for number in 0..2 * MAX_PAST_PROBLEMS {
        observe(&mut past, &[&number.to_string()], true, 40);
    }
    assert_eq!(past.list().len(), MAX_PAST_PROBLEMS);
    assert_eq!(past.list()[0].id, format!("node-lost:{}", 2 * MAX_PAST_PROBLEMS - 2));
}
