//! Finds the damage that a single container would do to the data of a database.
//!
//! Most containers that mount such data are tools, such as a dump or a shell. And nothing tells an own build
//! from a ready-made application here. So only the servers of well-known databases count.

use super::{
    DataEffect, DeclaredVolumes, EffectKind, apply_command, earlier_images::compare_versions,
    list_data_effects,
};
use std::cmp::Ordering;
use wharf_model::{
    ContainerSpec, DataId, DataMount, DesiredState, Mode, RUN_STACK, Service, ServiceName, ServiceSpec, Slot,
    Task, find_program, ids::NodeId,
};
use wharf_replicated::{
    access::Refusal,
    command::{Command, Impact},
    databases::{ACCEPT_LOSS_LABEL, find_major_upgrade, runs_database_server},
    event::Event,
    handlers::derive_events,
    state::{Candidate, State, check_placement_rules},
};

/// Labels that Docker Compose gives to a container and to its successor alike.
const COMPOSE_LABELS: [&str; 4] = [
    "com.docker.compose.project",
    "com.docker.compose.service",
    "com.docker.compose.container-number",
    "com.docker.compose.oneoff",
];

/// Returns the effects of a new container that need consent. `node` is `None` if the scheduler chooses it.
#[must_use]
pub fn list_container_effects(
    state: &State,
    name: &str,
    spec: &ServiceSpec,
    node: Option<NodeId>,
) -> Vec<DataEffect> {
    let container = &spec.template.container;
    if !runs_database_server(container) || accepts_loss(spec) {
        return Vec::new();
    }
    let service = ServiceName::new(RUN_STACK, name);
    let mounts = state.list_data_mounts(&service, container, Slot::Replica(1));
    let find_effect = |mount: &DataMount| {
        let server = Server { state, container, data: &mount.data, subpath: mount.subpath.as_deref(), node };
        let twin = state.services().find(|other| server.is_twin(other));
        let kind = match twin {
            Some(other) => EffectKind::AnotherWriter { other: other.name.clone() },
            None => server.find_conversion(&mount.target)?,
        };
        Some(DataEffect { is_shown_by_file: false, ..DataEffect::new(&service, &mount.data, kind) })
    };
    mounts.iter().filter(|mount| mount.is_writable).filter_map(find_effect).collect()
}

/// Returns whether a container has the label by which it accepts its effects.
#[must_use]
pub fn accepts_loss(spec: &ServiceSpec) -> bool {
    let labels = [&spec.labels, &spec.template.container.labels];
    labels.iter().any(|labels| labels.get(ACCEPT_LOSS_LABEL).is_some_and(|value| value == "true"))
}

/// Checks that no stopped service which a command starts becomes the second server of a database.
///
/// # Errors
/// If a single container runs the same server on its data.
pub fn check_started_databases(state: &State, command: &Command) -> Result<(), Refusal> {
    let stacks = command.find_impact().list_stacks();
    if stacks.into_iter().all(|stack| state.list_stopped_services(stack).next().is_none()) {
        return Ok(());
    }
    let events = derive_events(state, command).unwrap_or_default();
    let after = state.with_events(&events);
    for event in &events {
        if let Event::ServiceSwitched { id, stop: None } = event
            && let Some(service) = after.service(*id)
            && let Some(data) = find_taken_data(&after, service)
        {
            return Err(Refusal::new(format!(
                "{} cannot start, because a single container runs the same database on {data}, and two \
                 servers would damage it; stop that container first, or remove it if several nodes can reach \
                 the data",
                service.name
            )));
        }
    }
    Ok(())
}

/// Returns whether a container runs the server of a known database on data that others can mount too.
fn serves_mounted_database(spec: &ServiceSpec) -> bool {
    let container = &spec.template.container;
    runs_database_server(container) && container.writes_data()
}

