//! Translates a project to a stack, and chooses between the user's files and a written one.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use wharf_compose::{Loaded, NetworkMode, Origin};
use wharf_model::{Condition, Dependency};

use crate::api::{Container, find_value};
use crate::compare;
use crate::docker;
use crate::document::{entries, put};
use crate::draft::{Context, Draft};
use crate::model::{Content, Files, OldContainer, Stack};
use crate::own_files::{self, OwnFiles};
use crate::projects::{Project, is_of_compose};
use crate::service::{self, Service};
use crate::{paths, privileges, profiles, unconfirmed, written};

/// Missing network with which a node keeps adopted containers from starting.
const BARRIER_NETWORK: &str = "adopted-by-wharf";

/// `depends_on` of each service.
type Dependencies<'a> = BTreeMap<&'a str, BTreeMap<String, Dependency>>;

pub(crate) fn translate<'a>(context: &'a Context<'a>, project: &'a Project<'a>) -> Stack {
    let own = own_files::load(context.host, project);
    let mut draft = Draft {
        context,
        project,
        own: own.as_ref().ok().map(|own| &own.loaded.project),
        stack: Stack { name: project.name.clone(), ..Stack::default() },
        sections: BTreeMap::new(),
        files: BTreeMap::new(),
        tied_services: BTreeSet::new(),
    };
    let dependencies: Dependencies<'_> = (project.services.iter())
        .map(|(name, replicas)| {
            let declared = draft.own.and_then(|own| own.services.get(name)).map(|own| own.depends_on.clone());
            (name.as_str(), declared.unwrap_or_else(|| read_dependencies(replicas[0])))
        })
        .collect();
    add_containers(&mut draft, &dependencies);
    let services = translate_services(&mut draft, own.as_ref().ok(), &dependencies);
    if services.is_empty() {
        return draft.stack;
    }
    report_unused_volumes(&mut draft);
    draft.stack.services = services.keys().cloned().collect();
    let mut document = json!({"name": project.name, "services": services});
    for (section, declared) in std::mem::take(&mut draft.sections) {
        document[section] = Value::Object(declared);
    }
    let loaded = written::add_and_load(&document, &mut draft.files.clone()).and_then(|unplaced| {
        keep_on_node(&draft, &unplaced.project, &mut document);
        if let Ok(own) = &own {
            profiles::add_inactive(&mut draft, own, &mut document);
        }
        written::add_and_load(&document, &mut draft.files)
    });
    match loaded {
        Ok(running) => choose_files(&mut draft, own.as_ref(), &running),
        Err(reason) => draft.refuse(reason),
    }
    draft.stack
}

fn choose_files(draft: &mut Draft<'_>, own: Result<&OwnFiles, &String>, running: &Loaded) {
    let host = draft.context.host;
    draft.stack.file_differences = match own {
        Ok(own) => compare::list_differences(draft, own, running),
        Err(reason) => vec![reason.clone()],
    };
    draft.stack.privileges = privileges::list(&running.project);
    if let Ok(own) = own {
        unconfirmed::report(draft, own, running);
    }
    let files = std::mem::take(&mut draft.files);
    let mut warnings = &running.warnings;
    if let Ok(own) = own
        && draft.stack.file_differences.is_empty()
    {
        warnings = &own.loaded.warnings;
        if !own.has_own_name(host) {
            let name = &draft.project.name;
            draft
                .note(format!("its files do not name the project: add `name: {name}` before you apply them"));
        }
        draft.stack.services.retain(|name| own.loaded.project.services.contains_key(name));
        // The written project has the paths as Docker mounts them.
        for held in privileges::list(&own.loaded.project) {
            if held.1.find_bound_path().is_none() && !draft.stack.privileges.contains(&held) {
                draft.stack.privileges.push(held);
            }
        }
        draft.stack.files = Files::Own { node: host.node.clone(), input: own.input.clone() };
        draft.stack.uploads = paths::list_uploads(host, own);
        draft.stack.fallback = files;
    } else {
        if own.is_err() && draft.project.services.values().flatten().copied().any(is_of_compose) {
            draft.note("Docker does not record hooks such as post_start: add any to the new file".to_owned());
        }
        draft.stack.files = Files::Written(files);
    }
    for warning in warnings {
        draft.note(warning.message.clone());
    }
}

