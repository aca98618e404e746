//! Resolves the names that users type: `web` is `shop/web` if no other stack has a `web`, and `shop` is a
//! stack. The name of a task is the name of its service, a dot and the slot, such as `shop/web.1`. Names of
//! services can contain dots as well, so only the list of services tells whether `my.app` is a service or a
//! task. Of several services `web`, that of the project in the current directory is meant. `shop/` is always
//! the stack.
//!
//! Containers that `docker compose` has started are services in the stack `run`. A label groups them into a
//! *project*, whose name users can type like the name of a stack.

use crate::{
    client::{Client, into_services, list_request},
    failure::{Failure, NOT_FOUND, Result},
    project::find_local_stack,
};
use std::{collections::BTreeSet, sync::Mutex};
use wharf_model::{RUN_STACK, local_name::SEPARATOR};
use wharf_proto::v1::{GetRequest, Kind, Service};

/// Label with the name of the project on each container that `docker compose` creates.
const PROJECT_LABEL: &str = "com.docker.compose.project";

/// Object that a name refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResolvedName {
    /// Name of a stack.
    Stack(String),
    /// Full name of a service.
    Service(String),
    /// Full name or id of a task.
    Task(String),
}

/// Resolves the names of stacks, services and tasks. The name of a project is expanded to its containers.
///
/// # Errors
/// If a name is ambiguous, or has the form of a task's name but no such service exists.
pub(crate) async fn resolve(client: &Client, names: &[String]) -> Result<Vec<ResolvedName>> {
    // A full name without a dot can only refer to a service.
    let needs_services =
        |name: &String| name.rsplit_once('/').is_none_or(|(_, last)| last.is_empty() || last.contains('.'));
    let services = if names.iter().any(needs_services) { list_services(client).await? } else { Vec::new() };
    let mut resolved = Vec::with_capacity(names.len());
    for name in names {
        let found = resolve_in_services(&services, name)?;
        mention_namesake(&services, name, &found);
        let project = match &found {
            // Only a name with a slash at its end resolves to a stack without services.
            ResolvedName::Stack(stack) if !services.iter().any(|service| service.stack == *stack) => {
                let containers = find_project(&services, stack);
                if containers.is_empty() {
                    return Err(Failure::missing("stack", stack));
                }
                containers
            }
            // Every name that is neither a stack nor a service resolves to a task, so it may also be a
            // project.
            ResolvedName::Task(_) => find_project(&services, name),
            _ => Vec::new(),
        };
        if project.is_empty() { resolved.push(found) } else { resolved.extend(project) }
    }
    Ok(resolved)
}

/// Says once that a name means a service, if it is also that of a stack with other services.
fn mention_namesake(services: &[Service], name: &str, found: &ResolvedName) {
    static MENTIONED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let ResolvedName::Service(meant) = found else { return };
    if services.iter().any(|service| service.stack == name && service.name != *meant)
        && MENTIONED.lock().is_ok_and(|mut mentioned| mentioned.insert(name.to_owned()))
    {
        eprintln!("note: {name} means the service {meant}; for the whole stack, write {name}/");
    }
}

/// Resolves the name of one object. Unlike with [`resolve`], a project of `docker compose` is a stack.
///
/// # Errors
/// If the name is ambiguous.
pub(crate) async fn resolve_object(client: &Client, name: &str) -> Result<Option<ResolvedName>> {
    let mut resolved = resolve(client, &[name.to_owned()]).await?;
    // `resolve` expands a project to its containers, which are services with other names than `name`.
    let is_from_project = |found: &ResolvedName| match found {
        ResolvedName::Service(full) => full != name && !full.ends_with(&format!("/{name}")),
        _ => false,
    };
    if resolved.iter().any(is_from_project)
        && list_services(client).await?.iter().any(|service| service.owner == name)
    {
        return Ok(Some(ResolvedName::Stack(name.to_owned())));
    }
    Ok(resolved.pop())
}

