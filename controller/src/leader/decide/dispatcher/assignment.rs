//! Builds the assignment messages of one agent's session: first all tasks of the node (`build_full`), and
//! then only differences (`build_difference`). `Assignment` remembers what the agent has received, so that
//! each change is sent once. `assign` converts one task to the message from which the agent runs it.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use super::{
    confinement::{may_reach_metadata, require_sources, would_escape_isolation},
    draining::DrainingTasks,
    image_volumes, start_order,
};
use wharf_model::{
    AllowedSources, Connections, ContainerSpec, CsiRole, DesiredState, FileKind, PortMode, RestartCondition,
    RestartPolicy, Service, ServiceName, Slot, Task, TaskTemplate, UpdateConfig,
    expand::{self, TaskContext},
    ids::{NodeId, TaskId, to_millis},
    planted_bugs::{self, Bug},
};
use wharf_proto::convert::encode_allowed_sources;
use wharf_proto::v1::{
    AssignedFile, AssignedTask, AssignmentDifference, AssignmentFull, AwaitedService, DataPlan, Generation,
    RebootPlan, TaskMove, TaskOrigin,
};
use wharf_replicated::{access::find_service_owner, state::State};

/// Assignment as the agent has received it.
#[derive(Debug)]
pub(super) struct Assignment {
    node: NodeId,
    /// Number of the last update that was sent. With it, the agent detects a missing update, or an old
    /// leader.
    generation: Generation,
    sent: BTreeMap<TaskId, SentTask>,
    /// Secrets and configs that have to be sent before the tasks that use them. The agent deletes a file with
    /// the last task that uses it, so each file is sent again with every new task.
    unsent_files: BTreeSet<FileVersion>,
}

/// Changeable values of a task, as the agent has received them.
#[derive(Debug, PartialEq)]
struct SentTask {
    desired: DesiredState,
    connections: Connections,
    /// Name of the service. Only the name of a standalone container (of `docker run`) changes.
    service: Option<ServiceName>,
    /// Number of the task's move.
    moving: Option<u64>,
    /// Source addresses that may reach the ports which the task publishes on its own node.
    allowed_sources: AllowedSources,
    image_volumes: image_volumes::Summary,
    /// Policy for restarts without controllers, and whether the task runs once. Scaling changes both.
    restart: Option<(RestartPolicy, bool)>,
    is_cluster_silent: bool,
    would_escape_isolation: bool,
    holds_clients: bool,
    data: Option<DataPlan>,
    awaited_services: Vec<AwaitedService>,
    reboot_plan: Option<RebootPlan>,
}

impl SentTask {
    fn from_task(state: &State, task: &Task) -> Self {
        let service = state.service(task.service).map(|service| service.name.clone());
        let moving = task.moving.as_ref().map(|moving| moving.number);
        SentTask {
            desired: choose_desired_state(task),
            connections: task.connections.clone(),
            service,
            moving,
            allowed_sources: find_host_limits(state, task).unwrap_or_default(),
            image_volumes: image_volumes::Summary::of(state, task),
            restart: state
                .service(task.service)
                .zip(state.template_of(task))
                .map(|(service, template)| (choose_restart_policy(service, template), state.runs_once(task))),
            is_cluster_silent: state.is_silent(),
            would_escape_isolation: would_escape_isolation(state, task),
            holds_clients: state.service(task.service).is_some_and(|service| state.holds_clients(service)),
            data: create_data_plan(state, task),
            awaited_services: start_order::list_awaited(state, task),
            reboot_plan: start_order::create_reboot_plan(state, task),
        }
    }
}

/// Kind, name and version of a secret or config.
type FileVersion = (FileKind, String, String);

impl Assignment {
    /// Creates the assignment of session `session` in term `term`, in which nothing was sent yet.
    pub(super) fn new(node: NodeId, term: u64, session: u64) -> Self {
        Assignment {
            node,
            generation: Generation { term, session, sequence: 0 },
            sent: BTreeMap::new(),
            unsent_files: BTreeSet::new(),
        }
    }

