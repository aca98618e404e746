//! Authorizes the requests that an agent sends for the users of its node's Docker socket. These users have no
//! roles. They may use the containers of their node, and volumes and networks that no stack declares, but not
//! the rest of the cluster.
//!
//! * For reads, `includes_event` and `restrict` filter events and objects.
//! * For writes, `limit_container` and the `check_*` methods refuse a request before it is proposed.
//!
//! An object is the node's "own" if users of this node have created it. Its stored name then includes the
//! node (`local_names`).
//!
//! A run is a service with a single task, in the stack [`RUN_STACK`] and with settings in `spec.run`. It is
//! either a task of `wharf run` or a standalone container, which Docker's API creates. Only the latter has
//! settings in `lifecycle`, which `is_standalone` checks.

use std::{collections::BTreeSet, path::Path};
use wharf_units::text::quote_word;

use tonic::{Request, Status};

use super::{
    super::{containers::find_service, service_or_task::ServiceOrTask},
    local_names::{self, find_volume_name, is_of_other_node, is_own, may_use_volume},
};
use crate::access::{gate::Caller, write_request::conflict};
use wharf_engine::PROJECT_LABEL;
use wharf_model as model;
use wharf_model::{
    INGRESS_NETWORK, NetworkDriver, RUN_STACK,
    docker_socket::is_cluster_socket,
    ids::{NodeId, ServiceId},
    is_declared,
    local_name::creating_node,
};
use wharf_proto::{
    convert::convert_network_spec,
    missing_error,
    v1::{
        ContainerSpec, CreateContainerRequest, CreateNetworkRequest, GetRequest, Kind, Mount, VolumeMount,
        mount, object::Object,
    },
};
use wharf_replicated::{
    event::Event,
    state::{NodeLoad, State},
};

/// Largest number of containers that the users of a node can create.
const MAX_CONTAINERS: usize = 10_000;
/// Largest total size of the requests that are stored with these containers, in bytes.
const MAX_REQUEST_BYTES: usize = 64 << 20;

/// Limits of an agent's requests: what concerns its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api::control) struct NodeScope(NodeId);

impl NodeScope {
    /// Returns the limits of the agent that sent a request.
    pub(super) fn of_caller<T>(request: &Request<T>, state: &State) -> Result<Self, Status> {
        let identity = Caller::from_extensions(request)?.identity();
        let node = identity.and_then(|identity| identity.id.parse().ok());
        let scope = node.map(NodeScope).ok_or_else(no_node_error)?;
        scope.check_node(state)?;
        Ok(scope)
    }

    /// Fails if the node was removed from the cluster.
    pub(in crate::api::control) fn check_node(self, state: &State) -> Result<(), Status> {
        state.node(self.0).map(drop).ok_or_else(no_node_error)
    }

    /// Returns the node.
    pub(super) fn node(self) -> NodeId {
        self.0
    }

    /// Replaces the names in a request, which are those at the node's Docker socket, by the names in the
    /// cluster.
    pub(in crate::api::control) fn use_stored_names(self, state: &State, request: &mut GetRequest) {
        local_names::use_stored_names(state, self.0, request);
    }

    /// Fails if agents may not read objects of a kind.
    pub(in crate::api::control) fn check_kind(self, kind: Kind) -> Result<(), Status> {
        match kind {
            Kind::Service | Kind::Task | Kind::Node | Kind::Volume | Kind::Network => Ok(()),
            _ => Err(Status::permission_denied("a node may only read its own tasks, volumes and networks")),
        }
    }

    /// Returns whether an event may change what the node may read.
    pub(in crate::api::control) fn includes_event(self, state: &State, event: &Event) -> bool {
        match event {
            Event::TaskReported { report } => report.node == self.0,
            Event::TaskPlaced { node, .. } => *node == self.0,
            Event::TaskDesired { id, .. }
            | Event::TaskLost { id, .. }
            | Event::TaskEnded { id, .. }
            | Event::TaskConnected { id, .. }
            | Event::TaskDisconnected { id, .. } => {
                state.task(*id).is_none_or(|task| task.node == Some(self.0))
            }
            // These events concern tasks that have no node yet.
            Event::TaskCreated { .. } | Event::TaskPending { .. } | Event::UnplacedExplained { .. } => false,
            _ => true,
        }
    }

    /// Returns the services that have active tasks on the node, and its standalone containers. These exist
    /// until they are removed, even if their task has ended because it could not be prepared.
    pub(in crate::api::control) fn services(self, state: &State) -> impl Iterator<Item = &model::Service> {
        let load = state.find_load(self.0).into_iter();
        let mut services: BTreeSet<ServiceId> = load.flat_map(NodeLoad::services).collect();
        let containers = state.services_of(RUN_STACK).filter(|service| service.is_standalone());
        let on_node = containers.filter(|service| self.has_any_task_of(state, service.id));
        services.extend(on_node.map(|service| service.id));
        services.into_iter().filter_map(|id| state.service(id)).map(|service| &**service)
    }

