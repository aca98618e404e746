//! Copies on one machine, and the steps that move or delete them, after `duties.rs`, `former.rs` and
//! `inventory.rs` in `agent/src/volumes/standby`.

use super::{
    ledger::Writes,
    store::{Store, Users},
};
use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};
use wharf_cluster::{
    ids::Timestamp,
    model::{CopyRole, VolumeCopy},
    standby::{
        Leftover, find_former_epoch, format_kept_snapshot_name, format_replaced_snapshot_name,
        format_standby_snapshot_name, list_safe_ancestors,
    },
    state::State,
};

/// Time for which a standby waits for a round of a new epoch, before it puts its earlier copy aside.
const FIRST_ROUND_TIME: Duration = Duration::from_secs(20);
/// Age up to which a standby's copy is reported without a time.
const CURRENT_AGE: Duration = Duration::from_secs(30);

/// Data of one volume.
#[derive(Clone, Debug, Default)]
pub(super) struct Data {
    pub(super) writes: Writes,
    pub(super) ancestors: Vec<String>,
}

/// Data by volume.
pub(super) type Contents = BTreeMap<&'static str, Data>;

#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    pub(super) writes: Writes,
    time: Option<Timestamp>,
    /// For the former copy of a standby: the unit in whose store it is, and the name of its round.
    origin: Option<(Arc<str>, String)>,
}