    /// Returns the full assignment: the entries of `tasks` that are on the agent's node. Tasks in `draining`
    /// have to stop, but keep running until no node sends them new connections.
    pub(super) fn build_full(
        &mut self,
        state: &State,
        tasks: impl IntoIterator<Item = TaskId>,
        draining: &DrainingTasks,
    ) -> AssignmentFull {
        self.sent.clear();
        self.unsent_files.clear();
        let tasks = tasks.into_iter().filter_map(|id| self.assign(state, id, draining)).collect();
        AssignmentFull { generation: Some(self.next_generation()), tasks }
    }

    /// Returns the changes among the tasks `changed`, or `None` if the agent has received all of them
    /// already.
    pub(super) fn build_difference(
        &mut self,
        state: &State,
        mut changed: BTreeSet<TaskId>,
        draining: &DrainingTasks,
    ) -> Option<AssignmentDifference> {
        // The agent takes files only from a task that it may not start again. A report of the task's end
        // sends nothing by itself, so the task is checked with its successor.
        let successors = changed.iter().filter_map(|id| state.task(*id));
        let predecessors = successors.flat_map(|task| state.list_predecessors(task));
        let predecessors: Vec<TaskId> = predecessors.map(|task| task.id).collect();
        changed.extend(predecessors);
        let mut tasks = Vec::new();
        let mut removed = Vec::new();
        for id in changed {
            let on_this_node = state.task(id).filter(|task| is_assigned_to(task, self.node));
            match on_this_node {
                None => {
                    if self.sent.remove(&id).is_some() {
                        removed.push(id.to_string());
                    }
                }
                Some(task) if self.sent.get(&id) != Some(&SentTask::from_task(state, task)) => {
                    tasks.extend(self.assign(state, id, draining));
                }
                Some(_) => {}
            }
        }
        if tasks.is_empty() && removed.is_empty() {
            return None;
        }
        Some(AssignmentDifference { generation: Some(self.next_generation()), tasks, removed })
    }

    /// Returns the secrets and configs, encrypted as in the state, that have to be sent before the last
    /// result of [`Assignment::build_full`] or [`Assignment::build_difference`].
    pub(super) fn take_files(&mut self, state: &State) -> impl Iterator<Item = AssignedFile> {
        let unsent_files = std::mem::take(&mut self.unsent_files);
        unsent_files.into_iter().filter_map(|(kind, name, version)| {
            let file_version = state.file_version(kind, &name, &version)?;
            let data = file_version.data.bytes().to_vec().into();
            Some(AssignedFile { kind: kind.to_string(), name, version, data })
        })
    }

    fn next_generation(&mut self) -> Generation {
        self.generation.sequence += 1;
        self.generation
    }

