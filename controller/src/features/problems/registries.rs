//! Checks whether the cluster's own image registries respond, and whether they have a standby (a second copy
//! for failover). A check can take seconds, so it runs as a background task, and the loop in `rounds` only
//! reads its latest results.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::sleep;

use crate::{
    core::Core,
    features::{registry_lookup::check_registry, registry_replicas::find_idle_replicas},
    leader::dispatcher::Sessions,
};
use wharf_problems::{
    Work, describe_diverged_replicas, describe_moved_registry, describe_unreachable_registry,
    describe_waiting_primary, examine_registry_standbys,
};
use wharf_proto::v1::Problem;
use wharf_replicated::{access::is_own_registry, state::State};

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(5);

/// Latest problems of the registries.
pub(super) type RegistryOutages = Arc<Mutex<Vec<Problem>>>;

/// Keeps `outages` up to date. Never ends.
pub(super) async fn watch(core: Arc<Core>, sessions: Arc<Sessions>, outages: RegistryOutages) {
    loop {
        let mut problems = Vec::new();
        for host in list_own_registries(&core.published.state()) {
            let idle = find_idle_replicas(&sessions, &core.published.state(), &host);
            problems.extend(describe_diverged_replicas(&host, &idle.diverged));
            if let Some(primary) = idle.waiting_primary {
                problems.push(describe_waiting_primary(&host, &primary));
            } else if let Err(error) = check_registry(&core, &sessions, &host).await {
                problems.push(describe_outage(&core.published.state(), &host, &error.to_string()));
            } else {
                problems.extend(examine_registry_standbys(&core.published.state(), &host));
            }
        }
        *outages.lock() = problems;
        sleep(INTERVAL).await;
    }
}

fn list_own_registries(state: &State) -> Vec<Arc<str>> {
    let hosts = state.registries().map(|registry| registry.host.clone());
    hosts.filter(|host| is_own_registry(state, host)).collect()
}

/// Returns the problem of a registry that does not answer. The node of its primary may know why.
fn describe_outage(state: &State, host: &str, error: &str) -> Problem {
    let primary = state.registry(host).and_then(|registry| registry.moved_to()).unwrap_or(host);
    let address = primary.rsplit_once(':').map_or(primary, |(address, _)| address);
    let list_nodes = || state.nodes().filter(|node| node.description.address == address);
    if let Some(node) = list_nodes().find(|node| node.description.address_lost) {
        return describe_moved_registry(host, &node.name, address);
    }
    let planned = list_nodes().any(|node| node.description.shutting_down).then_some(Work::Shutdown);
    describe_unreachable_registry(host, error, planned)
}
