//! Describes objects from this node's own data, for the node's Docker socket:
//!
//! * While no controller responds, `LocalObjects::get` builds tasks, services, volumes and networks from the
//!   stored assignment, so that `docker ps` keeps working.
//! * When a controller does respond, `update_containers` replaces states of containers that are newer on this
//!   node.
//!
//! An object that was created at a node's socket has that node in its name, so that the name is unique in the
//! cluster: `web` on the node `a1` is `web@a1`. `local_name` returns the first part, and `creating_node` the
//! second. Controllers represent a standalone container as a service with one task.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;
use tonic::Status;
use wharf_model::{
    ids::TaskId,
    local_name::{creating_node, local_name},
};
use wharf_proto::v1::object::Object as ObjectKind;
use wharf_proto::v1::{self, AssignedTask, GetRequest, GetResponse, Kind, NodeDescription, TaskReport};

use crate::store::Store;
use crate::worker::Worker;

/// Sources of the objects: the node's own data.
pub(crate) struct LocalObjects {
    pub(crate) node_id: String,
    /// Assigned tasks.
    pub(crate) store: Store,
    pub(crate) description: watch::Receiver<NodeDescription>,
}

impl LocalObjects {
    /// Returns the requested objects.
    pub(super) fn get(&self, worker: &Worker, request: &GetRequest) -> Result<GetResponse, Status> {
        let objects = match request.kind() {
            Kind::Task => {
                let tasks = self.load_tasks(request)?;
                let node = self.node_name(&tasks);
                tasks.into_iter().map(|task| self.describe_task(worker, task, &node)).collect()
            }
            Kind::Service => describe_services(self.load_tasks(request)?),
            Kind::Node => vec![ObjectKind::Node(self.describe_node())],
            Kind::Volume => {
                let volumes = worker.stored_volumes().borrow().clone();
                let node = self.node_name(&self.load_tasks(request)?);
                volumes
                    .into_iter()
                    .map(|name| ObjectKind::Volume(self.describe_volume(name, &node)))
                    .collect()
            }
            Kind::Network => describe_networks(&self.load_tasks(request)?),
            // Only the controllers know the other kinds of objects.
            _ => return Err(Status::unavailable("no controller of the cluster responds")),
        };
        let is_selected = |object: &ObjectKind| {
            request.names.is_empty()
                || object_names(object)
                    .into_iter()
                    .any(|name| request.names.iter().any(|wanted| is_named(name, wanted)))
        };
        let selected: Vec<ObjectKind> = objects.into_iter().filter(is_selected).collect();
        if selected.is_empty() && !request.names.is_empty() {
            return Err(Status::not_found(format!("{} is not on this node", request.names.join(", "))));
        }
        let objects = selected.into_iter().map(|object| v1::Object { object: Some(object) });
        // Only controllers know the log index of a state.
        Ok(GetResponse { objects: objects.collect(), index: 0 })
    }

    /// Returns the assigned tasks. If the request names a service, returns only the tasks of that service.
    fn load_tasks(&self, request: &GetRequest) -> Result<Vec<AssignedTask>, Status> {
        let tasks = self.store.tasks().map_err(|error| Status::internal(error.to_string()))?;
        let is_selected =
            |task: &AssignedTask| request.service.is_empty() || is_named(&task.service, &request.service);
        Ok(tasks.into_iter().filter(is_selected).collect())
    }