    /// Returns a task as the agent gets it, and records that it was sent.
    fn assign(&mut self, state: &State, id: TaskId, draining: &DrainingTasks) -> Option<AssignedTask> {
        let task = state.task(id).filter(|task| is_assigned_to(task, self.node))?;
        let service = state.service(task.service)?;
        let template = state.template_of(task)?;
        // A task is arriving if it is being moved to this node. Tests activate the deliberate bug to prove
        // that the simulation detects it.
        let arriving = task.node != Some(self.node) && !planted_bugs::is_active(Bug::ArrivalUnmarked);
        // An arriving task is only prepared.
        let desired = if arriving { DesiredState::Ready } else { choose_desired_state(task) };
        let is_new = self.sent.insert(id, SentTask::from_task(state, task)).is_none();
        // The agent still has the files of tasks that it knows, and a task that has to stop needs none.
        if is_new && desired <= DesiredState::Running {
            let files = template.container.files.iter();
            let files = files.map(|file| (file.kind, file.source.clone(), file.version.clone()));
            self.unsent_files.extend(files);
        }
        let node = state.node(self.node).map(|node| &**node);
        let context = TaskContext { task: Some(id), ..TaskContext::new(service, task.slot, node) };
        let mut container =
            expand::expand_container(apply_connections(state, task, &template.container), &context);
        // The parameters of a job are added after placeholders were expanded, so that their values are taken
        // literally.
        if let Some(run) = service.find_execution(task).filter(|run| !run.values.is_empty()) {
            container.to_mut().environment.extend((*run.values).clone());
        }
        for mount in image_volumes::list_mounts(service, task) {
            container.to_mut().mounts.push(mount);
        }
        // The agent needs the settings of a volume only if it has to mount it (options or a plugin), or to
        // limit its size. Other volumes are plain directories.
        let volumes = container.volume_names().filter_map(|name| {
            let volume = state
                .volume(name)
                .filter(|volume| !volume.spec.is_directory() || volume.spec.size_limit().is_some())?;
            Some((name.to_owned(), (&volume.spec).into()))
        });
        let csi_volumes = container.volume_names().filter_map(|name| state.volume(name));
        let csi_volumes: Vec<_> = csi_volumes.filter(|volume| volume.csi.is_some()).collect();
        // When the machine shuts down, the agent stops the task before the services in `depends_on`. These
        // include the CSI drivers of its volumes.
        let drivers = csi_volumes
            .iter()
            .flat_map(|volume| state.services_of_csi_driver(&volume.spec.driver, CsiRole::Node));
        let dependencies =
            service.spec.depends_on.keys().map(|name| format!("{}/{name}", service.name.stack));
        let depends_on = dependencies.chain(drivers.map(|driver| driver.name.to_string())).collect();
        // The tasks whose namespaces this one shares are sent under the name `hosts`.
        let namespace_owners = task.allocation.iter().flat_map(|allocation| &allocation.namespace_owners);
        let allowed_sources = find_host_limits(state, task);
        let mut message = wharf_proto::v1::ContainerSpec::from(&*container);
        let follows_compose = state.follows_compose(service);
        if follows_compose {
            require_sources(state, service, task, &mut message.mounts);
        }
        // Host ports that only some source addresses may reach are sent in a field of their own, so that an
        // agent which cannot enforce the limit does not publish them.
        let mut limited_ports = Vec::new();
        if allowed_sources.is_some() {
            let ports = container.ports.iter();
            let (host, ingress): (Vec<_>, Vec<_>) = ports.partition(|port| port.mode == PortMode::Host);
            limited_ports = host.into_iter().map(Into::into).collect();
            message.ports = ingress.into_iter().map(Into::into).collect();
        }
        Some(AssignedTask {
            id: id.to_string(),
            name: state.task_name(task),
            // A one-off resolves names as the tasks of its service do.
            stack: service.spec.find_origin().as_ref().unwrap_or(&service.name).stack.to_string(),
            service: service.name.to_string(),
            service_id: service.id.to_string(),
            slot: match task.slot {
                Slot::Replica(number) => number,
                // A service with one task on each node does not number its tasks.
                Slot::Node(_) => 0,
            },
            desired: desired.to_string(),
            template_version: task.template_version,
            container: Some(message),
            limited_ports,
            allowed_sources: allowed_sources.as_ref().map(encode_allowed_sources).unwrap_or_default(),
            resources: Some((&template.resources).into()),
            volumes: volumes.collect(),
            depends_on,
            csi_volumes: csi_volumes.iter().map(|volume| volume.name.to_string()).collect(),
            placed_directories: list_placed_directories(state, &container, self.node),
            standby_volumes: list_standby_volumes(state, &container),
            existing_volumes: list_existing_volumes(state, task, self.node),
            data: create_data_plan(state, task),
            awaited_services: start_order::list_awaited(state, task),
            reboot_plan: start_order::create_reboot_plan(state, task),
            image_volumes: Some(image_volumes::create_plan(state, service, task)),
            hosts: namespace_owners.map(|(name, owner)| (name.clone(), owner.to_string())).collect(),
            devices: task
                .allocation
                .iter()
                .flat_map(|allocation| allocation.devices.iter().cloned())
                .collect(),
            // A draining task stops when it is released. The session sends `TasksReleased` for that, so
            // `SentTask` need not track these fields.
            awaits_release: draining.contains(id),
            release_timeout: to_millis(draining.compute_timeout(id)),
            // Time for which the task may then finish the requests of the proxies.
            drain: if draining.contains(id) || super::endpoints::is_draining_guest(state, task) {
                to_millis(wharf_leader::routing::find_drain_time(state, task))
            } else {
                0
            },
            survives_unhealthy_start: may_survive_unhealthy_start(state, service, task),
            skips_pre_start: !container.hooks.pre_start.is_empty()
                && !state.needs_pre_start(service, task.template_version),
            joins_ingress: container.joins_ingress,
            is_cluster_silent: state.is_silent(),
            would_escape_isolation: would_escape_isolation(state, task),
            own_addresses: (state.list_own_addresses(service, task).into_iter())
                .map(|(network, address)| (network, address.to_string()))
                .collect(),
            blocks_metadata: !may_reach_metadata(state, service, task),
            // Requests may wait for a task of a service that scales to zero or has lost a node, and a rollout
            // waits for its new tasks, so the agent checks their health more often.
            is_awaited: service.spec.can_sleep()
                || is_awaited_by_rollout(service, task)
                || has_changed_node(state, task),
            holds_clients: state.holds_clients(service),
            route_ports: list_held_route_ports(state, service),
            follows_compose,
            origin: Some(describe_origin(service, task)),
            stop_timeout: state.find_stop_timeout(task).map(|timeout| to_millis(timeout.to_duration())),
            // A task of the failed update must not take the files that a rollback returns.
            has_adopted_files: service.spec.has_adopted_files()
                && state.passes_files(&service.spec.template, template),
            // These four matter when the task stops or starts, and are sent again with each desired state.
            runs_once: state.runs_once(task),
            keeps_files: state.keeps_files(task),
            ends_by_restart: state.frees_disk_at_end(task),
            begins_by_restart: state.frees_disk_at_start(task),
            predecessors: state.list_predecessors(task).iter().map(|other| other.id.to_string()).collect(),
            moving: task.moving.as_ref().map(|moving| TaskMove {
                number: moving.number,
                arriving,
                addresses: moving
                    .addresses
                    .iter()
                    .map(|(vni, address)| (*vni, address.to_string()))
                    .collect(),
            }),
            // The agent uses this policy while no controller answers. It must not restart a one-off
            // container.
            restart: (!service.is_run()).then(|| (&choose_restart_policy(service, template)).into()),
            // The name as a Docker client has written it, if such a client has defined the service.
            image_name: match service.spec.docker_settings.as_str() {
                "" => String::new(),
                settings => wharf_engine::read_image_name(&container.image, settings),
            },
        })
    }
}