/// Returns a request for the objects of a stack, including objects that only name it in a label (`by_owner`).
/// For the stack `run`, it selects all containers, whatever their labels say.
pub(crate) fn select_stack(kind: Kind, stack: String) -> GetRequest {
    GetRequest { by_owner: !stack.is_empty() && stack != RUN_STACK, stack, ..list_request(kind) }
}

/// Returns the containers of a project that `docker compose` has started. Each one is a service in the stack
/// `run`. If a project was started at the socket of a node, the names of its containers end in the name of
/// the node: `run/shop-db-1@a2`. Its name is then `shop@a2`, or `shop` for the projects of this name on all
/// nodes.
fn find_project(services: &[Service], name: &str) -> Vec<ResolvedName> {
    let has_project_label = |service: &&Service| {
        let template = service.spec.as_ref().and_then(|spec| spec.template.as_ref());
        let container = template.and_then(|template| template.container.as_ref());
        let Some(project) = container.and_then(|container| container.labels.get(PROJECT_LABEL)) else {
            return false;
        };
        let node = service.name.split_once(SEPARATOR).map(|(_, node)| node);
        project == name || node.is_some_and(|node| *name == format!("{project}{SEPARATOR}{node}"))
    };
    let members = services.iter().filter(|service| service.stack == RUN_STACK);
    let members =
        members.filter(|service| (!name.is_empty() && service.owner == name) || has_project_label(service));
    members.map(|service| ResolvedName::Service(service.name.clone())).collect()
}

/// Resolves names, and replaces each stack with each of its services for which `is_included` returns true.
/// The result has no duplicates.
///
/// # Errors
/// As [`resolve`].
pub(crate) async fn resolve_services_and_tasks(
    client: &Client,
    names: &[String],
    is_included: impl Fn(&wharf_proto::v1::Service) -> bool,
) -> Result<Vec<ResolvedName>> {
    let mut found = Vec::new();
    for resolved in resolve(client, names).await? {
        let ResolvedName::Stack(stack) = resolved else {
            found.push(resolved);
            continue;
        };
        let request = GetRequest { stack, ..list_request(Kind::Service) };
        let services = into_services(client.get(&request).await?);
        found.extend(
            services.into_iter().filter(&is_included).map(|service| ResolvedName::Service(service.name)),
        );
    }
    let mut seen = BTreeSet::new();
    found.retain(|resolved| match resolved {
        ResolvedName::Stack(name) | ResolvedName::Service(name) | ResolvedName::Task(name) => {
            seen.insert(name.clone())
        }
    });
    Ok(found)
}

/// Returns the full name of a service.
///
/// # Errors
/// If no service or more than one service has this name.
pub(crate) async fn resolve_service(client: &Client, name: &str) -> Result<String> {
    if name.contains('/') && !name.ends_with('/') {
        return Ok(name.to_owned());
    }
    let services = list_services(client).await?;
    find_service(&services, name).map_err(|failure| stack_error(&services, name).unwrap_or(failure))
}

/// Returns the stack that a name means, if any. A service has precedence, unless the name ends with a slash.
///
/// # Errors
/// If the request for the services fails.
pub(crate) async fn find_stack(client: &Client, name: &str) -> Result<Option<String>> {
    if let Some((stack, service)) = name.split_once('/') {
        return Ok((service.is_empty() && !stack.is_empty()).then(|| stack.to_owned()));
    }
    let services = list_services(client).await?;
    let Ok(found) = resolve_in_services(&services, name) else { return Ok(None) };
    mention_namesake(&services, name, &found);
    Ok(if let ResolvedName::Stack(stack) = found { Some(stack) } else { None })
}

/// Returns the full name of a service or task, or the id of a task.
///
/// # Errors
/// If more than one service has this name, or it is the name of a stack.
pub(crate) async fn resolve_service_or_task(client: &Client, name: &str) -> Result<String> {
    if name.contains('/') && !name.ends_with('/') {
        return Ok(name.to_owned());
    }
    let services = list_services(client).await?;
    match resolve_in_services(&services, name)? {
        ResolvedName::Service(name) | ResolvedName::Task(name) => Ok(name),
        ResolvedName::Stack(stack) => {
            Err(stack_error(&services, &stack).unwrap_or_else(|| Failure::missing("stack", &stack)))
        }
    }
}

