//! Random operations of clients. They apply, change, scale, restart, roll back and remove stacks with all
//! kinds of services, drain and label nodes, move volumes and tasks, and read.

mod priorities;

use super::{checks::Swaps, rng::Rng, world::World};
use std::collections::BTreeMap;
use wharf_model::{
    Availability, FailureAction, Mode, Mount, MountKind, Order, Overlap, Port, Preference, RestartCondition,
    RestartPolicy, Schedule, ServiceName, ServiceSpec, StackSpec, Strategy, Submounts, TaskState,
    UpdateConfig, VolumeSpec,
    ids::{ControllerId, Millis, NodeId, TaskId},
};
use wharf_replicated::{command::Command, handlers::derive_events};

/// Operation of a client. The last four kinds come only from the client that operates the cluster.
#[derive(Clone, Debug)]
pub enum Operation {
    /// Propose this command.
    Command(Box<Command>),
    /// Read the version of this stack.
    Read(String),
    /// Transfer the leadership to the controller with this Raft id.
    TransferLeadership(u64),
    /// Remove a controller if enough remain.
    RemoveController(ControllerId),
    /// Add the controller on this machine to the cluster.
    JoinController(usize),
    /// Add the node on this machine to the cluster.
    JoinNode(usize),
}

/// Names of the stacks.
const STACKS: [&str; 2] = ["blog", "shop"];
/// Name of the volume on a shared file system in each stack.
pub(super) const SHARED_VOLUME: &str = "share";
/// End of the name of the volume that clients move in each stack. Only the service `api` uses it.
const MOVED_VOLUME: &str = "_moved";
/// Number of random pairs of a task and a node among which a client looks for a possible move.
const MOVE_ATTEMPTS: usize = 12;
/// Names of the services. The index determines a service's mode: two are replicated, one is global, one is a
/// replicated job and one a global job.
const SERVICES: [&str; 5] = ["web", "api", "agent", "job", "everywhere"];

/// Selects mounts: a volume on the node, a shared volume and a directory of the node.
fn choose_mounts(rng: &mut Rng, stack: &str) -> Vec<Mount> {
    let volume = |name: &str| MountKind::Volume {
        name: Some(format!("{stack}_{name}")),
        nocopy: false,
        subpath: None,
    };
    let directory = MountKind::Bind {
        source: "/srv/data".to_owned(),
        create_host_path: true,
        propagation: None,
        submounts: Submounts::Included,
    };
    let kinds = [volume("data"), volume(SHARED_VOLUME), directory];
    let mut chosen = Vec::new();
    for kind in kinds {
        if rng.chance(0.15) {
            chosen.push(kind);
        }
    }
    let mount = |kind| Mount { kind, target: "/data".to_owned(), read_only: rng.chance(0.2) };
    chosen.into_iter().map(mount).collect()
}

/// Returns the volumes that a stack declares.
pub(super) fn declare_volumes(stack: &str) -> BTreeMap<String, VolumeSpec> {
    let options = [("type", "nfs"), ("device", ":/exports"), ("o", "addr=10.0.0.1")];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let shared = VolumeSpec { options, ..VolumeSpec::default() };
    BTreeMap::from([(format!("{stack}_{SHARED_VOLUME}"), shared)])
}

