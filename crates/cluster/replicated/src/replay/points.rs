//! Plans points as feature level 9 does. Its logs are replayed with these rules, so they must not change.

use crate::{
    handlers::points::{
        application::{Graph, Names},
        coverage::{find_coverage, list_nodes},
        newcomers::Predecessors,
        planning::{Plan, is_next_build},
    },
    state::State,
};
use std::collections::BTreeSet;
use wharf_model::{DataId, Gap, RestorePoint, ReturnObstacle, ServiceSpec};

/// Returns whether the cluster has the rules of feature level 9.
pub(crate) fn is_old(state: &State) -> bool {
    !state.has_complete_points()
}

/// Returns whether a new stack gets no point, because nothing of that name has written data.
pub(crate) fn ignores_new_stack(state: &State, stack: &str) -> bool {
    is_old(state) && state.stack(stack).is_none() && state.list_data_written_by(stack).next().is_none()
}

/// Returns whether an own build gets no point by default.
pub(crate) fn exempts_build(state: &State, old: &str, wanted: &ServiceSpec) -> bool {
    is_old(state) && is_next_build(old, wanted)
}

/// Returns the value of `RestorePoint::affected` that the level can store.
pub(crate) fn lower_affected(state: &State, affected: BTreeSet<DataId>) -> Option<BTreeSet<DataId>> {
    (!is_old(state)).then_some(affected)
}

/// Returns the point of a release that is no return, by the rules of the cluster's level.
pub(crate) fn plan_update(plan: Plan<'_>, is_declined: bool) -> Option<RestorePoint> {
    if is_old(plan.state) { plan_for_dependencies(plan, is_declined) } else { plan.plan_update(is_declined) }
}

/// Returns a point with the data of the renewed services and of their `depends_on`, on the nodes of all
/// stacks.
fn plan_for_dependencies(plan: Plan<'_>, is_declined: bool) -> Option<RestorePoint> {
    let Plan { before, state, stack, first, .. } = plan;
    let graph = Graph::new(state, &stack.name);
    let predecessors = Predecessors::find(state, stack, first);
    let renewed = plan.find_renewed(&graph, &predecessors);
    let locate = |data: &DataId| list_nodes(state, data);
    let needed = graph.list(&graph.add_dependencies(&renewed)).into_iter();
    let coverage = find_coverage(state, needed.map(|service| (service, plan.find_earlier(service))), locate);
    if coverage.written.is_empty() {
        return None;
    }
    let is_new_stack = before.stack(&stack.name).is_none();
    if is_new_stack || is_declined {
        let gap = if is_new_stack { Gap::NoEarlierRelease } else { Gap::Declined };
        let gaps = coverage.written.into_iter().map(|data| (data, gap));
        return Some(plan.skip(gaps.collect(), /* affected */ None));
    }
    if !coverage.has_written_data() {
        return Some(plan.skip(coverage.gaps, /* affected */ None));
    }
    let members = graph.find_application(&renewed, &coverage.list_all());
    let roles = plan.assign_roles(&graph, &members, &Names::new());
    let mut point = RestorePoint { data: coverage.data, gaps: coverage.gaps, ..roles };
    let running = graph.select(|service| point.dependencies.contains(&*service.name.service));
    let of_others = find_coverage(state, graph.list(&running).into_iter().map(|own| (own, None)), locate);
    let uncovered = of_others.written.into_iter().find(|data| !point.covers(data));
    plan.decide_on_return(&graph, &predecessors, &mut point, uncovered.map(ReturnObstacle::Uncovered));
    Some(point)
}