/// Returns whether `name` is the full name of a service, and not the name or id of a task.
///
/// # Errors
/// If the request for the services fails.
pub(crate) async fn is_service(client: &Client, name: &str) -> Result<bool> {
    let resolved = resolve(client, &[name.to_owned()]).await?;
    Ok(resolved == [ResolvedName::Service(name.to_owned())])
}

async fn list_services(client: &Client) -> Result<Vec<Service>> {
    Ok(into_services(client.get(&list_request(Kind::Service)).await?))
}

/// Resolves one name with the list of all services. The first matching case applies:
///
/// 1. A name that ends with a slash is a stack. Another name with a slash is a service, unless it has a dot
///    after the slash and no such service exists. Then it is a task.
/// 2. The name of exactly one service, without its stack: `web`.
/// 3. The name of a stack, or else of a service of the project in the current directory.
/// 4. Any other name without a dot is taken for the id of a task.
/// 5. The name of a service, a dot and a slot: `web.1`.
fn resolve_in_services(services: &[Service], name: &str) -> Result<ResolvedName> {
    if let Some(stack) = name.strip_suffix('/') {
        return Ok(ResolvedName::Stack(stack.to_owned()));
    }
    if let Some((_, last)) = name.rsplit_once('/') {
        let is_service = !last.contains('.') || services.iter().any(|service| service.name == name);
        let name = name.to_owned();
        return Ok(if is_service { ResolvedName::Service(name) } else { ResolvedName::Task(name) });
    }
    match find_service(services, name) {
        Ok(service) => return Ok(ResolvedName::Service(service)),
        // A stack also has precedence over several services of this name.
        Err(_) if services.iter().any(|service| service.stack == name) => {
            return Ok(ResolvedName::Stack(name.to_owned()));
        }
        Err(failure) if failure.exit_code == NOT_FOUND => {}
        Err(failure) => return Err(failure),
    }
    if !name.contains('.') {
        // The name may be the id of a task, which only the cluster can check.
        return Ok(ResolvedName::Task(name.to_owned()));
    }
    // Try every dot, because the slot can contain dots as well: in a global service, it is the name of the
    // node.
    for (dot, _) in name.rmatch_indices('.') {
        let (service, dot_and_slot) = name.split_at(dot);
        match find_service(services, service) {
            Ok(service) => return Ok(ResolvedName::Task(format!("{service}{dot_and_slot}"))),
            Err(failure) if failure.exit_code == NOT_FOUND => {}
            Err(failure) => return Err(failure),
        }
    }
    Err(Failure::missing("service or task", name))
}

/// Returns the full name of the service that is called `name` within its stack.
fn find_service(services: &[Service], name: &str) -> Result<String> {
    let matches = |full: &&str| full.split_once('/').is_some_and(|(_, short)| short == name);
    let found: Vec<&str> = services.iter().map(|service| service.name.as_str()).filter(matches).collect();
    match found[..] {
        [service] => Ok(service.to_owned()),
        [] => Err(Failure::missing("service", name)),
        _ => {
            // A stack of this name has precedence, and the files are only read if nothing else decides.
            let is_stack = services.iter().any(|service| service.stack == name);
            let local = if is_stack { None } else { find_local_stack() };
            let own =
                local.map(|stack| format!("{stack}/{name}")).filter(|own| found.contains(&own.as_str()));
            own.ok_or_else(|| {
                Failure::usage(format!("the service name {name} is ambiguous; use {}", found.join(" or ")))
            })
        }
    }
}