/// Draws the settings of the service with this index in [`SERVICES`]. Values that are listed several times
/// are more likely. Containers with an image `bad…` fail, those with `job…` complete, and all others keep
/// running.
fn choose_service_spec(rng: &mut Rng, stack: &str, service: usize) -> ServiceSpec {
    let images: &[&str] =
        if service < 3 { &["web:1", "web:2", "web:3", "web:4", "bad:1"] } else { &["job:1", "job:2"] };
    let replicas = u32::try_from(rng.range(0..=7)).unwrap_or(1);
    let mut spec = ServiceSpec {
        mode: match service {
            0 | 1 => Mode::Replicated { replicas },
            2 => Mode::Global,
            3 => Mode::ReplicatedJob { completions: replicas, concurrent: 2 },
            _ => Mode::GlobalJob,
        },
        ..ServiceSpec::default()
    };
    let template = &mut spec.template;
    template.container.image = rng.choose(images).copied().unwrap_or_default().to_owned();
    template.resources.reservations.memory = rng.choose(&[0, 0, 100, 400]).copied().unwrap_or_default();
    template.resources.reservations.nano_cpus = rng.choose(&[0, 0, 500_000_000]).copied().unwrap_or_default();
    if rng.chance(0.15) {
        template.container.ports.push(Port {
            target: 80,
            published: Some(8000 + u16::try_from(service).unwrap_or(0)),
            ..Port::default()
        });
    }
    template.container.mounts = choose_mounts(rng, stack);
    let placement = &mut template.placement;
    placement.max_replicas_per_node = rng.choose(&[0, 0, 0, 1, 2]).copied().unwrap_or_default();
    if rng.chance(0.15) {
        placement.constraints.extend("node.labels.zone==a".parse());
    }
    if rng.chance(0.15) {
        placement.preferences.extend("node.labels.zone".parse().map(|spread| Preference { spread }));
    }
    if rng.chance(0.15) {
        placement.strategy = Strategy::Binpack;
    }
    template.restart = RestartPolicy {
        condition: *rng
            .choose(&[
                RestartCondition::Any,
                RestartCondition::Any,
                RestartCondition::OnFailure,
                RestartCondition::None,
            ])
            .unwrap_or(&RestartCondition::Any),
        delay: Millis(rng.choose(&[0, 0, 500, 3_000]).copied().unwrap_or_default()),
        max_attempts: rng.choose(&[None, None, Some(2)]).copied().flatten(),
        window: Millis(0),
    };
    let failure_action = [FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback];
    spec.update = UpdateConfig {
        parallelism: rng.choose(&[0, 1, 2]).copied().unwrap_or_default(),
        delay: Millis(rng.choose(&[0, 0, 1_000]).copied().unwrap_or_default()),
        failure_action: *rng.choose(&failure_action).unwrap_or(&FailureAction::Pause),
        monitor: Millis(rng.choose(&[0, 1_000, 5_000]).copied().unwrap_or_default()),
        max_failure_ppm: if rng.chance(0.3) { 400_000 } else { 0 },
        order: if rng.chance(0.2) { Order::StartFirst } else { Order::StopFirst },
        chose_default_monitor: false,
        start_deadline: None,
    };
    spec.rollback = UpdateConfig { failure_action: FailureAction::Pause, ..spec.update.clone() };
    spec
}

/// Returns whether clients move a volume between nodes.
#[must_use]
pub fn is_moved_volume(name: &str) -> bool {
    name.ends_with(MOVED_VOLUME)
}

/// Gives `api` the volume that moves, and most jobs a schedule.
fn add_schedule_or_volume(rng: &mut Rng, stack: &str, name: &str, spec: &mut ServiceSpec) {
    let template = &mut spec.template;
    if name == "api" {
        let kind =
            MountKind::Volume { name: Some(format!("{stack}{MOVED_VOLUME}")), nocopy: false, subpath: None };
        // Other data would keep the tasks on the old node, and a move is refused for tasks that are not
        // restarted.
        template.container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
        template.restart.condition = RestartCondition::Any;
    }
    if !spec.mode.is_job() {
        return;
    }
    // The jobs of one stack never have a restart policy, so their programs must never start twice.
    if stack == STACKS[0] {
        template.restart.condition = RestartCondition::None;
    }
    if let Mode::ReplicatedJob { completions, .. } = &mut spec.mode {
        // Each run starts all tasks, and many of them only make the simulation slower.
        *completions = (*completions).min(2);
    }
    // Schedules are rarely removed, because the job then runs at once.
    spec.schedule = rng.chance(0.9).then(|| Schedule {
        cron: if rng.chance(0.9) { "@every 10s" } else { "@every 25s" }.to_owned(),
        overlap: *rng.choose(&[Overlap::Skip, Overlap::Wait, Overlap::Replace]).unwrap_or(&Overlap::Skip),
        start_deadline: rng.chance(0.2).then_some(Millis(3_000)),
        ..Schedule::default()
    });
}

/// Gives a service data of its own instead of that of its stack, so that it can swap none with another one.
fn separate_data(service: &str, spec: &mut ServiceSpec) {
    for mount in &mut spec.template.container.mounts {
        match &mut mount.kind {
            MountKind::Volume { name: Some(name), .. } if name.ends_with("_data") => {
                *name = format!("{name}_{service}");
            }
            MountKind::Bind { source, .. } => *source = format!("/srv/{service}"),
            _ => {}
        }
    }
}

