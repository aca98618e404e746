//! Queue of pending events.

use super::time::Micros;
use std::{cmp::Ordering, collections::BinaryHeap};

/// Events sorted by time. Events of the same time are handled in the order in which they were added.
#[derive(Debug)]
pub struct Queue<E> {
    heap: BinaryHeap<QueuedEvent<E>>,
    /// Number of the last added event.
    last_number: u64,
}

#[derive(Debug)]
struct QueuedEvent<E> {
    time: Micros,
    number: u64,
    event: E,
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        Queue { heap: BinaryHeap::new(), last_number: 0 }
    }
}

impl<E> Queue<E> {
    /// Adds an event.
    pub fn push(&mut self, time: Micros, event: E) {
        self.last_number += 1;
        self.heap.push(QueuedEvent { time, number: self.last_number, event });
    }

    /// Removes and returns the next event.
    pub fn pop(&mut self) -> Option<(Micros, E)> {
        self.heap.pop().map(|queued| (queued.time, queued.event))
    }
}

impl<E> PartialEq for QueuedEvent<E> {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl<E> Eq for QueuedEvent<E> {}

impl<E> PartialOrd for QueuedEvent<E> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> Ord for QueuedEvent<E> {
    /// Reverses the order, because the heap returns the greatest item first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.time, other.number).cmp(&(self.time, self.number))
    }
}