/// Returns the error for the name of a stack where a service is required; `None` if `name` is not a stack.
fn stack_error(services: &[Service], name: &str) -> Option<Failure> {
    let name = name.strip_suffix('/').unwrap_or(name);
    let members: Vec<&str> = services
        .iter()
        .filter(|service| service.stack == name)
        .map(|service| service.name.as_str())
        .collect();
    let message = format!("{name} is a stack; use the name of one of its services ({})", members.join(", "));
    (!members.is_empty()).then(|| Failure::usage(message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::USAGE;

    #[test]
    fn projects_of_docker_compose_stand_for_their_containers() {
        use wharf_proto::v1::{ContainerSpec, ServiceSpec, TaskTemplate};
        let container = |name: &str, project: &str| {
            let labels = [(PROJECT_LABEL.to_owned(), project.to_owned())].into();
            let container = Some(ContainerSpec { labels, ..ContainerSpec::default() });
            let template = Some(TaskTemplate { container, ..TaskTemplate::default() });
            let spec = Some(ServiceSpec { template, ..ServiceSpec::default() });
            Service { name: name.to_owned(), stack: "run".to_owned(), spec, ..Service::default() }
        };
        let services = [
            container("run/blog-db-1", "blog"),
            container("run/blog-db-1@a2", "blog"),
            container("run/shop-db-1", "shop"),
        ];
        let find = |name: &str| -> Vec<ResolvedName> { find_project(&services, name) };
        let service = |name: &str| ResolvedName::Service(name.to_owned());
        assert_eq!(find("blog"), [service("run/blog-db-1"), service("run/blog-db-1@a2")]);
        assert_eq!(find("blog@a2"), [service("run/blog-db-1@a2")]);
        assert_eq!(find("db"), []);
    }

    fn services() -> Vec<Service> {
        let names = ["shop/web", "shop/db", "blog/web", "blog/blog", "tools/my.app"];
        let service = |name: &str| Service {
            name: name.to_owned(),
            stack: name.split_once('/').unwrap().0.to_owned(),
            ..Service::default()
        };
        names.map(service).into()
    }

    #[test]
    fn a_short_name_is_accepted_if_it_is_unique() {
        assert_eq!(find_service(&services(), "db").unwrap(), "shop/db");
        let ambiguous = find_service(&services(), "web").unwrap_err();
        assert_eq!(ambiguous.exit_code, USAGE);
        assert!(ambiguous.message.contains("shop/web or blog/web"), "{}", ambiguous.message);
        assert_eq!(find_service(&services(), "cache").unwrap_err().exit_code, NOT_FOUND);
    }

    #[test]
    fn names_refer_to_stacks_services_or_tasks() {
        let stack = |name: &str| ResolvedName::Stack(name.to_owned());
        let service = |name: &str| ResolvedName::Service(name.to_owned());
        let task = |name: &str| ResolvedName::Task(name.to_owned());
        for (name, expected) in [
            ("shop", stack("shop")),
            ("db", service("shop/db")),
            // The name of a service has precedence over the name of a stack.
            ("blog", service("blog/blog")),
            ("blog/", stack("blog")),
            ("shop/new", service("shop/new")),
            ("tools/my.app", service("tools/my.app")),
            ("my.app", service("tools/my.app")),
            ("db.1", task("shop/db.1")),
            ("shop/web.2", task("shop/web.2")),
            ("my.app.1", task("tools/my.app.1")),
            ("tools/my.app.1", task("tools/my.app.1")),
            ("db.a1.example.com", task("shop/db.a1.example.com")),
            ("k3x", task("k3x")),
        ] {
            assert_eq!(resolve_in_services(&services(), name).unwrap(), expected, "{name}");
        }
        for (name, code) in [("web", USAGE), ("web.1", USAGE), ("my.1", NOT_FOUND)] {
            assert_eq!(resolve_in_services(&services(), name).unwrap_err().exit_code, code, "{name}");
        }
        let error = stack_error(&services(), "shop").unwrap();
        assert!(error.message.contains("(shop/web, shop/db)"), "{}", error.message);
    }
}
