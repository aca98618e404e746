//! Derives the template of a *one-off* from a service: a run with the image, variables, secrets, mounts, user
//! and networks of that service, as with `docker compose run`.
//!
//! The service's tasks go on beside it. So the one-off gets nothing that only one container can have, and
//! nothing that would lead requests to it.

use super::{Rejection, State, eligibility::is_met};
use std::borrow::Cow;
use wharf_model::{
    Comparison, Constraint, ContainerSpec, HealthCheck, HealthTest, Hooks, Mount, MountKind, Node,
    NodeProperty, ROLE_LABEL, Reservation, Service, Slot, TaskTemplate,
    expand::{self, TaskContext},
    ids::Millis,
};

/// Disables the health check, also that of the image. The times have no effect.
const NO_HEALTH_CHECK: HealthCheck = HealthCheck {
    test: HealthTest::Disabled,
    interval: Millis::from_secs(30),
    timeout: Millis::from_secs(30),
    retries: 3,
    start_period: Millis::ZERO,
    start_interval: Millis::from_secs(5),
};

impl State {
    /// Returns the template for a one-off of `service`. `requested` has the user's additions.
    ///
    /// # Errors
    /// When the service has no container or network of its own, or one of its volumes does not exist yet.
    pub fn create_one_off(
        &self,
        service: &Service,
        requested: TaskTemplate,
    ) -> Result<TaskTemplate, Rejection> {
        let name = &service.name;
        let mut template = service.spec.template.clone();
        self.take_replaced_files(&name.stack, &mut template);
        let original = &template.container;
        if service.is_run() || original.exec_in.is_some() || !original.shared_namespaces.is_empty() {
            return Err(Rejection::Precondition(format!(
                "{name} is a single container or uses the namespaces of another service, so it cannot have a \
                 one-off task: use wharf exec"
            )));
        }
        if requested.container.uses_project_files() || requested.container.directory_mounts().next().is_some()
        {
            return Err(Rejection::Invalid(format!(
                "a one-off task can only mount the project's files of {name}"
            )));
        }
        let first_task = self.find_first_slot(service, &requested.placement.constraints);
        let (slot, node) = first_task.map_or((Slot::Replica(1), None), |(slot, node)| (slot, Some(node)));
        remove_identity(service, &mut template.container);
        // Placeholders get the values of the service, so that they name the same volumes.
        let context = TaskContext::new(service, slot, node);
        let original_environment = &service.spec.template.container.environment;
        template.container = expand::expand_container(Cow::Owned(template.container), &context).into_owned();
        // The run's own task is expanded too. Braces that the service writes literally must survive that.
        for (name, value) in &mut template.container.environment {
            if original_environment.get(name).is_some_and(|original| original != value) {
                *value = value.replace("{{", r#"{{"{{"}}"#);
            }
        }
        // A volume that a run creates would not belong to the stack.
        if let Some(missing) = template.container.volume_names().find(|volume| self.volume(volume).is_none())
        {
            return Err(Rejection::Precondition(format!(
                "volume {missing} of {name} does not exist until a task of the service has a node"
            )));
        }
        let placement = &mut template.placement;
        placement.constraints.extend(requested.placement.constraints);
        // The places of volumes and directories decide in any case. But a path that nobody has written to has
        // no place yet, and a write on another node would make the service move there.
        let has_data =
            |mount: &Mount| !matches!(mount.kind, MountKind::Tmpfs { .. } | MountKind::Project { .. });
        if let Some(node) = node
            && template.container.mounts.iter().any(has_data)
        {
            let value = node.id.to_string();
            placement.constraints.push(Constraint {
                key: NodeProperty::Id,
                comparison: Comparison::Equal,
                value,
            });
        }
        placement.affinities.clear();
        // It preempts no task of the service, and needs no capacity beside the service's own.
        placement.priority = placement.priority.min(0);
        template.resources.reservations = Reservation::default();
        add_requested(&mut template.container, requested.container);
        Ok(template)
    }

    /// Returns the slot and the node of the service's first replica, if that has a node. For a global
    /// service, a node that meets the `constraints` is preferred.
    fn find_first_slot(&self, service: &Service, constraints: &[Constraint]) -> Option<(Slot, &Node)> {
        let tasks = self.tasks_of(service.id);
        let first =
            tasks.filter(|task| task.is_wanted() && matches!(task.slot, Slot::Replica(1) | Slot::Node(_)));
        let placed = first.filter_map(|task| Some((task, &**self.node(task.node?)?)));
        // Of a task and its prepared successor, the one that should run now is chosen.
        let best = placed.max_by_key(|(task, node)| {
            (constraints.iter().all(|constraint| is_met(constraint, node)), task.desired)
        });
        best.map(|(task, node)| (task.slot, node))
    }
}

/// Removes what belongs to the tasks of `service` alone.
fn remove_identity(service: &Service, container: &mut ContainerSpec) {
    // Other labels declare routes and jobs, also to programs that read them through Docker's socket.
    container.labels.retain(|label, _| label == ROLE_LABEL);
    container.hostname = None;
    container.mac_address = None;
    container.healthcheck = Some(NO_HEALTH_CHECK);
    container.hooks = Hooks::default();
    container.csi_driver = None;
    container.joins_ingress = false;
    for network in container.networks.values_mut() {
        network.aliases.clear();
        network.address = None;
    }
    // As in Docker Compose, each container has its own anonymous volumes. Those of a service have such names.
    // After a rename, they keep those of the earlier service.
    let prefix = format!("{}_{}", service.name.stack, service.name.service);
    let is_own = |start: &str| {
        let mut inherited = service.image_volumes.values().flat_map(|volumes| volumes.keys());
        start.strip_prefix(&prefix).is_some_and(|rest| rest.starts_with('_') || rest.starts_with(".2_"))
            || inherited.any(|name| name.rsplit_once('-').is_some_and(|(other, _)| other == start))
    };
    for mount in &mut container.mounts {
        if let MountKind::Volume { name: volume, .. } = &mut mount.kind {
            volume.take_if(|volume| volume.strip_suffix("-{{.Task.Slot}}").is_some_and(is_own));
        }
    }
}

/// Adds the settings that a user can choose for a one-off.
fn add_requested(container: &mut ContainerSpec, requested: ContainerSpec) {
    // As in Docker, another entrypoint also discards the command.
    if requested.entrypoint.is_some() || requested.command.is_some() {
        container.command = requested.command;
    }
    container.entrypoint = requested.entrypoint.or(container.entrypoint.take());
    container.user = requested.user.or(container.user.take());
    container.working_dir = requested.working_dir.or(container.working_dir.take());
    container.environment.extend(requested.environment);
    container.ports = requested.ports;
    container.terminal = requested.terminal;
    for mount in requested.mounts {
        container.initial_files.remove(&mount.target);
        container.mounts.retain(|other| other.target != mount.target);
        container.mounts.push(mount);
    }
}
