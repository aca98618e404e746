//! Loop of the leader that decides whether canary deployments are promoted or rolled back.
//!
//! Each second, it asks the proxies on all nodes for their request counters of the new and the old version,
//! adds them up, and proposes the verdict of [`wharf_leader::canary`]. The verdict is *open* while there is
//! no decision yet; its message then shows the progress. The proxies keep the counters, so a new leader
//! continues with the same numbers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use crate::{
    core::Core,
    leader::{
        Feature, LoopResult, Loops, agent_queries::ask_agents, decide::dispatcher::list_proxy_nodes,
        dispatcher::Sessions,
    },
};
use wharf_leader::canary::{Measurements, judge};
use wharf_model::{
    CanaryVerdict, Service,
    ids::{NodeId, ServiceId, Timestamp},
};
use wharf_proto::v1::{GetMetricsRequest, open_stream::What, stream_data::Data};
use wharf_replicated::{command::Command, state::State};
use wharf_routes::control::Counters;

const INTERVAL: Duration = Duration::from_secs(1);
/// Additional pause for each node that was asked, so that the queries per second stay limited in a large
/// cluster.
const PAUSE_PER_NODE: Duration = Duration::from_millis(5);
/// While the verdict is open, the time between two updates of its message is at least the rollout's age
/// divided by this.
const RENEWAL_DIVISOR: u32 = 10;
/// A canary is promoted only if at most this fraction (a tenth) of the nodes has not answered.
const MISSING_DIVISOR: usize = 10;

pub(super) struct Hooks;

impl Feature for Hooks {
    fn spawn_loops(&self, loops: &mut Loops, core: &Arc<Core>, sessions: &Arc<Sessions>) {
        loops.spawn(run(core.clone(), sessions.clone()));
    }
}

async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> LoopResult {
    // When the message of each service's open verdict was last proposed.
    let mut last_proposed: BTreeMap<ServiceId, Timestamp> = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let state = core.published.state();
        let services: Vec<&Arc<Service>> =
            state.services().filter(|service| service.runs_canary() && !service.is_paused()).collect();
        last_proposed.retain(|id, _| services.iter().any(|service| service.id == *id));
        if services.is_empty() {
            continue;
        }
        let routing = sessions.with_dispatcher(|dispatcher, state, _| dispatcher.find_routing(state));
        let nodes: Vec<NodeId> = list_proxy_nodes(&state, &routing).collect();
        let pause = PAUSE_PER_NODE * u32::try_from(nodes.len()).unwrap_or(u32::MAX);
        let measurements = collect_measurements(&sessions, &state, nodes, &services).await;
        let now = core.proposer.now();
        let mut commands = Vec::new();
        for (service, measured) in services.into_iter().zip(measurements) {
            let (Some(command), Some(rollout)) = (judge(&state, service, &measured, now), &service.rollout)
            else {
                continue;
            };
            // An open verdict changes only the message. A canary may wait for days, and each command is
            // written to the disks of all controllers, so these updates become rarer as the rollout ages.
            if let Command::JudgeCanary { verdict: CanaryVerdict::Open, message, .. } = &command {
                let interval = now.duration_since(rollout.started) / RENEWAL_DIVISOR;
                let is_due = last_proposed.get(&service.id).is_none_or(|last| last.plus(interval) <= now);
                if !is_due || *message == rollout.message {
                    continue;
                }
                last_proposed.insert(service.id, now);
            }
            commands.push(command);
        }
        core.proposer.propose_all(commands).await?;
        tokio::time::sleep(pause).await;
    }
}

/// Returns the sums of the proxies on `nodes` for each of the services, in their order.
async fn collect_measurements(
    sessions: &Sessions,
    state: &State,
    nodes: Vec<NodeId>,
    services: &[&Arc<Service>],
) -> Vec<Measurements> {
    // Proxies count per service and rollout. They identify a rollout by its start time (`counted.update`), so
    // counters of an earlier rollout match no key.
    let find_key =
        |service: &Service| (service.id.0, service.rollout.as_ref().map(|rollout| rollout.started.0));
    let mut sums: BTreeMap<_, _> =
        services.iter().map(|service| (find_key(service), Measurements::default())).collect();
    let question = What::Usage(GetMetricsRequest { only_proxy: true });
    let asked = nodes.len();
    let mut add_node = |_: NodeId, answer: Data| {
        let Data::Usage(usage) = answer else { return };
        // A node whose proxy does not run sends nothing.
        for counted in serde_json::from_slice::<Counters>(&usage.proxy).unwrap_or_default().canaries {
            if let Some(sum) = sums.get_mut(&(counted.service, Some(counted.update))) {
                sum.new.add(&counted.new);
                sum.old.add(&counted.old);
            }
        }
    };
    let missing = ask_agents(sessions, state, nodes, &question, &mut add_node).await.missing;
    let is_partial = missing.len() > asked / MISSING_DIVISOR;
    let find_sum = |service: &Service| sums.get(&find_key(service)).copied().unwrap_or_default();
    services.iter().map(|service| Measurements { is_partial, ..find_sum(service) }).collect()
}