fn translate_services(
    draft: &mut Draft<'_>,
    own: Option<&OwnFiles>,
    dependencies: &Dependencies<'_>,
) -> Map<String, Value> {
    let (context, project, own_project) = (draft.context, draft.project, draft.own);
    // A service that has ended runs again only if others wait for that, as they do at each `up`.
    let starts = |name: &str| {
        let Some(replicas) = project.services.get(name) else { return false };
        let mut conditions = dependencies.values().filter_map(|wanted| wanted.get(name));
        let is_awaited = conditions.any(|wanted| wanted.condition == Condition::Completed);
        let state = &replicas[0].state;
        // A start that was refused during an earlier adoption has replaced the code of the last run.
        let has_succeeded = state.exit_code == 0 || state.error.contains(BARRIER_NETWORK);
        !context.is_replaced(replicas[0]) && (replicas[0].is_running() || (is_awaited && has_succeeded))
    };
    // A task that fails its check never counts as started, so the adoption would be undone.
    let is_unhealthy = |name: &str| {
        let fails = |replica: &&Container| replica.is_running() && replica.health() == "unhealthy";
        project.services.get(name).is_some_and(|replicas| replicas.iter().all(fails))
    };
    let mut services = Map::new();
    for (name, replicas) in project.services.iter().filter(|(_, found)| !context.is_replaced(found[0])) {
        let service = Service {
            name,
            container: replicas[0],
            replicas,
            own: own_project.and_then(|own| own.services.get(name)),
        };
        let mut settings = service::translate(draft, &service);
        if !starts(name) {
            settings.insert("scale".to_owned(), 0.into());
            draft.note(format!("{name} does not run in Docker, and gets no replica"));
        } else if !service.container.is_running() {
            draft.note(format!("{name} runs once more, because other services wait for its end"));
        }
        if starts(name) && replicas.len() > 1 {
            put(&mut settings, "scale", replicas.len());
        }
        let mut wanted = dependencies.get(name.as_str()).cloned().unwrap_or_default();
        for other in wanted.keys().filter(|other| !starts(other)) {
            draft.note(format!("{name} loses its depends_on for {other}, which will not run"));
        }
        wanted.retain(|other, _| starts(other));
        for (other, dependency) in &mut wanted {
            if is_unhealthy(other) && dependency.condition == Condition::Healthy {
                dependency.condition = Condition::Started;
            }
        }
        if is_unhealthy(name) {
            put(&mut settings, "healthcheck", json!({"disable": true}));
            draft.warn(format!(
                "{name} fails its health check in Docker, so it runs without one, and gets requests: to keep \
                 the check, repair it first"
            ));
        }
        put(&mut settings, "depends_on", print_dependencies(&wanted));
        if let Some(own) = own {
            add_unrecorded(draft, own, &service, &mut settings);
        }
        services.insert(name.clone(), Value::Object(settings));
    }
    services
}

/// Adds a constraint to the services that use something of the machine. A service in another one's
/// namespace cannot choose its node, so then all services get the constraint.
fn keep_on_node(draft: &Draft<'_>, project: &wharf_compose::Project, document: &mut Value) {
    let is_tied = |service: &wharf_compose::Service| {
        draft.tied_services.contains(&service.name) || compare::is_tied_to_node(service, &BTreeMap::new())
    };
    let shares = |service: &wharf_compose::Service| {
        let shared = &service.container.shared_namespaces;
        matches!(service.network, NetworkMode::Service(_)) || shared.ipc.is_some() || shared.pid.is_some()
    };
    let keeps_all = project.services.values().any(|service| is_tied(service) && shares(service));
    for service in project.services.values().filter(|service| keeps_all || is_tied(service)) {
        let constraint = format!("node.hostname=={}", draft.context.host.node);
        document["services"][&service.name]["deploy"]["placement"] = json!({"constraints": [constraint]});
    }
}

/// Takes from the user's files what Docker does not record: hooks, Wharf's keys, and the secrets and configs
/// that Compose copies into a container. Those from files are bind mounts.
fn add_unrecorded(
    draft: &mut Draft<'_>,
    own: &OwnFiles,
    service: &Service<'_>,
    settings: &mut Map<String, Value>,
) {
    let Some((model, printed)) = service.own.zip(own.find_printed(service.name)) else { return };
    for (key, value) in entries(printed) {
        if unconfirmed::is_carried(key) {
            put(settings, key, value.clone());
        }
    }
    if !model.container.hooks.pre_start.is_empty() {
        draft.note(format!("{} runs its steps in pre_start before it starts", service.name));
    }
    let project = &own.loaded.project;
    for (section, used, declared) in
        [("secrets", &model.secrets, &project.secrets), ("configs", &model.configs, &project.configs)]
    {
        let mut uses = Vec::new();
        for (index, file) in used.iter().enumerate() {
            let key = file.source.as_str();
            let Some(stored) = declared.get(key) else { continue };
            if let Origin::Environment { value, .. } | Origin::Content(value) = &stored.origin {
                let path = format!("{section}/{key}");
                draft.declare(section, key, json!({"name": stored.name, "file": format!("./{path}")}));
                draft.files.insert(path, Content(value.as_bytes().to_vec()));
                // The loader would refuse a missing entry.
                uses.push(printed[section][index].clone());
            }
        }
        put(settings, section, uses);
    }
}