/// Returns whether a command may start the server of a known database.
#[must_use]
pub fn may_start_database(state: &State, command: &Command) -> bool {
    match command {
        Command::ApplyStack { spec, .. } => spec.services.values().any(serves_mounted_database),
        Command::RollBack { rollback } => rollback.spec.services.values().any(serves_mounted_database),
        Command::ApplyService { spec, .. } | Command::Run { spec, .. } => serves_mounted_database(spec),
        _ => {
            let stacks = command.find_impact().list_stacks();
            stacks
                .into_iter()
                .any(|stack| state.services_of(stack).any(|own| serves_mounted_database(&own.spec)))
        }
    }
}

/// Returns data to which a command that changes specs or creates a container would add a second server.
#[must_use]
pub fn find_second_server(state: &State, command: &Command) -> Option<DataId> {
    let effects = match command.find_impact() {
        Impact::Container { name, spec, node } => list_container_effects(state, name, spec, node),
        impact @ (Impact::Specs(_) | Impact::Return(_)) => {
            let after = apply_command(state, command).ok()?;
            let list = |stack| list_data_effects(state, &after, stack, &DeclaredVolumes::new());
            impact.list_stacks().into_iter().flat_map(list).collect()
        }
        Impact::Starts(_) | Impact::None => return None,
    };
    let is_second = |effect: &DataEffect| {
        !effect.is_shown_by_file && matches!(effect.kind, EffectKind::AnotherWriter { .. })
    };
    effects.into_iter().find(is_second).map(|effect| effect.data)
}

/// Returns a volume of a service on which a single container runs the same database server.
fn find_taken_data(state: &State, service: &Service) -> Option<DataId> {
    let mounts = state.list_data_mounts(&service.name, &service.spec.template.container, Slot::Replica(1));
    let mut written = mounts.into_iter().filter(|mount| mount.is_writable).map(|mount| mount.data);
    written.find(|data| find_twin_container(state, service, data).is_some())
}

/// Returns a single container that runs the same database server as `service` would, on `data`.
pub(super) fn find_twin_container(state: &State, service: &Service, data: &DataId) -> Option<ServiceName> {
    let container = &service.spec.template.container;
    if !runs_database_server(container) {
        return None;
    }
    // A path is other data on each node, so it counts only where the service's node is known.
    let node = if matches!(data, DataId::Path(_)) { Some(find_known_node(state, service)?) } else { None };
    let mounts = state.list_data_mounts(&service.name, container, Slot::Replica(1));
    let mount = mounts.iter().find(|mount| mount.data == *data)?;
    let server = Server { state, container, data, subpath: mount.subpath.as_deref(), node };
    let mut others = state.services_of(RUN_STACK).filter(|other| other.id != service.id);
    others.find(|other| server.is_twin(other) && !accepts_loss(&other.spec)).map(|other| other.name.clone())
}

/// Returns the node of a service's tasks, or else the only node that its placement rules allow.
fn find_known_node(state: &State, service: &Service) -> Option<NodeId> {
    state.tasks_of(service.id).filter_map(|task| task.node).last().or_else(|| {
        let candidate =
            Candidate { template: &service.spec.template, service: service.id, slot: Slot::Replica(1) };
        let mut allowed = state.nodes().filter(|node| check_placement_rules(candidate, node).is_ok());
        let first = allowed.next()?;
        allowed.next().is_none().then_some(first.id)
    })
}

/// Server of a database that is about to get some data.
struct Server<'a> {
    state: &'a State,
    container: &'a ContainerSpec,
    data: &'a DataId,
    subpath: Option<&'a str>,
    node: Option<NodeId>,
}