    /// Describes an assigned task in the form that controllers use, with its state on this node.
    fn describe_task(&self, worker: &Worker, task: AssignedTask, node: &str) -> ObjectKind {
        let status = task.id.parse().ok().and_then(|id: TaskId| Some(worker.status(id)?.report(id)));
        // A task without a status has not been processed by the worker yet, so it counts as accepted.
        let report =
            status.unwrap_or_else(|| TaskReport { state: "accepted".to_owned(), ..TaskReport::default() });
        let container = task.container.unwrap_or_default();
        // As in the answers of controllers, only standalone containers have this field.
        let networks =
            if container.lifecycle.is_some() { container.networks.clone() } else { Default::default() };
        let mut described = v1::Task {
            is_compose_container: task.follows_compose
                && container.lifecycle.is_none()
                && task.desired == "running",
            id: task.id,
            name: task.name,
            service: task.service,
            service_id: task.service_id,
            stack: task.stack,
            slot: task.slot,
            node: node.to_owned(),
            node_id: self.node_id.clone(),
            template: task.template_version,
            image: container.image.clone(),
            desired: task.desired,
            // The node does not store when a task was created, so the time of its status is used.
            created: report.at,
            node_state: "ready".to_owned(),
            devices: task.devices,
            networks,
            listed: Some(Box::new(v1::ListedContainer {
                spec: Some(container),
                ..v1::ListedContainer::default()
            })),
            ..v1::Task::default()
        };
        set_state(&mut described, report);
        ObjectKind::Task(described)
    }

    /// Returns the node's name in the cluster. A container that was created through this node's socket has
    /// that name in its own name. Without such a container, the host name is used, although the controllers
    /// may have appended a number to it.
    fn node_name(&self, tasks: &[AssignedTask]) -> String {
        let name = tasks.iter().find_map(|task| creating_node(&task.service));
        name.map_or_else(|| self.description.borrow().hostname.clone(), ToOwned::to_owned)
    }

    fn describe_node(&self) -> v1::Node {
        let description = self.description.borrow().clone();
        v1::Node {
            id: self.node_id.clone(),
            name: description.hostname.clone(),
            availability: "active".to_owned(),
            state: "ready".to_owned(),
            description: Some(description),
            ..v1::Node::default()
        }
    }

    fn describe_volume(&self, name: String, node: &str) -> v1::Volume {
        let home = v1::VolumeHome {
            node_id: self.node_id.clone(),
            node: node.to_owned(),
            state: "ready".to_owned(),
        };
        v1::Volume { name, spec: Some(v1::VolumeSpec::default()), homes: vec![home], ..v1::Volume::default() }
    }
}

/// Updates the standalone containers in an answer of the controllers to their states on this node, which is
/// responsible for them. `find_report` returns the report of a task whose state the controllers may not know
/// yet. Only the report of a standalone container has the field `container`.
pub(super) fn update_containers(
    response: &mut GetResponse,
    find_report: impl Fn(TaskId) -> Option<TaskReport>,
) {
    for object in &mut response.objects {
        if let Some(ObjectKind::Task(task)) = &mut object.object
            && let Some(report) = task.id.parse::<TaskId>().ok().and_then(&find_report)
            && report.container.is_some()
        {
            set_state(task, report);
        }
    }
}

/// Sets the state of a task to the one in a report.
fn set_state(task: &mut v1::Task, report: TaskReport) {
    // For a standalone container, `report.at` is the time of the program's last start, not of the last
    // change. So it serves as the start time, unless the container has only been created.
    let has_started = report.container.as_ref().is_none_or(|container| container.phase != "created");
    task.state = report.state;
    task.message = report.message;
    task.since = report.at;
    task.started = has_started.then_some(report.at);
    task.exit_code = report.exit_code;
    task.oom_killed = report.oom_killed;
    task.signal = report.signal;
    task.pid = report.pid;
    task.ports = report.ports;
    task.paused = report.paused;
    task.container = report.container;
    // A report lists addresses without the names of their networks, so they cannot be copied. Only their
    // absence is applied.
    if report.addresses.is_empty() {
        task.addresses.clear();
    }
}

