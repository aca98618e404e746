//! Groups replicated volumes into standby units (`Unit`). Two volumes of a node belong to one unit if a
//! service uses both, or if they are in one unit already. A container of `wharf run` or `docker run` ties no
//! volumes together, because it never fails over.

use super::users::{find_lasting_user, stays_plain};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{Service, ServiceName, StandbyChange, Volume, ids::NodeId};
use wharf_replicated::state::State;

/// Volumes of one node, with the services and the units that tie them together.
struct Group<'a> {
    node: NodeId,
    volumes: Vec<&'a Volume>,
    services: BTreeSet<ServiceName>,
    units: BTreeSet<&'a str>,
}

/// Returns the changes that give each volume its unit. Units are never split: a larger one does no harm.
/// `may_change` tells whether the writer of a volume's unit is ready for a change.
pub(super) fn regroup(state: &State, may_change: impl Fn(&Volume) -> bool) -> Vec<StandbyChange> {
    let mut changes = Vec::new();
    let mut groups = Vec::<Group<'_>>::new();
    for volume in state.volumes() {
        // A volume without such a writer is not to be replicated (any more), so it leaves its unit.
        // `volume.standby` is the record of its present unit.
        let Some(node) = state.find_standby_writer(volume) else {
            if volume.standby.is_some() && may_change(volume) && find_lasting_user(state, volume).is_none() {
                changes.push(StandbyChange::Leave { volume: volume.name.clone() });
            }
            continue;
        };
        if stays_plain(state, volume) {
            continue;
        }
        let following = state.list_following_services(volume);
        let services = following.into_iter().map(|service| service.name.clone()).collect();
        let mut group = Group {
            node,
            volumes: vec![volume],
            services,
            units: volume.standby.iter().map(|standby| &*standby.order.unit).collect(),
        };
        // Merge all earlier groups that share a unit or a service with this volume.
        let is_tied = |other: &mut Group<'_>| {
            let shares_unit = group.units.iter().any(|unit| other.units.iter().any(|known| known == unit));
            other.node == node && (shares_unit || !other.services.is_disjoint(&group.services))
        };
        for other in groups.extract_if(.., is_tied).collect::<Vec<_>>() {
            group.volumes.extend(other.volumes);
            group.services.extend(other.services);
            group.units.extend(other.units);
        }
        groups.push(group);
    }
    for Group { volumes, units, .. } in groups {
        // Nothing changes if all volumes of the group are in the same unit already.
        let is_one_unit = units.len() == 1 && volumes.iter().all(|volume| volume.standby.is_some());
        if !is_one_unit && volumes.iter().copied().all(&may_change) && can_merge(state, &volumes) {
            let names: BTreeSet<Arc<str>> = volumes.iter().map(|volume| volume.name.clone()).collect();
            changes.push(StandbyChange::Group { volumes: names.into_iter().collect() });
        }
    }
    changes
}

/// Returns whether the tasks of the volumes that would change their unit can be stopped. The unit of the
/// first name is continued.
fn can_merge(state: &State, volumes: &[&Volume]) -> bool {
    let members =
        || volumes.iter().filter_map(|volume| Some((*volume, &volume.standby.as_ref()?.order.unit)));
    let continued = members().min_by_key(|(volume, _)| volume.name.clone()).map(|(_, unit)| unit);
    members().all(|(volume, unit)| Some(unit) == continued || find_lasting_user(state, volume).is_none())
}

/// Returns whether a person has yet to choose the data of another volume of the unit that this one had before
/// a recovery. An order without that other volume would make its node take it out of the store, and forget
/// the epoch by which its copies are compared. Only a service that waits for that choice asks anybody for it.
pub(super) fn awaits_other_choice(state: &State, volume: &Volume) -> bool {
    let Some(order) = volume.standby_history.ended_order.as_deref() else { return false };
    let is_waiting = |service: &&Service| {
        !state.is_stopped(service) && state.tasks_of(service.id).any(|task| !task.is_final())
    };
    state.volumes().any(|other| {
        other.find_ended_order().is_some_and(|ended| ended.unit == order.unit)
            && state.check_writer_known(other).is_err()
            && state.list_following_services(other).iter().any(is_waiting)
    })
}
