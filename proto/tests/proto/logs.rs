//! Batches of log lines, their merge, the continuation of broken streams, and searches at a leader that
//! cannot search.

use prost::Message;
use wharf_proto::{
    logs::{Line, LogProgress, Merge, TaskOrigins, pack_lines, unpack_lines},
    v1::{BatchedLine, LogEntry, LogsRequest},
};

fn create_line(task: &str, at: u64, partial: bool) -> Line {
    Line::from(LogEntry { task_id: task.to_owned(), at, partial, ..LogEntry::default() })
}

#[test]
fn batches_are_small_and_carry_the_same_lines_as_single_entries() {
    let tasks = ["a", "b", "c"]
        .map(|task| TaskOrigins::new(&LogEntry { task: task.to_owned(), ..LogEntry::default() }));
    let line = |number: usize| Line {
        origin: tasks[number % 3].select(if number.is_multiple_of(5) { "stderr" } else { "stdout" }),
        at: number as u64,
        text: vec![b'x'; number % 200].into(),
        partial: number.is_multiple_of(7),
    };
    let lines: Vec<Line> = (0..10_000).map(line).collect();
    let singles = pack_lines(lines.clone(), /* accepts_batches */ false);
    let entry = &singles[35];
    assert_eq!((&*entry.task, &*entry.stream, entry.at, entry.line.len()), ("c", "stderr", 35, 35));
    assert!(entry.partial && entry.lines.is_empty());

    let batches = pack_lines(lines, /* accepts_batches */ true);
    assert!(batches.len() < 30, "{}", batches.len());
    assert!(batches.iter().all(|batch| batch.encoded_len() < 64 << 10 && batch.origins.len() <= 6));
    let unpacked = batches.into_iter().flat_map(unpack_lines).collect();
    assert_eq!(pack_lines(unpacked, /* accepts_batches */ false), singles);

    let without_origin = LogEntry { lines: vec![BatchedLine::default()], ..LogEntry::default() };
    assert!(unpack_lines(without_origin).is_empty());
}

/// Returns the times of the merged lines, which must not depend on the size of the batches.
fn merge(logs: &[&[Line]]) -> Vec<u64> {
    let [single, pairs, whole] = [1, 2, 100].map(|size| {
        let mut logs: Vec<_> = logs.iter().map(|log| log.chunks(size)).collect();
        let mut merge = Merge::new(logs.len());
        let mut times = Vec::new();
        while let Some(index) = merge.find_next_log() {
            times.extend(merge.advance(logs[index].next().map(<[Line]>::to_vec)).iter().map(|line| line.at));
        }
        times
    });
    assert_eq!((&single, &pairs), (&whole, &whole));
    whole
}

#[test]
fn lines_are_merged_by_time_and_their_parts_stay_together() {
    let other = [2, 3, 9].map(|at| create_line("b", at, false));
    assert_eq!(merge(&[&[1, 4, 6].map(|at| create_line("a", at, false)), &[], &other]), [1, 2, 3, 4, 6, 9]);
    let parts =
        [(1, true), (5, true), (7, false), (8, false)].map(|(at, partial)| create_line("a", at, partial));
    assert_eq!(merge(&[&parts, &other]), [1, 5, 7, 2, 3, 8, 9]);
    // The last line of a task can lack its line feed.
    assert_eq!(merge(&[&[create_line("a", 1, true), create_line("c", 5, false)], &other]), [1, 2, 3, 5, 9]);
    let note = Line::from(LogEntry { stream: "wharf".to_owned(), at: 99, ..LogEntry::default() });
    assert_eq!(merge(&[&other, &[note, create_line("a", 1, false)]]), [99, 1, 2, 3, 9]);
}

#[test]
fn lines_of_one_time_are_neither_lost_nor_repeated() {
    let mut progress = LogProgress::new(LogsRequest::default());
    let mut read = |times: &[u64]| {
        let request = progress.restart(/* follow */ true);
        let lines = times.iter().map(|at| create_line("a", *at, false)).collect();
        let [batch]: [LogEntry; 1] = pack_lines(lines, request.accepts_batches).try_into().unwrap();
        Vec::from_iter(progress.accept(batch).unwrap().iter().map(|line| line.at))
    };
    assert_eq!(read(&[1, 2, 2]), [1, 2, 2]);
    assert!(read(&[1, 2]).is_empty());
    assert_eq!(read(&[1, 2, 2, 2, 3]), [2, 3]);
}

#[test]
fn unfiltered_lines_are_no_matches() {
    let mut progress = LogProgress::new(LogsRequest { pattern: "a".to_owned(), ..LogsRequest::default() });
    assert_eq!(progress.accept(LogEntry { is_match: true, ..LogEntry::default() }).unwrap().len(), 1);
    progress.accept(LogEntry::default()).unwrap_err();
}
