//! The cluster scales, rebalances and displaces by itself, while random faults happen and the load changes.
//! Afterwards it has to come to rest. The real code makes all decisions; only the measurements are made up.

use crate::{
    checks::{Check, Checked, Violation, ensure},
    controller::Proposer,
    options::Options,
    rng::Rng,
    run::choose_options,
    time::{MILLI, Micros, SECOND},
    trace::TraceMode,
    workload::{Operation, SHARED_VOLUME, declare_volumes},
    world::World,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_leader::{
    rebalance::{MoveProgress, NodeReport, Rebalancer, Selection, follow_moves, plan_rebalance},
    scaling::{Loads, Scaler, TaskLoad},
};
use wharf_model::{
    Availability, BalanceSettings, Mode, Mount, MountKind, Order, RebalanceGoal, RebalanceMove, ScalePolicy,
    ServiceName, ServiceSpec, StackSpec, StopReason, Task, TaskState,
    ids::{Millis, NodeId, TaskId},
};
use wharf_replicated::{command::Command, state::State};

const STACK: &str = "shop";
const STEP: Micros = 500 * MILLI;
/// Times in milliseconds: until a node is stable, and until the service is scaled down.
const STABLE_TIME: u64 = 3_000;
const COOLDOWN: u64 = 8_000;
/// Time without a change after which the cluster is at rest. It is longer than all its delays together.
const REST_TIME: Micros = 45 * SECOND;
/// CPU target of the service that is scaled, and its largest number of tasks.
const TARGET_NANO_CPUS: u64 = 500_000_000;
const MAX_REPLICAS: u32 = 8;
/// Bytes that each machine really has, that a task of `cache` uses, and that any other task uses.
const MEMORY: u64 = 10_000;
const CACHE_MEMORY: u64 = 2_500;
const TASK_MEMORY: u64 = 150;

/// Kinds of automation that are active in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Automation {
    /// A service follows its load.
    pub scales: bool,
    /// The leader rebalances.
    pub rebalances: bool,
    /// A user rebalances now and then.
    pub rebalances_by_hand: bool,
    /// Services have priorities, and too little room.
    pub preempts: bool,
}

impl Automation {
    /// Everything together.
    pub const ALL: Automation =
        Automation { scales: true, rebalances: true, rebalances_by_hand: true, preempts: true };
}

/// Numbers of the changes in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Changes {
    /// Changes of the number of replicas.
    pub scalings: u32,
    /// Tasks that stopped for a successor on a better node.
    pub moves: u32,
    /// Moves that were proposed because of a shortage of memory.
    pub reliefs: u32,
    /// Tasks that stopped for more important ones.
    pub preemptions: u32,
}

struct Scenario {
    world: World,
    automation: Automation,
    /// The scenario has its own random numbers.
    rng: Rng,
    /// Load of the scaled service.
    nano_cpus: u64,
    /// Node on which other programs use most of the memory.
    crowded: Option<NodeId>,
    /// State in the memory of each leader, by the number of its leadership.
    leaders: BTreeMap<u64, (Scaler, Rebalancer)>,
    /// Plan that a user executes.
    moves: Vec<RebalanceMove>,
    /// First move without a gain. It is reported last, because the lack of rest that it may cause says more.
    useless_move: Checked,
    /// Stopped tasks that were checked.
    stopped: BTreeSet<TaskId>,
    /// Newest task and number of replicas, and since when they are the same.
    latest: (Option<TaskId>, u32),
    last_change: Micros,
    changes: Changes,
}

