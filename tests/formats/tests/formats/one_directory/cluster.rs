//! Cluster whose nodes are directories. Their tasks start and stop at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use wharf_agent::volumes::directory::{Delivery, DirectoryCopy, select_merges};
use wharf_controller::features::projects::{Contents, StagedProject};
use wharf_identity::VaultKey;
use wharf_leader::{
    orchestrator::{Limits, ReconcileQueue, reconcile},
    releases::{RiskKind, create_undo, find_undo_risk, plan_service_undo},
    scheduler::schedule,
};
use wharf_model::{
    Availability, ContainerSpec, DesiredState, DirectoryMount, Mount, MountKind, NodeDescription, NodeState,
    Platform, Service, ServiceName, StackSpec, Task, TaskState,
    ids::{NodeId, Timestamp},
    level::Level,
};
use wharf_proto::{
    project::{CONFLICTS_NAME, join_paths},
    v1::{self, ProjectListing},
};
use wharf_replicated::{
    command::{Command, Envelope, TaskReport},
    directories::{find_inner_path, has_data, list_unshared_volumes},
    state::{Reply, State},
};

use super::model::Observation;

pub const STACK: &str = "shop";
/// Images whose tasks end right after their start.
pub const WORKING_JOB: &str = "working";
pub const FAILING_JOB: &str = "failing";
pub const NODES: usize = 3;
/// Simulated time after each step in milliseconds. Rollouts end in it, and lost tasks are replaced.
const SETTLING_TIME: u64 = 120_000;
const MAX_ROUNDS: usize = 2_000;

pub struct Cluster {
    state: State,
    queue: ReconcileQueue,
    now: Timestamp,
    key: VaultKey,
    /// Contents of the project's files, by digest.
    chunks: BTreeMap<String, Vec<u8>>,
    nodes: Vec<NodeId>,
    lost: BTreeSet<NodeId>,
    root: PathBuf,
}

impl Cluster {
    pub fn new(root: &Path) -> Self {
        let mut cluster = Cluster {
            state: State::default(),
            queue: ReconcileQueue::with_all_services(),
            now: Timestamp(1_700_000_000_000),
            key: VaultKey::generate().unwrap(),
            chunks: BTreeMap::new(),
            nodes: Vec::new(),
            lost: BTreeSet::new(),
            root: root.to_owned(),
        };
        cluster.execute(Command::RaiseLevel { to: Level::NEWEST });
        for index in 0..NODES {
            let description = NodeDescription {
                hostname: format!("a{index}"),
                platform: Platform { os: "linux".into(), architecture: "amd64".into() },
                nano_cpus: 4_000_000_000,
                memory: 1 << 30,
                runtimes: vec!["wharf".into()],
                has_project_files: true,
                has_directories: true,
                ..NodeDescription::default()
            };
            let Reply::Node(id) = cluster.execute(Command::RegisterNode { description }) else {
                panic!("the node was not registered")
            };
            fs::create_dir(cluster.locate_volumes(id)).unwrap();
            cluster.nodes.push(id);
            cluster.return_node(index);
        }
        cluster
    }

    #[track_caller]
    pub fn execute(&mut self, command: Command) -> Reply {
        let (outcome, events) =
            self.state.execute(&Envelope { at: self.now, request: None, command, audit: None });
        for event in &events {
            self.queue.add_event(&self.state, event);
        }
        outcome.unwrap()
    }

    /// Applies the spec of a client, and waits for the result.
    pub fn apply(&mut self, mut spec: v1::StackSpec) {
        let project = spec.project.take().unwrap();
        self.chunks.extend(project.chunks.iter().map(|(digest, chunk)| (digest.clone(), chunk.to_vec())));
        let staged = StagedProject::create(&self.open_contents(), &project, &mut spec, self.now).unwrap();
        let mut spec = StackSpec::try_from(spec).unwrap();
        staged.set_version(&mut spec);
        if let Some(upload) = staged.create_dry_upload() {
            self.execute(upload);
        }
        self.execute(Command::ApplyStack { spec, expected_version: None });
        self.settle();
    }

    /// Takes the last update of a service back as `wharf rollout undo` does, and waits for the result.
    pub fn undo(&mut self, name: &str) {
        self.execute(create_undo(&self.state, &ServiceName::new(STACK, name), /* to */ None).unwrap());
        self.settle();
    }

    pub fn find_undo_risk(&self, name: &str) -> Option<RiskKind> {
        let rollback = plan_service_undo(&self.state, &ServiceName::new(STACK, name), /* to */ None).unwrap();
        find_undo_risk(&self.state, &rollback).map(|risk| risk.kind)
    }

    pub fn set_availability(&mut self, index: usize, availability: Availability) {
        self.execute(Command::SetAvailability { node: self.nodes[index], availability });
    }

    pub fn lose_node(&mut self, index: usize) {
        self.lost.insert(self.nodes[index]);
        self.execute(Command::SetNodeStates {
            nodes: vec![(self.nodes[index], NodeState::Down, String::new())],
        });
    }

