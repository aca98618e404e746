//! Stand-in for an agent. It reads its tasks from the state, runs them without chance, and returns the
//! commands that the dispatcher would propose for its reports.

use crate::{
    disk::{Disk, Location, MountPoint, Storage, list_mounts, locate},
    findings::KnownPaths,
    ledger::{Start, Write},
    registry::{Image, Registry},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};
use wharf_model::{
    DataFinding, DesiredState, Exit, ImageVolumeScope, NodeState, Task, TaskState,
    ids::{NodeId, TaskId, Timestamp},
};
use wharf_replicated::{
    command::{Command, DirectoryReport, ImageVolumeReport, TaskReport},
    state::State,
};

/// Milliseconds after which a silent node is down.
const NODE_TIMEOUT: u64 = 5_000;
/// Milliseconds after its start at which a program passes its health check, or exits by itself.
const START_TIME: u64 = 1_000;

/// Task on a node.
pub struct Container {
    /// Name of the task, which its successors in the slot have too.
    pub name: String,
    pub image: Image,
    state: TaskState,
    started: Option<Timestamp>,
    /// Time at which it was asked to stop.
    stopping: Option<Timestamp>,
    /// `None` while it runs, and if a loss of power has ended it.
    exit_code: Option<i32>,
    reported_volumes: ImageVolumeReport,
    reported_data: BTreeMap<String, DataFinding>,
}

impl Container {
    pub fn is_running(&self) -> bool {
        matches!(self.state, TaskState::Starting | TaskState::Running)
    }

    /// Takes the next step of a running container. Returns how it has ended, if it has.
    fn advance(&mut self, task: &Task, now: Timestamp) -> Option<String> {
        let has_warmed_up = self.started.is_some_and(|started| now.millis_since(started) >= START_TIME);
        if let Some(code) = self.image.exit.filter(|_| has_warmed_up) {
            self.state = if code == 0 { TaskState::Complete } else { TaskState::Failed };
            self.exit_code = Some(code);
            return Some(format!("exits with code {code}"));
        }
        if task.desired > DesiredState::Running {
            if self.stopping.get_or_insert(now).plus(self.image.stop_time) <= now {
                self.state = TaskState::Shutdown;
                self.exit_code = Some(0);
                return Some("has stopped".to_owned());
            }
        } else if has_warmed_up {
            self.state = TaskState::Running;
        }
        None
    }

    fn create_report(&self, task: &Task, node: NodeId, at: Timestamp) -> TaskReport {
        let node_trouble = self.state == TaskState::Failed && self.exit_code.is_none();
        let message = match self.exit_code {
            Some(code) if code != 0 => format!("exit code {code}"),
            _ if node_trouble => "the container no longer exists: the node was restarted".to_owned(),
            _ => String::new(),
        };
        TaskReport {
            task: task.id,
            node,
            state: self.state,
            at,
            message: message.into(),
            exit: self.exit_code.map(|code| Exit { code, oom_killed: false, signal: None }),
            node_trouble,
            hindrances: wharf_model::Hindrances { ended_with_machine: node_trouble, ..Default::default() },
            never_started: self.state.is_final() && self.started.is_none(),
            image_volumes: Some(Arc::new(self.reported_volumes.clone())),
            data: self.reported_data.clone(),
            ..TaskReport::default()
        }
    }
}

/// Node with its containers and its data.
pub struct Machine {
    node: NodeId,
    pub containers: BTreeMap<TaskId, Container>,
    pub disk: Disk,
    /// Files of restore points, by their names and places.
    pub points: BTreeMap<(String, Location), Disk>,
    /// Starts of programs that write, until the cluster collects them.
    pub starts: Vec<Start>,
    /// Time at which it has lost its power, while it is off.
    off_since: Option<Timestamp>,
    /// Names of the volumes that exist here, also without data.
    volumes: BTreeSet<String>,
    /// Files of the host paths, while their disk is not mounted.
    pub unmounted: Option<Disk>,
    known_paths: KnownPaths,
    /// Number of earlier clusters, whose tasks had the same ids.
    resets: usize,
}

