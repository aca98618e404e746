//! Tells whether a deleted volume has left the store of its unit, which the unit's own loop sees to. Only a
//! plain volume can be kept, because the store goes with its unit.

use super::Standbys;
use super::placement::{find_unit, measure};
use super::store::count_spare_bytes;

/// Progress of a volume out of its store.
pub(crate) enum Departure {
    /// It is a plain volume, or none at all.
    Complete,
    /// Its data is still in the store.
    UnderWay,
    /// Its store is gone.
    NoData,
    /// The node's disk cannot take its data.
    NoRoom,
}

impl Standbys {
    /// Returns how far a deleted volume is. Blocks.
    pub(crate) fn examine_departure(&self, name: &str) -> Departure {
        let Some(id) = find_unit(&self.volumes, name) else { return Departure::Complete };
        let Some(unit) = self.find(&id).filter(|unit| !unit.store.is_missing()) else {
            // The unit may have finished just now.
            return if find_unit(&self.volumes, name).is_some() {
                Departure::NoData
            } else {
                Departure::Complete
            };
        };
        // While a copy is being made, the free space says nothing.
        if !unit.status.lock().stuck.contains(name) {
            return Departure::UnderWay;
        }
        match (measure(&unit.store.live().join(name)), count_spare_bytes(&self.volumes)) {
            (Ok(bytes), Ok(spare)) if spare < bytes => Departure::NoRoom,
            _ => Departure::UnderWay,
        }
    }
}
