//! A wiki with a database is updated while clients and a worker write. Many versions migrate the data, and
//! then crash. Users apply again at any step, stop or remove the stack, fill its history, and take updates
//! back with their data. Leaders, nodes and containers fail, and so do the copies of the nodes.
//!
//! The real code makes all decisions. This module plays the data and the leader's I/O, and checks that:
//!
//! * no automatic return loses a confirmed write
//! * no version runs on data of a later one, and none migrates data without a point
//! * no point is forgotten before it expires, or has the data of another stack or of an earlier volume
//! * no stack stays held for ever

use super::planned::describe_cluster;
use crate::{
    checks::{Check, Checked, Violation, ensure},
    features::{
        Climate,
        platform::{Platform, QuickCluster},
    },
    rng::Rng,
    time::SECOND,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_leader::releases::points::{ChoreKind, Work, find_work, list_chores, plan_return, report};
use wharf_model::{
    Condition, Dependency, HealthCheck, HealthTest, Mode, Mount, MountKind, NodeDescription, NodeState,
    PointStep, Port, RestartCondition, RestorePoint, Service, ServiceName, ServiceSpec, StackSpec, Submounts,
    Switch, Task, TaskState,
    ids::{Millis, NodeId, Timestamp, VolumeId},
};
use wharf_replicated::{
    command::{Command, PointNews, TaskReport},
    state::State,
};

const STACK: &str = "wiki";
const VOLUMES: [&str; 2] = ["wiki_db", "wiki_uploads"];
/// Directory that the wiki and another stack may both mount, on different nodes.
const PATH: &str = "/srv/files";
/// Seconds in which users make changes.
const CHANGE_SECONDS: u64 = 600;
/// Seconds in which a point has to end, and a working version has to run, once nothing fails any more.
const RECOVERY_SECONDS: u64 = 1_200;

/// Numbers of the results in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Results {
    /// Returns that the cluster has made by itself.
    pub automatic_returns: u32,
    /// Returns that users have asked for.
    pub requested_returns: u32,
    /// Steps that have failed on a node.
    pub failed_steps: u32,
    /// Removals of volumes whose names the stack uses again.
    pub reused_names: u32,
    /// Steps on a path that another stack has on another node.
    pub shared_paths: u32,
}

/// Content of the database and the uploads.
#[derive(Clone, Debug, Default)]
struct Data {
    /// Highest version that has started on it.
    schema: u32,
    /// Seconds at which a write was confirmed.
    writes: BTreeSet<u64>,
}

struct Scenario {
    cluster: QuickCluster,
    rng: Rng,
    spec: StackSpec,
    /// Number of the last image of the application.
    version: u32,
    /// Versions that crash.
    broken: BTreeSet<u32>,
    data: Data,
    /// Highest version that may migrate the present data, because a point precedes it.
    covered: u32,
    /// Points on the nodes, by name.
    points: BTreeMap<String, Data>,
    /// Commands of leaders that are on their way.
    delayed: Vec<Command>,
    /// Node on which another stack has `PATH`.
    neighbour: Option<NodeId>,
    /// Ids of the volumes that have `data`.
    volumes: [Option<VolumeId>; 2],
    /// True if the volumes are to be removed as soon as no service has them.
    wants_new_volumes: bool,
    has_faults: bool,
    results: Results,
}

/// Runs a seed. In every second seed, nodes and containers fail too.
///
/// # Errors
/// If a rule is violated.
pub fn run_point_scenario(seed: u64) -> Result<Results, Violation> {
    let climate = if seed.is_multiple_of(2) { Climate::Troubled } else { Climate::Healthy };
    let mut rng = Rng::new(!seed);
    let mut scenario = Scenario {
        cluster: QuickCluster::new(seed, climate),
        spec: draw_stack(&mut rng),
        rng,
        version: 1,
        broken: BTreeSet::new(),
        data: Data::default(),
        covered: 1,
        points: BTreeMap::new(),
        delayed: Vec::new(),
        neighbour: None,
        volumes: [None; 2],
        wants_new_volumes: false,
        has_faults: true,
        results: Results::default(),
    };
    scenario.run().map_err(|violation| Violation {
        detail: format!("{}\n{}", violation.detail, scenario.describe()),
        ..violation
    })?;
    Ok(scenario.results)
}

