//! Users make planned changes at the same time: drains of several nodes, labels, zones, scaling, updates and
//! rebalancing. The nodes are nearly full, some versions crash, and on some nodes no task becomes healthy.
//!
//! The cluster checks the budgets after each decision. This module checks that each drain ends, and that no
//! budget holds a service for ever. Some seeds end with changes of modes, and with nodes that keep all their
//! memory for the system.

use crate::{
    checks::{Check, Checked, DEFAULT_START_DEADLINE, Violation, ensure},
    features::{
        Climate,
        platform::{Platform, QuickCluster, STALLING_LABEL},
    },
    rng::Rng,
    time::{MILLI, Micros, SECOND, count_seconds},
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_leader::{
    orchestrator::follow_drain,
    rebalance::{MoveProgress, Selection, follow_moves, plan_rebalance},
};
use wharf_model::{
    Availability, FailureAction, Mode, NodeDescription, Order, Preference, RebalanceMove, RestartCondition,
    Service, ServiceName, ServiceSpec, StackSpec, Task, TaskState,
    ids::{Millis, NodeId},
};
use wharf_replicated::{command::Command, state::State};

const STACK: &str = "shop";
const REPLICATED_SERVICES: [&str; 3] = ["web", "api", "cache"];
const GLOBAL_SERVICE: &str = "monitor";
/// Number of times that users make some changes, and then wait for their drains.
const ROUNDS: usize = 4;
/// Seconds in which the users of a round make their changes.
const CHANGE_SECONDS: u64 = 25;
const START_DEADLINE: Millis = Millis::from_secs(20);
/// Number of start deadlines for which a drain may take no step: that of an update, that of its rollback, and
/// that of the drain's own successor.
const DEADLINES_PER_STEP: u64 = 3;
/// Time for the pulls, starts and stops within one step of a drain.
const STEP_TIME: Micros = 30 * SECOND;
/// Time in which a working version has to replace all tasks, if nothing is in its way.
const RECOVERY_TIME: Micros = 600 * SECOND;
/// Number of records of the history in the report of a failure.
const HISTORY_LINES: usize = 60;

struct Scenario {
    cluster: QuickCluster,
    rng: Rng,
    services: BTreeMap<String, ServiceSpec>,
    /// Number of the last image.
    builds: u32,
    /// Plan of a rebalancing that a user executes.
    moves: Vec<RebalanceMove>,
}

/// Runs a seed. In every third seed, nodes and containers also fail during the first round.
///
/// # Errors
/// If a rule is violated.
pub fn run_planned_changes(seed: u64) -> Checked {
    let climate = if seed.is_multiple_of(3) { Climate::Troubled } else { Climate::Healthy };
    let mut scenario = Scenario {
        cluster: QuickCluster::new(seed, climate),
        rng: Rng::new(!seed),
        services: BTreeMap::new(),
        builds: 0,
        moves: Vec::new(),
    };
    scenario.run(seed).map_err(|violation| Violation {
        detail: format!("{}\n{}", violation.detail, describe_cluster(&scenario.read_state())),
        ..violation
    })
}

impl Scenario {
    fn run(&mut self, seed: u64) -> Checked {
        self.deploy()?;
        for _ in 0..ROUNDS {
            for _ in 0..CHANGE_SECONDS {
                if self.rng.chance(0.4) {
                    self.make_change();
                }
                self.step()?;
            }
            self.cluster.end_faults();
            self.wait_for_drains()?;
            self.reset_nodes();
        }
        self.check_recovery()?;
        if seed % 8 == 1 { self.change_modes_and_reserves() } else { Ok(()) }
    }

    fn read_state(&self) -> Arc<State> {
        self.cluster.read_state().0
    }

    fn list_nodes(&self) -> Vec<NodeId> {
        self.read_state().nodes().map(|node| node.id).collect()
    }

    /// Lets a second pass, and starts the moves of a rebalancing that are due.
    fn step(&mut self) -> Checked {
        let progress = follow_moves(&self.read_state(), &self.moves, self.cluster.read_clock());
        for (step, progress) in self.moves.iter().zip(progress) {
            if progress == MoveProgress::Due {
                self.cluster.request(Command::RebalanceTask { step: *step });
            }
        }
        self.cluster.advance(SECOND)
    }

    fn deploy(&mut self) -> Checked {
        self.reset_nodes();
        for name in REPLICATED_SERVICES {
            let replicas = self.rng.pick([1, 2, 2, 4, 6, 8]);
            self.draw_service(name, Mode::Replicated { replicas });
        }
        self.draw_service(GLOBAL_SERVICE, Mode::Global);
        self.apply();
        (0..CHANGE_SECONDS).try_for_each(|_| self.step())
    }

    /// Gives a service a new image and random settings.
    fn draw_service(&mut self, name: &str, mode: Mode) {
        self.builds += 1;
        let rng = &mut self.rng;
        let mut spec = ServiceSpec { mode, ..ServiceSpec::default() };
        let template = &mut spec.template;
        // The program of an image `job…` ends after a few seconds.
        let is_crashing = self.services.contains_key(name) && rng.chance(0.15);
        template.container.image = format!("{}:{}", if is_crashing { "job" } else { "web" }, self.builds);
        template.resources.reservations.memory = rng.pick([0, 0, 100, 250]);
        template.restart.condition = RestartCondition::Any;
        template.restart.delay = Millis(rng.pick([0, 1_000]));
        template.restart.max_attempts = rng.pick([None, None, None, Some(2)]);
        let placement = &mut template.placement;
        if rng.chance(0.5) {
            placement.constraints.extend("node.labels.tier==front".parse());
        }
        if name != GLOBAL_SERVICE {
            placement.max_replicas_per_node = rng.pick([0, 0, 0, 2]);
            if rng.chance(0.4) {
                placement.preferences.extend("node.labels.zone".parse().map(|spread| Preference { spread }));
            }
        }
        let update = &mut spec.update;
        update.parallelism = rng.pick([0, 1, 1, 1, 1, 2]);
        update.order = rng.pick([Order::StopFirst, Order::StopFirst, Order::StartFirst]);
        update.delay = Millis(rng.pick([0, 0, 2_000]));
        update.failure_action =
            rng.pick([FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback]);
        update.start_deadline = if rng.chance(0.03) { None } else { Some(START_DEADLINE) };
        spec.rollback = spec.update.clone();
        spec.rollback.failure_action = FailureAction::Pause;
        self.services.insert(name.to_owned(), spec);
    }

    fn apply(&mut self) {
        let spec =
            StackSpec { name: STACK.to_owned(), services: self.services.clone(), ..StackSpec::default() };
        self.cluster.request(Command::ApplyStack { spec, expected_version: None });
    }

    /// Activates all nodes, and gives them their first labels.
    fn reset_nodes(&mut self) {
        for (position, node) in self.list_nodes().into_iter().enumerate() {
            self.set_label(node, "zone", Some(["a", "b"][position % 2]));
            self.set_label(node, "tier", Some("front"));
            self.set_label(node, STALLING_LABEL, /* value */ None);
            self.cluster.request(Command::SetAvailability { node, availability: Availability::Active });
        }
    }

    /// Sets a label, or removes it if there is no value.
    fn set_label(&mut self, node: NodeId, key: &str, value: Option<&str>) {
        let set = BTreeMap::from_iter(value.map(|value| (key.to_owned(), value.to_owned())));
        let remove = Vec::from_iter(value.is_none().then(|| key.to_owned()));
        self.cluster.request(Command::SetNodeLabels { node, set, remove });
    }

    fn make_change(&mut self) {
        let nodes = self.list_nodes();
        let node = nodes[self.rng.index(nodes.len())];
        let name = self.rng.pick(REPLICATED_SERVICES);
        match self.rng.index(20) {
            0..=3 => self.cluster.request(Command::DrainNode { node }),
            4..=6 => {
                // `Drained` is the drain that takes all tasks at once.
                use Availability::{Active, Cordoned, Drained};
                let availability = self.rng.pick([Active, Active, Active, Active, Cordoned, Drained]);
                self.cluster.request(Command::SetAvailability { node, availability });
            }
            7..=9 => {
                let tier = self.rng.pick([None, None, Some("front")]);
                self.set_label(node, "tier", tier);
            }
            10 => {
                let zone = self.rng.pick(["a", "b", "c"]);
                self.set_label(node, "zone", Some(zone));
            }
            11 => self.set_label(node, STALLING_LABEL, Some("true")),
            12..=14 => self.scale(name),
            15..=18 => {
                let name = if self.rng.chance(0.25) { GLOBAL_SERVICE } else { name };
                self.draw_service(name, self.services[name].mode);
                self.apply();
            }
            _ => {
                let plan = plan_rebalance(&self.read_state(), &BTreeMap::new(), &Selection::default());
                self.moves = plan.moves.into_iter().map(|(step, _)| step).collect();
            }
        }
    }

    fn scale(&mut self, name: &str) {
        let replicas = self.rng.pick([1, 2, 3, 5, 8]);
        if let Some(spec) = self.services.get_mut(name) {
            spec.mode = Mode::Replicated { replicas };
        }
        self.cluster
            .request(Command::ScaleServices { replicas: vec![(ServiceName::new(STACK, name), replicas)] });
    }

    /// Waits until no task is left on a drained node, and the leader calls each drain done.
    fn wait_for_drains(&mut self) -> Checked {
        let state = self.read_state();
        let drained = state.nodes().filter(|node| node.availability == Availability::Drained);
        let mut draining = Vec::from_iter(drained.map(|node| node.id));
        let mut longest_deadline = START_DEADLINE;
        let mut fewest = usize::MAX;
        let mut last_step = self.cluster.now();
        while !draining.is_empty() {
            self.step()?;
            let state = self.read_state();
            // A rollback can change the deadline during the drain.
            if state.services().any(|service| service.spec.update.start_deadline.is_none()) {
                longest_deadline = DEFAULT_START_DEADLINE;
            }
            let count_tasks = |node: NodeId| {
                state.tasks().filter(|task| task.node == Some(node) && !task.is_final()).count()
            };
            let now = self.cluster.read_clock();
            draining.retain(|node| count_tasks(*node) > 0 || !follow_drain(&state, *node, now).is_done());
            let remaining = draining.len() + draining.iter().copied().map(count_tasks).sum::<usize>();
            if remaining < fewest {
                (fewest, last_step) = (remaining, self.cluster.now());
            }
            let waited = self.cluster.now() - last_step;
            let limit = DEADLINES_PER_STEP * longest_deadline.0 * MILLI + STEP_TIME;
            ensure(waited <= limit, Check::DrainUnfinished, || {
                format!("the drains of {draining:?} take no step for {} s", waited / SECOND)
            })?;
        }
        Ok(())
    }

    /// Deploys a version that works and fits everywhere. It has to reach each slot.
    fn check_recovery(&mut self) -> Checked {
        for spec in self.services.values_mut() {
            "web:last".clone_into(&mut spec.template.container.image);
            spec.template.resources.reservations.memory = 0;
            spec.template.placement.constraints.clear();
        }
        self.update_all(&[])
    }

    /// Swaps the modes of two services, which have to serve all the time. Then the nodes keep all their
    /// memory for the system, and an update has to reach each slot even so.
    fn change_modes_and_reserves(&mut self) -> Checked {
        for spec in self.services.values_mut() {
            spec.template.resources.reservations.memory = 10;
        }
        self.update_all(&[])?;
        let modes =
            [(REPLICATED_SERVICES[0], Mode::Global), (GLOBAL_SERVICE, Mode::Replicated { replicas: 2 })];
        for (name, mode) in modes {
            if let Some(spec) = self.services.get_mut(name) {
                spec.mode = mode;
                spec.template.placement.max_replicas_per_node = 0;
            }
        }
        self.update_all(&modes.map(|(name, _)| name))?;
        let state = self.read_state();
        for node in state.nodes() {
            let mut description = NodeDescription::clone(&node.description);
            description.system_reserve.memory = description.memory;
            self.cluster.request(Command::DescribeNode { node: node.id, description });
        }
        for spec in self.services.values_mut() {
            "web:reserved".clone_into(&mut spec.template.container.image);
        }
        self.update_all(&[])
    }

    /// Applies the services, and waits until each slot runs its new version. Those in `serving` must have a
    /// running task all the time.
    fn update_all(&mut self, serving: &[&str]) -> Checked {
        self.apply();
        let deadline = self.cluster.now() + RECOVERY_TIME;
        loop {
            self.step()?;
            let state = self.read_state();
            for service in state.services().filter(|service| serving.contains(&&*service.name.service)) {
                let mut tasks = state.tasks_of(service.id);
                let serves = tasks.any(|task| task.is_wanted() && task.status.state == TaskState::Running);
                ensure(serves, Check::BudgetExceeded, || format!("{} has no running task", service.name))?;
            }
            let Some(service) = state.services().find(|service| !is_updated(&state, service)) else {
                return Ok(());
            };
            ensure(self.cluster.now() < deadline, Check::NotConverged, || {
                format!("{} is not updated", service.name)
            })?;
        }
    }
}

/// Returns whether each slot of a service runs the current template, and none is left from another mode.
fn is_updated(state: &State, service: &Service) -> bool {
    let slots = match service.spec.mode {
        Mode::Replicated { replicas } => replicas as usize,
        _ => state.nodes().count(),
    };
    let current = state.tasks_of(service.id).filter(|task| task.template_version == service.template_version);
    current.filter(|task| task.is_wanted() && task.status.state == TaskState::Running).count() == slots
        && state.tasks_of(service.id).all(|task| task.slot.fits(service.spec.mode))
}

/// Returns the end of the cluster's history, and its services with their tasks.
pub(crate) fn describe_cluster(state: &State) -> String {
    let history = state.history().iter().map(|record| {
        format!(
            "{} {} {} {}: {}",
            count_seconds(record.at),
            record.kind,
            record.name,
            record.action,
            record.message
        )
    });
    let mut lines = Vec::from_iter(history);
    lines.drain(..lines.len().saturating_sub(HISTORY_LINES));
    for node in state.nodes() {
        lines.push(format!("node {} {}: {:?} {:?}", node.id, node.name, node.availability, node.labels));
    }
    for service in state.services() {
        let Service { id, name, spec, rollout, .. } = &**service;
        lines.push(format!("service {id} {name}: {:?} {:?} {rollout:?}", spec.mode, spec.update));
        let template = &spec.template;
        lines.push(format!("  {:?} {:?} {:?}", template.placement, template.restart, service.unplaced));
        for (version, template) in &service.templates {
            let container = &template.spec.container;
            lines.push(format!("  version {version}: {:?} {:?}", container.mounts, container.ports));
        }
        lines.extend(state.tasks_of(*id).map(|task| describe_task(task)));
    }
    lines.join("\n")
}

fn describe_task(task: &Task) -> String {
    let Task { id, slot, template_version, node, desired, status, stop_reason, .. } = task;
    let (created, since) = (count_seconds(task.created), count_seconds(status.since));
    format!(
        "  {id} in slot {slot} on {node:?}, version {template_version}, created {created}: {:?} since {since}, \
         desired {desired:?} {stop_reason:?} {}",
        status.state, status.message
    )
}
