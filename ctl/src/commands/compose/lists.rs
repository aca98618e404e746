//! `wharf compose ps`, `port`, `images` and `ls`. Scripts read their output, so it has Docker's fields.

use super::{
    Invocation, Profiles, Selection,
    containers::{self, find_state, reject_idle},
    get_short_name, template,
};
use crate::{
    cli::compose::{Images, ListFormat, Ls, Port, Ps},
    client::{Client, into_services, into_stacks, list_request},
    client_addresses::format_address,
    failure::{Failure, Result},
    output::{Table, print_exact, print_json_line, print_line, print_name, strip_digest, time::format_age},
};
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{ImageParts, RUN_STACK, TaskState};
use wharf_proto::display::{UNKNOWN_STATE, describe_unknown_status};
use wharf_proto::v1::{ContainerSpec, Kind, Service, Task};

const DEFAULT_COLUMNS: &str = r"{{.Name}}\t{{.Image}}\t{{.Service}}\t{{.Node}}\t{{.Status}}\t{{.Ports}}";

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Container {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    names: String,
    image: String,
    project: String,
    service: String,
    node: String,
    state: &'static str,
    status: String,
    health: &'static str,
    exit_code: i32,
    ports: String,
    publishers: BTreeSet<Publisher>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Publisher {
    #[serde(rename = "URL")]
    url: String,
    target_port: u32,
    published_port: u32,
    protocol: &'static str,
}

impl Publisher {
    fn new(host_ip: &str, published_port: u32, target_port: u32, protocol: &str) -> Self {
        let url = if host_ip.is_empty() { "0.0.0.0" } else { host_ip }.to_owned();
        Publisher {
            url,
            target_port,
            published_port,
            protocol: if protocol == "udp" { "udp" } else { "tcp" },
        }
    }

    fn format_address(&self) -> String {
        format_address(&self.url, self.published_port)
    }
}

fn find_settings(service: &Service) -> Option<&ContainerSpec> {
    service.spec.as_ref()?.template.as_ref()?.container.as_ref()
}

fn describe(service: &Service, task: &Task) -> Container {
    let (state, settings) = (find_state(task), find_settings(service));
    let check = settings.and_then(|settings| settings.healthcheck.as_ref());
    let has_check = check.is_some_and(|check| check.test.first().is_none_or(|kind| kind != "NONE"));
    let health = match task.state() {
        _ if task.is_out_of_reach() => "",
        Some(TaskState::Starting) if task.unhealthy_start => "unhealthy",
        Some(TaskState::Starting) => "starting",
        Some(TaskState::Running) if has_check => "healthy",
        _ => "",
    };
    let (exit_code, age) =
        (task.exit_code.unwrap_or_default(), format_age(task.started.unwrap_or(task.since)));
    let status = match (state, health) {
        ("exited", _) => format!("Exited ({exit_code}) {} ago", format_age(task.since)),
        (UNKNOWN_STATE, _) => describe_unknown_status(task),
        ("paused", _) => format!("Up {age} (Paused)"),
        ("running", "") => format!("Up {age}"),
        ("running", "starting") => format!("Up {age} (health: starting)"),
        ("running", _) => format!("Up {age} ({health})"),
        ("restarting", _) => "Restarting".to_owned(),
        _ => "Created".to_owned(),
    };
    let mut publishers = BTreeSet::new();
    if task.is_up() {
        // Tasks report only the ports of their own node, and not those of every node.
        for port in settings.iter().flat_map(|settings| &settings.ports) {
            let publish = |number| Publisher::new(port.host_ip(), number, port.target, &port.protocol);
            publishers.extend(port.published.map(publish));
        }
        let own = task.ports.iter();
        publishers.extend(
            own.map(|port| Publisher::new(&port.host_ip, port.published, port.target, &port.protocol)),
        );
    }
    let format_port =
        |port: &Publisher| format!("{}->{}/{}", port.format_address(), port.target_port, port.protocol);
    Container {
        id: task.id.clone(),
        name: task.name.clone(),
        names: task.name.clone(),
        image: strip_digest(&task.image).to_owned(),
        project: service.stack.clone(),
        service: get_short_name(service).to_owned(),
        node: task.node.clone(),
        state,
        status,
        health,
        exit_code,
        ports: Vec::from_iter(publishers.iter().map(format_port)).join(", "),
        publishers,
    }
}

fn describe_all(selection: &Selection, tasks: &[Task]) -> Vec<Container> {
    let find_service = |task: &Task| selection.services.iter().find(|service| service.name == task.service);
    tasks.iter().filter_map(|task| Some(describe(find_service(task)?, task))).collect()
}

pub(super) async fn print_containers(invocation: Invocation<'_>, args: &Ps) -> Result<()> {
    let selection = invocation.select(&args.services.names, Profiles::All).await?;
    let mut found = describe_all(&selection, &containers::list(invocation.client, &selection).await?);
    let states = Vec::from_iter(args.status.iter().chain(&args.filter).map(String::as_str));
    if !states.is_empty() {
        found.retain(|container| states.contains(&container.state));
    } else if !args.all {
        found.retain(|container| !matches!(container.state, "created" | "exited"));
        // Scripts take a bare name or id for that of a running container.
        if args.quiet || args.only_services {
            found.retain(|container| container.state != UNKNOWN_STATE);
        }
    }
    if args.quiet {
        return found.iter().try_for_each(|container| print_name(&container.id));
    }
    if args.only_services {
        return BTreeSet::from_iter(found.iter().map(|it| it.service.as_str()))
            .into_iter()
            .try_for_each(print_name);
    }
    if args.format == "json" {
        return found.iter().try_for_each(print_json_line);
    }
    let columns = args.format.strip_prefix("table").map(str::trim);
    let columns = columns.map(|columns| if columns.is_empty() { DEFAULT_COLUMNS } else { columns });
    let render = |container: &Container| template::render(columns.unwrap_or(&args.format), &json!(container));
    // A wrong template is an error even if nothing runs.
    render(&Container::default())?;
    let Some(columns) = columns else {
        return found.iter().try_for_each(|container| print_exact(&render(container)?));
    };
    let mut table = Table::new(&Vec::from_iter(template::render_headings(columns)?.split('\t')));
    for container in &found {
        table.add_row(render(container)?.split('\t').map(str::to_owned).collect());
    }
    print_line(table.render().trim_end())
}

pub(super) async fn print_port(invocation: Invocation<'_>, args: &Port) -> Result<()> {
    let Port { service, port, protocol, index } = args;
    let selection = invocation.select(std::slice::from_ref(service), Profiles::All).await?;
    let running =
        describe_all(&selection, &containers::list_running(invocation.client, &selection, *index).await?);
    let container = running.first().ok_or_else(|| reject_idle(service, *index))?;
    let found =
        container.publishers.iter().find(|it| it.target_port == *port && it.protocol == protocol.as_str());
    let found = found.ok_or_else(|| {
        Failure::failed(format!("{service} does not publish port {port}/{protocol}; add it to its ports"))
    })?;
    print_exact(&found.format_address())
}

pub(super) async fn print_images(invocation: Invocation<'_>, args: &Images) -> Result<()> {
    let selection = invocation.select(&args.services.names, Profiles::All).await?;
    let tasks = containers::list(invocation.client, &selection).await?;
    let rows = Vec::from_iter(tasks.iter().map(|task| {
        let parts = ImageParts::split(&task.image);
        [task.name.as_str(), parts.repository, parts.tag, parts.digest.unwrap_or_default()]
    }));
    if args.quiet {
        let digests = rows.iter().filter_map(|[.., digest]| digest.strip_prefix("sha256:"));
        return BTreeSet::from_iter(digests).into_iter().try_for_each(print_name);
    }
    if args.format == ListFormat::Json {
        return print_json_line(&Vec::from_iter(rows.iter().map(|[name, repository, tag, digest]| {
            json!({ "ID": digest, "ContainerName": name, "Repository": repository, "Tag": tag })
        })));
    }
    let mut table = Table::new(&["CONTAINER", "REPOSITORY", "TAG", "IMAGE ID"]);
    for [name, repository, tag, digest] in rows {
        let id = digest.trim_start_matches("sha256:").chars().take(12).collect();
        table.add_row(vec![name.to_owned(), repository.to_owned(), tag.to_owned(), id]);
    }
    print_line(table.render().trim_end())
}

pub(super) async fn print_projects(client: &Client, args: &Ls) -> Result<()> {
    let services = into_services(client.get(&list_request(Kind::Service)).await?);
    let mut states = BTreeMap::new();
    for stack in into_stacks(client.get(&list_request(Kind::Stack)).await?) {
        if stack.name == RUN_STACK || args.filter.as_ref().is_some_and(|text| !stack.name.contains(text)) {
            continue;
        }
        // The number of a declared stack includes the tasks that have completed.
        let own = services.iter().filter(|service| service.stack == stack.name);
        let running: u32 =
            if stack.undeclared { stack.running } else { own.map(|service| service.running).sum() };
        if running > 0 {
            states.insert(stack.name, format!("running({running})"));
        } else if args.all {
            states.insert(stack.name, format!("exited({})", stack.services.len()));
        }
    }
    if args.quiet {
        return states.keys().try_for_each(|name| print_name(name));
    }
    if args.format == ListFormat::Json {
        let rows = states.iter().map(|(name, status)| json!({ "Name": name, "Status": status }));
        return print_json_line(&Vec::from_iter(rows));
    }
    let mut table = Table::new(&["NAME", "STATUS"]);
    for (name, status) in states {
        table.add_row(vec![name, status]);
    }
    print_line(table.render().trim_end())
}
