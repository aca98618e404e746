//! Has each trusted node read the cluster's repository, so that a missing mount or an old restic shows before
//! a volume comes to that node. The loop in `rounds` only reads the latest results.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{task::JoinSet, time::sleep};

use crate::{core::Core, features::volume_jobs::read_cluster_repository, leader::dispatcher::Sessions};
use wharf_model::{Availability, ClusterRepository, Node, NodeState, ids::NodeId};
use wharf_problems::{RepositoryReading, find_repository_problems};
use wharf_proto::v1::Problem;
use wharf_replicated::state::State;

const INTERVAL: Duration = Duration::from_secs(2);
/// Time until a node without a problem is asked again. Each request to the storage may cost money.
const GOOD_DELAY: Duration = Duration::from_secs(6 * 3600);
/// Time until a node with a problem is asked again, unless a backup of the state is made earlier.
const PROBLEM_DELAY: Duration = Duration::from_secs(300);
/// Time until a first failure is confirmed. A single one is no problem.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(5);
/// Largest number of nodes that read at once.
const MAX_PROBES: usize = 8;

/// Latest problems with the repository.
pub(super) type RepositoryProblems = Arc<Mutex<Vec<Problem>>>;

/// What is known about one node.
#[derive(Default)]
struct Probe {
    /// Last result that counts.
    reading: Option<RepositoryReading>,
    has_failed: bool,
    is_running: bool,
    /// `None` if it is due now.
    next: Option<Instant>,
}

impl Probe {
    fn record(&mut self, reading: Option<RepositoryReading>) {
        self.is_running = false;
        let is_failure = matches!(reading, Some(RepositoryReading::Failed(_)));
        let counts = reading.is_some() && (self.has_failed || !is_failure);
        self.has_failed = is_failure;
        if counts {
            self.reading = reading;
        }
        self.next = Some(Instant::now() + if counts { GOOD_DELAY } else { CONFIRMATION_DELAY });
    }
}

/// Keeps `problems` up to date. Never ends.
pub(super) async fn watch(core: Arc<Core>, sessions: Arc<Sessions>, problems: RepositoryProblems) {
    let mut probes: BTreeMap<NodeId, Probe> = BTreeMap::new();
    let mut running = JoinSet::new();
    let mut known: Option<Arc<ClusterRepository>> = None;
    loop {
        sleep(INTERVAL).await;
        let state = core.published.state();
        // A failing backup of the state is a problem of its own.
        let is_usable =
            |found: &&Arc<ClusterRepository>| found.history.failure.is_none() && !state.is_silent();
        let repository = state.cluster_repository().filter(is_usable);
        let previous = std::mem::replace(&mut known, repository.cloned());
        let is_same_storage = previous.as_ref().zip(repository).is_some_and(|(old, new)| {
            old.policy.repository == new.policy.repository && old.credentials == new.credentials
        });
        if !is_same_storage {
            probes.clear();
            running = JoinSet::new();
            problems.lock().clear();
        }
        let Some(repository) = repository else { continue };
        while let Some(ended) = running.try_join_next() {
            if let Ok((node, reading)) = ended {
                probes.entry(node).or_default().record(reading);
            }
        }
        let nodes = Vec::from_iter(state.nodes().filter(|node| is_probed(&state, node)));
        let readings = nodes
            .iter()
            .filter_map(|node| Some((node.name.as_str(), probes.get(&node.id)?.reading.as_ref()?)));
        let found = find_repository_problems(&repository.policy.repository, &Vec::from_iter(readings));
        let has_new_backup =
            previous.is_some_and(|old| old.history.last_good != repository.history.last_good);
        for node in nodes {
            let probe = probes.entry(node.id).or_default();
            if found.iter().any(|problem| problem.node == node.name) {
                let latest = Instant::now() + PROBLEM_DELAY;
                probe.next = if has_new_backup { None } else { probe.next.map(|next| next.min(latest)) };
            }
            let is_due = !probe.is_running && probe.next.is_none_or(|next| next <= Instant::now());
            if is_due && running.len() < MAX_PROBES && sessions.is_responding(node.id) {
                probe.is_running = true;
                let (core, sessions, repository, id) =
                    (core.clone(), sessions.clone(), repository.clone(), node.id);
                running.spawn(async move {
                    (id, read_cluster_repository(&core, &sessions, &repository, id).await)
                });
            }
        }
        *problems.lock() = found;
    }
}

/// Other nodes get no default backups, or have a problem that says more.
fn is_probed(state: &State, node: &Node) -> bool {
    state.is_trusted(node)
        && node.status.state == NodeState::Ready
        && node.availability != Availability::Drained
        && !node.description.missing_programs.iter().any(|program| program == "restic")
}
