//! Finds the nodes whose loss would leave replicas without a node that can run them (*stranded*), if an admin
//! has enabled this check. It simulates the loss of each node, which is expensive. So it runs as a background
//! task with long pauses, and the loop in `rounds` only reads its latest results.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::time::sleep;

use crate::{core::Core, leader::offload::run_preview};
use wharf_leader::preview::{Fate, plan_node_loss};
use wharf_model::{Mode, NodeState, ids::NodeId};
use wharf_problems::describe_loss_risk;
use wharf_proto::v1::Problem;
use wharf_replicated::state::State;

/// Time between two passes over all nodes.
const INTERVAL: Duration = Duration::from_secs(3);
/// The pause after a simulation is this many times as long as the simulation.
const PAUSE_FACTOR: u32 = 9;
/// Longest such pause. The results are outdated meanwhile.
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// Latest results for the nodes that have the problem.
pub(super) type LossRisks = Arc<Mutex<BTreeMap<NodeId, Problem>>>;

/// Keeps `risks` up to date. Never ends.
pub(super) async fn watch(core: Arc<Core>, risks: LossRisks) {
    let mut examined_index = None;
    loop {
        sleep(INTERVAL).await;
        let view = core.published.view();
        // The results depend only on the state, so they stay valid while its log index is the same.
        if examined_index == Some(view.index) {
            continue;
        }
        examined_index = Some(view.index);
        let mut nodes = BTreeSet::new();
        if view.state.balance_settings().checks_node_loss {
            nodes.extend(view.state.nodes().map(|node| node.id));
        }
        // Do not keep old versions of the state in memory during the pauses.
        drop(view);
        risks.lock().retain(|node, _| nodes.contains(node));
        for node in nodes {
            let started = Instant::now();
            let state = core.published.state();
            let problem = run_preview(move || examine(&state, node)).await.flatten();
            if let Some(problem) = problem {
                risks.lock().insert(node, problem);
            } else {
                risks.lock().remove(&node);
            }
            sleep((started.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE)).await;
        }
    }
}

/// Simulates the loss of a node. Returns a problem if that would strand any replicas.
fn examine(state: &State, id: NodeId) -> Option<Problem> {
    let node = state.node(id)?;
    // An admin may have disabled the check during this pass.
    if !state.balance_settings().checks_node_loss || node.status.state != NodeState::Ready {
        return None;
    }
    let loss = plan_node_loss(state, &BTreeSet::from([id])).ok()?;
    let stranded = loss.tasks.iter().filter(|lost| matches!(lost.fate, Fate::Stranded(_)));
    let services = stranded.filter_map(|lost| state.service(state.task(lost.task)?.service));
    // Jobs and one-off containers (`is_run`) are ignored. They are short-lived, and would make the problem
    // flap.
    let tasks =
        services.filter(|service| matches!(service.spec.mode, Mode::Replicated { .. }) && !service.is_run());
    // Services that are scaled to zero while idle also need a node when they wake up.
    let sleepers = loss.sleepers.iter().filter(|sleeper| matches!(sleeper.fate, Fate::Stranded(_)));
    let count = tasks.count() + sleepers.count();
    (count > 0).then(|| describe_loss_risk(&node.name, count))
}
