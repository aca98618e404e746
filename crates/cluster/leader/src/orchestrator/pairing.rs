//! Keeps the slot numbers of services that share namespaces the same.
//!
//! A *user* can run only in the slots that its *owners* have. So it follows their numbers, unless it has
//! data in a slot: then the owners follow. A slot with data of its own never changes its number.

use super::{
    context::{Context, SlotTasks},
    replacement,
    scale_down::list_slots_with_data,
};
use std::collections::BTreeSet;
use wharf_model::{DesiredState, Mode, Service, Slot};
use wharf_replicated::state::{State, dependency};

/// Slots of the services with which one service shares namespaces.
pub(super) struct Pairing {
    /// Slots that all owners have, or `None` without an owner.
    offered: Option<BTreeSet<Slot>>,
    with_data_of_owners: BTreeSet<Slot>,
    used: BTreeSet<Slot>,
    with_data_of_users: BTreeSet<Slot>,
}

/// Reason for a service to have a slot. Those with an earlier variant are preferred.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    /// A user has data in it.
    Needed,
    Possible,
    /// No task can start in it, because an owner lacks it.
    WithoutOwner,
}

impl Pairing {
    /// Returns `None` if the service shares no namespaces with another one that has numbered replicas.
    pub(super) fn find(state: &State, service: &Service) -> Option<Self> {
        let has_replicas = |other: &Service| {
            matches!(other.spec.mode, Mode::Replicated { .. }) && !other.is_standalone() && !other.is_run()
        };
        let (mut owners, mut users) =
            (state.list_namespace_services(service), state.list_namespace_users(service));
        owners.retain(|owner| has_replicas(owner));
        users.retain(|user| has_replicas(user));
        if !has_replicas(service) || (owners.is_empty() && users.is_empty()) {
            return None;
        }
        let list_data = |others: &[&Service]| -> BTreeSet<Slot> {
            let of_one = |other: &Service| list_slots_with_data(state, other, &list_slots(state, other));
            others.iter().copied().flat_map(of_one).collect()
        };
        Some(Pairing {
            offered: owners.iter().map(|owner| list_slots(state, owner)).reduce(|all, own| &all & &own),
            with_data_of_owners: list_data(&owners),
            used: users.iter().flat_map(|user| list_slots(state, user)).collect(),
            with_data_of_users: list_data(&users),
        })
    }

    fn rate(&self, slot: Slot) -> Fit {
        if self.with_data_of_users.contains(&slot) {
            Fit::Needed
        } else if self.offered.as_ref().is_none_or(|offered| offered.contains(&slot)) {
            Fit::Possible
        } else {
            Fit::WithoutOwner
        }
    }

    /// Returns a key that is lower for the slots that the service should rather have. It does not depend on
    /// which tasks run, so that services which are scaled at different moments choose the same slots.
    pub(super) fn rank(&self, slot: Slot) -> impl Ord + use<> {
        (self.rate(slot), !self.with_data_of_owners.contains(&slot), !self.used.contains(&slot), slot)
    }

    /// Returns the slots that the other services suggest, the best first.
    pub(super) fn list_preferred(&self) -> Vec<Slot> {
        let mut slots = Vec::from_iter(self.offered.as_ref().unwrap_or(&self.used).iter().copied());
        slots.extend(&self.with_data_of_users);
        slots.sort_by_key(|slot| self.rank(*slot));
        slots.dedup();
        slots
    }

    /// Returns the position of a slot that has to make way for a better one, which the service lacks.
    pub(super) fn find_misfit(&self, context: &Context<'_>, slots: &[SlotTasks<'_>]) -> Option<usize> {
        let taken = BTreeSet::from_iter(slots.iter().map(|slot| slot.slot));
        let best = self.rate(self.list_preferred().into_iter().find(|slot| !taken.contains(slot))?);
        let with_data = list_slots_with_data(context.state, context.service, &taken);
        // A program that has finished would run again in another slot.
        let can_go = |slot: &SlotTasks<'_>| {
            self.rate(slot.slot) > best && !with_data.contains(&slot.slot) && slot.wanted().next().is_some()
        };
        let serves = |slot: &SlotTasks<'_>| slot.wanted().any(|task| replacement::is_serving(context, task));
        let is_updated = |slot: &SlotTasks<'_>| {
            slot.wanted().any(|task| replacement::is_serving(context, task) && context.current.contains(task))
        };
        slots.iter().position(|slot| can_go(slot) && !serves(slot)).or_else(|| {
            // Replicas that serve go one at a time, after an update has replaced the others.
            let is_settled = !context.is_update_held()
                && dependency::find_unmet(context.state, context.service).is_none()
                && slots.iter().all(|slot| is_updated(slot) || self.rate(slot.slot) == Fit::WithoutOwner);
            slots.iter().position(|slot| is_settled && can_go(slot))
        })
    }
}

/// Returns the slots that count as replicas.
fn list_slots(state: &State, service: &Service) -> BTreeSet<Slot> {
    let slots = state.slots_of(service.id);
    let staying = slots.filter(|(_, tasks)| tasks.iter().any(|task| task.desired != DesiredState::Remove));
    // The service may have been global before.
    staying.map(|(slot, _)| slot).filter(|slot| matches!(slot, Slot::Replica(_))).collect()
}