/// Returns the ports at which routes expect a service whose clients are held back; 0 for that of its image.
fn list_held_route_ports(state: &State, service: &Service) -> Vec<u32> {
    if !state.holds_clients(service) {
        return Vec::new();
    }
    let ports = wharf_leader::routing::list_route_ports(service);
    ports.into_iter().map(|port| u32::from(port.unwrap_or(0))).collect()
}

/// Returns the volumes of a container's relative mounts (such as `./data`) that are tied to `node`. The agent
/// reports the others only after a container has written to them.
fn list_placed_directories(state: &State, container: &ContainerSpec, node: NodeId) -> Vec<String> {
    let names = container.directory_mounts().map(|mount| &mount.volume);
    names.filter(|name| state.volume(name).is_some_and(|volume| volume.data.is_on(node))).cloned().collect()
}

/// Returns a container's volumes that have a standby copy, or are about to get one. The task waits until its
/// node may write to them.
fn list_standby_volumes(state: &State, container: &ContainerSpec) -> Vec<String> {
    let volumes = container.volume_names().filter_map(|name| state.volume(name));
    volumes
        .filter(|volume| volume.standby.is_some() || state.find_standby_writer(volume).is_some())
        .map(|volume| volume.name.to_string())
        .collect()
}

/// Returns a task's volumes that its node must not create, because it has had their data. The node may notice
/// their loss before the leader does.
fn list_existing_volumes(state: &State, task: &Task, node: NodeId) -> Vec<String> {
    let volumes = state.volumes_of(task).into_iter().filter_map(|name| state.volume(&name));
    volumes
        .filter(|volume| state.expects_data_on(volume, node))
        .map(|volume| volume.name.to_string())
        .collect()
}

/// Returns what users have accepted in place of the data of a task.
fn create_data_plan(state: &State, task: &Task) -> Option<DataPlan> {
    let mounts = state.list_task_data(task);
    let acceptances = mounts.iter().filter_map(|mount| {
        Some((mount.target.to_string(), state.find_data(&mount.data)?.find_acceptance(task.node?)?))
    });
    (!mounts.is_empty()).then(|| DataPlan { acceptances: acceptances.collect() })
}

