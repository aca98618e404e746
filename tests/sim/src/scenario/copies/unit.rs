//! Executes the steps of `wharf_standby` for one unit on the model of a disk. A step that waits for tasks or
//! for the network holds its pass up, as in the agent, while further orders arrive.

use super::disk::Disk;
use anyhow::Result;
use std::{sync::Arc, time::Duration};
use wharf_model::{
    VolumeCopy,
    ids::{TaskId, Timestamp},
};
use wharf_standby::{
    Clocks, Fact, Lineage, Observed, Pass, Record, Removal, Status, Step, StoreState, Write,
};

/// Tasks that have mounted a volume, with its name.
pub(super) type Users = [(TaskId, &'static str)];

pub(super) fn read_clocks(now: Timestamp) -> Clocks {
    Clocks { uptime: Duration::from_millis(now.0), wall: now }
}

/// An agent's memory about a unit. The record is on the disk.
#[derive(Default)]
pub(super) struct Unit {
    pub(super) id: Arc<str>,
    pub(super) status: Status,
    /// Time of the last renewal of the lease.
    pub(super) granted: Option<Duration>,
    /// Pass that is held up, and the step that waits.
    pub(super) waiting: Option<(Pass, Step)>,
}

impl Unit {
    pub(super) fn new(id: &Arc<str>) -> Self {
        Unit { id: id.clone(), ..Unit::default() }
    }

    pub(super) fn load(id: &Arc<str>, record: &Record, now: Timestamp) -> Self {
        Unit { status: Status::restore(record, read_clocks(now)), ..Unit::new(id) }
    }

    pub(super) fn read(&self, disk: &Disk) -> Arc<Record> {
        disk.records.get(&self.id).cloned().unwrap_or_default()
    }

    pub(super) fn change<'a>(&self, disk: &'a mut Disk) -> &'a mut Record {
        Arc::make_mut(disk.records.entry(self.id.clone()).or_default())
    }

    pub(super) fn has_lease(&self, disk: &Disk, now: Timestamp) -> bool {
        self.read(disk).find_deadline(self.granted) > read_clocks(now).uptime
    }

    pub(super) fn admits(&self, disk: &Disk, name: &str, now: Timestamp) -> bool {
        let record = self.read(disk);
        self.status.admit(&record, name, record.find_deadline(self.granted), read_clocks(now).uptime).is_ok()
    }

    /// Returns whether a step keeps new tasks away from a volume.
    pub(super) fn has_closed(&self, name: &str) -> bool {
        let names = self.waiting.as_ref().and_then(|(_, step)| find_closed_volumes(step));
        names.is_some_and(|names| names.iter().any(|closed| closed == name))
    }

    pub(super) fn list_copies(&self, disk: &Disk, now: Timestamp) -> Vec<(String, VolumeCopy)> {
        self.status.list_copies(&self.read(disk), self.has_lease(disk, now), now)
    }

    /// Goes on with the pass that is held up, or begins one. Returns at its end, or when it has to wait.
    pub(super) fn take_steps(&mut self, disk: &mut Disk, users: &Users, now: Timestamp) {
        match self.waiting.take() {
            Some((pass, step)) => self.run_pass(pass, Some(step), disk, users, now),
            None => self.run_pass(Pass::new(self.read(disk)), /* first */ None, disk, users, now),
        }
    }

    pub(super) fn run_pass(
        &mut self,
        mut pass: Pass,
        mut first: Option<Step>,
        disk: &mut Disk,
        users: &Users,
        now: Timestamp,
    ) {
        while let Some(step) =
            first.take().or_else(|| pass.next_step(&self.read(disk), &mut self.status, read_clocks(now)))
        {
            let has_users = find_closed_volumes(&step).is_some_and(|names| self.report_users(names, users));
            if has_users || matches!(step, Step::SendRound { .. }) {
                self.waiting = Some((pass, step));
                return;
            }
            if let Err(error) = self.execute(step, &mut pass.observed, disk, users, now) {
                pass.note_failure(error);
            }
        }
        self.status.error = pass.finish().err().map(|error| error.to_string()).unwrap_or_default();
    }

    /// Returns whether tasks use these volumes.
    fn report_users(&mut self, names: &[String], users: &Users) -> bool {
        let users = users.iter().filter(|(_, used)| names.iter().any(|name| name == used));
        self.status.blocking_tasks = users.map(|(task, _)| *task).collect();
        !self.status.blocking_tasks.is_empty()
    }

    pub(super) fn write(&self, write: Write, disk: &mut Disk) -> Result<()> {
        match write {
            Write::Keep(source, key) => disk.keep(&self.id, source, key)?,
            Write::Record(change) => change.apply(self.change(disk), &self.status),
        }
        Ok(())
    }

    fn execute(
        &mut self,
        step: Step,
        observed: &mut Observed,
        disk: &mut Disk,
        users: &Users,
        now: Timestamp,
    ) -> Result<()> {
        let id = &self.id.clone();
        match step {
            Step::ExamineStore => {
                let exists = disk.stores.contains_key(id);
                observed.store = Fact::Known(StoreState { exists, is_missing: !exists, is_read_only: false });
            }
            Step::ListContained(mut names) => {
                names.retain(|name| disk.contains(id, name));
                observed.contained = Fact::Known(names);
            }
            Step::ReadLineage(names) => {
                let store = disk.open_store(id)?;
                let data = names.iter().filter_map(|name| store.live.get(name));
                let ancestors = data.flat_map(|data| data.ancestors.clone()).collect();
                observed.lineage = Fact::Known(Lineage { rounds: store.list_rounds(), ancestors });
            }
            Step::FindRound(round) => {
                observed.has_round =
                    Fact::Known(disk.stores.get(id).is_some_and(|store| store.rounds.contains_key(&round)));
            }
            Step::ReportUsers(names) => observed.has_users = Fact::Known(self.report_users(&names, users)),
            Step::Attach(names) => {
                self.status.bound.retain(|name| !names.contains(name));
                names.iter().try_for_each(|name| disk.attach(id, name))?;
            }
            Step::Detach(names) => {
                self.status.bound.retain(|name| !names.contains(name));
                names.iter().try_for_each(|name| disk.detach(id, name))?;
            }
            Step::Disk(work) => work.into_iter().try_for_each(|step| disk.execute(id, step, now))?,
            Step::Write(write) => self.write(write, disk)?,
            Step::NoteCurrentData => {
                self.status.note_current_data(&self.read(disk), self.has_lease(disk, now), read_clocks(now));
            }
            Step::NoteAncestors(names) => {
                let store = disk.open_store(id)?;
                self.status.ancestors =
                    names.iter().map(|name| (name.clone(), store.note_ancestors(name))).collect();
            }
            Step::Tend(tending) => observed.remaining = Fact::Known(disk.tend(id, tending)),
            Step::Remove => match self.read(disk).judge_removal() {
                Removal::Nothing => {}
                Removal::Store => drop(disk.stores.remove(id)),
                Removal::All => {
                    disk.stores.remove(id);
                    disk.records.remove(id);
                }
            },
            // `run_pass` has waited for the tasks, and `network` sends rounds.
            Step::Close(_) | Step::Reopen | Step::SendRound { .. } => {}
            // The model has no lease file, no mounts and no log, and reports in each tick.
            Step::UpdateLease | Step::Remount(_) | Step::Announce(_) => {}
        }
        Ok(())
    }
}

/// Returns the volumes that no task may use during a step.
fn find_closed_volumes(step: &Step) -> Option<&[String]> {
    match step {
        Step::Close(names) | Step::Attach(names) | Step::Detach(names) => Some(names),
        _ => None,
    }
}