/// Returns `depends_on` from Compose's label: `db:service_healthy:false,…`. Old versions of Compose write
/// fewer parts, or no label.
fn read_dependencies(container: &Container) -> BTreeMap<String, Dependency> {
    let mut dependencies = BTreeMap::new();
    for entry in container.label("com.docker.compose.depends_on").split(',').filter(|entry| !entry.is_empty())
    {
        let mut parts = entry.split(':');
        let (name, word) = (parts.next().unwrap_or_default(), parts.next());
        let mut others = [Condition::Healthy, Condition::Completed].into_iter();
        let condition =
            others.find(|known| word == Some(name_condition(*known))).unwrap_or(Condition::Started);
        let restart = parts.next() == Some("true");
        dependencies.insert(name.to_owned(), Dependency { condition, required: true, restart });
    }
    dependencies
}

fn name_condition(condition: Condition) -> &'static str {
    match condition {
        Condition::Started => "service_started",
        Condition::Healthy => "service_healthy",
        Condition::Completed => "service_completed_successfully",
    }
}

fn print_dependencies(dependencies: &BTreeMap<String, Dependency>) -> Map<String, Value> {
    let mut printed = Map::new();
    for (name, Dependency { condition, required, restart }) in dependencies {
        let mut settings = Map::new();
        put(&mut settings, "condition", name_condition(*condition));
        put(&mut settings, "restart", *restart);
        if !required {
            settings.insert("required".to_owned(), false.into());
        }
        printed.insert(name.clone(), Value::Object(settings));
    }
    printed
}

/// Lists the containers so that each stops after those that need it.
fn add_containers(draft: &mut Draft<'_>, dependencies: &Dependencies<'_>) {
    let (host, project) = (draft.context.host, draft.project);
    let mut needs: Vec<(&str, &str)> = Vec::new();
    for (name, wanted) in dependencies {
        needs.extend(wanted.keys().map(|other| (*name, other.as_str())));
    }
    for (name, replicas) in &project.services {
        let owners = docker::list_namespace_owners(host, replicas[0]).into_iter();
        needs.extend(
            owners.filter_map(|owner| project.find_service(owner)).map(|owner| (name.as_str(), owner)),
        );
    }
    let mut orders: BTreeMap<&str, u32> = BTreeMap::new();
    // No chain is longer than the number of services, unless labels of different times form a cycle.
    for _ in 0..project.services.len() {
        for (user, needed) in needs.iter().copied() {
            let after = orders.get(user).copied().unwrap_or(0).saturating_add(1);
            let order = orders.entry(needed).or_default();
            *order = after.max(*order);
        }
    }
    for container in project.services.values().flatten().chain(&project.others).copied() {
        let name = container.name();
        let service = project.find_service(container);
        if service.is_none() && container.is_running() {
            draft.refuse(format!("the one-off container {name} runs: wait for its end, or stop it"));
        }
        draft.stack.containers.push(OldContainer {
            node: host.node.clone(),
            id: container.id.clone(),
            name: name.to_owned(),
            is_running: container.is_running(),
            stop_order: service.and_then(|service| orders.get(service)).copied().unwrap_or(0),
        });
    }
    draft.stack.containers.sort_by_key(|container| container.stop_order);
}

/// Names the project's volumes that are not copied, so that nobody expects their data in the cluster.
fn report_unused_volumes(draft: &mut Draft<'_>) {
    let (host, project) = (draft.context.host, draft.project);
    let left = Vec::from_iter(project.others.iter().copied().flat_map(docker::list_volumes));
    for volume in &host.volumes {
        let name = volume.name.as_str();
        let is_own = find_value(&volume.labels, "com.docker.compose.project") == project.name;
        if (is_own || left.contains(&name)) && !draft.stack.used_volumes.contains(name) {
            draft.warn(format!(
                "the volume {name} is not copied for this stack: none of its services uses it"
            ));
        }
    }
}