/// Returns the source addresses that may reach the ports which a task publishes on its own node. Returns
/// `None` if it has no such ports, or if everybody may reach them.
fn find_host_limits(state: &State, task: &Task) -> Option<AllowedSources> {
    let allowed = state.find_effective_sources(state.service(task.service)?, task.template_version);
    allowed.limits_host_ports(&state.template_of(task)?.container).then(|| allowed.into_owned())
}

/// Returns whether a task goes on if it is unhealthy before any check has passed, as under Docker Compose. A
/// service that configures its updates expects Swarm's behaviour: a bad version fails as soon as its check
/// does, unless the service gives it a deadline.
fn may_survive_unhealthy_start(state: &State, service: &Service, task: &Task) -> bool {
    let update = &service.spec.update;
    let configures_updates = update.start_deadline.is_none()
        && (*update != UpdateConfig::default() || service.spec.canary.is_some());
    // An agent does not know that a task was healthy if it has lost its records, or has started the program
    // again without controllers. Such a task gets requests, so it must not stay unhealthy.
    let was_healthy = task.status.running.is_some();
    state.follows_compose(service) && !configures_updates && !was_healthy
}

/// Returns whether an update or a rollback waits for a task to become healthy.
fn is_awaited_by_rollout(service: &Service, task: &Task) -> bool {
    let rollout = service.rollout.as_ref();
    rollout.is_some_and(|rollout| rollout.state.is_active() && rollout.to == task.template_version)
}

/// Returns whether a task replaces one of another node, as after a failover or a drain.
fn has_changed_node(state: &State, task: &Task) -> bool {
    let earlier = state.slot_tasks(task.service, task.slot).filter(|other| other.id < task.id);
    let previous = earlier.filter(|other| other.node.is_some()).max_by_key(|other| other.id);
    previous.is_some_and(|previous| previous.node != task.node)
}

/// Returns what the node stores with the measurements and the log of a task.
fn describe_origin(service: &Service, task: &Task) -> TaskOrigin {
    // `deployed` is the start of the rollout to the task's template, or else the creation of that template.
    // The two differ after a rollback, which returns to an older template.
    let rollout = service.rollout.as_ref().filter(|rollout| rollout.to == task.template_version);
    let created = service.templates.get(&task.template_version).map(|template| template.created);
    let deployed = if service.is_run() { None } else { rollout.map(|rollout| rollout.started).or(created) };
    TaskOrigin {
        stack: find_service_owner(&service.name, &service.spec).to_owned(),
        service_created: service.created.0,
        deployed: deployed.unwrap_or_default().0,
        is_restart: task.restarts > 0,
    }
}

/// Returns whether a task is on a node, or is being moved there.
fn is_assigned_to(task: &Task, node: NodeId) -> bool {
    task.node == Some(node) || task.moving.as_ref().is_some_and(|moving| moving.to == node)
}

/// Returns the policy by which an agent restarts a task while no controller answers. A job that has succeeded
/// is never restarted.
fn choose_restart_policy(service: &Service, template: &TaskTemplate) -> RestartPolicy {
    let condition = match template.restart.condition {
        RestartCondition::Any if service.spec.mode.is_job() => RestartCondition::OnFailure,
        _ if service.spec.always_restarts_with(template) => RestartCondition::Any,
        condition => condition,
    };
    RestartPolicy { condition, ..template.restart.clone() }
}

