//! Tests the check with correct and incorrect histories.

use super::*;
use crate::linear::history::{Call, Outcome};

/// History of one register. `times` are the start and the end of an operation, in any unit. The last two
/// numbers of reads and writes are the value and its version, and `cas` takes the expected version and the
/// new value. Each change has a greater version than the one before, and may skip numbers.
struct HistoryBuilder(Vec<Operation>);

impl HistoryBuilder {
    fn new() -> Self {
        HistoryBuilder(Vec::new())
    }

    fn add(mut self, client: u64, times: (u64, u64), call: Call, outcome: Outcome) -> Self {
        let (start, end) = times;
        self.0.push(Operation { client, key: "k".to_owned(), call, start, end, outcome, controller: 0 });
        self
    }

    fn write(self, client: u64, times: (u64, u64), value: u64, version: u64) -> Self {
        self.add(client, times, Call::Write { value }, Outcome::Done { version })
    }

    fn write_without_response(self, client: u64, times: (u64, u64), value: u64) -> Self {
        self.add(client, times, Call::Write { value }, Outcome::Unknown)
    }

    fn read(self, client: u64, times: (u64, u64), value: u64, version: u64) -> Self {
        self.add(client, times, Call::Read, Outcome::Read { value: Some(value), version })
    }

    fn cas(self, client: u64, times: (u64, u64), (expected, value): (u64, u64), outcome: Outcome) -> Self {
        self.add(client, times, Call::Cas { expected, value }, outcome)
    }

    fn verdict(&self) -> Verdict {
        check_register(&self.0.iter().collect::<Vec<_>>())
    }

    fn assert_linearizable(&self) {
        assert_eq!(self.verdict(), Verdict::Linearizable);
    }

    fn assert_violated(&self) {
        assert!(matches!(self.verdict(), Verdict::Violated(_)), "{:?}", self.verdict());
    }
}

const DONE: fn(u64) -> Outcome = |version| Outcome::Done { version };

#[test]
fn sequential_operations_are_linearizable() {
    HistoryBuilder::new()
        .add(1, (0, 1), Call::Read, Outcome::Read { value: None, version: 0 })
        .cas(1, (2, 3), (0, 10), DONE(4))
        .read(2, (4, 5), 10, 4)
        .cas(2, (6, 7), (3, 11), Outcome::Conflict)
        .write(1, (8, 9), 12, 6)
        .read(2, (10, 11), 12, 6)
        .assert_linearizable();
}

#[test]
fn finds_a_stale_read() {
    let history = HistoryBuilder::new().write(1, (0, 1), 10, 1).write(1, (2, 3), 11, 2);
    HistoryBuilder(history.0.clone()).read(2, (4, 5), 10, 1).assert_violated();
    // The read is not stale if it is concurrent with the second write.
    let mut history = history;
    history.0[1].end = 5;
    history.read(2, (3, 4), 10, 1).assert_linearizable();
}

#[test]
fn a_later_read_cannot_return_an_older_value() {
    let history = |second| {
        HistoryBuilder::new()
            .write(1, (0, 1), 10, 1)
            .write_without_response(1, (2, 20), 11)
            .read(2, (3, 4), 11, 2)
            .read(3, second, 10, 1)
    };
    // A client has read 11, so a read that starts later must not return 10. A concurrent read may.
    history((5, 6)).assert_violated();
    history((3, 6)).assert_linearizable();
}

#[test]
fn finds_a_lost_update() {
    // Two acknowledged compare-and-sets with the same expected version.
    HistoryBuilder::new()
        .write(1, (0, 1), 10, 1)
        .cas(1, (2, 6), (1, 11), DONE(2))
        .cas(2, (2, 6), (1, 12), DONE(3))
        .assert_violated();
    // An acknowledged write that no later read returns.
    HistoryBuilder::new()
        .write(1, (0, 1), 10, 1)
        .write(1, (2, 3), 11, 2)
        .read(2, (4, 5), 10, 1)
        .assert_violated();
    // A read that finds no value after an acknowledged write.
    HistoryBuilder::new()
        .write(1, (0, 1), 10, 1)
        .add(2, (4, 5), Call::Read, Outcome::Read { value: None, version: 0 })
        .assert_violated();
}

#[test]
fn finds_a_write_that_is_applied_twice() {
    // After 11 was written, 10 is there again with a new version.
    HistoryBuilder::new()
        .write_without_response(1, (0, 1), 10)
        .read(2, (2, 3), 10, 1)
        .write(2, (4, 5), 11, 2)
        .read(3, (6, 7), 10, 3)
        .assert_violated();
    // After 11 was read, 10 is there again with its old version.
    HistoryBuilder::new()
        .write_without_response(1, (0, 1), 10)
        .write(2, (4, 5), 11, 2)
        .read(2, (6, 7), 11, 2)
        .read(3, (8, 9), 10, 1)
        .assert_violated();
}

#[test]
fn a_write_without_a_response_may_happen_later_or_never() {
    let before = || HistoryBuilder::new().write(1, (0, 1), 10, 1).write_without_response(2, (2, 3), 11);
    before().read(3, (4, 5), 10, 1).assert_linearizable();
    before().read(3, (4, 5), 10, 1).read(3, (6, 7), 11, 2).assert_linearizable();
    // After 11 was read, the write has happened, and 10 cannot return.
    before().read(3, (4, 5), 11, 2).read(3, (6, 7), 10, 1).assert_violated();
    // Only the unobserved write explains this conflict, so the old value must be gone.
    before().cas(3, (4, 5), (1, 12), Outcome::Conflict).assert_linearizable();
    before().cas(3, (4, 5), (1, 12), Outcome::Conflict).write(3, (6, 7), 13, 5).assert_linearizable();
    before().cas(3, (4, 5), (1, 12), Outcome::Conflict).read(3, (6, 7), 10, 1).assert_violated();
    HistoryBuilder::new()
        .write(1, (0, 1), 10, 1)
        .cas(3, (4, 5), (1, 12), Outcome::Conflict)
        .assert_violated();
}

#[test]
fn a_failed_write_has_no_effect() {
    let history = HistoryBuilder::new().write(1, (0, 1), 10, 1).add(
        2,
        (2, 3),
        Call::Write { value: 11 },
        Outcome::Failed,
    );
    HistoryBuilder(history.0.clone()).read(1, (4, 5), 10, 1).assert_linearizable();
    history.read(1, (4, 5), 11, 2).assert_violated();
}

#[test]
fn decides_long_histories() {
    // Five concurrent clients in every round. Without remembering visited states, the search would not finish
    // for the incorrect history.
    let mut history = HistoryBuilder::new();
    for round in 0..40 {
        let start = round * 100;
        let version = round + 1;
        history = history.write(0, (start, start + 50), 1000 + round, version);
        for client in 1..5 {
            history = history.read(client, (start + 60, start + 90), 1000 + round, version);
        }
    }
    HistoryBuilder(history.0.clone()).assert_linearizable();
    // Round 19 ends with a read of the value of round 0.
    let history = history.read(9, (1992, 1995), 1000, 1);
    let Verdict::Violated(reason) = history.verdict() else { panic!("{:?}", history.verdict()) };
    assert!(reason.contains("client   9"), "{reason}");
    assert!(!reason.contains("Write { value: 1038 }"), "the message must end at the contradiction: {reason}");
}
