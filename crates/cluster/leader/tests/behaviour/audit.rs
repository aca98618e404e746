//! The audit log records each request once, stays bounded, and keeps the entries of others during a flood.

use wharf_model::{
    AuditEntry, AuditResult,
    ids::{RequestId, Timestamp},
    level::Level,
};
use wharf_replicated::{
    command::{Command, Envelope},
    state::{MAX_AUDIT_BYTES, State},
};

/// Number of entries that more than fill the log.
const FLOOD: usize = 2 * MAX_AUDIT_BYTES / 1000;

fn entry(user: &str, result: AuditResult) -> AuditEntry {
    AuditEntry { user: user.to_owned(), detail: "x".repeat(1000), result, ..AuditEntry::default() }
}

fn record(state: &mut State, entries: impl IntoIterator<Item = AuditEntry>) {
    let command = Command::RecordAudit { entries: entries.into_iter().collect() };
    state.execute(&Envelope { at: Timestamp(1), request: None, command, audit: None }).0.unwrap();
}

fn count(state: &State, user: &str) -> usize {
    state.audit_records_after(0).filter(|record| record.entry.user == user).count()
}

#[test]
fn a_command_is_recorded_once_with_its_result() {
    let mut state = State::default();
    let commands =
        [Command::RaiseLevel { to: Level::FIFTH }, Command::RemoveStack { stack: "missing".to_owned() }];
    for (request, command) in (1..).zip(commands) {
        let audit = Some(Box::new(entry("alice", AuditResult::Done)));
        let envelope = Envelope { at: Timestamp(7), request: Some(RequestId(request)), command, audit };
        assert_eq!(state.execute(&envelope).0, state.execute(&envelope).0);
    }
    let results: Vec<_> = state
        .audit_records_after(0)
        .map(|record| (record.sequence, record.at.0, record.entry.result))
        .collect();
    assert_eq!(results, [(1, 7, AuditResult::Done), (2, 7, AuditResult::NotFound)]);
    assert_eq!((state.audit_records_after(1).count(), state.audit_records_after(9).count()), (1, 0));
}

#[test]
fn floods_do_not_push_out_the_entries_of_others() {
    let mut state = State::default();
    record(
        &mut state,
        (0..100).flat_map(|_| [entry("alice", AuditResult::Done), entry("bob", AuditResult::Refused)]),
    );
    record(&mut state, (0..FLOOD).map(|_| entry("", AuditResult::Refused)));
    record(&mut state, (0..FLOOD).map(|_| entry("ci", AuditResult::Done)));
    assert_eq!((count(&state, "alice"), count(&state, "bob")), (100, 100));
    // Refusals of many callers only replace refusals.
    let mut many = State::default();
    record(&mut many, (0..100).map(|_| entry("alice", AuditResult::Done)));
    record(&mut many, (0..FLOOD).map(|number| entry(&number.to_string(), AuditResult::Refused)));
    assert_eq!(count(&many, "alice"), 100);
}

#[test]
fn a_full_log_drops_its_oldest_entries_and_survives_a_snapshot() {
    let mut state = State::default();
    record(&mut state, (0..FLOOD).map(|number| entry(&(number % 10).to_string(), AuditResult::Done)));
    let sequences: Vec<u64> = state.audit_records_after(0).map(|record| record.sequence).collect();
    assert!((FLOOD / 3..FLOOD / 2).contains(&sequences.len()), "{}", sequences.len());
    assert_eq!(sequences, Vec::from_iter((FLOOD - sequences.len() + 1) as u64..=FLOOD as u64));
    let mut restored = State::default();
    state.snapshot_items().for_each(|item| restored.restore_item(item));
    assert!(restored == state);
}
