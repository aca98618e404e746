//! Merges several finished logs in the order of their timestamps.

use std::{cmp::Reverse, collections::BinaryHeap};

use tokio::{sync::mpsc, task::JoinSet};
use tonic::Status;

use super::{Client, task::TaskLog};
use wharf_proto::v1::LogEntry;

/// Number of lines that are read ahead of each log.
const READ_AHEAD: usize = 32;

type Lines = mpsc::Receiver<Result<LogEntry, Status>>;

/// Sends the existing lines of all logs to the client. The logs of a group are read one after the other.
/// Returns whether any log could be read.
pub(super) async fn merge(groups: Vec<Vec<TaskLog>>, client: &Client) -> bool {
    // The lines of a single group are in order already.
    if let [group] = &groups[..] {
        return read_group(group, client).await;
    }
    let mut reading = JoinSet::new();
    let mut logs = Vec::new();
    for group in groups {
        let (sender, lines) = mpsc::channel(READ_AHEAD);
        reading.spawn(async move { read_group(&group, &sender).await });
        logs.push(lines);
    }
    merge_lines(logs, client).await;
    reading.join_all().await.contains(&true)
}

async fn read_group(group: &[TaskLog], client: &Client) -> bool {
    let mut has_read = false;
    for log in group {
        has_read |= log.read(client).await;
    }
    has_read
}

/// Sends the lines of several sorted logs in the order of their timestamps (a k-way merge).
async fn merge_lines(mut logs: Vec<Lines>, client: &Client) {
    // The next unsent line of each log, or `None` if that log has ended.
    let mut next_lines: Vec<Option<Result<LogEntry, Status>>> = Vec::with_capacity(logs.len());
    // Min-heap with one entry for each of these lines: its sort key, and the index of its log.
    let mut heap = BinaryHeap::new();
    for (index, log) in logs.iter_mut().enumerate() {
        let first_line = log.recv().await;
        if let Some(line) = &first_line {
            heap.push(Reverse((sort_key(line), index)));
        }
        next_lines.push(first_line);
    }
    while let Some(Reverse((_, index))) = heap.pop() {
        let Some(line) = next_lines[index].take() else { continue };
        let is_partial = matches!(&line, Ok(entry) if entry.partial);
        if client.send(line).await.is_err() {
            return;
        }
        next_lines[index] = logs[index].recv().await;
        if let Some(next_line) = &next_lines[index] {
            // A long line arrives in parts. The smallest key keeps the lines of other tasks from splitting
            // it.
            let key = if is_partial { 0 } else { sort_key(next_line) };
            heap.push(Reverse((key, index)));
        }
    }
}

/// Returns the timestamp by which a line is ordered. Errors come first.
fn sort_key(line: &Result<LogEntry, Status>) -> u64 {
    line.as_ref().map_or(0, LogEntry::sort_key)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Merges logs whose entries are a time and whether the line is partial. Returns the times in the merged
    /// order.
    async fn merge(logs: &[&[(u64, bool)]]) -> Vec<u64> {
        let mut receivers = Vec::new();
        for entries in logs {
            let (sender, lines) = mpsc::channel(READ_AHEAD);
            for &(at, partial) in *entries {
                sender.send(Ok(LogEntry { at, partial, ..LogEntry::default() })).await.unwrap();
            }
            receivers.push(lines);
        }
        let (client, mut merged) = mpsc::channel(16);
        merge_lines(receivers, &client).await;
        std::iter::from_fn(|| merged.try_recv().ok()).map(|line| line.unwrap().at).collect()
    }

    #[tokio::test]
    async fn lines_are_merged_in_the_order_of_their_timestamps() {
        let [first, second] = [[1, 4, 6], [2, 3, 9]].map(|times| times.map(|at| (at, false)));
        assert_eq!(merge(&[&first, &[], &second]).await, [1, 2, 3, 4, 6, 9]);
    }

    #[tokio::test]
    async fn parts_of_a_line_stay_together() {
        let parts = [(1, true), (5, true), (7, false), (8, false)];
        assert_eq!(merge(&[&parts, &[(2, false), (9, false)]]).await, [1, 5, 7, 2, 8, 9]);
    }
}