    /// Returns whether [`NodeScope::services`] contains the service with this name.
    fn has_tasks_of(self, state: &State, name: &str) -> bool {
        let service = name.parse().ok().and_then(|name| state.service_named(&name));
        service.is_some_and(|service| self.may_read_service(state, service))
    }

    /// Returns whether [`NodeScope::services`] contains the service.
    fn may_read_service(self, state: &State, service: &model::Service) -> bool {
        state.find_load(self.0).is_some_and(|load| load.count_tasks(service.id) > 0)
            || (service.is_standalone() && self.has_any_task_of(state, service.id))
    }

    /// Returns whether the node has a task of the service, even an ended one.
    fn has_any_task_of(self, state: &State, service: ServiceId) -> bool {
        state.tasks_of(service).any(|task| task.node == Some(self.0))
    }

    /// Removes what does not concern the node from an object. Returns false if nothing remains.
    pub(in crate::api::control) fn restrict(self, state: &State, object: &mut Object) -> bool {
        let is_own_node = |id: &str| id.parse() == Ok(self.0);
        match object {
            Object::Node(node) => is_own_node(&node.id),
            Object::Task(task) => {
                // A chain of waits leads to services on other nodes.
                task.waits.clear();
                let service = || task.service_id.parse().ok().and_then(|id| state.service(id));
                // `listed` contains settings of the service, so a task with this field needs a readable
                // service.
                let may_read_settings =
                    || service().is_some_and(|service| self.may_read_service(state, service));
                is_own_node(&task.node_id) && (task.listed.is_none() || may_read_settings())
            }
            Object::Service(service) => self.restrict_service(state, service),
            Object::Volume(volume) => {
                volume.used_by.retain(|service| self.has_tasks_of(state, service));
                // `homes` are the nodes whose data the volume's tasks use. `copies` are other nodes with its
                // data.
                let is_on_node =
                    volume.homes.iter().chain(&volume.copies).any(|home| is_own_node(&home.node_id));
                // A volume that is on no node yet is shown only if it is shared or the node's own. Any other
                // volume may still be placed on another node.
                let is_usable_here = |stored: &model::Volume| {
                    may_use_volume(state, self.0, stored)
                        && (stored.is_shared() || is_own(state, self.0, &stored.name))
                };
                is_on_node || state.volume(&volume.name).is_some_and(|stored| is_usable_here(stored))
            }
            Object::Network(network) => {
                network.services.retain(|member| self.has_tasks_of(state, &member.service));
                // `parts` lists the subnet of each node that is in the network.
                network.parts.retain(|part| is_own_node(&part.node_id));
                let is_on_node = !network.parts.is_empty();
                (is_on_node && !is_of_other_node(state, self.0, &network.name))
                    || self.shows_network(state, &network.name)
            }
            _ => false,
        }
    }

    /// Removes the templates that no task on the node uses from a service. Returns false if the node uses
    /// none.
    fn restrict_service(self, state: &State, service: &mut wharf_proto::v1::Service) -> bool {
        let Some(stored) = service.id.parse().ok().and_then(|id| state.service(id)) else {
            return false;
        };
        let tasks = state.tasks_of(stored.id).filter(|task| task.node == Some(self.0));
        let active = tasks.filter(|task| !task.is_final() || stored.is_standalone());
        let templates: BTreeSet<u64> = active.map(|task| task.template_version).collect();
        service.waits.clear();
        service.history.retain(|version| templates.contains(&version.version));
        if !templates.contains(&service.template)
            && let Some(spec) = &mut service.spec
        {
            spec.template = None;
        }
        !templates.is_empty()
    }

    /// Returns whether the node's socket offers a network to its users, even if no task on the node uses it
    /// yet. The network must be attachable, or a bridge network of no stack, which connects only containers
    /// of the same node. Networks of another node's users, and of the cluster's Compose projects, are never
    /// offered.
    pub(super) fn shows_network(self, state: &State, name: &str) -> bool {
        if is_of_other_node(state, self.0, name) {
            return false;
        }
        let Some(network) = state.network(name) else { return false };
        let is_undeclared_bridge = network.stack.is_none() && network.spec.driver == NetworkDriver::Bridge;
        (network.spec.attachable || is_undeclared_bridge) && !is_of_cluster_project(name, network)
    }