    pub fn return_node(&mut self, index: usize) {
        self.lost.remove(&self.nodes[index]);
        self.execute(Command::SetNodeStates {
            nodes: vec![(self.nodes[index], NodeState::Ready, String::new())],
        });
    }

    /// Lets the nodes and the leader work for a while.
    pub fn settle(&mut self) {
        let end = self.now.plus_millis(SETTLING_TIME);
        self.report_volumes();
        for _ in 0..MAX_ROUNDS {
            let has_proposed = self.run_leader();
            if self.run_agents() || has_proposed {
                continue;
            }
            let Some(wake) = self.queue.next_wake().filter(|wake| *wake <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(wake);
        }
        panic!("the cluster does not become idle\n{}", self.describe());
    }

    fn run_leader(&mut self) -> bool {
        let scope = self.queue.take_scope(&self.state, self.now);
        let changes = reconcile(&self.state, &scope, self.now, &Limits::default());
        changes.queue_later_reconciliations(&mut self.queue);
        let has_changes = self.execute_all(changes.commands);
        let placements = schedule(&self.state, self.now).commands();
        self.execute_all(placements) || has_changes
    }

    fn execute_all(&mut self, commands: Vec<Command>) -> bool {
        let has_commands = !commands.is_empty();
        for command in commands {
            self.execute(command);
        }
        has_commands
    }

    fn run_agents(&mut self) -> bool {
        let mut reports = Vec::new();
        let mut ended = Vec::new();
        for task in self.state.tasks().filter(|task| !task.is_final()) {
            let Some(node) = task.node.filter(|node| !self.lost.contains(node)) else { continue };
            let state = match task.desired {
                DesiredState::Ready => TaskState::Ready,
                DesiredState::Running if task.status.state < TaskState::Running => TaskState::Running,
                DesiredState::Running => match self.find_container(task).image.as_str() {
                    image if image.contains(FAILING_JOB) => TaskState::Failed,
                    image if image.contains(WORKING_JOB) => TaskState::Complete,
                    _ => continue,
                },
                _ => TaskState::Shutdown,
            };
            if state <= task.status.state {
                continue;
            }
            if state == TaskState::Running {
                self.find_container(task).directory_mounts().for_each(|mount| self.merge_files(mount, node));
            } else if task.status.state == TaskState::Running {
                ended.push((node, Vec::from_iter(self.find_container(task).directory_mounts().cloned())));
            }
            let never_started = state.is_final() && task.status.state < TaskState::Starting;
            reports.push(TaskReport {
                task: task.id,
                node,
                state,
                at: self.now,
                never_started,
                ..TaskReport::default()
            });
        }
        if reports.is_empty() {
            return false;
        }
        self.execute(Command::ReportTasks { reports });
        for (node, released) in ended {
            let tasks = self.state.tasks();
            let running =
                tasks.filter(|task| task.node == Some(node) && task.status.state == TaskState::Running);
            let remaining =
                Vec::from_iter(running.flat_map(|task| self.find_container(task).directory_mounts()));
            for position in select_merges(&released, &remaining) {
                self.merge_files(remaining[position], node);
            }
        }
        self.report_volumes();
        true
    }

    fn merge_files(&self, mount: &DirectoryMount, node: NodeId) {
        let copy = DirectoryCopy::new(&self.locate_volumes(node), &mount.volume);
        copy.create(self.state.volume(&mount.volume).unwrap().data.is_on(node)).unwrap();
        let listing = (!mount.version.is_empty()).then(|| self.read_listing(&mount.version));
        let delivery = Delivery {
            subpath: &mount.subpath,
            listing: listing.as_ref(),
            lineage: &mount.lineage,
            writer: None,
            mount_points: &[],
            mounted_paths: &[],
            read_chunk: &|digest| Ok(self.chunks[digest].clone()),
        };
        copy.merge(&delivery).unwrap();
    }

    /// Lets the nodes report the copies with data, and remove the other copies that no task needs.
    fn report_volumes(&mut self) {
        for node in Vec::from_iter(self.nodes.iter().copied().filter(|node| !self.lost.contains(node))) {
            let volumes = self.locate_volumes(node);
            let mut held = Vec::new();
            for entry in fs::read_dir(&volumes).unwrap() {
                let name = entry.unwrap().file_name().into_string().unwrap();
                if !DirectoryCopy::new(&volumes, &name).check_unwritten().unwrap() {
                    held.push(name);
                } else if self.state.tasks_using_volume(&name).all(|task| task.node != Some(node)) {
                    fs::remove_dir_all(volumes.join(&name)).unwrap();
                }
            }
            if self.state.is_volume_report_new(node, Some(&held)) {
                self.execute(Command::ReportVolumes { node, held: Some(held) });
            }
        }
    }

    fn open_contents(&self) -> Contents<'_> {
        Contents::new(self.key.clone(), &self.state, STACK)
    }

    fn read_listing(&self, version: &str) -> ProjectListing {
        self.open_contents().read_listing(version).unwrap()
    }

    fn locate_volumes(&self, node: NodeId) -> PathBuf {
        self.root.join(node.to_string())
    }