/// Returns the services of the tasks, each with the template of its newest task.
fn describe_services(tasks: Vec<AssignedTask>) -> Vec<ObjectKind> {
    let mut services: BTreeMap<String, v1::Service> = BTreeMap::new();
    for task in tasks {
        let newest = services.get(&task.service_id).map_or(0, |service| service.template);
        if task.template_version < newest {
            continue;
        }
        let template = v1::TaskTemplate {
            container: task.container,
            resources: task.resources,
            ..v1::TaskTemplate::default()
        };
        let service = v1::Service {
            id: task.service_id.clone(),
            stack: task.stack,
            name: task.service,
            spec: Some(v1::ServiceSpec { template: Some(template), ..v1::ServiceSpec::default() }),
            template: task.template_version,
            mode: "replicated".to_owned(),
            ..v1::Service::default()
        };
        services.insert(task.service_id, service);
    }
    services.into_values().map(|service| ObjectKind::Service(Box::new(service))).collect()
}

/// Returns the networks that the tasks use.
fn describe_networks(tasks: &[AssignedTask]) -> Vec<ObjectKind> {
    let containers = tasks.iter().filter_map(|task| task.container.as_ref());
    let names: BTreeSet<&String> = containers.flat_map(|container| container.networks.keys()).collect();
    let network = |name: &String| v1::Network {
        name: name.clone(),
        spec: Some(v1::NetworkSpec::default()),
        ..v1::Network::default()
    };
    names.into_iter().map(|name| ObjectKind::Network(network(name))).collect()
}

/// Returns whether `requested` is this name, with or without the part that names the node. The node's socket
/// shows names without that part, so requests usually lack it.
fn is_named(name: &str, requested: &str) -> bool {
    name == requested || local_name(name) == requested
}

fn object_names(object: &ObjectKind) -> Vec<&String> {
    match object {
        ObjectKind::Task(task) => vec![&task.id, &task.name],
        ObjectKind::Service(service) => vec![&service.id, &service.name],
        ObjectKind::Node(node) => vec![&node.id, &node.name],
        ObjectKind::Volume(volume) => vec![&volume.name],
        ObjectKind::Network(network) => vec![&network.name],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_have_the_state_that_the_node_has_not_reported_yet() {
        let task = |id: &str| v1::Task { id: id.to_owned(), pid: Some(7), ..v1::Task::default() };
        let objects = ["1", "2", "3"].map(|id| v1::Object { object: Some(ObjectKind::Task(task(id))) });
        let mut response = GetResponse { objects: objects.into(), index: 5 };
        update_containers(&mut response, |id| {
            let exited = v1::ContainerState { phase: "exited".to_owned(), ..v1::ContainerState::default() };
            // Task 2 belongs to a service, and the controllers already know the state of task 3.
            let container = (id == TaskId(1)).then_some(exited);
            (id != TaskId(3)).then(|| TaskReport { exit_code: Some(4), container, ..TaskReport::default() })
        });
        let states = response.objects.into_iter().map(|object| match object.object {
            Some(ObjectKind::Task(task)) => {
                (task.container.map(|container| container.phase), task.exit_code, task.pid)
            }
            other => panic!("not a task: {other:?}"),
        });
        let unchanged = (None, None, Some(7));
        let expected = [(Some("exited".to_owned()), Some(4), None), unchanged.clone(), unchanged];
        assert_eq!(states.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_service_has_the_template_of_its_newest_task() {
        let task = |id: &str, service: &str, version, image: &str| AssignedTask {
            id: id.to_owned(),
            service_id: service.to_owned(),
            service: format!("run/{service}"),
            template_version: version,
            container: Some(v1::ContainerSpec {
                image: image.to_owned(),
                networks: BTreeMap::from([("back".to_owned(), v1::NetworkUse::default())]),
                ..v1::ContainerSpec::default()
            }),
            ..AssignedTask::default()
        };
        let tasks = vec![task("2", "1", 2, "new"), task("3", "1", 1, "old"), task("5", "4", 1, "other")];
        assert_eq!(describe_networks(&tasks).len(), 1);
        let images = describe_services(tasks).into_iter().map(|service| match service {
            ObjectKind::Service(service) => service.spec.unwrap().template.unwrap().container.unwrap().image,
            other => panic!("not a service: {other:?}"),
        });
        assert_eq!(images.collect::<Vec<_>>(), ["new", "other"]);
    }
}
