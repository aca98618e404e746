//! The audit log and the settings of its server.
//!
//! The log is bounded in bytes. If it simply dropped its oldest entries, an attacker could erase the traces
//! of an attack by flooding it with refused requests. So a full log first drops entries that exceed a share:
//! of one caller's failures, of one caller's successes, and of all failures.

use super::{Outcome, Rejection, State, domain::Domain, redaction::redact_text};
use crate::{event::Event, replay::records::has_plain_records};
use imbl::Vector;
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{AuditEntry, AuditRecord, AuditResult, AuditServer, Release, ServiceName, ids::Timestamp};

/// Largest size of the log in bytes, by [`measure`].
pub const MAX_AUDIT_BYTES: usize = 4 << 20;
/// Size to which a full log is reduced. Dropping many entries at once keeps the work for each entry small.
const REDUCED_BYTES: usize = MAX_AUDIT_BYTES / 8 * 7;
/// Share of one caller's successes. All callers without a name count as one.
const SUCCESS_SHARE: usize = MAX_AUDIT_BYTES / 2;
/// Share of one caller's failures.
const FAILURE_SHARE: usize = MAX_AUDIT_BYTES / 32;
/// Share of the failures of all callers.
const ALL_FAILURES_SHARE: usize = MAX_AUDIT_BYTES / 4;
/// Size that is counted for the numbers and field names of an entry.
const ENTRY_OVERHEAD: usize = 48;
/// Size at which the list of a release's services ends.
const MAX_RELEASE_BYTES: usize = 1024;
/// Number of hexadecimal digits that an entry has of an image's digest.
const DIGEST_DIGITS: usize = 12;

/// Entries, the oldest first, and their server.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct AuditLog {
    pub(super) records: Vector<Arc<AuditRecord>>,
    pub(super) bytes: usize,
    pub(super) server: Option<Arc<AuditServer>>,
}

/// Returns the bytes with which an entry counts for the limits.
fn measure(entry: &AuditEntry) -> usize {
    let texts = [&entry.user, &entry.address, &entry.action, &entry.stack, &entry.object, &entry.detail];
    ENTRY_OVERHEAD + texts.iter().map(|text| text.len()).sum::<usize>()
}

impl AuditLog {
    /// Adds the entry of a command with its outcome.
    pub(super) fn push_outcome(&mut self, at: Timestamp, entry: &AuditEntry, outcome: &Outcome) {
        let result = match outcome.as_ref().map_err(Rejection::plain) {
            Ok(_) => AuditResult::Done,
            Err(Rejection::NotFound(_)) => AuditResult::NotFound,
            Err(Rejection::Conflict(_)) => AuditResult::Conflict,
            Err(_) => AuditResult::Failed,
        };
        self.push(at, AuditEntry { result, ..entry.clone() });
    }

    pub(super) fn push(&mut self, at: Timestamp, entry: AuditEntry) {
        // The number follows the number of the newest entry. The log always has that entry, because each
        // reduction is followed by a new entry, so no number is used twice.
        let sequence = self.records.last().map_or(0, |last| last.sequence) + 1;
        if self.bytes + measure(&entry) > MAX_AUDIT_BYTES {
            self.reduce();
        }
        self.restore(Arc::new(AuditRecord { sequence, at, entry }));
    }

    /// Appends a record that has its number already, such as one from a snapshot.
    pub(super) fn restore(&mut self, record: Arc<AuditRecord>) {
        self.bytes += measure(&record.entry);
        self.records.push_back(record);
    }

    /// Drops the oldest entries that exceed a share, and then the oldest of all.
    fn reduce(&mut self) {
        let mut sizes: BTreeMap<&str, CallerSizes> = BTreeMap::new();
        for AuditRecord { entry, .. } in self.records.iter().map(Arc::as_ref) {
            let caller = sizes.entry(&entry.user).or_default();
            if entry.result.is_success() {
                caller.successes += measure(entry);
            } else {
                caller.failures += measure(entry);
            }
        }
        let mut reduction = Reduction { kept: self.records.iter().collect(), bytes: self.bytes };
        // Failures first, because anybody can cause them.
        if sizes.values().any(|caller| caller.failures > FAILURE_SHARE) {
            reduction.drop_oldest(|entry| {
                let Some(caller) = sizes.get_mut(entry.user.as_str()) else { return false };
                !entry.result.is_success() && take_excess(&mut caller.failures, FAILURE_SHARE, entry)
            });
        }
        reduction.drop_oldest(|entry| {
            let Some(caller) = sizes.get_mut(entry.user.as_str()) else { return false };
            entry.result.is_success() && take_excess(&mut caller.successes, SUCCESS_SHARE, entry)
        });
        let mut all_failures: usize = sizes.values().map(|caller| caller.failures).sum();
        reduction.drop_oldest(|entry| {
            !entry.result.is_success() && take_excess(&mut all_failures, ALL_FAILURES_SHARE, entry)
        });
        reduction.drop_oldest(|_| true);
        let Reduction { kept, bytes } = reduction;
        self.records = kept.into_iter().cloned().collect();
        self.bytes = bytes;
    }
}