impl Snapshot {
    fn is_in_store(&self, unit: &str) -> bool {
        self.origin.as_ref().is_some_and(|(id, _)| **id == *unit)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    /// Volumes that are in no store.
    pub(super) plain: Contents,
    /// Stores by unit.
    pub(super) stores: BTreeMap<Arc<str>, Store>,
    /// Snapshots by volume and name.
    pub(super) snapshots: BTreeMap<(&'static str, String), Snapshot>,
    /// Deleted volumes by id, each with a disk that has only its data and snapshots.
    pub(super) deleted: BTreeMap<u64, (&'static str, Disk)>,
}

impl Disk {
    pub(super) fn find_store(&self, name: &str) -> Option<&Store> {
        self.stores.values().find(|store| store.live.contains_key(name))
    }

    pub(super) fn has_data(&self, name: &str) -> bool {
        self.plain.contains_key(name) || self.find_store(name).is_some()
    }

    /// Returns the directory of a volume, which is created if it is missing.
    pub(super) fn open(&mut self, name: &'static str, ignores_stores: bool) -> &mut Data {
        let in_store = self.stores.values_mut().find_map(|store| store.live.get_mut(name));
        match in_store {
            Some(data) if !ignores_stores => data,
            _ => self.plain.entry(name).or_default(),
        }
    }

    /// Returns each copy of a volume, with its kind or the name of its snapshot.
    pub(super) fn list_writes(&self, name: &str) -> Vec<(&str, Writes)> {
        let mut copies = Vec::from_iter(self.plain.get(name).map(|data| ("plain", data.writes)));
        for store in self.stores.values() {
            copies.extend(store.live.get(name).map(|data| ("live", data.writes)));
            let copied = store.find_unkept_copy().and_then(|round| round.contents.get(name));
            copies.extend(copied.map(|data| ("round", data.writes)));
        }
        for ((volume, id), snapshot) in &self.snapshots {
            if *volume == name {
                copies.push((id.as_str(), snapshot.writes));
            }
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

    /// Like the agent, this does nothing if a snapshot has the name already.
    fn save(&mut self, name: &'static str, id: String, writes: Writes, time: Option<Timestamp>) {
        self.snapshots.entry((name, id)).or_insert(Snapshot { writes, time, origin: None });
    }

    pub(super) fn take_user_snapshot(&mut self, name: &'static str, now: Timestamp) {
        if self.has_data(name) {
            let writes = self.open(name, /* ignores_stores */ false).writes;
            self.save(name, format!("user-{}", now.0 % 1_000_000), writes, Some(now));
        }
    }

    /// Destroys the store that has the data of a volume, together with its record.
    pub(super) fn lose_store(&mut self, name: &str) {
        let Some(unit) = self.find_store(name).map(|store| store.member.order().unit.clone()) else { return };
        self.stores.remove(&unit);
        self.snapshots.retain(|_, snapshot| !snapshot.is_in_store(&unit));
    }

    /// Deletes a volume at the leader's request.
    pub(super) fn delete(&mut self, name: &str, keeps_snapshots: bool) {
        self.plain.remove(name);
        for store in self.stores.values_mut() {
            store.live.remove(name);
            if !keeps_snapshots && let Some(round) = &mut store.copy {
                round.contents.remove(name);
            }
        }
        self.snapshots.retain(|(volume, _), _| keeps_snapshots || *volume != name);
    }

    /// Puts a volume aside as the deleted volume `id`. Returns false while it is still in a store.
    pub(super) fn keep_deleted(&mut self, name: &'static str, id: u64) -> bool {
        if self.find_store(name).is_some() {
            return false;
        }
        let mut kept = Disk::default();
        kept.plain.extend(self.plain.remove_entry(name));
        let own = self
            .snapshots
            .iter()
            .filter(|((volume, _), snapshot)| *volume == name && snapshot.origin.is_none());
        kept.snapshots.extend(own.map(|(key, snapshot)| (key.clone(), snapshot.clone())));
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

    /// Deletes the former copies from which the present data descends.
    pub(super) fn delete_ancestors(&mut self, state: &State) {
        self.snapshots.retain(|(name, _), snapshot| {
            let Some(((_, round), volume)) = snapshot.origin.as_ref().zip(state.volume(name)) else {
                return true;
            };
            !list_safe_ancestors(state, volume).contains(round)
        });
    }

    /// Puts the last round of a store aside.
    pub(super) fn keep_copy(&mut self, store: &mut Store) {
        if let Some(round) = store.find_unkept_copy()
            && store.leftover != Some(Leftover::Discard)
        {
            let id = format_standby_snapshot_name(store.find_copy_epoch(), &round.name);
            for (name, data) in &round.contents {
                let origin = Some((store.member.order().unit.clone(), round.name.clone()));
                let snapshot = Snapshot { writes: data.writes, time: store.find_copy_time(), origin };
                self.snapshots.entry((*name, id.clone())).or_insert(snapshot);
            }
        }
        store.is_copy_kept = true;
    }

    /// Brings each store in line with its order.
    pub(super) fn take_steps(&mut self, users: &Users, now: Timestamp) {
        for unit in Vec::from_iter(self.stores.keys().cloned()) {
            // Meanwhile, `find_store` finds only the other stores.
            let Some(mut store) = self.stores.remove(&unit) else { continue };
            store.blocking_tasks.clear();
            if store.awaits_promotion {
                self.promote(&mut store, now);
            }
            store.is_ready = match (store.awaits_promotion, store.is_active_writer()) {
                (true, _) => false,
                (false, true) => self.write(&mut store, users),
                (false, false) => self.step_back(&mut store, users, now),
            };
            let has_former_copy = self.snapshots.values().any(|snapshot| snapshot.is_in_store(&unit));
            if store.leftover.is_none() || !store.is_ready || has_former_copy {
                self.stores.insert(unit, store);
            }
        }
    }

    fn promote(&mut self, store: &mut Store, now: Timestamp) {
        let Some(round) = &store.copy else { return };
        if store.volumes.iter().any(|name| self.find_store(name).is_some()) {
            return;
        }
        store.live = round.contents.clone();
        store.live.retain(|name, _| store.volumes.contains(name));
        for &name in &store.volumes {
            if let Some(data) = self.plain.remove(name) {
                self.save(name, format_replaced_snapshot_name(store.written_epoch), data.writes, Some(now));
            }
        }
        store.awaits_promotion = false;
    }

    /// Takes a step as the writer. Returns whether a round may follow.
    fn write(&mut self, store: &mut Store, users: &Users) -> bool {
        store.behind_since = None;
        store.compare_required_round(users);
        let (present, missing): (Vec<&'static str>, Vec<&'static str>) =
            store.volumes.iter().copied().partition(|name| store.live.contains_key(name));
        store.seen.extend(present);
        let must_wait = missing.iter().any(|name| {
            store.expected.contains(name)
                || store.seen.contains(name)
                || self.find_store(name).is_some()
                || (store.existing.contains(name) && !self.plain.contains_key(name))
        });
        if must_wait || !store.close(&missing, users) {
            return false;
        }
        for name in missing {
            store.live.insert(name, self.plain.remove(name).unwrap_or_default());
        }
        let epoch = store.member.order().epoch;
        if mem::replace(&mut store.seen_epoch, epoch) != epoch {
            store.note_ancestors();
        }
        let leaving = Vec::from_iter(store.live.keys().copied().filter(|name| !store.volumes.contains(name)));
        self.detach(store, &leaving, users)
    }

    /// Makes volumes of a store plain. Returns false if that has to wait for tasks.
    fn detach(&mut self, store: &mut Store, names: &[&'static str], users: &Users) -> bool {
        if !store.close(names, users) {
            return false;
        }
        for &name in names {
            store.note_ancestors();
            self.plain.extend(store.live.remove_entry(name));
        }
        true
    }

    /// Takes a step as the standby, or without a role. Returns whether `live` is empty.
    fn step_back(&mut self, store: &mut Store, users: &Users, now: Timestamp) -> bool {
        store.is_copy_kept |= !store.live.is_empty() && !store.member.is_sealed();
        let (own, foreign): (Vec<&'static str>, Vec<&'static str>) =
            store.live.keys().copied().partition(|name| store.own.contains(name));
        if !self.detach(store, &own, users) || !store.close(&foreign, users) {
            return false;
        }
        for (name, data) in mem::take(&mut store.live) {
            if !store.member.is_sealed() || !store.volumes.contains(&name) {
                let id = format_kept_snapshot_name(store.written_epoch);
                self.save(name, id, data.writes, store.find_copy_time());
            }
        }
        let is_behind = !store.member.has_current_copy() && store.find_unkept_copy().is_some();
        store.behind_since = is_behind.then_some(store.behind_since.unwrap_or(now));
        let has_waited = store.behind_since.is_some_and(|since| now.duration_since(since) > FIRST_ROUND_TIME);
        if store.leftover.is_some() || has_waited {
            self.keep_copy(store);
        }
        true
    }

    /// Returns the report of all copies, by volume.
    pub(super) fn list_copies(&self, now: Timestamp) -> BTreeMap<Arc<str>, Vec<VolumeCopy>> {
        let mut copies = BTreeMap::<Arc<str>, Vec<VolumeCopy>>::new();
        let mut add = |name: &str, copy: VolumeCopy| copies.entry(name.into()).or_default().push(copy);
        for (unit, store) in &self.stores {
            let time = store.find_copy_time();
            if store.is_active_writer() {
                let is_outdated = store.is_outdated();
                let live = VolumeCopy {
                    time: time.filter(|_| is_outdated || !store.has_lease(now)),
                    epoch: store.member.order().epoch,
                    unit: unit.to_string(),
                    is_outdated,
                    ..VolumeCopy::default()
                };
                for (name, data) in store.live.iter().filter(|(name, _)| store.volumes.contains(*name)) {
                    add(name, VolumeCopy { ancestors: data.ancestors.clone(), ..live.clone() });
                }
            } else if let Some(round) = store.find_unkept_copy()
                && (!store.member.is_writer() || store.member.is_sealed())
            {
                let time = time.filter(|time| now.duration_since(*time) > CURRENT_AGE);
                let epoch = store.find_copy_epoch();
                for name in round.contents.keys().filter(|name| store.volumes.contains(*name)) {
                    add(name, VolumeCopy { role: CopyRole::Standby, time, epoch, ..VolumeCopy::default() });
                }
            }
        }
        for (name, data) in self.plain.iter().filter(|(_, data)| !data.ancestors.is_empty()) {
            add(name, VolumeCopy { ancestors: data.ancestors.clone(), ..VolumeCopy::default() });
        }
        for ((name, id), snapshot) in &self.snapshots {
            let (role, epoch) =
                find_former_epoch(id).map_or((CopyRole::Snapshot, 0), |epoch| (CopyRole::Former, epoch));
            let time = snapshot.time;
            add(name, VolumeCopy { role, snapshot: id.clone(), time, epoch, ..VolumeCopy::default() });
        }
        copies
    }
}
