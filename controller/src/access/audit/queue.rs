//! Queue of audit entries and uses of certificates, which `commit` empties about once a second.
//!
//! A flood of refused calls must cause only one small write each second. So equal entries are merged into one
//! entry with a counter, and the number of different entries is limited, for each caller and in total.
//! Entries beyond a limit are counted in a summary entry with the action `other`.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::core::{Core, Extension};
use wharf_model::{AuditEntry, AuditResult, HolderRole};
use wharf_replicated::command::Command;

/// Number of different entries of one caller above which its further failures are only counted. All callers
/// without a name count as one.
const MAX_ENTRIES_OF_CALLER: usize = 16;
/// Number of entries above which further entries are only counted.
const MAX_ENTRIES: usize = 2048;
/// Largest number of entries in a command. Even the longest entries then fit into Raft's log.
const ENTRIES_OF_COMMAND: usize = 128;

/// Entries and uses of certificates that are not committed yet.
#[derive(Default)]
pub(crate) struct AuditQueue {
    waiting: Mutex<Waiting>,
    pub(super) added: Notify,
}

impl Extension<Core> for AuditQueue {
    fn create(_: &Core) -> Self {
        Self::default()
    }
}

#[derive(Default)]
struct Waiting {
    /// Entries in the order of their first occurrence.
    entries: Vec<AuditEntry>,
    /// Positions in `entries`, by caller.
    positions: BTreeMap<String, Vec<usize>>,
    /// Identities, with the address of their latest use.
    certificates: BTreeMap<(HolderRole, String), Option<String>>,
}

impl Waiting {
    /// Returns the position of the queued entry that equals `entry`, apart from its number of repetitions.
    fn find_equal(&self, entry: &AuditEntry) -> Option<usize> {
        let mut positions = self.positions.get(&entry.user)?.iter().copied();
        positions.find(|position| AuditEntry { repeated: 0, ..self.entries[*position].clone() } == *entry)
    }

    /// Adds an entry, or counts it as a repetition of an equal entry or of the summary entry.
    fn add(&mut self, mut entry: AuditEntry) {
        // `repeated` counts the occurrences after the first. It is above 0 for an entry that was put back.
        let count = std::mem::take(&mut entry.repeated).saturating_add(1);

        let is_full = self.entries.len() >= MAX_ENTRIES;
        // Only failures are limited, so that a caller cannot hide a success behind its own refusals.
        let exceeds_caller_limit = !entry.result.is_success()
            && self.positions.get(&entry.user).is_some_and(|own| own.len() >= MAX_ENTRIES_OF_CALLER);
        if (is_full || exceeds_caller_limit) && self.find_equal(&entry).is_none() {
            // The entry is replaced by a summary. In a full queue, all callers share it, so that the queue
            // stops growing.
            let user = if is_full { String::new() } else { entry.user };
            let result = if entry.result.is_success() { AuditResult::Done } else { AuditResult::Refused };
            entry = AuditEntry { user, action: "other".to_owned(), result, ..AuditEntry::default() };
        }
        match self.find_equal(&entry) {
            Some(position) => {
                self.entries[position].repeated = self.entries[position].repeated.saturating_add(count);
            }
            None => {
                self.positions.entry(entry.user.clone()).or_default().push(self.entries.len());
                self.entries.push(AuditEntry { repeated: count - 1, ..entry });
            }
        }
    }
}

impl AuditQueue {
    pub(super) fn add(&self, entry: AuditEntry) {
        self.waiting.lock().add(entry);
        self.added.notify_one();
    }

    /// Queues the fact that an identity has a certificate. `address` is set if the certificate was used.
    pub(crate) fn add_certificate(&self, role: HolderRole, id: &str, address: Option<String>) {
        let mut waiting = self.waiting.lock();
        let latest_address = waiting.certificates.entry((role, id.to_owned())).or_default();
        if address.is_some() {
            *latest_address = address;
        }
        self.added.notify_one();
    }

    /// Empties the queue, and returns its content as commands.
    pub(super) fn take_commands(&self) -> Vec<Command> {
        let Waiting { entries, certificates, .. } = std::mem::take(&mut *self.waiting.lock());
        let uses = certificates.into_iter().map(|((role, id), address)| Command::RecordCertificate {
            role,
            id,
            address,
            authority: None,
        });
        let records = entries
            .chunks(ENTRIES_OF_COMMAND)
            .map(|entries| Command::RecordAudit { entries: entries.to_vec() });
        records.chain(uses).collect()
    }

    /// Takes back a command that could not be committed.
    pub(super) fn put_back(&self, command: Command) {
        match command {
            Command::RecordAudit { entries } => {
                for entry in entries {
                    self.add(entry);
                }
            }
            Command::RecordCertificate { role, id, address, .. } => self.add_certificate(role, &id, address),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_leaves_room_for_other_callers() {
        let refusal = |user: &str, address: String| AuditEntry {
            user: user.to_owned(),
            address,
            result: AuditResult::Refused,
            ..crate::access::audit::describe("login", "token")
        };
        let queue = AuditQueue::default();
        for number in 0..10_000 {
            queue.add(refusal("", format!("127.0.0.{}", number % 100)));
        }
        queue.add(refusal("alice", String::new()));
        // The counts survive a failed commit.
        queue.take_commands().into_iter().for_each(|command| queue.put_back(command));
        let [Command::RecordAudit { entries }] = &queue.take_commands()[..] else { panic!("no entries") };
        assert_eq!(entries.len(), MAX_ENTRIES_OF_CALLER + 2);
        assert_eq!((entries[0].repeated, &*entries[MAX_ENTRIES_OF_CALLER].action), (99, "other"));
        assert_eq!(entries.iter().map(|entry| entry.repeated + 1).sum::<u32>(), 10_001);
        assert_eq!(entries.last(), Some(&refusal("alice", String::new())));
        assert!(queue.take_commands().is_empty());
    }

    #[test]
    fn successes_keep_their_details_and_large_queues_are_split() {
        let queue = AuditQueue::default();
        for number in 0..300 {
            let result = if number < 100 { AuditResult::Refused } else { AuditResult::Done };
            queue.add(AuditEntry { result, ..crate::access::audit::describe("join", number.to_string()) });
        }
        let commands = queue.take_commands();
        let [Command::RecordAudit { entries: first }, Command::RecordAudit { entries: second }] =
            &commands[..]
        else {
            panic!("{} commands", commands.len())
        };
        assert_eq!(first.len() + second.len(), MAX_ENTRIES_OF_CALLER + 1 + 200);
    }
}