    /// Fails if containers of the node's users may not join a network. In a foreign network, they could claim
    /// DNS names, such as the name of another container's database. An unknown network passes, because the
    /// command then fails by itself.
    pub(super) fn check_network(self, state: &State, name: &str) -> Result<(), Status> {
        let Some(network) = state.network(name) else { return Ok(()) };
        let is_of_project = is_of_cluster_project(name, network);
        // A network is also allowed if containers that the cluster has placed on this node already use it.
        let is_on_node =
            !is_of_other_node(state, self.0, name) && !is_of_project && network.nodes.contains_key(&self.0);
        if is_on_node || self.shows_network(state, name) {
            return Ok(());
        }
        Err(Status::permission_denied(format!(
            "users of this node may not use network {name}; to create one for all nodes: wharf network create --attachable NAME"
        )))
    }

    /// Limits a new container to the node, and replaces the names of its volumes by their cluster-wide names.
    /// Rejects settings that would give it access to data of others.
    pub(super) fn limit_container(
        self,
        state: &State,
        mut request: CreateContainerRequest,
    ) -> Result<CreateContainerRequest, Status> {
        let container = request.template.as_mut().and_then(|template| template.container.as_mut());
        let container =
            container.ok_or_else(|| Status::invalid_argument("template.container: is missing"))?;
        if !container.files.is_empty() {
            return Err(Status::permission_denied(
                "secrets and configs of the cluster are only available to services, and to containers that are created \
                 at the cluster's own endpoint",
            ));
        }
        if container.ports.iter().any(|port| port.mode == "ingress") {
            return Err(Status::permission_denied("a node may only publish ports of its own"));
        }
        // The socket of the cluster's endpoint of Docker's API, which gives its users the rights of an admin.
        // The endpoint accepts a node's connections only while one of the node's tasks has mounted it.
        let is_endpoint = |mount: &Mount| matches!(&mount.kind, Some(mount::Kind::Bind(bind)) if is_cluster_socket(Path::new(&bind.source)));
        if container.mounts.iter().any(is_endpoint) {
            return Err(Status::permission_denied("a node may not use the endpoint of the cluster"));
        }
        container.networks.keys().try_for_each(|name| self.check_network(state, name))?;
        // `beside` names the containers whose namespaces or volumes the new container uses.
        if let Some(other) = request.beside.iter().find(|other| !self.has_tasks_of(state, other)) {
            return Err(Status::not_found(format!("there is no container {other} on this node")));
        }
        self.limit_volumes(state, container, &request.beside)?;
        self.check_quota(state)?;
        Ok(CreateContainerRequest { node: self.0.to_string(), ..request })
    }

    /// Replaces the names of a new container's volumes by their cluster-wide names. Fails if it may not use
    /// one of them. `beside` has the containers whose volumes it also uses.
    fn limit_volumes(
        self,
        state: &State,
        container: &mut ContainerSpec,
        beside: &[String],
    ) -> Result<(), Status> {
        // Volumes of other containers (`--volumes-from`) already have their names in the cluster.
        let others: Vec<&model::Service> =
            beside.iter().filter_map(|name| Some(&**state.service_named(&name.parse().ok()?)?)).collect();
        for mount in &mut container.mounts {
            let Some(mount::Kind::Volume(VolumeMount { name: Some(name), .. })) = &mut mount.kind else {
                continue;
            };
            let has_same_mount = |other: &&model::Service| {
                let mounts = &other.spec.template.container.mounts;
                mounts
                    .iter()
                    .any(|known| known.target == mount.target && known.volume_name() == Some(name.as_str()))
            };
            if !others.iter().any(has_same_mount) {
                *name = find_volume_name(state, self.0, name);
            }
            self.check_volume_use(state, name, container.labels.get(PROJECT_LABEL))?;
        }
        Ok(())
    }

    /// Fails if a new container may not mount the volume with this stored name. `project` is the container's
    /// Compose project, if it has one.
    fn check_volume_use(self, state: &State, name: &str, project: Option<&String>) -> Result<(), Status> {
        let existing = state.volume(name);
        // A Compose project of the same name may run at the cluster's endpoint of Docker's API. Its volume is
        // refused, because both projects would write to it.
        if let Some(project) = project
            && existing.is_some_and(|volume| volume.spec.labels.get(PROJECT_LABEL) == Some(project))
            && !is_own(state, self.0, name)
        {
            let message = format!(
                "volume {name} belongs to the cluster's Compose project {project}: choose another name for this project"
            );
            return Err(conflict(message));
        }
        let is_allowed = match existing {
            Some(volume) => may_use_volume(state, self.0, volume),
            // A missing volume will be created, which the node's users may do only under a name of their
            // node.
            None => is_own(state, self.0, name),
        };
        if !is_allowed {
            return Err(Status::permission_denied(format!("volume {name} is not on this node")));
        }
        Ok(())
    }