fn create_service(image: &str, volume: Option<&str>) -> ServiceSpec {
    let mut spec = ServiceSpec::default();
    spec.rollback_hints.is_default = true;
    spec.template.restart.condition = RestartCondition::Any;
    spec.template.restart.delay = Millis(1_000);
    let container = &mut spec.template.container;
    image.clone_into(&mut container.image);
    if let Some(name) = volume {
        let kind = MountKind::Volume { name: Some(name.to_owned()), nocopy: false, subpath: None };
        container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
        container.healthcheck = Some(HealthCheck {
            test: HealthTest::Shell("true".to_owned()),
            interval: Millis(1_000),
            timeout: Millis(1_000),
            retries: 3,
            start_period: Millis::ZERO,
            start_interval: Millis(1_000),
        });
    }
    spec
}

fn draw_stack(rng: &mut Rng) -> StackSpec {
    let db = create_service("db:1", Some("wiki_db"));
    let mut app = create_service("web:1", Some("wiki_uploads"));
    let mut worker = create_service("worker:1", /* volume */ None);
    worker.mode = Mode::Replicated { replicas: rng.pick([1, 2]) };
    let condition = rng.pick([Condition::Started, Condition::Healthy]);
    for spec in [&mut app, &mut worker] {
        spec.depends_on.insert("db".to_owned(), Dependency { condition, required: true, restart: false });
    }
    // The new task then gets no node before the old one has ended.
    if rng.chance(0.4) {
        app.template.container.ports = vec![Port { target: 80, published: Some(8080), ..Port::default() }];
    }
    let services = [("db", db), ("app", app), ("worker", worker)].map(|(name, spec)| (name.to_owned(), spec));
    StackSpec { name: STACK.to_owned(), services: services.into(), ..StackSpec::default() }
}

fn find_service<'a>(state: &'a State, name: &str) -> Option<&'a Service> {
    state.service_named(&ServiceName::new(STACK, name)).map(|service| &**service)
}

fn parse_version(image: &str) -> u32 {
    image.split_once(':').and_then(|(_, tag)| tag.parse().ok()).expect("each tag is a number")
}

fn read_version(state: &State, task: &Task) -> u32 {
    parse_version(&state.template_of(task).expect("a task has a template").container.image)
}

fn find_point(state: &State) -> Option<&RestorePoint> {
    Some(state.stack(STACK)?.find_last_point()?.1)
}

impl Scenario {
    fn run(&mut self) -> Checked {
        for node in self.read_state().nodes() {
            let description = NodeDescription { keeps_points: true, ..(*node.description).clone() };
            self.cluster.request(Command::DescribeNode { node: node.id, description });
        }
        if self.rng.chance(0.3) {
            self.add_neighbour();
        }
        self.apply();
        self.wait_until("the first version does not run", Scenario::is_serving)?;
        for _ in 0..CHANGE_SECONDS {
            if self.rng.chance(0.04) {
                self.make_change();
            }
            self.step()?;
        }
        self.has_faults = false;
        self.cluster.end_faults();
        self.switch(Switch::Start);
        let is_open =
            |own: &Scenario| find_point(&own.read_state()).is_none_or(|point| !point.is_in_progress());
        self.wait_until("the stack stays held", is_open)?;
        // The nodes have to be back, or the point of the last update would fail.
        (0..30).try_for_each(|_| self.step())?;
        self.update(/* is_broken */ false);
        self.wait_until("the last version does not run", |own| own.is_serving() && is_open(own))
    }

