//! Effects of what nodes find at the mounts of their tasks.
//!
//! A node chooses only the finding for each mount. Data, service, path and image follow from its task, and no
//! finding undoes a known write. Only the write to a directory below `/etc` or `/usr` places data, on the
//! task's own node. So a node can only say what it could also make true.

use crate::{command::TaskReport, event::Event, state::State};
use std::{borrow::Cow, collections::BTreeMap, path::Path};
use wharf_model::{
    DataFinding, DataId, DataMount, DataObservation, DataRecord, DataWriter, DesiredState, DirectoryEvidence,
    DirectoryKey, Service, Slot, Task, TaskState, is_program_directory,
};

/// Records as the earlier reports of a command leave them.
type Records<'a> = BTreeMap<DataId, Cow<'a, DataRecord>>;

/// Returns the effects of accepted reports, which are among `events`. `new_volumes` are the events with which
/// these reports create image volumes.
pub(super) fn record(state: &State, events: &[Event], new_volumes: &[Event]) -> Vec<Event> {
    let extended = (!new_volumes.is_empty()).then(|| state.with_events(new_volumes));
    let state = extended.as_ref().unwrap_or(state);
    let mut records = Records::new();
    let mut observed = Vec::new();
    for event in events {
        if let Event::TaskReported { report } = event {
            observed.extend(derive_events(state, report, &mut records));
        }
    }
    observed
}

/// Returns whether a report that repeats the state of its task has news about its data.
pub(super) fn has_changes(state: &State, report: &TaskReport) -> bool {
    !report.state.is_final() && !derive_events(state, report, &mut Records::new()).is_empty()
}

/// Returns the observations of one report that change a record.
fn derive_events<'a>(state: &'a State, report: &TaskReport, records: &mut Records<'a>) -> Vec<Event> {
    let mut events = Vec::new();
    let Some(task) = state.task(report.task) else { return events };
    let Some(service) = state.service(task.service) else { return events };
    let reporter = Reporter { state, service, task, report };
    for mount in
        state.list_possible_task_data(task).into_iter().filter(|mount| reporter.may_speak_about(mount))
    {
        let record = records
            .entry(mount.data.clone())
            .or_insert_with(|| state.find_data(&mount.data).map_or_else(Cow::default, Cow::Borrowed));
        for find in [Reporter::find_presence, Reporter::find_empty_start, Reporter::find_writes] {
            let Some(observation) = find(&reporter, &mount, record) else { continue };
            let mut changed = DataRecord::clone(record);
            changed.observe(report.node, &observation);
            if changed != **record {
                *record = Cow::Owned(changed);
                if matches!(observation, DataObservation::Writer { is_written: true, .. }) {
                    events.extend(reporter.tie_program_directory(&mount));
                }
                events.push(Event::DataObserved { data: mount.data.clone(), node: report.node, observation });
            }
        }
    }
    events
}

/// Report with its task.
struct Reporter<'a> {
    state: &'a State,
    service: &'a Service,
    task: &'a Task,
    report: &'a TaskReport,
}

