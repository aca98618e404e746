//! Chooses the replicas that go when a service is scaled down.
//!
//! That is placement in reverse: the service is placed once more by [`crate::ranking`], but only where it has
//! replicas, and with those that serve first. The replicas that are left over go. Slots with an `identity` go
//! by their numbers instead.

mod identity;

use super::{
    context::{Context, SlotTasks},
    pairing::Pairing,
    reconciliation::ReconciliationBuilder,
    replacement::{self, Prospect},
};
use crate::ranking::{Ranking, SpreadTree};
use identity::Identities;
pub(super) use identity::list_slots_with_data;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use wharf_model::{
    DesiredState, Distance, Mode, Node, NodeState, Service, Slot, StopReason, Task, TaskState, ids::NodeId,
};
use wharf_replicated::state::{Candidate, NodeLoad, State, check_placement_rules};

/// Condition of a slot. Those with an earlier variant go first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    /// The slot has no task, or only a canary.
    Empty,
    /// The task has no node, or its node is down.
    Unplaced,
    /// The task does not run yet, or is paused.
    Starting,
    /// The task ran when its node last answered.
    Silent,
    /// The task serves on a node that is drained or shuts down.
    Drained,
    /// The task starts in place of one that a drain has stopped. A `Drained` slot that stayed
    /// instead would have to begin that move anew.
    Arriving,
    /// The task serves on a node that does not meet its rules.
    Misplaced,
    Serving,
    /// The task is the one on its node that another service must be near.
    Needed,
}

/// Slot that counts as a replica.
#[derive(Clone, Copy)]
struct Replica<'a> {
    slot: Slot,
    condition: Condition,
    /// Its most advanced task with the node, unless the condition is `Empty` or `Unplaced`.
    placed: Option<(&'a Task, &'a Node)>,
}

/// Loads of the nodes as they will be.
struct Loads<'a> {
    state: &'a State,
    changed: BTreeMap<NodeId, NodeLoad>,
}

impl Loads<'_> {
    fn get(&mut self, node: NodeId) -> &mut NodeLoad {
        self.changed.entry(node).or_insert_with(|| self.state.load(node))
    }

    fn remove_slot(&mut self, service: &Service, slot: Slot) {
        let state = self.state;
        for task in state.slot_tasks(service.id, slot) {
            if let Some(node) = task.node {
                self.get(node).mark_stopping(task.id, service.id);
            }
        }
    }

    fn keep(&mut self, replica: &Replica<'_>) {
        if let Some((task, node)) = replica.placed {
            self.get(node.id).unmark_stopping(task.id, task.service);
        }
    }
}

/// Removes the slots by which a service exceeds its number of replicas, and takes them out of `slots`. In a
/// paced drain, they serve on in place of the remaining slots whose successors are awaited.
pub(super) fn remove_surplus_slots(
    context: &Context<'_>,
    slots: &mut Vec<SlotTasks<'_>>,
    changes: &mut ReconciliationBuilder,
) {
    let chosen = choose_surplus_slots(context.state, context.service);
    let surplus = Vec::from_iter(slots.extract_if(.., |slot| chosen.contains(&slot.slot)));
    let replacements = slots.iter().filter_map(|slot| replacement::find(context, slot));
    let mut gaps =
        replacements.filter(|open| open.prospect == Prospect::Awaited && !open.previous.is_wanted());
    let can_bridge = |task: &Task| replacement::is_serving(context, task) && context.is_in_paced_drain(task);
    let users = context.state.list_namespace_users(context.service);
    for slot in surplus {
        if slot.wanted().any(|task| can_bridge(task))
            && let Some(gap) = gaps.next()
        {
            changes.reconcile_at(context.service.id, gap.next_check);
            continue;
        }
        // The users of its namespaces may be serving on in that way.
        let mut of_users = users.iter().flat_map(|user| context.state.slot_tasks(user.id, slot.slot));
        if of_users.any(|task| can_bridge(task)) {
            continue;
        }
        for task in slot.tasks {
            changes.set_desired(task, DesiredState::Remove);
        }
    }
}