    /// Gives the database a directory of its node, and another stack the same path on another node.
    fn add_neighbour(&mut self) {
        let state = self.read_state();
        let Some(node) = state.nodes().next() else { return };
        let mount_path = |spec: &mut ServiceSpec, relation: &str| {
            let (source, submounts) = (PATH.to_owned(), Submounts::Included);
            let kind = MountKind::Bind { source, create_host_path: true, propagation: None, submounts };
            spec.template.container.mounts.push(Mount {
                kind,
                target: "/files".to_owned(),
                read_only: false,
            });
            let constraint = format!("node.hostname{relation}{}", node.name).parse();
            spec.template.placement.constraints.push(constraint.expect("the constraint is valid"));
        };
        let mut other = create_service("db:1", /* volume */ None);
        mount_path(&mut other, "==");
        self.spec.services.entry("db".to_owned()).and_modify(|db| mount_path(db, "!="));
        let services = [("db".to_owned(), other)].into();
        let spec = StackSpec { name: "other".to_owned(), services, ..StackSpec::default() };
        self.cluster.request(Command::ApplyStack { spec, expected_version: None });
        self.neighbour = Some(node.id);
    }

    fn read_state(&self) -> Arc<State> {
        self.cluster.read_state().0
    }

    fn wait_until(&mut self, failure: &str, is_reached: impl Fn(&Scenario) -> bool) -> Checked {
        for _ in 0..RECOVERY_SECONDS {
            self.step()?;
            if is_reached(self) {
                return Ok(());
            }
        }
        ensure(false, Check::NotConverged, || failure.to_owned())
    }

