//! Divides the containers of a host into projects.

use std::collections::BTreeMap;

use crate::api::Container;
use crate::docker;
use crate::model::{Host, Staying};

/// Tools whose whole project stays, because its other services are their databases.
const PLATFORMS: [&str; 3] = ["Coolify", "Dokploy", "Komodo"];

/// Project of Compose, or a container of `docker run` with those that use its namespaces.
#[derive(Default)]
pub(crate) struct Project<'a> {
    pub(crate) name: String,
    /// The replicas of each service by their number: those that run, or else the stopped ones. Never empty.
    pub(crate) services: BTreeMap<String, Vec<&'a Container>>,
    /// Containers of `docker compose run`, and stopped replicas beside running ones.
    pub(crate) others: Vec<&'a Container>,
}

impl Project<'_> {
    /// Returns the name of the service that has a container.
    pub(crate) fn find_service(&self, container: &Container) -> Option<&str> {
        let has = |replicas: &[&Container]| replicas.iter().any(|replica| replica.id == container.id);
        self.services.iter().find(|(_, replicas)| has(replicas)).map(|(name, _)| name.as_str())
    }
}

/// Returns the projects that could move, and the ones that stay. Tasks of Swarm are in neither.
pub(crate) fn find(host: &Host) -> (Vec<Project<'_>>, Vec<Staying>) {
    let mut members: BTreeMap<(String, bool), Vec<&Container>> = BTreeMap::new();
    for container in host.containers.iter().filter(|found| found.label("com.docker.swarm.task.id").is_empty())
    {
        let owner = docker::list_namespace_owners(host, container).first().copied();
        let leader = owner.filter(|_| !is_of_compose(container)).unwrap_or(container);
        let name = if is_of_compose(leader) {
            leader.label("com.docker.compose.project").to_owned()
        } else {
            to_name(leader.name())
        };
        members.entry((name, is_of_compose(leader))).or_default().push(container);
    }
    let mut projects = Vec::new();
    let mut staying = Vec::new();
    for ((name, _), mut containers) in members {
        let mut tools = containers.iter().copied().filter_map(find_manager);
        if let Some(tool) = tools.find(|tool| PLATFORMS.contains(tool)) {
            staying.push(Staying { name, reason: format!("it is {tool}, which manages Docker") });
            continue;
        }
        containers.retain(|container| {
            let Some(tool) = find_manager(container) else { return true };
            let reason = format!("it is {tool}, which manages Docker");
            staying.push(Staying { name: container.name().to_owned(), reason });
            false
        });
        if containers.iter().copied().any(Container::is_running) {
            projects.push(divide(name, containers));
        } else if !containers.is_empty() {
            staying.push(Staying { name, reason: "none of its containers runs".to_owned() });
        }
    }
    (projects, staying)
}

fn find_manager(container: &Container) -> Option<&'static str> {
    docker::find_manager(&container.config.image)
}

/// An image that Compose has built passes the labels of its project and service on to any container, so they
/// prove nothing.
pub(crate) fn is_of_compose(container: &Container) -> bool {
    let has = |key: &str| !container.label(key).is_empty();
    has("com.docker.compose.project")
        && (has("com.docker.compose.container-number") || has("com.docker.compose.oneoff"))
}

/// Returns the service and the slot that replace each container of one project, by the container's id.
#[must_use]
pub fn assign_slots(containers: Vec<&Container>) -> BTreeMap<String, (String, u32)> {
    let mut slots = BTreeMap::new();
    for (service, replicas) in divide(/* name */ String::new(), containers).services {
        slots.extend(
            replicas.iter().zip(1..).map(|(replica, slot)| (replica.id.clone(), (service.clone(), slot))),
        );
    }
    slots
}

fn divide(name: String, mut containers: Vec<&Container>) -> Project<'_> {
    containers.sort_by_key(|found| found.label("com.docker.compose.container-number").parse::<u32>().ok());
    let mut project = Project { name, ..Project::default() };
    for container in containers {
        if container.label("com.docker.compose.oneoff") == "True" {
            project.others.push(container);
            continue;
        }
        let service = if is_of_compose(container) {
            container.label("com.docker.compose.service").to_owned()
        } else {
            to_name(container.name())
        };
        project.services.entry(service).or_default().push(container);
    }
    for replicas in project.services.values_mut() {
        if replicas.iter().copied().any(Container::is_running) {
            project.others.extend(replicas.iter().copied().filter(|replica| !replica.is_running()));
            replicas.retain(|replica| replica.is_running());
        }
    }
    project
}

/// Converts the name of a container to one for a stack, a service or a repository.
pub(crate) fn to_name(name: &str) -> String {
    let convert = |c: char| if c.is_ascii_alphanumeric() || c == '_' { c.to_ascii_lowercase() } else { '-' };
    name.chars().map(convert).take(63).collect()
}