/// Returns the slots by which a replicated service exceeds its number of replicas.
pub(crate) fn choose_surplus_slots(state: &State, service: &Service) -> BTreeSet<Slot> {
    let create_loads = || Loads { state, changed: BTreeMap::new() };
    let mut loads = create_loads();
    // The same command may scale the services that its affinities are about.
    for rule in &service.spec.template.placement.affinities {
        let Some(neighbour) = state.find_neighbour(service, rule) else { continue };
        for slot in choose_slots(neighbour, &mut create_loads()) {
            loads.remove_slot(neighbour, slot);
        }
    }
    choose_slots(service, &mut loads)
}

fn choose_slots(service: &Service, loads: &mut Loads<'_>) -> BTreeSet<Slot> {
    let state = loads.state;
    let Mode::Replicated { replicas: wanted } = service.spec.mode else { return BTreeSet::new() };
    let wanted = wanted as usize;
    let replicas = list_replicas(service, loads);
    if replicas.len() <= wanted {
        return BTreeSet::new();
    }
    let mut surplus = BTreeSet::from_iter(replicas.iter().map(|replica| replica.slot));
    for slot in &surplus {
        loads.remove_slot(service, *slot);
    }
    let identities = Identities::new(state, service, &surplus);
    let (numbered, others): (Vec<_>, Vec<_>) =
        replicas.into_iter().partition(|replica| identities.includes(replica.slot));
    let pairing = Pairing::find(state, service);
    let is_moving = |slot| was_drained(state, service, slot);
    let mut kept = keep_by_number(&identities, pairing.as_ref(), numbered, wanted, is_moving);
    for replica in &kept {
        loads.keep(replica);
    }
    let mut by_condition: BTreeMap<Condition, Vec<Replica<'_>>> = BTreeMap::new();
    for replica in others {
        by_condition.entry(replica.condition).or_default().push(replica);
    }
    for equals in by_condition.into_values().rev() {
        let count = wanted - kept.len();
        kept.extend(keep_by_rank(service, loads, &equals, count));
    }
    for replica in kept {
        surplus.remove(&replica.slot);
    }
    surplus
}

/// Returns the replicas by slot. A slot whose tasks are all being removed is none.
fn list_replicas<'a>(service: &Service, loads: &mut Loads<'a>) -> Vec<Replica<'a>> {
    let state = loads.state;
    let rules = state.list_affinities_about(service).filter(|(_, rule)| rule.requires(Distance::Near));
    let followers = Vec::from_iter(rules.map(|(owner, _)| owner.id));
    let mut nodes_with_needed = BTreeSet::new();
    let mut replicas = Vec::new();
    for (slot, tasks) in state.slots_of(service.id) {
        if tasks.iter().all(|task| task.desired == DesiredState::Remove) {
            continue;
        }
        let proven = tasks.into_iter().filter(|task| task.is_wanted() && !service.is_canary(task));
        let rated = proven.map(|task| rate_task(service, loads, task));
        let empty = Replica { slot, condition: Condition::Empty, placed: None };
        let mut replica = rated.max_by_key(|replica| replica.condition).unwrap_or(empty);
        if let (Condition::Serving, Some((_, node))) = (replica.condition, replica.placed)
            && followers.iter().any(|follower| loads.get(node.id).count_wanted_tasks(*follower) > 0)
            && nodes_with_needed.insert(node.id)
        {
            replica.condition = Condition::Needed;
        }
        replicas.push(replica);
    }
    replicas
}

/// Returns the replica that a wanted task makes of its slot.
fn rate_task<'a>(service: &Service, loads: &mut Loads<'a>, task: &'a Task) -> Replica<'a> {
    let (state, slot) = (loads.state, task.slot);
    let node = task.node.and_then(|node| state.node(node));
    let Some(node) = node.filter(|node| node.status.state != NodeState::Down) else {
        return Replica { slot, condition: Condition::Unplaced, placed: None };
    };
    let template = &service.spec.template;
    let load = &*loads.get(node.id);
    let breaks_affinity = template.placement.affinities.iter().filter(|rule| rule.required).any(|rule| {
        let neighbour = state.find_neighbour(service, rule);
        let is_near = neighbour.is_some_and(|neighbour| load.count_wanted_tasks(neighbour.id) > 0);
        is_near != (rule.distance == Distance::Near)
    });
    let is_misplaced =
        check_placement_rules(Candidate { template, service: service.id, slot }, node).is_err();
    let is_arriving = || was_drained(state, service, slot);
    let condition = if task.status.state < TaskState::Running && node.is_schedulable() && is_arriving() {
        Condition::Arriving
    } else if task.status.state != TaskState::Running || task.status.paused {
        Condition::Starting
    } else if node.status.state != NodeState::Ready {
        Condition::Silent
    } else if node.must_release_tasks() {
        Condition::Drained
    } else if is_misplaced || breaks_affinity {
        Condition::Misplaced
    } else {
        Condition::Serving
    };
    Replica { slot, condition, placed: Some((task, &**node)) }
}