    /// Fails if users of the node have created too many containers, or too large ones.
    fn check_quota(self, state: &State) -> Result<(), Status> {
        let lifecycles =
            self.services(state).filter_map(|service| service.spec.template.container.lifecycle.as_ref());
        let sizes =
            lifecycles.map(|settings| settings.request.bytes().len() + settings.summary.bytes().len());
        let (count, bytes) = sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
        if count >= MAX_CONTAINERS || bytes >= MAX_REQUEST_BYTES {
            return Err(Status::resource_exhausted(format!(
                "the node has {count} containers already: remove some that are not needed"
            )));
        }
        Ok(())
    }

    /// Fails unless a service is a container on this node that no stack has declared.
    pub(super) fn check_container(self, state: &State, service: &str) -> Result<(), Status> {
        let id = find_service(state, service)?;
        let is_run = state.service(id).is_some_and(|service| service.spec.run.is_some());
        // `all` also accepts a run without a task. That is harmless, because such a run is already being
        // removed.
        let is_on_node = state.tasks_of(id).all(|task| task.node == Some(self.0));
        if is_run && is_on_node {
            return Ok(());
        }
        Err(Status::permission_denied(format!(
            "{service} is not a container that users of this node may change"
        )))
    }

    /// Fails unless a container may get another name at the node's socket.
    pub(super) fn check_new_name(self, state: &State, service: &str, name: &str) -> Result<(), Status> {
        self.check_container(state, service)?;
        let renamed = find_service(state, service)?;
        match local_names::find_container(state, self.0, name).filter(|other| other.id != renamed) {
            Some(other) => {
                let message = format!("there is already a run {}: choose another name", other.name);
                Err(conflict(message))
            }
            None => Ok(()),
        }
    }

    /// Fails unless a task is the task of such a container (see [`NodeScope::check_container`]).
    pub(super) fn check_task(self, state: &State, task: &str) -> Result<(), Status> {
        let service = match ServiceOrTask::find(state, task)? {
            ServiceOrTask::Task(id) => state.task(id).map(|task| task.service),
            ServiceOrTask::Service(id) => Some(id),
        };
        let service = service.ok_or_else(|| missing_error("task", task))?;
        self.check_container(state, &service.to_string())
    }

    /// Fails unless a volume is on this node only, and users of a node have created it.
    pub(super) fn check_volume_removal(self, state: &State, name: &str) -> Result<(), Status> {
        let volume = state.volume(name).ok_or_else(|| missing_error("volume", name))?;
        let is_elsewhere = volume.data.list_homes().any(|node| node != self.0);
        // `docker compose down -v` removes volumes by name, and so can hit the volume of a project with the
        // same name at the cluster's endpoint. This is reported as a conflict, because Compose continues
        // after that error.
        if volume.spec.labels.contains_key(PROJECT_LABEL) && !is_own(state, self.0, name) {
            let message = format!("volume {name} belongs to a Compose project of the cluster");
            return Err(conflict(message));
        }
        // Besides the node's own volumes, this accepts those that users created at another node, or under an
        // earlier name of this node, if their data is here. `is_elsewhere` excludes data on other nodes.
        let is_of_node =
            is_own(state, self.0, name) || (creating_node(name).is_some() && volume.data.has_home());
        if !is_of_node || is_elsewhere || is_declared(volume.stack.as_deref()) {
            return Err(Status::permission_denied(format!(
                "volume {name} belongs to the cluster; to delete it with its data: wharf volume rm {name}"
            )));
        }
        Ok(())
    }

    /// Fails unless users of this node have created a network. Others may be in use on other nodes.
    pub(super) fn check_network_removal(self, state: &State, name: &str) -> Result<(), Status> {
        if state.network(name).is_none() {
            return Err(missing_error("network", name));
        }
        if !is_own(state, self.0, name) {
            return Err(Status::permission_denied(format!(
                "network {name} belongs to the cluster; to remove it: wharf network rm {}",
                quote_word(name)
            )));
        }
        Ok(())
    }
}

/// Returns whether `docker compose` has created a network through the controllers' Docker endpoint. Such a
/// network is only for the containers of that project.
fn is_of_cluster_project(name: &str, network: &model::Network) -> bool {
    creating_node(name).is_none() && network.spec.labels.contains_key(PROJECT_LABEL)
}

fn no_node_error() -> Status {
    Status::permission_denied("the certificate names no node of this cluster")
}

/// Fails unless a new network connects only containers of the same node.
pub(super) fn check_new_network(request: &CreateNetworkRequest) -> Result<(), Status> {
    let spec = convert_network_spec(request.spec.clone().unwrap_or_default())?;
    if request.name == INGRESS_NETWORK {
        return Err(Status::permission_denied(format!(
            "network {INGRESS_NETWORK} is reserved for ports that are published on every node: choose another name"
        )));
    }
    if spec.driver != NetworkDriver::Bridge {
        return Err(Status::permission_denied(format!(
            "a node may only create networks with driver bridge; to create one for the cluster: wharf network create {} --attachable",
            quote_word(&request.name)
        )));
    }
    Ok(())
}