impl Machine {
    pub fn new(node: NodeId) -> Self {
        let (containers, disk, starts, volumes) = Default::default();
        Machine {
            node,
            containers,
            disk,
            points: BTreeMap::new(),
            starts,
            off_since: None,
            volumes,
            unmounted: None,
            resets: 0,
            known_paths: KnownPaths::default(),
        }
    }

    /// Returns the machine after `wharf-agent reset`, as `node` of another cluster.
    pub fn reset(mut self, node: NodeId) -> Self {
        for storage in self.disk.list_storages() {
            if !matches!(storage, Storage::Volume(_) | Storage::Host) {
                self.disk.delete(&storage);
            }
        }
        Machine {
            disk: self.disk,
            known_paths: self.known_paths,
            resets: self.resets + 1,
            ..Machine::new(node)
        }
    }

    pub fn is_on(&self) -> bool {
        self.off_since.is_none()
    }

    pub fn switch_off(&mut self, now: Timestamp) {
        self.off_since = Some(now);
        for container in self.containers.values_mut().filter(|container| container.is_running()) {
            container.state = TaskState::Failed;
        }
    }

    pub fn switch_on(&mut self) {
        self.off_since = None;
    }

    /// Returns whether a container will still change by itself.
    pub fn is_busy(&self) -> bool {
        self.containers.values().any(|container| container.is_running() && container.stopping.is_some())
    }

    /// Advances all containers, and adds their starts and ends to `events`.
    pub fn run_tasks(
        &mut self,
        state: &State,
        registry: &Registry,
        now: Timestamp,
        events: &mut Vec<String>,
    ) {
        if !self.is_on() {
            return;
        }
        let tasks = self.list_tasks(state);
        let node = state.node_name(self.node);
        self.containers.retain(|id, container| {
            let is_assigned = tasks.iter().any(|task| task.id == *id);
            if !is_assigned && container.is_running() {
                events.push(format!("{} on {node} is killed", container.name));
            }
            is_assigned
        });
        for task in &tasks {
            let container = self.containers.entry(task.id).or_insert_with(|| prepare(state, task, registry));
            if container.is_running() {
                let end = container.advance(task, now);
                events.extend(end.map(|end| format!("{} on {node} {end}", container.name)));
            } else if container.state == TaskState::Ready && task.desired > DesiredState::Running {
                container.state = TaskState::Shutdown;
            }
        }
        for task in &tasks {
            let Some(container) = self.containers.get(&task.id) else { continue };
            self.known_paths.learn(state, self.node, &self.disk, &list_data(state, task, &container.image));
        }
        for task in tasks.iter().filter(|task| task.desired == DesiredState::Running) {
            events.extend(self.start(state, task, now));
        }
    }

