//! Settings of services that compete for nodes: priorities, affinities and large reservations.

use crate::rng::Rng;
use wharf_model::{Affinity, Distance, ServiceSpec};

/// Services that affinities name, in the own stack and in one of the two.
const NEIGHBOURS: [&str; 5] = ["web", "api", "agent", "shop/web", "blog/api"];

/// Gives the service `name` a priority, and sometimes an affinity. Rules may contradict each other, or form a
/// cycle.
pub(super) fn add_priority_and_affinity(rng: &mut Rng, name: &str, spec: &mut ServiceSpec) {
    let template = &mut spec.template;
    template.resources.reservations.memory =
        rng.choose(&[0, 100, 200, 400, 600]).copied().unwrap_or_default();
    template.placement.priority = rng.choose(&[-10, -5, 0, 0, 10]).copied().unwrap_or_default();
    let other = NEIGHBOURS[rng.index(NEIGHBOURS.len())];
    if rng.chance(0.3) && !spec.mode.is_global() && !other.ends_with(name) {
        let distance = if rng.chance(0.5) { Distance::Near } else { Distance::Far };
        template.placement.affinities.push(Affinity::new(distance, other, rng.chance(0.7)));
    }
}
