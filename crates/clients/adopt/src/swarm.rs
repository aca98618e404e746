//! Turns the stacks of a Swarm into Compose projects. A swarm keeps no files, so the specs of its services
//! are the source. A service without a stack becomes a stack of its own.

mod files;
mod networks;
mod placement;
mod settings;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use crate::{
    Choices, Content, Files, Host, Image, Proxy, Stack, Survey, SwarmService,
    api::{self, Container, ContainerSpec, TaskTemplate, find_value},
    docker::find_manager,
    document::{entries, text},
    privileges, written,
};
pub use files::list_wanted_files;

/// Label of a task's container with the id of its service.
pub const SERVICE_ID: &str = "com.docker.swarm.service.id";
/// Label of a task's container with the name of its service.
const SERVICE_NAME: &str = "com.docker.swarm.service.name";
/// Label with the stack of an object.
const NAMESPACE: &str = "com.docker.stack.namespace";

/// Service of Swarm.
struct Service<'a> {
    /// Its name in the stack.
    name: String,
    /// Its entry of `GET /services`.
    model: &'a api::Service,
    /// Its running containers, by their slots.
    tasks: Vec<Task<'a>>,
}

/// Running container of a service.
struct Task<'a> {
    host: &'a Host,
    container: &'a Container,
    /// `None` for a global service.
    slot: Option<u64>,
}

impl<'a> Service<'a> {
    fn read(survey: &'a Survey, model: &'a api::Service) -> Self {
        let mut tasks = Vec::new();
        for host in &survey.hosts {
            for container in &host.containers {
                if container.is_running() && container.label(SERVICE_ID) == model.id {
                    // A task is named SERVICE.SLOT.ID, or SERVICE.NODE.ID.
                    let name = container.label("com.docker.swarm.task.name");
                    let slot = name.rsplit('.').nth(1).and_then(|slot| slot.parse().ok());
                    tasks.push(Task { host, container, slot });
                }
            }
        }
        tasks.sort_by_key(|task| task.slot);
        Service { name: split_name(model).1, model, tasks }
    }

    fn full_name(&self) -> &'a str {
        &self.model.spec.name
    }

    fn template(&self) -> &'a TaskTemplate {
        &self.model.spec.task_template
    }

    fn container(&self) -> &'a ContainerSpec {
        &self.template().container_spec
    }

    /// Returns the number of its tasks, or `None` for a global service.
    fn replicas(&self) -> Option<u64> {
        self.model.spec.mode.replicated.as_ref().map(|replicated| replicated.replicas.unwrap_or(1))
    }
}

/// Stack that is being translated.
struct Draft<'a> {
    survey: &'a Survey,
    manager: &'a Host,
    choices: &'a Choices,
    stack: Stack,
    /// The Compose file.
    project: Value,
    /// Secrets and configs, by their relative path.
    files: BTreeMap<String, Content>,
}

impl Draft<'_> {
    fn note(&mut self, note: String) {
        if !self.stack.notes.contains(&note) {
            self.stack.notes.push(note);
        }
    }

    fn warn(&mut self, warning: String) {
        if !self.stack.warnings.contains(&warning) {
            self.stack.warnings.push(warning);
        }
    }

    fn refuse(&mut self, reason: String) {
        if !self.stack.refusals.contains(&reason) {
            self.stack.refusals.push(reason);
        }
    }

    /// Adds a network, volume, secret or config to its section, and returns its key. That is its name without
    /// the stack's, unless another object has this key.
    fn declare(&mut self, section: &str, name: &str, declaration: Value) -> String {
        let short = name.strip_prefix(&format!("{}_", self.stack.name)).unwrap_or(name);
        let mut key = clean_name(short, "._-");
        while self.project[section].get(&key).is_some_and(|other| *other != declaration) {
            key.push('_');
        }
        self.project[section][&key] = declaration;
        key
    }

    /// Returns whether a service of another stack, or a container outside of Swarm, meets a condition.
    fn has_other_user(
        &self,
        service: impl Fn(&api::Service) -> bool,
        container: impl Fn(&Container) -> bool,
    ) -> bool {
        let mut containers = self.survey.hosts.iter().flat_map(|host| &host.containers);
        self.manager.services.iter().any(|other| split_name(other).0 != self.stack.name && service(other))
            || containers.any(|other| other.label(SERVICE_ID).is_empty() && container(other))
    }
}