    fn list_tasks<'a>(&self, state: &'a State) -> Vec<&'a Arc<Task>> {
        let ids = state.find_load(self.node).into_iter().flat_map(|load| &load.tasks);
        ids.filter_map(|id| state.task(*id)).collect()
    }

    /// Starts a prepared container, unless it has to wait for the previous writer of its slot. Returns the
    /// event, which names the other tasks that can write the same data at that moment.
    fn start(&mut self, state: &State, task: &Task, now: Timestamp) -> Option<String> {
        let container = self.containers.get(&task.id).filter(|found| found.state == TaskState::Ready)?;
        let data = list_data(state, task, &container.image);
        if data.iter().any(|mount| self.known_paths.is_missing(&self.disk, mount)) {
            return None;
        }
        let mut sharing = String::new();
        let mut rivals = Vec::new();
        for (id, other) in self.containers.iter().filter(|(_, other)| other.is_running()) {
            let others = list_data(state, state.task(*id)?, &other.image);
            if other.name == container.name && !data.is_empty() && !others.is_empty() {
                return None;
            }
            for mount in data.iter().filter(|mount| others.iter().any(|theirs| theirs.source == mount.source))
            {
                sharing += &format!(", while {} can write to {}", other.name, mount.source);
                rivals.extend((state.task(*id)?.service != task.service).then(|| other.name.clone()));
            }
        }
        for mount in list_mounts(state, task, &container.image) {
            // The volume of a project's path counts from its first write.
            if let Storage::Volume(name) = mount.source.storage
                && state.volume(&name).is_some_and(|volume| !volume.is_unwritten_directory())
            {
                self.volumes.insert(name);
            }
        }
        self.known_paths.add_use(state, task, &data, now);
        let has_text = |text: &String| data.iter().any(|mount| self.disk.read(&mount.source).contains(text));
        let has_unreadable_data = container.image.rejects.as_ref().is_some_and(has_text);
        let container = self.containers.get_mut(&task.id)?;
        if has_unreadable_data {
            container.image.exit = Some(1);
        }
        let has_check = state.template_of(task)?.container.healthcheck.is_some();
        container.state = if has_check { TaskState::Starting } else { TaskState::Running };
        container.started = Some(now);
        let Container { name, image: image @ Image { tag, build, .. }, .. } = &*container;
        if let Some(path) = &image.writes {
            let (location, _) = locate(&list_mounts(state, task, image), Path::new(path))?;
            let found = self.disk.read(&location).last().cloned();
            let text = format!("{name} (task {}{}, {tag}#{build})", task.id, "'".repeat(self.resets));
            self.disk.append(location, &text);
            self.starts.push(Start { found, rivals, write: Write { text, tag: tag.clone(), build: *build } });
        }
        Some(format!("{name} on {} starts with {tag}#{build}{sharing}", state.node_name(self.node)))
    }

    /// Returns the commands for all that the state does not know yet.
    pub fn report(&mut self, state: &State, now: Timestamp) -> Vec<Command> {
        let node = self.node;
        let mut commands = Vec::new();
        let (wanted, message) = match self.off_since {
            Some(since) if now.millis_since(since) < NODE_TIMEOUT => return commands,
            Some(_) => (NodeState::Down, "its heartbeats have stopped"),
            None => {
                commands.extend(self.report_tasks(state, now));
                commands.extend(self.report_data(state));
                (NodeState::Ready, "")
            }
        };
        if state.node(node).is_some_and(|known| known.status.state != wanted) {
            commands.push(Command::SetNodeStates { nodes: vec![(node, wanted, message.to_owned())] });
        }
        commands
    }

    fn report_tasks(&mut self, state: &State, now: Timestamp) -> Option<Command> {
        let written = self.disk.list_storages();
        let mut reports = Vec::new();
        for task in self.list_tasks(state) {
            let Some(container) = self.containers.get_mut(&task.id) else { continue };
            let volumes = examine_image_volumes(state, task, &container.image, &written);
            let mounts = list_data(state, task, &container.image);
            let data = self.known_paths.examine(&self.disk, &mounts, container.started.is_some());
            if container.state > task.status.state
                || volumes != container.reported_volumes
                || data != container.reported_data
            {
                container.reported_data = data;
                container.reported_volumes = volumes;
                reports.push(container.create_report(task, self.node, now));
            }
        }
        (!reports.is_empty()).then_some(Command::ReportTasks { reports })
    }

    /// Deletes the volumes that the state has given up, and reports the others and the used host paths.
    fn report_data(&mut self, state: &State) -> Vec<Command> {
        let node = self.node;
        let mut commands = Vec::new();
        let removing = state.volumes().filter(|volume| volume.removing && volume.data.is_on(node));
        let given_up = state.node(node).into_iter().flat_map(|known| known.volumes.to_delete.keys());
        let names =
            Vec::from_iter(removing.map(|volume| &volume.name).chain(given_up).map(ToString::to_string));
        for name in &names {
            self.volumes.remove(name);
            self.disk.delete(&Storage::Volume(name.clone()));
        }
        if !names.is_empty() {
            commands.push(Command::ForgetVolumes { node, names });
        }
        for storage in self.disk.list_storages() {
            if let Storage::Volume(name) = storage {
                self.volumes.insert(name);
            }
        }
        let directories = self.known_paths.list_written();
        if state.are_found_directories_new(node, &directories) {
            commands.push(Command::ReportFoundDirectories { node, directories });
        }
        let held = Vec::from_iter(self.volumes.iter().cloned());
        if state.is_volume_report_new(node, Some(&held)) {
            commands.push(Command::ReportVolumes { node, held: Some(held) });
        }
        let mut reports = Vec::new();
        for task in self.list_tasks(state) {
            let paths =
                state.template_of(task).into_iter().flat_map(|found| found.container.data_directories());
            reports.extend(paths.map(|path| DirectoryReport {
                task: task.id,
                path: path.into(),
                is_local: true,
            }));
        }
        if state.are_directory_reports_new(node, &reports) {
            commands.push(Command::ReportDirectories { node, reports });
        }
        commands
    }

    /// Gives the directories of images the names that the state has chosen, and deletes those whose slot has
    /// left the node.
    pub fn tidy_image_directories(&mut self, state: &State) {
        for storage in self.disk.list_storages() {
            let Storage::ImageDirectory(service, slot, path) = &storage else { continue };
            let list_placed = || state.slot_tasks(*service, *slot).filter(|task| task.node.is_some());
            let newest = list_placed().max_by_key(|task| task.id).filter(|task| task.node == Some(self.node));
            let volume = newest.zip(state.service(*service)).and_then(|(task, service)| {
                service.list_task_image_volumes(task).find(|(_, mount)| mount.path == *path)
            });
            if let Some((name, _)) = volume {
                self.disk.rename(&storage, &Storage::Volume(name.to_string()));
            } else if newest.is_none() && list_placed().all(|task| !self.containers.contains_key(&task.id)) {
                self.disk.delete(&storage);
            }
        }
    }
}

