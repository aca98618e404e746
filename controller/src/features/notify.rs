//! Notifications about problems and deployments. A *target* is a notification channel, such as a Slack
//! webhook or a mail server. A heartbeat target gets no messages; its URL is called at intervals.
//!
//! Twice a second, the leader's loop asks the crate `wharf-notify` which messages to add to each target's
//! replicated queue, and starts a tokio task that delivers them for each target that has work.
//!
//! * `api`: the gRPC service
//! * `delivery`: the task of one target

mod api;
mod delivery;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{
    sync::Mutex,
    task::{AbortHandle, JoinSet},
};
use tonic::service::Routes;

use crate::{
    core::{Core, propose::WriteError},
    features::problems::PublishedProblems,
    leader::{Feature, Loops, dispatcher::Sessions, spawn_outward},
};
use wharf_model::{NotifyChange, TargetSpec};
use wharf_notify::{DeliveryState, Reporter, Situation};
use wharf_replicated::{access::Rights, command::Command};

/// Interval of the decisions.
const INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Hooks;

impl Feature for Hooks {
    fn add_client_service(&self, routes: Routes, core: &Arc<Core>) -> Routes {
        routes.add_service(api::NotifyService::server(core.clone()))
    }

    fn spawn_loops(&self, loops: &mut Loops, core: &Arc<Core>, _: &Arc<Sessions>) {
        spawn_outward(loops, core, run(core.clone()));
    }
}

/// Delivery tasks. Each target has its own task, so that a slow target delays no other.
#[derive(Default)]
struct Deliveries {
    tasks: JoinSet<Result<(), WriteError>>,
    targets: BTreeMap<Arc<str>, Delivery>,
}

/// Delivery task of one target. It ends when the target's queue is empty.
struct Delivery {
    /// Settings with which the task was started.
    spec: Arc<TargetSpec>,
    /// State between the attempts to reach the target. It is passed on to the target's next task.
    delivery_state: Arc<Mutex<DeliveryState>>,
    task: AbortHandle,
}

/// Sends messages while this controller leads.
async fn run(core: Arc<Core>) -> Result<(), WriteError> {
    let mut reporters = BTreeMap::new();
    let mut deliveries = Deliveries::default();
    loop {
        let commands = decide(&core, &mut reporters);
        core.proposer.propose_all(commands).await?;
        deliveries.update(&core)?;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns the commands that add new messages to the targets' queues. `reporters` has the in-memory state of
/// the decisions for each target, by its name.
fn decide(core: &Core, reporters: &mut BTreeMap<Arc<str>, Reporter>) -> Vec<Command> {
    let state = core.published.state();
    let now = core.proposer.now();
    reporters.retain(|name, _| state.target(name).is_some());
    // `None` until the leader has published a list of problems. Until then, no problem is known to have
    // ended.
    let list = core.extension::<PublishedProblems>().subscribe().borrow().clone();
    let problems = list.as_ref().map_or(&[][..], |list| &list.problems[..]);
    let has_ended = |id: &str| list.as_ref().is_some_and(|list| list.has_ended(id));
    let mut commands = Vec::new();
    for target in state.targets() {
        let name = &target.spec.name;
        // A target gets only messages about what its owner may read.
        let rights = Rights::of_owner(&state, &target.spec.owner);
        let situation = Situation { state: &state, rights: &rights, problems, has_ended: &has_ended, now };
        if let Some(update) = reporters.entry(name.clone()).or_default().decide(target, situation) {
            let name = name.to_string();
            let revision = target.revision;
            let update = Box::new(update);
            commands.push(Command::Notify { change: NotifyChange::Update { name, revision, update } });
        }
    }
    commands
}

impl Deliveries {
    /// Ends the tasks of changed targets, and starts one for each target that has work.
    fn update(&mut self, core: &Arc<Core>) -> Result<(), WriteError> {
        while let Some(ended) = self.tasks.try_join_next() {
            // An error of a delivery task ends the whole loop. A task that was aborted has no result.
            ended.unwrap_or(Ok(()))?;
        }
        let state = core.published.state();
        self.targets.retain(|name, delivery| {
            let is_current = state.target(name).is_some_and(|target| target.spec == delivery.spec);
            if !is_current {
                delivery.task.abort();
            }
            is_current
        });
        for target in
            state.targets().filter(|target| target.spec.is_heartbeat() || !target.waiting.is_empty())
        {
            let spec = target.spec.clone();
            let previous = self.targets.get(&target.spec.name);
            if previous.is_none_or(|previous| previous.task.is_finished()) {
                let delivery_state =
                    previous.map(|previous| previous.delivery_state.clone()).unwrap_or_default();
                let task =
                    self.tasks.spawn(delivery::run(core.clone(), spec.clone(), delivery_state.clone()));
                self.targets.insert(spec.name.clone(), Delivery { spec, delivery_state, task });
            }
        }
        Ok(())
    }
}