/// Returns the container spec of a task. It differs from the spec in its template in two ways:
///
/// * It has the networks that the task has joined since its start, and lacks those that it has left.
/// * It lacks a requested address that has become the service's virtual IP, because the agent gets that in
///   `own_addresses`, if at all. A standalone container keeps it, because it owns the address itself.
fn apply_connections<'a>(state: &State, task: &Task, container: &'a ContainerSpec) -> Cow<'a, ContainerSpec> {
    let is_standalone = container.lifecycle.is_some();
    let is_virtual_ip = |name: &str, address: Option<Ipv4Addr>| {
        let service_address = state.network(name).and_then(|network| network.services.get(&task.service));
        !is_standalone && address.is_some() && service_address.copied() == address
    };
    let mut container = Cow::Borrowed(container);
    if container.networks.iter().any(|(name, used)| is_virtual_ip(name, used.address)) {
        for (name, used) in &mut container.to_mut().networks {
            if is_virtual_ip(name, used.address) {
                used.address = None;
            }
        }
    }
    // `aliases` is `None` for a network that the task has left.
    for (name, aliases) in &task.connections {
        let networks = &mut container.to_mut().networks;
        if let Some(aliases) = aliases {
            let joined = networks.entry(name.to_string()).or_default();
            // Nodes learn the aliases from the network updates. Only a standalone container needs them here
            // too, because its node shows them to users.
            if is_standalone {
                joined.aliases.clone_from(aliases);
            }
            joined.address = task.fixed_addresses.get(name).copied();
        } else {
            networks.remove(&**name);
        }
    }
    container
}