impl Server<'_> {
    /// Returns whether `other` runs the same server on the same files.
    fn is_twin(&self, other: &Service) -> bool {
        let container = &other.spec.template.container;
        // A server that has no node yet may get any.
        let has_same_files = |slot: Slot, node: Option<NodeId>| {
            let mounts = self.state.list_data_mounts(&other.name, container, slot);
            let is_same = |mount: &DataMount| {
                mount.is_writable && mount.data == *self.data && mount.subpath.as_deref() == self.subpath
            };
            let may_reach = !other.is_standalone() || self.is_shared();
            node.map_or(may_reach, |node| self.has_files_of(node)) && mounts.iter().any(is_same)
        };
        let mut serving = self.state.tasks_of(other.id).filter(|task| is_serving(task));
        self.is_same_program(container.get_image_name())
            && runs_database_server(container)
            && !other.removing
            && !self.replaces(container)
            && (serving.any(|task| has_same_files(task.slot, task.node))
                || (awaits_task(self.state, other) && has_same_files(Slot::Replica(1), None))
                || (self.may_start_unseen(other) && has_same_files(Slot::Replica(1), None)))
    }

    /// Returns whether `other` is a container that may start on another node with the same data. Its start is
    /// no command, so the cluster learns of it late, and neither node sees the other's server.
    fn may_start_unseen(&self, other: &Service) -> bool {
        let is_elsewhere =
            |node: NodeId| self.node.is_none_or(|own| own == node) && self.node_of(other) != Some(node);
        self.is_shared()
            && other.is_standalone()
            && !accepts_loss(&other.spec)
            && self.state.nodes().any(|node| is_elsewhere(node.id))
    }

    fn node_of(&self, container: &Service) -> Option<NodeId> {
        self.state.tasks_of(container.id).find_map(|task| task.node)
    }

    fn is_shared(&self) -> bool {
        matches!(self.data, DataId::Volume(name)
            if self.state.volume(name).is_some_and(|volume| volume.is_shared()))
    }

    /// Returns the effect of an earlier version, or of a higher major one, than has last had the data.
    fn find_conversion(&self, target: &str) -> Option<EffectKind> {
        if !self.state.may_be_written(self.data) {
            return None;
        }
        let last = self.state.find_data(self.data)?.list_writers().iter().rfind(|writer| {
            self.is_same_program(&writer.image)
                && *writer.target == *target
                && writer.subpath.as_deref() == self.subpath
                && self.has_files_of(writer.node)
        })?;
        let image = self.container.get_image_name();
        if compare_versions(image, &last.image) == Some(Ordering::Less) {
            return Some(EffectKind::AnotherImage { before: last.image.clone(), after: image.into() });
        }
        find_major_upgrade([(&*last.image, ""), (image, "")]).map(EffectKind::MajorVersion)
    }

    fn is_same_program(&self, image: &str) -> bool {
        find_program(image) == find_program(self.container.get_image_name())
    }

    /// Returns whether the server finds what a task on `node` has in the data.
    fn has_files_of(&self, node: NodeId) -> bool {
        self.is_shared() || self.node.is_none_or(|own| own == node)
    }

    /// Returns whether Docker Compose recreates `other`. It stops that container only after it has created
    /// the new one.
    fn replaces(&self, other: &ContainerSpec) -> bool {
        COMPOSE_LABELS.into_iter().all(|label| {
            self.container.labels.get(label).is_some_and(|value| other.labels.get(label) == Some(value))
        })
    }
}

/// Returns whether a service was told to run, and the leader has yet to create its task.
fn awaits_task(state: &State, service: &Service) -> bool {
    let mut tasks = state.tasks_of(service.id);
    if service.is_run() {
        return tasks.next().is_none();
    }
    matches!(service.spec.mode, Mode::Replicated { replicas } if replicas > 0)
        && !state.is_stopped(service)
        && tasks.all(|task| task.desired > DesiredState::Running)
}

/// Returns whether the program of a task runs, or starts without a request of a user.
#[must_use]
pub fn is_serving(task: &Task) -> bool {
    task.desired <= DesiredState::Running
        && !task.is_final()
        && task.status.container.as_ref().is_none_or(|container| container.phase.is_active())
}
