//! Estimates for how long a group is down: from the stop of its first container until its last task runs. It
//! knows neither how long the programs take to start, nor how much they write during the copy. The intervals
//! of health checks do not count, because a node checks a starting task more often.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::groups::contains;
use crate::model::{Group, Outage, Survey};

/// Time for the last round of the copy, and for the apply.
const SWITCH: Duration = Duration::from_secs(3);
/// Time in which containers that do not wait for each other stop and start.
const RESTART: Duration = Duration::from_secs(1);
/// Speed of a modest disk, which writes the containers' own files twice while they are down.
const OWN_BYTES_PER_SECOND: u64 = 50 << 20;
/// Docker's default.
const GRACE_SECONDS: u64 = 10;

pub(crate) fn estimate(survey: &Survey, group: &Group) -> Outage {
    // The longest grace period of the containers that stop together.
    let mut steps: BTreeMap<u32, u64> = BTreeMap::new();
    let running = survey.hosts.iter().flat_map(|host| &host.containers).filter(|found| found.is_running());
    for container in running.filter(|found| group.stacks.iter().any(|stack| contains(stack, found))) {
        let mut listed = group.stacks.iter().flat_map(|stack| &stack.containers);
        let order = listed.find(|old| old.id == container.id).map_or(0, |old| old.stop_order);
        let grace = container.config.stop_timeout.and_then(|seconds| u64::try_from(seconds).ok());
        let longest = steps.entry(order).or_default();
        *longest = grace.unwrap_or(GRACE_SECONDS).max(*longest);
    }
    let moved = group.stacks.iter().flat_map(|stack| &stack.containers);
    let layers = moved.filter_map(|old| survey.hosts.iter().find_map(|host| host.layers.get(&old.id)));
    let copying = layers.fold(0, |sum: u64, layer| sum.saturating_add(layer.bytes)) / OWN_BYTES_PER_SECOND;
    let mut outage = Outage { usual: SWITCH + Duration::from_secs(copying), grace: Duration::ZERO };
    for seconds in steps.into_values() {
        outage.usual += RESTART;
        outage.grace = outage.grace.saturating_add(Duration::from_secs(seconds));
    }
    outage
}