fn create_stack(automation: Automation) -> StackSpec {
    let create = |replicas, order, memory| {
        let mut spec = ServiceSpec { mode: Mode::Replicated { replicas }, ..ServiceSpec::default() };
        "web:1".clone_into(&mut spec.template.container.image);
        spec.update.order = order;
        spec.template.restart.delay = Millis(0);
        spec.template.resources.reservations.memory = memory;
        spec
    };
    let mount = |name: &str| {
        let kind = MountKind::Volume { name: Some(format!("{STACK}_{name}")), nocopy: false, subpath: None };
        vec![Mount { kind, target: "/data".to_owned(), read_only: false }]
    };
    let mut web = create(3, Order::StartFirst, 200);
    let mut api = create(5, Order::StopFirst, 0);
    api.update.parallelism = 2;
    web.scale = automation.scales.then(|| {
        Box::new(ScalePolicy {
            max: MAX_REPLICAS,
            nano_cpus: TARGET_NANO_CPUS,
            cooldown: Millis(COOLDOWN),
            ..ScalePolicy::default()
        })
    });
    // Start-first must not apply to these writers.
    let mut files = create(4, Order::StartFirst, 0);
    let mut db = create(2, Order::StartFirst, 0);
    files.template.container.mounts = mount(SHARED_VOLUME);
    db.template.container.mounts = mount("data");
    let mut services =
        vec![("api", api), ("files", files), ("db", db), ("cache", create(3, Order::StopFirst, 0))];
    if automation.preempts {
        let mut urgent = create(3, Order::StopFirst, 300);
        let mut batch = create(16, Order::StopFirst, 300);
        web.template.placement.priority = 10;
        urgent.template.placement.priority = 20;
        batch.template.placement.priority = -10;
        services.extend([("urgent", urgent), ("batch", batch)]);
    }
    services.push(("web", web));
    let services = services.into_iter().map(|(name, spec)| (name.to_owned(), spec)).collect();
    StackSpec { name: STACK.to_owned(), services, volumes: declare_volumes(STACK), ..StackSpec::default() }
}

fn is_running(task: &Task) -> bool {
    task.is_wanted() && task.status.state == TaskState::Running
}

/// Returns the number of replicas of the scaled service, and its running tasks.
fn read_web(state: &State) -> Option<(u32, Vec<TaskId>)> {
    let web = state.service_named(&ServiceName::new(STACK, "web"))?;
    let Mode::Replicated { replicas } = web.spec.mode else { return None };
    Some((replicas, state.tasks_of(web.id).filter(|task| is_running(task)).map(|task| task.id).collect()))
}

/// Checks that a move that the leader has chosen by itself leads to a better place.
fn check_gain(state: &State, memory: &BTreeMap<NodeId, NodeReport>, step: RebalanceMove) -> Checked {
    let Some((task, from)) = state.task(step.task).and_then(|task| Some((task, task.node?))) else {
        return Ok(());
    };
    let count = |node: NodeId, is_counted: &dyn Fn(&Task) -> bool| {
        state
            .tasks()
            .filter(|other| other.node == Some(node) && other.is_wanted() && is_counted(other))
            .count()
    };
    let [own_before, own_after] =
        [from, step.to].map(|node| count(node, &|other| other.service == task.service));
    // Lost tasks of a returned node count until they are kept or stopped.
    let [load_before, load_after] = [from, step.to].map(|node| state.load(node).count_all_wanted_tasks());
    let is_short = |node: NodeId| memory.get(&node).is_some_and(NodeReport::is_short);
    let is_better = match step.goal {
        RebalanceGoal::Memory => is_short(from),
        RebalanceGoal::Spread => own_after + 1 < own_before,
        RebalanceGoal::Load => own_after < own_before && load_after + 1 < load_before,
    };
    let name = state.task_name(task);
    ensure(is_better && !is_short(step.to) && !name.contains("/db."), Check::MovedInVain, || {
        format!("{name}: {step:?}")
    })
}

/// Checks that a task stopped only when its successor could take over.
fn check_takeover(state: &State, task: &Task) -> Checked {
    let version = task.template_version;
    let starts_first =
        state.service(task.service).is_some_and(|service| service.starts_successor_first(version, version));
    let has_successor = state.slot_tasks(task.service, task.slot).any(|other| {
        let is_ready = if starts_first {
            other.status.running.is_some()
        } else {
            other.status.state >= TaskState::Ready
        };
        other.id > task.id && other.rebalances && other.node != task.node && is_ready
    });
    ensure(has_successor, Check::MovedInVain, || {
        format!("task {} stops before its successor can take over", task.id)
    })
}