/// Returns whether a drain has stopped the last task that ran in a slot.
fn was_drained(state: &State, service: &Service, slot: Slot) -> bool {
    let previous = state.slot_tasks(service.id, slot).filter(|other| other.status.running.is_some()).last();
    previous.is_some_and(|previous| previous.stop_reason == Some(StopReason::NodeDrained))
}

/// Returns up to `count` of the `replicas`: first those with data, then those that the `pairing` prefers, and
/// then those with the lowest numbers.
fn keep_by_number<'a>(
    identities: &Identities,
    pairing: Option<&Pairing>,
    mut replicas: Vec<Replica<'a>>,
    count: usize,
    is_moving: impl Fn(Slot) -> bool,
) -> Vec<Replica<'a>> {
    replicas.sort_by_key(|&Replica { slot, .. }| {
        (!identities.has_data(slot), pairing.map(|pairing| pairing.rank(slot)), slot)
    });
    let others = replicas.split_off(count.min(replicas.len()));
    // A number alone is not worth an outage.
    let serves = |replica: &Replica<'_>| {
        replica.condition >= Condition::Drained && replica.condition != Condition::Arriving
    };
    // A replica that has yet to move is no substitute for one that is on its way.
    let has_moving = replicas.iter().any(|replica| is_moving(replica.slot));
    let lasts = |replica: &Replica<'_>| !has_moving || replica.condition != Condition::Drained;
    if identities.are_only_numbers()
        && !replicas.iter().any(serves)
        && let Some(serving) = others.into_iter().find(|other| serves(other) && lasts(other))
        && let Some(last) = replicas.last_mut()
    {
        *last = serving;
    }
    replicas
}

/// Returns the `count` replicas whose nodes the scheduler would choose, and adds them to `loads`. Among
/// equals, the lowest slots stay.
fn keep_by_rank<'a>(
    service: &Service,
    loads: &mut Loads<'_>,
    replicas: &[Replica<'a>],
    count: usize,
) -> Vec<Replica<'a>> {
    let mut by_node: BTreeMap<NodeId, VecDeque<Replica<'a>>> = BTreeMap::new();
    for replica in replicas {
        if let Some((_, node)) = replica.placed {
            by_node.entry(node.id).or_default().push_back(*replica);
        }
    }
    if by_node.is_empty() || count == 0 {
        return Vec::from_iter(replicas.iter().copied().take(count));
    }
    let state = loads.state;
    // The other nodes of the service count for the spread. All of them have a changed load.
    let mut nodes: Vec<(&Node, &mut NodeLoad, VecDeque<Replica<'a>>)> = Vec::new();
    for (id, load) in &mut loads.changed {
        if let Some(node) = state.node(*id) {
            nodes.push((&**node, load, by_node.remove(id).unwrap_or_default()));
        }
    }
    let template = &service.spec.template;
    let ranking = Ranking::new(state, Candidate { template, service: service.id, slot: Slot::Replica(1) });
    let rank = |node: &Node, load: &NodeLoad, next: Option<&Replica<'_>>| {
        next.map(|next| (ranking.rank_to_keep(node, load), next.slot))
    };
    let mut tree = SpreadTree::new(
        &Vec::from_iter(0..nodes.len()),
        &template.placement.preferences,
        &|position| (nodes[position].0, nodes[position].1.count_wanted_tasks(service.id)),
        &|position| rank(nodes[position].0, &*nodes[position].1, nodes[position].2.front()),
    );
    let mut kept = Vec::new();
    while kept.len() < count
        && let Some(position) = tree.pop()
    {
        let (node, load, left) = &mut nodes[position];
        if let Some(replica @ Replica { placed: Some((task, _)), .. }) = left.pop_front() {
            load.unmark_stopping(task.id, service.id);
            kept.push(replica);
        }
        tree.reinsert(position, rank(node, load, left.front()), /* added_tasks */ 1);
    }
    kept
}
