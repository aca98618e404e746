//! Cuts long chains of `depends_on` into parts that are simulated side by side.
//!
//! Each link of a chain takes a few rounds of the simulation, and each round visits all services. So the cost
//! of a whole chain grows with the square of its length. A cut only changes the order in which tasks get
//! their nodes. The *stage* of a service is the length of the longest chain below it.

use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{Service, ServiceName, SharedNamespaces, ids::ServiceId};
use wharf_replicated::state::State;

/// Largest number of stages that are simulated one after the other. Real stacks have fewer.
const MAX_STAGES: usize = 16;

/// Entry of `depends_on`.
#[derive(Clone, Debug)]
struct Link {
    dependent: ServiceId,
    dependency: ServiceId,
    is_cut: bool,
}

/// The entries of `depends_on` in a stack. Those of a dependency come before those that lead to it.
pub(super) struct Chains(Vec<Link>);

impl Chains {
    /// Finds the chains of a stack, and chooses the cuts.
    pub(super) fn find(state: &State, stack: &str) -> Self {
        let mut dependents: BTreeMap<ServiceId, Vec<&Service>> = BTreeMap::new();
        let mut open_links: BTreeMap<ServiceId, usize> = BTreeMap::new();
        let mut ready = Vec::new();
        for service in state.services_of(stack) {
            for name in service.spec.depends_on.keys() {
                if let Some(dependency) = state.service_named(&ServiceName::new(stack, name)) {
                    dependents.entry(dependency.id).or_default().push(service);
                    *open_links.entry(service.id).or_default() += 1;
                }
            }
            if !open_links.contains_key(&service.id) {
                ready.push(service.id);
            }
        }
        let mut stages: BTreeMap<ServiceId, usize> = BTreeMap::new();
        let mut ordered = Vec::new();
        while let Some(dependency) = ready.pop() {
            let next_stage = stages.get(&dependency).copied().unwrap_or(0) + 1;
            for dependent in dependents.remove(&dependency).unwrap_or_default() {
                let stage = stages.entry(dependent.id).or_default();
                *stage = next_stage.max(*stage);
                let open = open_links.entry(dependent.id).or_insert(1);
                *open -= 1;
                if *open == 0 {
                    ready.push(dependent.id);
                }
                ordered.push((dependent, dependency));
            }
        }
        let find_part = |id: ServiceId| stages.get(&id).copied().unwrap_or(0) / MAX_STAGES;
        let links = ordered.into_iter().map(|(dependent, dependency)| {
            // Such a task needs the task of its dependency, and not only an order.
            let shares = dependent.spec.template.container.shared_namespaces != SharedNamespaces::default();
            let is_cut = !shares && find_part(dependent.id) != find_part(dependency);
            Link { dependent: dependent.id, dependency, is_cut }
        });
        Chains(links.collect())
    }

    /// Removes the links that are cut from a copy of the state.
    pub(super) fn cut(&self, copy: &mut State) {
        for link in self.0.iter().filter(|link| link.is_cut) {
            copy.forget_dependency(link.dependent, link.dependency);
        }
    }

    /// Takes back the cuts behind the services that lack a node in `after`, because their dependents would
    /// wait. Returns whether there were any. Services that wait cost no rounds.
    pub(super) fn join_blocked(&mut self, after: &State) -> bool {
        let mut blocked = BTreeSet::new();
        let mut has_joined = false;
        for link in &mut self.0 {
            let lacks_node = after.service(link.dependency).is_some_and(|found| !found.unplaced.is_empty());
            if lacks_node || blocked.contains(&link.dependency) {
                blocked.insert(link.dependent);
                has_joined |= std::mem::take(&mut link.is_cut);
            }
        }
        has_joined
    }
}
