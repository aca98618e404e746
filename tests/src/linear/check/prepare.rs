//! Prepares a history for the search, which looks for an order of the operations that explains all results.
//! Finds out which writes without a response happened, because a client has read their value.

use super::format_operation;
use crate::linear::history::{Call, Operation, Outcome};
use std::collections::HashMap;

/// Operation with the version that it created, if any client observed that version.
pub(super) type ObservedOperation = (Operation, Option<u64>);

/// History of one register, prepared for the search.
#[derive(Default)]
pub(super) struct PreparedHistory {
    /// Operations with a known result.
    pub(super) completed: Vec<ObservedOperation>,
    /// Writes with an unknown result.
    pub(super) uncertain_writes: Vec<ObservedOperation>,
}

impl PreparedHistory {
    /// Returns the history up to a moment, with which the check finds the first contradiction. Writes in
    /// progress at that moment have an unknown result.
    pub(super) fn up_to(&self, moment: u64) -> PreparedHistory {
        let mut history = PreparedHistory::default();
        for (operation, version) in self.completed.iter().chain(&self.uncertain_writes) {
            if operation.outcome != Outcome::Unknown && operation.end <= moment {
                history.completed.push((operation.clone(), *version));
            } else if operation.start < moment
                && matches!(operation.outcome, Outcome::Done { .. } | Outcome::Unknown)
            {
                history.uncertain_writes.push((operation.clone(), *version));
            }
        }
        history
    }
}

/// Observations of the clients about the values of a register. Every write has a different value.
#[derive(Default)]
struct ObservedValues {
    /// Version of each value.
    versions: HashMap<u64, u64>,
    /// End of the first read that returned a value.
    first_reads: HashMap<u64, u64>,
}

/// Collects the observed values.
///
/// # Errors
/// If a value has two versions, or a version has two values.
fn collect_values(operations: &[&Operation]) -> Result<ObservedValues, String> {
    let mut observed = ObservedValues::default();
    let mut values: HashMap<u64, u64> = HashMap::new();
    for operation in operations {
        let (value, version) = match (operation.call, operation.outcome) {
            (Call::Read, Outcome::Read { value: Some(value), version }) => {
                let first = observed.first_reads.entry(value).or_insert(operation.end);
                *first = (*first).min(operation.end);
                (value, version)
            }
            (Call::Write { value } | Call::Cas { value, .. }, Outcome::Done { version }) => (value, version),
            _ => continue,
        };
        let version_of = *observed.versions.entry(value).or_insert(version);
        let value_of = *values.entry(version).or_insert(value);
        if version_of != version || value_of != value {
            return Err(format!(
                "value {value} has version {version}, but also: value {value} version {version_of}, value \
                 {value_of} version {version}\n{}",
                format_operation(operation)
            ));
        }
    }
    Ok(observed)
}

/// Prepares the history of one register. A write without a response whose value was read did happen, before
/// the end of the first such read: it gets the version and the end of this read. Failed operations and reads
/// without a result are dropped.
///
/// # Errors
/// If the observed values contradict each other.
pub(super) fn prepare_history(operations: &[&Operation]) -> Result<PreparedHistory, String> {
    let observed = collect_values(operations)?;
    let mut prepared = PreparedHistory::default();
    for operation in operations {
        let mut operation = Operation::clone(operation);
        match (operation.call, operation.outcome) {
            (_, Outcome::Failed) | (Call::Read, Outcome::Unknown) => {}
            (Call::Write { value } | Call::Cas { value, .. }, Outcome::Unknown) => {
                let (Some(version), Some(first_read)) =
                    (observed.versions.get(&value), observed.first_reads.get(&value))
                else {
                    prepared.uncertain_writes.push((operation, None));
                    continue;
                };
                if *first_read <= operation.start {
                    return Err(format!(
                        "{}\nwas read before it was requested",
                        format_operation(&operation)
                    ));
                }
                operation.outcome = Outcome::Done { version: *version };
                operation.end = *first_read;
                prepared.completed.push((operation, Some(*version)));
            }
            (_, Outcome::Done { version }) => prepared.completed.push((operation, Some(version))),
            // Reads, and rejected compare-and-sets. They create no version.
            _ => prepared.completed.push((operation, None)),
        }
    }
    Ok(prepared)
}