impl Reporter<'_> {
    /// Returns whether the mount has the data of its record, and not another copy.
    fn may_speak_about(&self, mount: &DataMount) -> bool {
        if self.state.awaits_first_write(mount.data.as_str()) {
            return self.state.records_program_directories()
                && matches!(self.task.slot, Slot::Replica(_))
                && self.find_finding(mount) == Some(DataFinding::Written);
        }
        let DataId::Volume(name) = &mount.data else { return true };
        let Some(volume) = self.state.volume(name) else { return false };
        // A node that only reads shared storage must not be able to stop its backups.
        let has_data = if volume.is_shared() {
            mount.is_writable
        } else {
            !volume.data.has_home() || volume.data.is_on(self.report.node)
        };
        has_data && !volume.removing && volume.spec.can_hold_data()
    }

    /// Ties the slot to the node on which it has written a directory that its placement has not reserved.
    fn tie_program_directory(&self, written: &DataMount) -> Option<Event> {
        let Slot::Replica(slot) = self.task.slot else { return None };
        if self.service.is_run() || !is_program_directory(Path::new(written.data.as_str())) {
            return None;
        }
        let mounts = &self.state.template_of(self.task)?.container.mounts;
        let source =
            mounts.iter().find(|mount| *mount.target == *written.target)?.find_writable_directory()?;
        let key = DirectoryKey { service: self.service.name.clone(), slot, source: source.into() };
        if self.state.directory(&key).is_some() {
            return None;
        }
        Some(Event::DirectoryAssigned { key, node: self.report.node, evidence: DirectoryEvidence::Confirmed })
    }

    fn find_finding(&self, mount: &DataMount) -> Option<DataFinding> {
        self.report.data.get(&*mount.target).copied()
    }

    /// Returns whether the task has started, or its node does not know that for certain.
    fn may_have_started(&self) -> bool {
        self.report.state >= TaskState::Starting
            && (!self.report.never_started || self.task.status.has_started())
    }

    /// Returns that the data is missing, or that it is back.
    fn find_presence(&self, mount: &DataMount, record: &DataRecord) -> Option<DataObservation> {
        // A task that ends has not looked since it started, or waits no longer.
        if self.report.state.is_final() || self.task.desired > DesiredState::Running {
            return None;
        }
        let finding = self.find_finding(mount);
        if finding == Some(DataFinding::Missing) {
            return Some(DataObservation::Missing(self.task.id));
        }
        // An older task may still run on the directory that has gone.
        let waiting = record.find_waiting_task(self.report.node)?;
        // A node does not check each read-only mount, so only these starts prove something without a finding.
        let has_passed_check = self.may_have_started() && (mount.is_writable || self.task.id == waiting);
        let has_looked_since = self.task.id >= waiting
            || self.task.status.state < TaskState::Starting
            || self.state.task(waiting).is_none_or(|task| task.is_final());
        (has_looked_since && (finding.is_some() || has_passed_check)).then_some(DataObservation::Returned)
    }

    /// Returns that the task has started without the earlier files, unless the record has that already.
    fn find_empty_start(&self, mount: &DataMount, record: &DataRecord) -> Option<DataObservation> {
        let is_new = record.find_empty_start() < Some(self.task.id);
        let is_writer = mount.is_writable && !self.service.is_run();
        (is_new && is_writer && self.find_finding(mount) == Some(DataFinding::StartedEmpty))
            .then_some(DataObservation::StartedEmpty(self.task.id))
    }

    /// Returns that the task is a writer, or that there is nothing written.
    fn find_writes(&self, mount: &DataMount, record: &DataRecord) -> Option<DataObservation> {
        let finding = self.find_finding(mount);
        // Runs mount ever new paths, whose records nothing would end.
        let is_path_of_run = self.service.is_run() && self.state.find_data(&mount.data).is_none();
        if !mount.is_writable
            || !self.may_have_started()
            || finding == Some(DataFinding::Missing)
            || is_path_of_run
        {
            return None;
        }
        if finding == Some(DataFinding::Unwritten) && self.can_know_unwritten(mount, record) {
            return Some(DataObservation::Unwritten);
        }
        let container = &self.state.template_of(self.task)?.container;
        let writer = DataWriter {
            service: self.service.name.clone(),
            slot: self.task.slot,
            node: self.report.node,
            target: mount.target.clone(),
            subpath: mount.subpath.clone(),
            inner_mounts: container
                .list_mounts_within(&mount.target)
                .map(|inner| inner.target.clone())
                .collect(),
            image: container.get_image_name().into(),
            task: self.task.id,
        };
        let is_written = matches!(finding, Some(DataFinding::Written | DataFinding::StartedEmpty));
        Some(DataObservation::Writer { writer, is_written })
    }

    /// Returns whether the node can know that nothing has written the data. It knows its own volumes. In a
    /// directory of the user it only sees the writes of this task, so it must have watched all earlier ones.
    fn can_know_unwritten(&self, mount: &DataMount, record: &DataRecord) -> bool {
        let node = self.report.node;
        let is_first = || record.has_no_writer_but(node, self.task.id);
        if record.is_written() {
            return false;
        }
        let DataId::Volume(name) = &mount.data else { return record.is_unwritten_on(node) || is_first() };
        self.state.volume(name).is_some_and(|volume| {
            let is_new = !record.is_on(node) || record.is_reserved_on(node);
            !volume.is_shared()
                && (volume.spec.is_directory() || record.is_unwritten_on(node) || (is_new && is_first()))
        })
    }
}
