//! Output of the latest builds of commits. It is only in the leader's memory, so it costs no writes, and ends
//! with that process. The end of a failed step is also in the message of its deployment.

use std::collections::VecDeque;

use parking_lot::Mutex;
use wharf_model::{Deployment, ids::Timestamp};

/// Number of deployments whose logs are kept, for all sources together.
const MAX_LOGS: usize = 100;
/// Number of bytes that are kept at the end of a log.
const MAX_BYTES: usize = 128 << 10;

/// Name of one log: the stack, the commit and the creation time of its deployment. The number of a deployment
/// changes when it waits for approval.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct LogName(String, String, Timestamp);

impl LogName {
    pub(super) fn new(stack: &str, deployment: &Deployment) -> Self {
        LogName(stack.to_owned(), deployment.commit.id.clone(), deployment.created)
    }
}

/// Logs, oldest first.
#[derive(Default)]
pub(super) struct BuildLogs(Mutex<VecDeque<(LogName, VecDeque<u8>)>>);

impl BuildLogs {
    pub(super) fn append(&self, name: &LogName, bytes: &[u8]) {
        let mut logs = self.0.lock();
        if logs.iter().all(|(known, _)| known != name) {
            if logs.len() >= MAX_LOGS {
                logs.pop_front();
            }
            logs.push_back((name.clone(), VecDeque::new()));
        }
        if let Some((_, log)) = logs.iter_mut().find(|(known, _)| known == name) {
            log.extend(&bytes[bytes.len().saturating_sub(MAX_BYTES)..]);
            log.drain(..log.len().saturating_sub(MAX_BYTES));
        }
    }

    /// Returns a log, or an empty text if it is not kept.
    pub(super) fn read(&self, name: &LogName) -> String {
        let mut logs = self.0.lock();
        let log = logs.iter_mut().find(|(known, _)| known == name);
        log.map(|(_, log)| String::from_utf8_lossy(log.make_contiguous()).into_owned()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ends_of_the_latest_logs_are_kept() {
        let name = |commit: usize| LogName("shop".to_owned(), commit.to_string(), Timestamp::default());
        let logs = BuildLogs::default();
        logs.append(&name(0), &vec![b'.'; MAX_BYTES]);
        logs.append(&name(0), b"end");
        let log = logs.read(&name(0));
        assert!(log.len() == MAX_BYTES && log.ends_with(".end"));
        for commit in 1..=MAX_LOGS {
            logs.append(&name(commit), b"step");
        }
        assert_eq!([logs.read(&name(0)), logs.read(&name(1))], ["", "step"]);
    }
}
