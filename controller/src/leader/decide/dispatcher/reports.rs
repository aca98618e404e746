//! Task reports of agents, proposed in batches: while one batch is being committed, the next one fills.
//! Reports are acknowledged only when they are committed.

use std::collections::{BTreeSet, VecDeque};

use super::SessionKey;
use wharf_replicated::{command::TaskReport, state::State};

/// Approximate largest size of a proposal, in bytes.
const MAX_BATCH_BYTES: usize = 512 << 10;
/// Approximate size of the waiting reports, in bytes, at which no further reports are accepted from agents.
const MAX_WAITING_BYTES: usize = 16 << 20;
/// Approximate size of a report without its message, in bytes.
const REPORT_BYTES: usize = 200;

/// Message of an agent with its reports.
#[derive(Debug)]
struct Message {
    session: SessionKey,
    sequence: u64,
    reports: Vec<TaskReport>,
    bytes: usize,
}

/// Reports that wait to be proposed or committed.
#[derive(Debug, Default)]
pub(super) struct ReportQueue {
    waiting: VecDeque<Message>,
    /// Approximate size of the waiting reports.
    bytes: usize,
    /// Sessions and sequence numbers of the messages in the batch that is being committed.
    proposed_messages: Option<Vec<(SessionKey, u64)>>,
}

impl ReportQueue {
    /// Returns whether further reports are accepted. If not, agents have to wait.
    pub(super) fn has_capacity(&self) -> bool {
        self.bytes < MAX_WAITING_BYTES
    }

    pub(super) fn push(&mut self, session: SessionKey, sequence: u64, reports: Vec<TaskReport>) {
        // The message itself counts as one more report, so that messages without reports are limited too.
        let bytes =
            REPORT_BYTES + reports.iter().map(|report| REPORT_BYTES + report.message.len()).sum::<usize>();
        self.bytes += bytes;
        self.waiting.push_back(Message { session, sequence, reports, bytes });
    }

    /// Returns whether [`ReportQueue::take_batch`] returns a batch now.
    pub(super) fn is_due(&self) -> bool {
        self.proposed_messages.is_none() && !self.waiting.is_empty()
    }

    /// Returns the next batch, or `None` while one is being committed. The batch is empty if its messages
    /// contain no reports.
    pub(super) fn take_batch(&mut self) -> Option<Vec<TaskReport>> {
        if !self.is_due() {
            return None;
        }
        let mut bytes = 0;
        let mut reports = Vec::new();
        let mut to_acknowledge = Vec::new();
        // The first message is always included, even if it is larger than a batch should be.
        while self.waiting.front().is_some_and(|next| bytes == 0 || bytes + next.bytes <= MAX_BATCH_BYTES)
            && let Some(next) = self.waiting.pop_front()
        {
            bytes += next.bytes;
            reports.extend(next.reports);
            to_acknowledge.push((next.session, next.sequence));
        }
        self.bytes -= bytes;
        self.proposed_messages = Some(to_acknowledge);
        Some(reports)
    }

    /// Ends the current batch because it was committed. Returns the sessions and sequence numbers to
    /// acknowledge. If a batch cannot be committed, this controller is no longer the leader, and the queue is
    /// not used again.
    pub(super) fn finish_batch(&mut self) -> Vec<(SessionKey, u64)> {
        self.proposed_messages.take().unwrap_or_default()
    }
}

/// Removes the reports that would change nothing. Each agent sends all of its reports again to a new leader,
/// which would otherwise write an entry for every task of the cluster. `state` must include all earlier
/// batches.
pub(super) fn remove_known(state: &State, reports: &mut Vec<TaskReport>) {
    let mut changed = BTreeSet::new();
    reports.retain(|report| {
        // After a needed report, later reports of the same task are needed too, because they may restore its
        // old status.
        let is_needed = changed.contains(&report.task) || !state.has_report(report);
        if is_needed {
            changed.insert(report.task);
        }
        is_needed
    });
}