impl Scenario {
    fn step(&mut self) -> Checked {
        self.world.run_until(self.world.now + STEP);
        if let Some(violation) = self.world.violation.take() {
            return Err(violation);
        }
        // A leader that was replaced goes on until it learns that.
        for controller in 0..self.world.controllers.len() {
            if let Some(commands) = self.decide(controller).filter(|commands| !commands.is_empty()) {
                self.world.propose_commands(controller, Proposer::Other, commands);
            }
        }
        self.check_changes()
    }

    fn measure_memory(&self, state: &State) -> BTreeMap<NodeId, NodeReport> {
        let measure = |node: NodeId| {
            let load = state.load(node);
            let running = load.tasks.iter().filter_map(|id| state.task(*id)).filter(|task| is_running(task));
            let tasks: BTreeMap<TaskId, u64> = running
                .map(|task| {
                    (
                        task.id,
                        if state.task_name(task).contains("/cache.") { CACHE_MEMORY } else { TASK_MEMORY },
                    )
                })
                .collect();
            let foreign = if self.crowded == Some(node) { MEMORY / 100 * 65 } else { 0 };
            let own_volumes = Arc::new(tasks.keys().map(|task| (*task, false)).collect());
            (
                node,
                NodeReport { size: MEMORY, used: foreign + tasks.values().sum::<u64>(), tasks, own_volumes },
            )
        };
        state.nodes().map(|node| measure(node.id)).collect()
    }

    /// Returns what a controller proposes now, if it leads.
    fn decide(&mut self, controller: usize) -> Option<Vec<Command>> {
        let leadership = self.world.find_leadership(controller)?;
        let machine = &self.world.controllers[controller];
        if machine.paused_events.is_some() {
            return None;
        }
        let state = machine.process.as_ref()?.published.state();
        let now = self.world.proposal_time(controller);
        let memory = self.measure_memory(&state);
        let (_, running) = read_web(&state)?;
        let load =
            TaskLoad { nano_cpus: self.nano_cpus / running.len().max(1) as u64, ..TaskLoad::default() };
        let loads =
            Loads { tasks: running.into_iter().map(|task| (task, load)).collect(), ..Loads::default() };
        let (scaler, rebalancer) = self.leaders.entry(leadership).or_default();
        let mut commands = scaler.decide(&state, &loads, now);
        if rebalancer.is_due(&state, now)
            && let Some(command @ Command::RebalanceTask { step }) = rebalancer.decide(&state, &memory, now)
        {
            self.changes.reliefs += u32::from(step.goal == RebalanceGoal::Memory);
            self.useless_move = self.useless_move.clone().and_then(|()| check_gain(&state, &memory, step));
            commands.push(command);
        }
        if self.automation.rebalances_by_hand && !self.world.is_settling && self.rng.chance(0.04) {
            let plan = plan_rebalance(&state, &memory, &Selection::default());
            self.moves = plan.moves.into_iter().map(|(step, _)| step).collect();
        }
        let progress = self.moves.iter().zip(follow_moves(&state, &self.moves, now));
        let due = progress.filter(|(_, progress)| *progress == MoveProgress::Due);
        commands.extend(due.map(|(step, _)| Command::RebalanceTask { step: *step }));
        Some(commands)
    }

    fn check_changes(&mut self) -> Checked {
        let Some(state) = self.world.checks.history.latest_state() else { return Ok(()) };
        for task in state.tasks().filter(|task| task.stop_reason.is_some() && self.stopped.insert(task.id)) {
            match task.stop_reason {
                Some(StopReason::Rebalanced) => {
                    self.changes.moves += 1;
                    check_takeover(state, task)?;
                }
                Some(StopReason::Preempted(_)) => self.changes.preemptions += 1,
                _ => {}
            }
        }
        let replicas = read_web(state).map_or(0, |(replicas, _)| replicas);
        let latest = (state.tasks_newest_first().next().map(|task| task.id), replicas);
        if latest != self.latest {
            self.changes.scalings += u32::from(self.latest.1 != 0 && self.latest.1 != replicas);
            (self.latest, self.last_change) = (latest, self.world.now);
        }
        Ok(())
    }