/// Returns the desired state for the agent. For a task that has ended, it is at least `Shutdown`. The task is
/// then kept for its logs, but never started again, not even by an agent that has lost its own records. This
/// also stops a task that was ended with its lost node, when that node comes back.
fn choose_desired_state(task: &Task) -> DesiredState {
    if task.is_final() { task.desired.max(DesiredState::Shutdown) } else { task.desired }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{Fixture, report};
    use super::*;
    use wharf_model::TaskState;

    const NO_DRAINING: DrainingTasks = DrainingTasks::none();

    #[test]
    fn each_change_is_sent_once() {
        let mut fixture = Fixture::new();
        let node = fixture.node;
        let task = fixture.place();
        let mut assignment = Assignment::new(node, 7, 3);
        // Task 999 does not exist, so it is left out.
        let full = assignment.build_full(&fixture.state, [task, TaskId(999)], &NO_DRAINING);
        assert_eq!(full.generation, Some(Generation { term: 7, session: 3, sequence: 1 }));
        assert_eq!(full.tasks.len(), 1);
        assert_eq!((full.tasks[0].name.as_str(), full.tasks[0].desired.as_str()), ("shop/web.1", "running"));
        let container = full.tasks[0].container.as_ref().unwrap();
        assert_eq!(container.environment["PLACE"], "one.1", "controllers expand the templates");
        assert_eq!(assignment.build_difference(&fixture.state, [task].into(), &NO_DRAINING), None);

        fixture.desire(task, DesiredState::Shutdown);
        let difference = assignment.build_difference(&fixture.state, [task].into(), &NO_DRAINING).unwrap();
        assert_eq!(difference.generation.unwrap().sequence, 2);
        assert_eq!(difference.tasks[0].desired, "shutdown");

        fixture.report(report(task, node, TaskState::Shutdown));
        fixture.remove(task);
        let difference = assignment.build_difference(&fixture.state, [task].into(), &NO_DRAINING).unwrap();
        assert_eq!(difference.removed, [task.to_string()]);
        assert_eq!(assignment.build_difference(&fixture.state, [task].into(), &NO_DRAINING), None);
    }

    #[test]
    fn a_file_is_sent_with_each_new_task_that_uses_it() {
        let mut fixture = Fixture::new();
        let node = fixture.node;
        let first = fixture.place();
        let mut assignment = Assignment::new(node, 1, 1);
        assignment.build_full(&fixture.state, [first], &NO_DRAINING);
        let sent: Vec<AssignedFile> = assignment.take_files(&fixture.state).collect();
        assert_eq!(sent.len(), 1);
        assert_eq!(
            (sent[0].name.as_str(), sent[0].version.as_str(), &sent[0].data[..]),
            ("shop_page", "1f", &b"open"[..])
        );
        // The agent deletes the file with this task, and needs it again for the next one.
        fixture.desire(first, DesiredState::Shutdown);
        assignment.build_difference(&fixture.state, [first].into(), &NO_DRAINING).unwrap();
        assert_eq!(assignment.take_files(&fixture.state).count(), 0);
        let second = fixture.place();
        assignment.build_difference(&fixture.state, [second].into(), &NO_DRAINING).unwrap();
        assert_eq!(assignment.take_files(&fixture.state).count(), 1);
    }

    #[test]
    fn only_a_task_that_was_never_healthy_survives_an_unhealthy_start() {
        let mut fixture = Fixture::new();
        let node = fixture.node;
        let task = fixture.place();
        let survives = |fixture: &Fixture| {
            let full = Assignment::new(node, 1, 1).build_full(&fixture.state, [task], &NO_DRAINING);
            full.tasks[0].survives_unhealthy_start
        };
        fixture.execute(wharf_replicated::command::Command::RaiseLevel {
            to: wharf_model::level::Level::NEWEST,
        });
        assert!(survives(&fixture));
        fixture.report(report(task, node, TaskState::Running));
        assert!(!survives(&fixture));
    }

    #[test]
    fn only_the_new_tasks_of_a_rollout_are_checked_early() {
        use crate::base::test_commands::apply_shop;
        use wharf_replicated::command::{Command, NewTask};

        let mut fixture = Fixture::new();
        let node = fixture.node;
        let old = fixture.place();
        fixture.report(report(old, node, TaskState::Running));
        let is_awaited = |fixture: &Fixture, task: TaskId| {
            Assignment::new(node, 1, 1).build_full(&fixture.state, [task], &NO_DRAINING).tasks[0].is_awaited
        };
        assert!(!is_awaited(&fixture, old));
        let mut web = wharf_model::ServiceSpec::default();
        web.template.container.image = "web:2".to_owned();
        fixture.execute(apply_shop([("web", web)]));
        let service = fixture.state.task(old).unwrap().service;
        let template_version = fixture.state.service(service).unwrap().rollout.as_ref().unwrap().to;
        let (slot, desired) = (Slot::Replica(2), DesiredState::Running);
        let tasks = vec![NewTask { service, slot, template_version, desired, hold_until: None }];
        fixture.execute(Command::CreateTasks { tasks });
        let new = fixture.state.slot_tasks(service, slot).next().unwrap().id;
        fixture.execute(Command::PlaceTasks { placements: vec![(new, node)] });
        assert!(is_awaited(&fixture, new) && !is_awaited(&fixture, old));
    }

    #[test]
    fn a_successor_on_another_node_is_checked_early() {
        use wharf_replicated::command::{Command, NewTask};

        let mut fixture = Fixture::new();
        let first = fixture.place();
        let Task { service, slot, template_version, .. } = **fixture.state.task(first).unwrap();
        let description = wharf_model::NodeDescription { hostname: "other".to_owned(), ..Default::default() };
        fixture.execute(Command::RegisterNode { description });
        let other = fixture.state.nodes().find(|node| node.id != fixture.node).unwrap().id;
        let ready = wharf_model::NodeState::Ready;
        fixture.execute(Command::SetNodeStates { nodes: vec![(other, ready, String::new())] });
        fixture.report(report(first, fixture.node, TaskState::Failed));
        let desired = DesiredState::Running;
        let tasks = vec![NewTask { service, slot, template_version, desired, hold_until: None }];
        fixture.execute(Command::CreateTasks { tasks });
        let second = fixture.state.slot_tasks(service, slot).map(|task| task.id).max().unwrap();
        fixture.execute(Command::PlaceTasks { placements: vec![(second, other)] });
        let full = Assignment::new(other, 1, 1).build_full(&fixture.state, [second], &NO_DRAINING);
        assert!(full.tasks[0].is_awaited);
    }

    #[test]
    fn an_ended_task_is_not_started_again() {
        let mut fixture = Fixture::new();
        let node = fixture.node;
        let task = fixture.place();
        fixture.report(report(task, node, TaskState::Failed));
        let full = Assignment::new(node, 1, 1).build_full(&fixture.state, [task], &NO_DRAINING);
        assert_eq!(full.tasks[0].desired, "shutdown");
    }

    #[test]
    fn tasks_of_other_nodes_are_not_sent() {
        let mut fixture = Fixture::new();
        let task = fixture.place();
        let mut assignment = Assignment::new(NodeId(12345), 1, 1);
        assert!(assignment.build_full(&fixture.state, [task], &NO_DRAINING).tasks.is_empty());
        assert_eq!(assignment.build_difference(&fixture.state, [task].into(), &NO_DRAINING), None);
    }
}
