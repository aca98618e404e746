//! Model of a machine's disk. It does what steps and users ask for, and decides nothing.

use super::{TICK, ledger::Writes};
use anyhow::{Context, Result, ensure};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{CopyRole, VolumeCopy, find_former_epoch, ids::Timestamp};
use wharf_standby::{DiskStep, Fate, Record, Source, Tending, add_ancestors};

/// In one of this many ticks, the disk has no room for a copy of a former writer's data.
const FULL_TICKS: u64 = 4;

/// Data of one volume.
#[derive(Clone, Debug, Default)]
pub(super) struct Data {
    pub(super) writes: Writes,
    pub(super) ancestors: Vec<String>,
}

/// Data by volume.
type Contents = BTreeMap<String, Data>;

/// Subvolumes of a unit.
#[derive(Clone, Debug, Default)]
pub(super) struct Store {
    pub(super) live: Contents,
    pub(super) rounds: BTreeMap<String, Contents>,
    kept: BTreeMap<String, Contents>,
}

impl Store {
    pub(super) fn list_rounds(&self) -> Vec<String> {
        self.rounds.keys().cloned().collect()
    }

    pub(super) fn keep_only(&mut self, round: Option<&String>) {
        self.rounds.retain(|name, _| Some(name) == round);
    }

    /// Adds all rounds to the ancestors of a volume, and returns these.
    pub(super) fn note_ancestors(&mut self, name: &str) -> Vec<String> {
        let rounds = self.list_rounds();
        let Some(data) = self.live.get_mut(name) else { return rounds };
        add_ancestors(&mut data.ancestors, &rounds);
        data.ancestors.clone()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Snapshot {
    Copy(Writes),
    /// Unit and key of a subvolume in `kept`.
    Link(Arc<str>, String),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    /// Volumes that are in no store.
    pub(super) plain: Contents,
    /// Unit that contains each other volume.
    pub(super) markers: BTreeMap<String, Arc<str>>,
    /// Records and stores by unit.
    pub(super) records: BTreeMap<Arc<str>, Arc<Record>>,
    pub(super) stores: BTreeMap<Arc<str>, Store>,
    /// Snapshots and their times, by volume and name.
    snapshots: BTreeMap<(String, String), (Snapshot, Option<Timestamp>)>,
    /// Deleted volumes by id, each with a disk that has only its data and snapshots.
    pub(super) deleted: BTreeMap<u64, (&'static str, Disk)>,
}

impl Disk {
    fn find_store(&self, name: &str) -> Option<&Store> {
        self.stores.get(self.markers.get(name)?)
    }

    pub(super) fn open_store(&mut self, unit: &str) -> Result<&mut Store> {
        self.stores.get_mut(unit).context("the store is missing")
    }

    pub(super) fn contains(&self, unit: &str, name: &str) -> bool {
        self.markers.get(name).is_some_and(|id| **id == *unit)
    }

    pub(super) fn has_data(&self, name: &str) -> bool {
        self.plain.contains_key(name) || self.find_store(name).is_some()
    }

    /// Makes a volume plain and empty if the store that its marker names is gone.
    pub(super) fn leave_lost_store(&mut self, name: &str) {
        if !self.has_data(name) && self.markers.remove(name).is_some() {
            self.plain.insert(name.to_owned(), Data::default());
        }
    }

    pub(super) fn has_directory(&self, name: &str) -> bool {
        self.plain.contains_key(name) || self.markers.contains_key(name)
    }

    /// Returns the directory of a volume, which is created if it is missing.
    pub(super) fn open(&mut self, name: &str, ignores_stores: bool) -> &mut Data {
        match self.markers.get(name).and_then(|unit| self.stores.get_mut(unit)?.live.get_mut(name)) {
            Some(data) if !ignores_stores => data,
            _ => self.plain.entry(name.to_owned()).or_default(),
        }
    }

    /// Returns the writes in a snapshot, unless it is missing or has lost its store.
    pub(super) fn read_snapshot(&self, name: &str, id: &str) -> Option<Writes> {
        match &self.snapshots.get(&(name.to_owned(), id.to_owned()))?.0 {
            Snapshot::Copy(writes) => Some(*writes),
            Snapshot::Link(unit, key) => Some(self.stores.get(unit)?.kept.get(key)?.get(name)?.writes),
        }
    }

    /// Returns each copy of a volume that a user could get, with its kind or the name of its snapshot.
    pub(super) fn list_writes(&self, name: &str) -> Vec<(&str, Writes)> {
        let mut copies = Vec::from_iter(self.plain.get(name).map(|data| ("plain", data.writes)));
        let live = self.find_store(name).and_then(|store| store.live.get(name));
        copies.extend(live.map(|data| ("live", data.writes)));
        for (unit, record) in self.records.iter().filter(|(_, record)| !record.held.removed.contains(name)) {
            let Some(store) = self.stores.get(unit) else { continue };
            let round = record.find_unkept_copy().and_then(|round| store.rounds.get(round)?.get(name));
            copies.extend(round.map(|data| ("round", data.writes)));
            let unshown = record.held.former.iter().filter(|(_, former)| former.volumes == 0);
            let kept = unshown.filter_map(|(key, _)| store.kept.get(key)?.get(name));
            copies.extend(kept.map(|data| ("kept", data.writes)));
        }
        for (_, id) in self.snapshots.keys().filter(|(volume, _)| volume == name) {
            copies.extend(self.read_snapshot(name, id).map(|writes| (id.as_str(), writes)));
        }
        copies.extend(self.deleted.values().flat_map(|(_, kept)| kept.list_writes(name)));
        copies
    }

    /// Returns the writes of all copies of a volume.
    pub(super) fn collect_writes(&self, name: &str, with_user_snapshots: bool) -> Writes {
        let copies = self.list_writes(name).into_iter();
        let copies = copies.filter(|(kind, _)| with_user_snapshots || !kind.starts_with("user-"));
        copies.fold(0, |all, (_, writes)| all | writes)
    }

    /// Returns the reports of the snapshots, and of the plain volumes that have ancestors.
    pub(super) fn list_copies(&self) -> Vec<(String, VolumeCopy)> {
        let mut copies = Vec::new();
        for (name, Data { ancestors, .. }) in self.plain.iter().filter(|(_, data)| !data.ancestors.is_empty())
        {
            copies.push((name.clone(), VolumeCopy { ancestors: ancestors.clone(), ..VolumeCopy::default() }));
        }
        for ((name, id), &(_, time)) in &self.snapshots {
            let (role, epoch) =
                find_former_epoch(id).map_or((CopyRole::Snapshot, 0), |epoch| (CopyRole::Former, epoch));
            let copy = VolumeCopy { role, snapshot: id.clone(), time, epoch, ..VolumeCopy::default() };
            copies.extend(self.read_snapshot(name, id).and(Some((name.clone(), copy))));
        }
        copies
    }

    /// Does nothing if a snapshot has the name already.
    fn add_snapshot(&mut self, name: &str, id: &str, snapshot: Snapshot, time: Option<Timestamp>) {
        self.snapshots.entry((name.to_owned(), id.to_owned())).or_insert((snapshot, time));
    }

    pub(super) fn take_user_snapshot(&mut self, name: &str, now: Timestamp) {
        if self.has_data(name) {
            let copy = Snapshot::Copy(self.open(name, /* ignores_stores */ false).writes);
            self.add_snapshot(name, &format!("user-{}", now.0 % 1_000_000), copy, Some(now));
        }
    }

    /// Destroys the store that has the data of a volume, together with its record. Markers and links stay.
    pub(super) fn lose_store(&mut self, name: &str) {
        if let Some(unit) = self.markers.get(name) {
            self.stores.remove(unit);
            self.records.remove(unit);
        }
    }

    /// Deletes a volume at the leader's request.
    pub(super) fn delete(&mut self, name: &str, keeps_snapshots: bool) {
        self.plain.remove(name);
        self.markers.remove(name);
        if !keeps_snapshots {
            for record in self.records.values_mut().filter(|record| record.held.known.contains(name)) {
                Arc::make_mut(record).note_removal(name);
            }
            self.snapshots.retain(|(volume, _), _| volume != name);
        }
    }

    /// Puts a volume aside as the deleted volume `id`. Returns false while it is still in a store.
    pub(super) fn keep_deleted(&mut self, name: &'static str, id: u64) -> bool {
        if self.find_store(name).is_some() {
            return false;
        }
        let mut kept = Disk::default();
        kept.plain.extend(self.plain.remove_entry(name));
        kept.snapshots.clone_from(&self.snapshots);
        kept.snapshots
            .retain(|(volume, _), (snapshot, _)| volume == name && matches!(snapshot, Snapshot::Copy(_)));
        if !kept.plain.is_empty() || !kept.snapshots.is_empty() {
            self.deleted.entry(id).or_insert((name, kept));
        }
        true
    }

    /// Brings the deleted volume `id` back under its name.
    pub(super) fn undelete(&mut self, id: u64) {
        if let Some((_, kept)) = self.deleted.remove(&id) {
            self.plain.extend(kept.plain);
            self.snapshots.extend(kept.snapshots);
        }
    }

    pub(super) fn attach(&mut self, unit: &Arc<str>, name: &str) -> Result<()> {
        ensure!(!self.markers.contains_key(name), "{name} is not plain");
        let data = self.plain.remove(name).unwrap_or_default();
        self.stores.entry(unit.clone()).or_default().live.insert(name.to_owned(), data);
        self.markers.insert(name.to_owned(), unit.clone());
        Ok(())
    }

    pub(super) fn detach(&mut self, unit: &str, name: &str) -> Result<()> {
        let store = self.open_store(unit)?;
        store.note_ancestors(name);
        let data = store.live.get(name).context("its data is missing")?.clone();
        if self.contains(unit, name) {
            self.plain.insert(name.to_owned(), data);
            self.markers.remove(name);
        }
        Ok(())
    }

    pub(super) fn keep(&mut self, unit: &str, source: Source, key: String) -> Result<()> {
        let store = self.open_store(unit)?;
        let contents = match source {
            Source::Live => &store.live,
            Source::Round(round) => store.rounds.get(&round).context("the round is missing")?,
        };
        store.kept.insert(key, contents.clone());
        Ok(())
    }

    /// Returns the number of the volumes whose data remains.
    pub(super) fn tend(&mut self, unit: &Arc<str>, Tending { key, former, volumes }: Tending) -> usize {
        let link = Snapshot::Link(unit.clone(), key.clone());
        let mut kept =
            self.stores.get_mut(unit).and_then(|store| store.kept.remove(&key)).unwrap_or_default();
        let mut remaining = 0;
        for (name, fate) in volumes {
            if fate == Fate::Show && kept.contains_key(&name) {
                self.add_snapshot(&name, &former.snapshot, link.clone(), former.time);
            }
            let place = (name, former.snapshot.clone());
            let is_linked = self.snapshots.get(&place).is_some_and(|(snapshot, _)| *snapshot == link);
            if is_linked && fate != Fate::Delete {
                remaining += 1;
                continue;
            }
            kept.remove(&place.0);
            if is_linked {
                self.snapshots.remove(&place);
            }
        }
        if let Some(store) = self.stores.get_mut(unit) {
            store.kept.extend((remaining > 0).then_some((key, kept)));
        }
        remaining
    }

    pub(super) fn execute(&mut self, unit: &Arc<str>, step: DiskStep, now: Timestamp) -> Result<()> {
        match step {
            DiskStep::MountStore => drop(self.stores.entry(unit.clone()).or_default()),
            DiskStep::Bind(name) => {
                ensure!(self.open_store(unit)?.live.contains_key(&name), "{name} is missing");
            }
            DiskStep::RequireDirectory(name) => ensure!(self.has_directory(&name), "{name} has no directory"),
            DiskStep::RequirePlain(name) => ensure!(!self.markers.contains_key(&name), "{name} is not plain"),
            DiskStep::LeaveLostStore(name) => self.leave_lost_store(&name),
            DiskStep::CreateLive(round) => {
                let store = self.open_store(unit)?;
                store.live = store.rounds.get(&round).context("the round is missing")?.clone();
            }
            DiskStep::Adopt { name, snapshot } if !self.contains(unit, &name) => {
                ensure!(!self.markers.contains_key(&name), "{name} is in another unit");
                if let Some(data) = self.plain.remove(&name) {
                    self.add_snapshot(&name, &snapshot, Snapshot::Copy(data.writes), Some(now));
                }
                self.markers.insert(name, unit.clone());
            }
            DiskStep::Save { name, snapshot, time } => {
                if let Some(writes) =
                    self.stores.get(unit).and_then(|store| Some(store.live.get(&name)?.writes))
                {
                    ensure!(!(now.0 / TICK).is_multiple_of(FULL_TICKS), "the disk is full");
                    self.add_snapshot(&name, &snapshot, Snapshot::Copy(writes), time.or(Some(now)));
                }
            }
            DiskStep::GiveUp(name) if self.contains(unit, &name) => {
                self.plain.remove(&name);
                self.markers.remove(&name);
            }
            DiskStep::DeleteLive => self.open_store(unit)?.live.clear(),
            DiskStep::DeleteOtherRounds(round) => self.open_store(unit)?.keep_only(Some(&round)),
            DiskStep::DeleteDetached(name) if !self.contains(unit, &name) => {
                self.open_store(unit)?.live.remove(&name);
            }
            DiskStep::Adopt { .. } | DiskStep::GiveUp(_) | DiskStep::DeleteDetached(_) => {}
            // The model has no mounts, no sizes and no unfinished copies.
            DiskStep::MountExistingStore
            | DiskStep::SetLimit(_)
            | DiskStep::DeleteStaged(_)
            | DiskStep::DeleteScratch => {}
        }
        Ok(())
    }
}