    fn list_nodes(&self) -> Vec<NodeId> {
        self.world.nodes.iter().filter_map(|node| node.id).collect()
    }

    fn request(&mut self, command: Command) {
        self.world.queue_operation(Operation::Command(Box::new(command)));
    }

    /// Changes the load or the memory, or empties a node for a while.
    fn disturb(&mut self) {
        let nodes = self.list_nodes();
        let Some(node) = self.rng.choose(&nodes).copied() else { return };
        match self.rng.range(0..=59) {
            0..=2 => self.nano_cpus = self.rng.range(1..=50) * TARGET_NANO_CPUS / 5,
            3 => self.crowded = Some(node),
            4 => self.request(Command::SetAvailability { node, availability: Availability::Drained }),
            5..=14 => self.request(Command::SetAvailability { node, availability: Availability::Active }),
            _ => {}
        }
    }

    /// Checks that the cluster has not come to rest too early.
    fn check_result(&self) -> Checked {
        let web = self.world.checks.history.latest_state().and_then(read_web);
        let (replicas, running) = web.expect("the stack is applied");
        let count_needed =
            |nano_cpus: u64| nano_cpus.div_ceil(TARGET_NANO_CPUS).clamp(1, u64::from(MAX_REPLICAS));
        let fitting = count_needed(self.nano_cpus / 11 * 10)..=count_needed(self.nano_cpus);
        let is_checked = self.automation.scales && running.len() == replicas as usize;
        ensure(!is_checked || fitting.contains(&u64::from(replicas)), Check::NotConverged, || {
            format!("web has {replicas} replicas instead of {fitting:?}")
        })
    }
}

/// Runs the faults of a seed, and waits until the cluster rests.
///
/// # Errors
/// If a rule is violated.
pub fn run_automation_scenario(seed: u64, automation: Automation) -> Result<Changes, Violation> {
    let options = Options {
        clients: 0,
        controllers: 3,
        nodes: 4,
        fault_time: 70 * SECOND,
        fault_interval: 5 * SECOND,
        failures_enabled: false,
        has_schedules_and_moves: false,
        // A jump of the time would be a pause of the automation.
        max_clock_offset_millis: 100,
        ..choose_options(seed)
    };
    let mut scenario = Scenario {
        world: World::new(seed, options, TraceMode::Off),
        automation,
        rng: Rng::new(seed.rotate_left(32)),
        nano_cpus: 3 * TARGET_NANO_CPUS,
        crowded: None,
        leaders: BTreeMap::new(),
        moves: Vec::new(),
        useless_move: Ok(()),
        stopped: BTreeSet::new(),
        latest: (None, 0),
        last_change: 0,
        changes: Changes::default(),
    };
    scenario.world.set_up();
    scenario.request(Command::ApplyStack { spec: create_stack(automation), expected_version: None });
    let settings = BalanceSettings {
        stable_time: automation.rebalances.then_some(Millis(STABLE_TIME)),
        checks_node_loss: false,
    };
    scenario.request(Command::SetBalance { settings });
    while scenario.world.now < scenario.world.options.fault_time {
        scenario.disturb();
        scenario.step()?;
    }
    scenario.world.stop_faults();
    for node in scenario.list_nodes() {
        scenario.request(Command::SetAvailability { node, availability: Availability::Active });
    }
    scenario.last_change = scenario.world.now;
    let deadline = scenario.world.now + scenario.world.options.recovery_time / 2;
    loop {
        let is_late = scenario.world.now >= deadline;
        let is_resting = scenario.world.now >= scenario.last_change + REST_TIME;
        ensure(is_resting || !is_late, Check::NoRest, || format!("after {:?}", scenario.changes))?;
        match is_resting.then(|| scenario.world.check_at_rest()) {
            Some(Ok(_)) => break,
            Some(Err(difference)) => ensure(!is_late, Check::NotConverged, || difference)?,
            None => {}
        }
        scenario.step()?;
    }
    scenario.check_result()?;
    scenario.world.run_to_end()?;
    scenario.useless_move.map(|()| scenario.changes)
}