    fn find_container(&self, task: &Task) -> &ContainerSpec {
        &self.state.template_of(task).unwrap().container
    }

    pub fn find_service(&self, name: &str) -> &Service {
        self.state.service_named(&ServiceName::new(STACK, name)).unwrap()
    }

    /// Returns the tasks of a service that run its present version on a connected node.
    pub fn list_tasks(&self, name: &str) -> Vec<Task> {
        self.list_tasks_of_version(name, self.find_service(name).template_version)
    }

    pub fn list_tasks_of_version(&self, name: &str, version: u64) -> Vec<Task> {
        let service = self.find_service(name);
        let runs = |task: &Task| {
            task.is_wanted()
                && task.status.state == TaskState::Running
                && task.template_version == version
                && task.node.is_some_and(|node| !self.lost.contains(&node))
        };
        self.state.tasks_of(service.id).map(|task| (**task).clone()).filter(runs).collect()
    }

    /// Returns the services from which the rollback of a service has hidden a volume.
    pub fn list_readers_without_volume(&self, name: &str) -> Vec<String> {
        let hidden = list_unshared_volumes(&self.state, self.find_service(name));
        hidden.iter().map(|(_, reader)| reader.name.service.to_string()).collect()
    }

    /// Returns whether a directory binds its tasks to a node, or no node can run tasks.
    pub fn may_lack_nodes(&self) -> bool {
        self.state.list_directory_volumes(STACK).any(|volume| has_data(&self.state, volume))
            || !self.state.nodes().any(|node| node.is_schedulable())
    }

    /// Returns the innermost mount of a task that contains a path of the project, and the rest of the path.
    fn find_mount<'a>(&self, task: &Task, path: &'a str) -> (&Mount, &'a str) {
        let mounts = self.find_container(task).mounts.iter();
        let around = mounts.filter_map(|mount| Some((mount, find_inner_path(&mount.target, &path[1..])?)));
        around.min_by_key(|(_, rest)| rest.len()).unwrap()
    }

    pub fn read(&self, task: &Task, path: &str) -> Observation {
        let (mount, rest) = self.find_mount(task, path);
        match &mount.kind {
            MountKind::Directory(directory) => {
                let volumes = self.locate_volumes(task.node.unwrap());
                let inner = join_paths(&directory.subpath, rest);
                let data = volumes.join(&directory.volume).join("_data");
                let file = DirectoryCopy::locate_content(&inner);
                Observation {
                    content: read_if_present(&data.join(&file)),
                    is_conflict: DirectoryCopy::new(&volumes, &directory.volume)
                        .list_conflicts()
                        .contains(&inner),
                    kept: read_if_present(&data.join(CONFLICTS_NAME).join(&file)),
                }
            }
            MountKind::Project { version, .. } => {
                let entry = self.read_listing(version).entries.into_iter().find(|entry| entry.path == rest);
                let content =
                    entry.map(|entry| String::from_utf8(self.chunks[&entry.chunks[0]].clone()).unwrap());
                Observation { content, ..Observation::default() }
            }
            other => panic!("{path} is {other:?}"),
        }
    }

    pub fn write(&self, task: &Task, path: &str, content: Option<&str>) {
        let (mount, rest) = self.find_mount(task, path);
        let (MountKind::Directory(directory), false) = (&mount.kind, mount.read_only) else {
            panic!("{path} is not writable: {mount:?}")
        };
        let data = self.locate_volumes(task.node.unwrap()).join(&directory.volume).join("_data");
        let file = data.join(DirectoryCopy::locate_content(&directory.subpath)).join(rest);
        match content {
            Some(content) => fs::write(file, content).unwrap(),
            None => fs::remove_file(file).unwrap(),
        }
    }

    /// Returns the state of the stack, for the message of a failure.
    pub fn describe(&self) -> String {
        let mut text = format!("lost nodes: {:?}\n", self.lost);
        for volume in self.state.volumes() {
            writeln!(
                text,
                "{}: {:?} on {:?}",
                volume.name,
                volume.spec.directory,
                std::collections::BTreeMap::from_iter(volume.data.list_named_homes())
            )
            .unwrap();
        }
        for service in self.state.services() {
            let rollout = service.rollout.as_ref().map(|rollout| (rollout.state, &rollout.message));
            writeln!(
                text,
                "{} version {}: {rollout:?} {:?}",
                service.name, service.template_version, service.unplaced
            )
            .unwrap();
            writeln!(text, "  {:?}", service.spec.template.container.mounts).unwrap();
            for task in self.state.tasks_of(service.id).filter(|task| !task.is_final()) {
                let version = task.template_version;
                let state = task.status.state;
                writeln!(
                    text,
                    "  {:?} version {version} on {:?}: {state:?}, to be {:?}",
                    task.slot, task.node, task.desired
                )
                .unwrap();
            }
        }
        text
    }
}

/// Returns the content of a file, or `None` if it does not exist. Any other error fails the test.
fn read_if_present(path: &Path) -> Option<String> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        read => Some(read.unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))),
    }
}