/// Returns all stacks of the swarm. One that cannot move has refusals.
#[must_use]
pub fn translate(survey: &Survey, choices: &Choices, proxies: &[Proxy]) -> Vec<Stack> {
    let mut stacks = list_unknown_stacks(survey);
    let Some(manager) = find_swarm_manager(survey) else { return stacks };
    let mut members: BTreeMap<String, Vec<Service<'_>>> = BTreeMap::new();
    for model in &manager.services {
        members.entry(split_name(model).0).or_default().push(Service::read(survey, model));
    }
    for (name, services) in members {
        let project = json!({"name": name, "services": {}});
        let stack = Stack { name, ..Stack::default() };
        let mut draft = Draft { survey, manager, choices, stack, project, files: BTreeMap::new() };
        for service in &services {
            let is_replaced = |proxy: &Proxy| proxy.is_replaced && proxy.id == service.model.id;
            add_service(&mut draft, service, proxies.iter().any(is_replaced));
        }
        let Draft { mut stack, project, mut files, .. } = draft;
        // The file lacks a network that only a replaced proxy has used, but other stacks may need it.
        let declared: Vec<&str> =
            entries(&project["networks"]).map(|(_, found)| text(&found["name"])).collect();
        let orphans = stack.used_networks.iter().filter(|name| !declared.contains(&name.as_str()));
        stack.external_networks.extend(orphans.cloned());
        if stack.swarm_services.is_empty() {
            stack.refusals.append(&mut stack.notes);
        } else if stack.refusals.is_empty() && !stack.services.is_empty() {
            match written::add_and_load(&project, &mut files) {
                Ok(loaded) => {
                    stack.privileges = privileges::list(&loaded.project);
                    stack.files = Files::Written(files);
                }
                Err(reason) => stack.refusals.push(reason),
            }
        }
        stacks.push(stack);
    }
    stacks
}

fn add_service(draft: &mut Draft<'_>, service: &Service<'_>, is_replaced: bool) {
    let full_name = service.full_name();
    let image = service.container().image.as_str();
    if let Some(tool) = find_manager(image) {
        return draft.note(format!("{full_name} stays in Swarm, because {tool} manages Docker"));
    }
    if service.model.spec.mode.is_job() {
        if !service.tasks.is_empty() {
            draft.refuse(format!("the job {full_name} still runs; wait for its end"));
        }
        return draft.note(format!("the job {full_name} stays in Swarm, because it would run again"));
    }
    draft.stack.swarm_services.push(SwarmService {
        manager: draft.manager.node.clone(),
        id: service.model.id.clone(),
        name: full_name.to_owned(),
        home: volumes::find_home(service).unwrap_or_default().to_owned(),
        anonymous_volumes: volumes::list_anonymous(service),
    });
    placement::check_tasks(draft, service);
    if is_replaced {
        return networks::note_used(draft, service);
    }
    if image.is_empty() {
        return draft.refuse(format!("{full_name} runs no container; remove it from the stack"));
    }
    report_own_files(draft, service);
    let mut definition = settings::translate(draft, service);
    definition["image"] = take_image(draft, service, image).into();
    networks::attach(draft, service, &mut definition);
    files::attach(draft, service, &mut definition);
    let mounts = volumes::translate(draft, service);
    volumes::check_way_back(draft, service, &mounts);
    definition["deploy"]["placement"] = placement::translate(draft, service, &mounts);
    definition["volumes"] = mounts.entries.into();
    draft.project["services"][&service.name] = prune(definition);
    draft.stack.services.push(service.name.clone());
}