impl World {
    /// Selects a random operation.
    pub fn choose_operation(&mut self) -> Operation {
        if let Some(service) = self.checks.rollouts.last_undone.take_if(|_| self.options.undoes_twice) {
            return Operation::Command(Box::new(Command::UndoRollout { service, to: None }));
        }
        let stack = STACKS[self.rng.index(STACKS.len())];
        let service = self.rng.index(SERVICES.len());
        let name = ServiceName::new(stack, SERVICES[service]);
        let node = self.choose_node_id();
        // Each range is the share of an operation in percent.
        let command = match self.rng.range(0..=99) {
            0..=14 if self.options.has_schedules_and_moves => self.choose_task_move(stack),
            0..=29 => return Operation::Read(stack.to_owned()),
            // Moves and runs need services that exist for a while, so fewer stacks are changed or removed.
            83..=86 if self.options.has_schedules_and_moves => self.choose_stack(stack),
            30..=41 if self.options.has_schedules_and_moves => {
                Command::MoveVolume { name: format!("{stack}{MOVED_VOLUME}"), to: node }
            }
            30..=54 => self.choose_stack(stack),
            55..=69 => {
                let replicas = u32::try_from(self.rng.range(0..=8)).unwrap_or(1);
                Command::ScaleServices { replicas: vec![(name, replicas)] }
            }
            70..=76 => Command::RestartService { service: name },
            77..=81 => Command::UndoRollout { service: name, to: None },
            82..=84 => Command::RemoveService { service: name, volumes: false },
            85..=86 => Command::RemoveStack { stack: stack.to_owned() },
            87..=93 => {
                // `Active` is listed twice, so that most nodes can run tasks.
                let availabilities = [
                    Availability::Active,
                    Availability::Active,
                    Availability::Drained,
                    Availability::Cordoned,
                ];
                let availability = *self.rng.choose(&availabilities).unwrap_or(&Availability::Active);
                // The other drains take all tasks at once.
                if availability == Availability::Drained && self.rng.chance(0.8) {
                    Command::DrainNode { node }
                } else {
                    Command::SetAvailability { node, availability }
                }
            }
            _ => {
                let zone = if self.rng.chance(0.5) { "a" } else { "b" };
                let set = BTreeMap::from([("zone".to_owned(), zone.to_owned())]);
                Command::SetNodeLabels { node, set, remove: Vec::new() }
            }
        };
        Operation::Command(Box::new(command))
    }

    /// Returns a command that moves a random task to another node, usually with its memory. Without a task
    /// that can move, it applies a stack.
    fn choose_task_move(&mut self, stack: &str) -> Command {
        let state = self.checks.history.latest_state().cloned().unwrap_or_default();
        let running = state.tasks().filter(|task| task.status.state == TaskState::Running);
        let running: Vec<TaskId> = running.map(|task| task.id).collect();
        // Most tasks cannot move to a given node. The real leader also checks that before it proposes a move.
        for _ in 0..MOVE_ATTEMPTS {
            let Some(task) = self.rng.choose(&running).copied() else { break };
            let node = self.choose_node_id();
            let command = Command::MoveTask { task, to: node };
            if derive_events(&state, &command).is_ok() {
                return if self.rng.chance(0.85) { command } else { Command::RestartTaskOn { task, node } };
            }
        }
        self.choose_stack(stack)
    }

    /// Returns a command that applies a stack with random services.
    fn choose_stack(&mut self, stack: &str) -> Command {
        let mut services = BTreeMap::new();
        for (service, name) in SERVICES.iter().enumerate() {
            if self.rng.chance(0.6) {
                let mut spec = choose_service_spec(&mut self.rng, stack, service);
                if self.options.swaps == Swaps::Never {
                    separate_data(name, &mut spec);
                }
                if self.options.has_schedules_and_moves {
                    add_schedule_or_volume(&mut self.rng, stack, name, &mut spec);
                }
                if self.options.has_priorities {
                    priorities::add_priority_and_affinity(&mut self.rng, name, &mut spec);
                }
                services.insert((*name).to_owned(), spec);
            }
        }
        let existing = self.checks.history.latest_state().and_then(|state| state.stack(stack));
        let version = existing.map_or(0, |stack| stack.version);
        let expected_version = self.rng.chance(0.5).then_some(version);
        let volumes = declare_volumes(stack);
        let spec = StackSpec { name: stack.to_owned(), services, volumes, ..StackSpec::default() };
        Command::ApplyStack { spec, expected_version }
    }

    fn choose_node_id(&mut self) -> NodeId {
        let ids: Vec<NodeId> = self.nodes.iter().filter_map(|node| node.id).collect();
        self.rng.choose(&ids).copied().unwrap_or(NodeId(0))
    }
}