fn prepare(state: &State, task: &Task, registry: &Registry) -> Container {
    let template = state.template_of(task).expect("a task has a template");
    let (_, image) = registry.find(&template.container.image).expect("only pushed images are applied");
    Container {
        name: state.task_name(task),
        image,
        state: TaskState::Ready,
        started: None,
        stopping: None,
        exit_code: None,
        reported_volumes: ImageVolumeReport::default(),
        reported_data: BTreeMap::new(),
    }
}

/// Returns the mounts through which a task can write to named volumes and host paths.
fn list_data(state: &State, task: &Task, image: &Image) -> Vec<MountPoint> {
    let mut mounts = list_mounts(state, task, image);
    mounts.retain(|mount| {
        mount.is_writable && matches!(mount.source.storage, Storage::Volume(_) | Storage::Host)
    });
    mounts
}

/// Returns what an agent reports about the paths that only the image of a task declares.
fn examine_image_volumes(
    state: &State,
    task: &Task,
    image: &Image,
    written: &BTreeSet<Storage>,
) -> ImageVolumeReport {
    let service = state.service(task.service).expect("a task has a service");
    let mut report = ImageVolumeReport::default();
    let mounted = service.list_task_image_volumes(task).map(|(_, mount)| &mount.path);
    report.undeclared = mounted.filter(|path| !image.volumes.contains(path)).cloned().collect();
    let is_written =
        |path: &&String| written.contains(&Storage::ImageDirectory(task.service, task.slot, (*path).clone()));
    let paths = BTreeSet::from_iter(image.volumes.iter().filter(is_written).cloned());
    if state.find_image_volume_scope(service) == ImageVolumeScope::Cluster {
        report.written = paths;
    } else {
        report.has_unkept_writes = !paths.is_empty();
    }
    report
}
