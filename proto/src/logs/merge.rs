//! Merges finished logs in the order of their timestamps (a k-way merge). The caller reads the logs.

use std::{cmp::Reverse, collections::BinaryHeap};

use super::Line;

/// Merge of sorted logs. It holds at most one batch of lines of each log.
#[derive(Debug)]
pub struct Merge {
    /// Lines of each log that were not returned yet.
    logs: Vec<std::vec::IntoIter<Line>>,
    /// Min-heap with the sort key of the next line of each log, and the index of that log.
    heap: BinaryHeap<Reverse<(u64, usize)>>,
    /// Logs whose next line is unknown. The last one is read first.
    exhausted: Vec<usize>,
    /// Id of the task whose line was returned last, if that line was incomplete.
    unfinished_task: Option<String>,
}

impl Merge {
    /// Returns the merge of `count` logs. It begins by asking for each of them once, in their order.
    #[must_use]
    pub fn new(count: usize) -> Self {
        Merge {
            logs: vec![Vec::new().into_iter(); count],
            heap: BinaryHeap::new(),
            exhausted: (0..count).rev().collect(),
            unfinished_task: None,
        }
    }

    /// Returns the index of the log that has to be read next, or `None` when all have ended.
    #[must_use]
    pub fn find_next_log(&self) -> Option<usize> {
        self.exhausted.last().copied()
    }

    /// Takes the next lines of the log that [`Merge::find_next_log`] names, or `None` at its end. Returns the
    /// lines that no unread line can precede, which may be none.
    pub fn advance(&mut self, lines: Option<Vec<Line>>) -> Vec<Line> {
        let mut merged = Vec::new();
        if let Some(index) = self.exhausted.pop()
            && let Some(lines) = lines
        {
            self.logs[index] = lines.into_iter();
            self.enqueue(index);
        }
        while self.exhausted.is_empty()
            && let Some(Reverse((_, index))) = self.heap.pop()
            && let Some(line) = self.logs[index].next()
        {
            self.unfinished_task = line.partial.then(|| line.origin.task_id.clone());
            merged.push(line);
            self.enqueue(index);
        }
        merged
    }

    /// Sorts a log by its next line, or notes that it has to be read.
    fn enqueue(&mut self, index: usize) {
        let Some(line) = self.logs[index].as_slice().first() else { return self.exhausted.push(index) };
        // A long line arrives in parts, which the lines of other tasks must not split. Messages come first
        // too, because their own time would hold back the older lines that follow them.
        let is_first =
            self.unfinished_task.as_ref() == Some(&line.origin.task_id) || line.origin.is_message();
        self.heap.push(Reverse((if is_first { 0 } else { line.at }, index)));
    }
}