/// Names the data that tasks have outside of their mounts. Swarm deletes it when it stops them.
fn report_own_files(draft: &mut Draft<'_>, service: &Service<'_>) {
    for Task { host, container, .. } in &service.tasks {
        if let Some(directories) = host.surroundings.own_directories.get(&container.id) {
            draft.warn(format!(
                "{} on {} has files outside of its volumes: {}. They do not come along, and end with the task, as \
                 at each update in Swarm: to keep them, first copy them with docker cp",
                container.name(),
                host.node,
                crate::layers::describe(directories)
            ));
        }
    }
}

/// Records the image that a service runs, and returns its name for the file.
fn take_image(draft: &mut Draft<'_>, service: &Service<'_>, image: &str) -> String {
    // Without a container, only the digest in the spec says which image is meant.
    let Some(task) = service.tasks.first() else { return image.to_owned() };
    let (name, digest) = image.split_once('@').map_or((image, None), |(name, digest)| (name, Some(digest)));
    let id = task.container.image.as_str();
    if digest.is_none() && service.tasks.iter().any(|other| other.container.image != id) {
        draft.note(format!(
            "the tasks of {} run different images; all get that of {}",
            service.name, task.host.node
        ));
    }
    let image = Image {
        node: task.host.node.clone(),
        id: id.to_owned(),
        name: name.to_owned(),
        digest: digest.map(str::to_owned),
    };
    draft.stack.images.insert(service.name.clone(), image);
    name.to_owned()
}

/// Returns the stacks whose tasks run on the nodes, although no manager in the survey knows their services.
fn list_unknown_stacks(survey: &Survey) -> Vec<Stack> {
    let mut names = BTreeSet::new();
    for container in survey.hosts.iter().flat_map(|host| &host.containers).filter(|found| found.is_running())
    {
        let id = container.label(SERVICE_ID);
        if !id.is_empty() && find_service(survey, id).is_none() {
            let stack = container.label(NAMESPACE);
            names.insert(name_stack(if stack.is_empty() { container.label(SERVICE_NAME) } else { stack }));
        }
    }
    let reason = "only a manager of its swarm can stop it; add one with wharf machine add, and omit --node";
    let create = |name| Stack { name, refusals: vec![reason.to_owned()], ..Stack::default() };
    names.into_iter().map(create).collect()
}

fn find_swarm_manager(survey: &Survey) -> Option<&Host> {
    survey.hosts.iter().find(|host| !host.services.is_empty())
}

pub(crate) fn list_services(survey: &Survey) -> &[api::Service] {
    find_swarm_manager(survey).map(|manager| manager.services.as_slice()).unwrap_or_default()
}

pub(crate) fn find_service<'a>(survey: &'a Survey, id: &str) -> Option<&'a api::Service> {
    list_services(survey).iter().find(|service| service.id == id)
}

/// Returns the names that a service and its stack have in Wharf: `shop` and `web` for `shop_web`.
pub(crate) fn split_name(service: &api::Service) -> (String, String) {
    let name = service.spec.name.as_str();
    match find_value(&service.spec.labels, NAMESPACE) {
        "" => (name_stack(name), name.to_owned()),
        stack => (name_stack(stack), name.strip_prefix(&format!("{stack}_")).unwrap_or(name).to_owned()),
    }
}

fn name_stack(name: &str) -> String {
    clean_name(&name.to_ascii_lowercase(), "_-")
}

/// Returns a name that begins with a letter or digit, and has only these and the `allowed` characters.
fn clean_name(name: &str, allowed: &str) -> String {
    let name = name.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
    name.chars().filter(|c| c.is_ascii_alphanumeric() || allowed.contains(*c)).collect()
}

/// Removes the entries of an object that say nothing: null, `false`, and empty texts, lists and objects. Only
/// this level is changed, because an empty variable or label has a meaning.
fn prune(object: Value) -> Value {
    let Value::Object(entries) = object else { return object };
    let has_meaning = |value: &Value| match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(entries) => !entries.is_empty(),
        _ => true,
    };
    Value::Object(entries.into_iter().filter(|(_, value)| has_meaning(value)).collect::<Map<_, _>>())
}