/// Bytes of one caller's entries.
#[derive(Default)]
struct CallerSizes {
    failures: usize,
    successes: usize,
}

/// Entries that remain of a full log so far, and their size.
struct Reduction<'a> {
    kept: Vec<&'a Arc<AuditRecord>>,
    bytes: usize,
}

impl Reduction<'_> {
    /// Drops the entries that `should_drop` selects, the oldest first, until the log is small enough.
    fn drop_oldest(&mut self, mut should_drop: impl FnMut(&AuditEntry) -> bool) {
        self.kept.retain(|record| {
            let is_dropped = self.bytes > REDUCED_BYTES && should_drop(&record.entry);
            if is_dropped {
                self.bytes -= measure(&record.entry);
            }
            !is_dropped
        });
    }
}

/// Returns whether `size` exceeds its `share`, and if so, subtracts the size of `entry` from it.
fn take_excess(size: &mut usize, share: usize, entry: &AuditEntry) -> bool {
    let is_excess = *size > share;
    if is_excess {
        *size -= measure(entry);
    }
    is_excess
}

/// Returns `repository:tag@sha256:0123456789ab` for an image with a digest.
fn shorten_digest(image: &str) -> &str {
    const MARK: &str = "@sha256:";
    image.find(MARK).and_then(|start| image.get(..start + MARK.len() + DIGEST_DIGITS)).unwrap_or(image)
}

impl State {
    /// Returns the entry of a command, with the release that its applied `events` have begun.
    pub(super) fn name_releases(&self, entry: &AuditEntry, events: &[Event]) -> AuditEntry {
        let release = events.iter().find_map(|event| match event {
            Event::ReleaseBegan { stack, release } if **stack == *entry.stack => Some(release),
            _ => None,
        });
        let Some(release) = release.filter(|_| !has_plain_records(self)) else { return entry.clone() };
        let mut detail = self.describe_release_for_audit(&entry.stack, release);
        if !entry.detail.is_empty() {
            detail.push_str("; ");
            detail.push_str(&entry.detail);
        }
        entry.clone().with_detail(detail)
    }

    /// Returns a text such as `release 5: api (shop/api:2), old (removed)`. It is replicated, so it cannot
    /// change without a new feature level.
    fn describe_release_for_audit(&self, stack: &str, release: &Release) -> String {
        let mut parts = Vec::new();
        let mut bytes = 0;
        for (name, change) in &release.services {
            let service =
                self.service_named(&ServiceName::new(stack, name)).filter(|_| change.mode.is_some());
            let image =
                service.map_or("removed", |service| shorten_digest(&service.spec.template.container.image));
            bytes += name.len() + image.len();
            if bytes > MAX_RELEASE_BYTES {
                parts.push(format!("{} more", release.services.len() - parts.len()));
                break;
            }
            parts.push(format!("{name} ({image})"));
        }
        let separator = if parts.is_empty() { "" } else { ": " };
        format!("release {}{separator}{}", release.number, parts.join(", "))
    }

    /// Returns the entries of the audit log with a number above `sequence`, the oldest first.
    pub fn audit_records_after(
        &self,
        sequence: u64,
    ) -> impl DoubleEndedIterator<Item = Arc<AuditRecord>> + use<> {
        let position = self.audit.records.binary_search_by(|record| record.sequence.cmp(&sequence));
        let first = match position {
            Ok(index) => index + 1,
            Err(next_higher) => next_higher,
        };
        self.audit.records.skip(first).into_iter()
    }

    /// Returns the number of the newest entry of the audit log; 0 if there is none.
    #[must_use]
    pub fn last_audit_sequence(&self) -> u64 {
        self.audit.records.last().map_or(0, |last| last.sequence)
    }

    /// Returns the server that gets the entries of the audit log.
    #[must_use]
    pub fn audit_server(&self) -> Option<&Arc<AuditServer>> {
        self.audit.server.as_ref()
    }
}

pub(crate) fn redact_audit_server(server: &mut AuditServer) {
    // Some servers expect a key in the URL.
    redact_text(&mut server.url);
    server.authorization = None;
}

/// Events about the audit log.
pub(crate) struct Audit;

impl Domain for Audit {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::AuditRecorded { entry } => state.audit.push(state.now, (**entry).clone()),
            Event::AuditServerSet { server } => state.audit.server.clone_from(server),
            _ => {}
        }
    }
}