    /// Returns the tasks of a service whose programs run, whatever the leader knows of them.
    fn list_running<'a>(&self, state: &'a State, name: &str) -> Vec<&'a Task> {
        let tasks = find_service(state, name).into_iter().flat_map(|service| state.tasks_of(service.id));
        tasks
            .filter(|task| !task.is_final() && self.cluster.is_running(task.id))
            .map(|task| &**task)
            .collect()
    }

    fn is_serving(&self) -> bool {
        let state = self.read_state();
        let runs = |name: &str| !self.list_running(&state, name).is_empty();
        let is_last = |task: &&Task| {
            task.status.state == TaskState::Running && read_version(&state, task) == self.version
        };
        runs("db") && runs("worker") && self.list_running(&state, "app").iter().any(is_last)
    }

    fn apply(&mut self) {
        self.cluster.request(Command::ApplyStack { spec: self.spec.clone(), expected_version: None });
    }

    fn switch(&mut self, switch: Switch) {
        self.cluster.request(Command::SwitchServices {
            stack: STACK.to_owned(),
            services: Vec::new(),
            switch,
        });
    }

    fn update(&mut self, is_broken: bool) {
        self.version += 1;
        self.broken.extend(is_broken.then_some(self.version));
        let names: &[(&str, &str)] =
            if self.rng.chance(0.25) { &[("app", "web"), ("db", "db")] } else { &[("app", "web")] };
        for (name, repository) in names {
            if let Some(spec) = self.spec.services.get_mut(*name) {
                spec.template.container.image = format!("{repository}:{}", self.version);
            }
        }
        self.apply();
    }

    fn make_change(&mut self) {
        match self.rng.index(23) {
            0..=12 => {
                let is_broken = self.rng.chance(0.5);
                self.update(is_broken);
            }
            13 => {
                let names: &[&str] = self.rng.pick([&["app"][..], &["app", "db", "worker"], &["worker"]]);
                let services = names.iter().map(ToString::to_string).collect();
                self.cluster.request(Command::RestartServices { stack: STACK.to_owned(), services });
            }
            14 => self.switch(Switch::Stop { timeout: None }),
            15 | 16 => self.switch(Switch::Start),
            17 => self.cluster.request(Command::RemoveStack { stack: STACK.to_owned() }),
            // The next apply uses the names of the volumes again.
            19 => {
                self.cluster.request(Command::RemoveStack { stack: STACK.to_owned() });
                self.wants_new_volumes = true;
            }
            18 => {
                for _ in 0..35 {
                    self.cluster
                        .request(Command::RestartService { service: ServiceName::new(STACK, "worker") });
                }
            }
            _ => {
                if let Ok(plan) = plan_return(&self.read_state(), STACK, /* to */ None) {
                    self.cluster.request(Command::RollBack { rollback: Box::new(plan.rollback) });
                }
            }
        }
    }

    fn step(&mut self) -> Checked {
        self.cluster.advance(SECOND)?;
        self.follow_volumes();
        self.run_programs()?;
        self.check_points()?;
        self.lead()
    }

    /// Removes the volumes if that is wanted. With another volume under a name, the data and its points are
    /// gone.
    fn follow_volumes(&mut self) {
        let state = self.read_state();
        for node in state.nodes().filter(|node| node.status.state != NodeState::Down) {
            let is_deleted = |name: &&str| {
                node.volumes.to_delete.contains_key(*name)
                    || state.volume(name).is_some_and(|volume| volume.removing && volume.data.is_on(node.id))
            };
            let names = Vec::from_iter(VOLUMES.into_iter().filter(is_deleted).map(str::to_owned));
            if !names.is_empty() {
                self.cluster.request(Command::ForgetVolumes { node: node.id, names });
            }
        }
        if self.wants_new_volumes && state.services().all(|service| *service.name.stack != *STACK) {
            self.wants_new_volumes = false;
            for name in VOLUMES {
                self.cluster.request(Command::RemoveVolume { name: name.to_owned(), force: true });
            }
        }
        let state = self.read_state();
        let ids = VOLUMES.map(|name| state.volume(name).filter(|volume| !volume.removing)?.id);
        if self.volumes.iter().zip(&ids).any(|(earlier, id)| earlier.is_some() && earlier != id) {
            self.data = Data::default();
            self.points.clear();
            self.results.reused_names += 1;
        }
        self.volumes = ids;
    }

    /// Checks that the stack still lists each point that the nodes have, and the release to which it leads.
    fn check_points(&self) -> Checked {
        let state = self.read_state();
        let stack = state.find_point_owner(STACK);
        self.points.keys().try_for_each(|name| {
            let is_listed = stack.is_some_and(|stack| {
                let found = stack.list_points().find(|(_, point)| point.name == *name);
                found.is_some_and(|(_, point)| {
                    point.data.is_empty() || stack.releases.iter().any(|release| release.number < point.first)
                })
            });
            ensure(is_listed, Check::DataLost, || format!("the stack has forgotten the point {name}"))
        })
    }

    fn run_programs(&mut self) -> Checked {
        let state = self.read_state();
        let has_database = !self.list_running(&state, "db").is_empty();
        let mut is_confirmed = !self.list_running(&state, "worker").is_empty();
        for task in self.list_running(&state, "app") {
            let (version, schema) = (read_version(&state, task), self.data.schema);
            ensure(version >= schema, Check::WrongVersion, || {
                format!("version {version} runs on the data of version {schema}")
            })?;
            ensure(schema == 0 || version == schema || version <= self.covered, Check::WrongVersion, || {
                format!("version {version} migrates the data of version {schema} without a point")
            })?;
            self.data.schema = version;
            is_confirmed |= find_service(&state, "app").is_some_and(|app| !state.holds_clients(app));
            if self.broken.contains(&version) && self.rng.chance(0.4) {
                let (node, at) = (task.node.unwrap_or_default(), self.cluster.read_clock());
                let crash =
                    TaskReport { task: task.id, node, state: TaskState::Failed, at, ..TaskReport::default() };
                self.cluster.request(Command::ReportTasks { reports: vec![crash] });
            }
        }
        self.data.writes.extend((is_confirmed && has_database).then_some(self.cluster.now() / SECOND));
        Ok(())
    }

    /// Does the leader's work. A command may be lost with its leader, or arrive late. The step is then
    /// repeated.
    fn lead(&mut self) -> Checked {
        let (state, now) = (self.read_state(), self.cluster.read_clock());
        let mut commands = self.do_chores(&state, now);
        match state.stack(STACK).and_then(|stack| find_work(&state, stack, now)).zip(find_point(&state)) {
            Some((Work::Propose(command), _)) => commands.push(*command),
            Some((Work::Copy(_), point)) if self.rng.chance(0.5) => {
                commands.push(report(STACK, point, self.copy(&state, point)?));
            }
            _ => {}
        }
        for command in commands {
            // A late failure could not be true: the next leader has repeated the step with success.
            let is_failure = matches!(command, Command::AdvancePoint { news: PointNews::Failed { .. }, .. });
            match self.rng.index(10) {
                0 if self.has_faults => {}
                1 if self.has_faults && !is_failure => self.delayed.push(command),
                _ => self.cluster.request(command),
            }
        }
        if self.rng.chance(0.3) {
            for command in std::mem::take(&mut self.delayed) {
                self.cluster.request(command);
            }
        }
        Ok(())
    }

    fn do_chores(&mut self, state: &State, now: Timestamp) -> Vec<Command> {
        let commands = list_chores(state, now).into_iter().map(|chore| {
            let news = match chore.kind {
                ChoreKind::Settle => PointNews::Settled,
                ChoreKind::Inspect => PointNews::Inspected { is_incomplete: false },
                ChoreKind::Expire => PointNews::Expired,
                ChoreKind::Delete => {
                    self.points.remove(&chore.point.name);
                    PointNews::Deleted
                }
            };
            report(STACK, &chore.point, news)
        });
        commands.collect()
    }

    /// Does what the nodes do in the present step.
    fn copy(&mut self, state: &State, point: &RestorePoint) -> Result<PointNews, Violation> {
        let wanted =
            find_service(state, "app").map_or(0, |app| parse_version(&app.spec.template.container.image));
        if point.step != PointStep::Replacing && self.has_faults && self.rng.chance(0.05) {
            self.results.failed_steps += 1;
            return Ok(PointNews::Failed { reason: "the disk is full".to_owned() });
        }
        for entry in point.data.iter().filter(|entry| entry.data.as_str() == PATH) {
            self.results.shared_paths += 1;
            ensure(Some(entry.node) != self.neighbour, Check::DataLost, || {
                "a point has the directory of another stack".to_owned()
            })?;
        }
        match (point.step, &point.restores) {
            (PointStep::Taking, restores) => {
                self.points.insert(point.name.clone(), self.data.clone());
                if restores.is_none() {
                    self.covered = self.covered.max(wanted);
                }
                Ok(PointNews::Taken)
            }
            (PointStep::Replacing, Some(restored)) => {
                let is_stopped =
                    ["db", "app", "worker"].iter().all(|own| self.list_running(state, own).is_empty());
                ensure(is_stopped, Check::WrongVersion, || {
                    "a task runs while its data is replaced".to_owned()
                })?;
                let earlier = self.points.get(&restored.name).cloned();
                ensure(earlier.is_some(), Check::DataLost, || format!("point {} is deleted", restored.name))?;
                let earlier = earlier.unwrap_or_default();
                let lost = Vec::from_iter(self.data.writes.difference(&earlier.writes));
                ensure(!restored.is_automatic || lost.is_empty(), Check::DataLost, || {
                    format!("an automatic return loses the writes of the seconds {lost:?}")
                })?;
                self.results.automatic_returns += u32::from(restored.is_automatic);
                self.results.requested_returns += u32::from(!restored.is_automatic);
                self.data = earlier;
                self.covered = wanted;
                Ok(PointNews::Replaced)
            }
            _ => Ok(PointNews::Prepared { left_out: Vec::new() }),
        }
    }

    fn describe(&self) -> String {
        let state = self.read_state();
        let releases = state.stack(STACK).into_iter().flat_map(|stack| &stack.releases).map(|release| {
            let point = release.point.as_ref().map(|point| (point.step, &point.obstacle, &point.restores));
            let (number, origin, outcome) = (release.number, release.origin, release.outcome);
            format!(
                "release {number}: {origin:?} {outcome:?} {:?} {point:?} {}\n",
                release.undoes, release.reason
            )
        });
        String::from_iter(releases) + &describe_cluster(&state)
    }
}
