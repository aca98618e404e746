//! Continuation of broken streams of log lines, and searches at a leader that cannot search.

use wharf_proto::{
    logs::LogProgress,
    v1::{LogEntry, LogsRequest},
};

#[test]
fn lines_of_one_time_are_neither_lost_nor_repeated() {
    let mut progress = LogProgress::new(LogsRequest::default());
    let mut read = |times: &[u64]| {
        progress.restart(/* follow */ true);
        let is_new = |at: &u64| progress.accept(&LogEntry { at: *at, ..LogEntry::default() }).unwrap();
        Vec::from_iter(times.iter().copied().filter(is_new))
    };
    assert_eq!(read(&[1, 2, 2]), [1, 2, 2]);
    assert!(read(&[1, 2]).is_empty());
    assert_eq!(read(&[1, 2, 2, 2, 3]), [2, 3]);
}

#[test]
fn unfiltered_lines_are_no_matches() {
    let mut progress = LogProgress::new(LogsRequest { pattern: "a".to_owned(), ..LogsRequest::default() });
    assert!(progress.accept(&LogEntry { is_match: true, ..LogEntry::default() }).unwrap());
    progress.accept(&LogEntry::default()).unwrap_err();
}
