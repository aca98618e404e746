//! The list of stacks, and the page of a single stack. There are three kinds of stacks:
//!
//! * A declared stack was applied from a Compose file.
//! * An undeclared stack consists of standalone containers that name it in a label, such as a project of
//!   `docker compose`.
//! * `RUN_STACK` collects the other containers, such as those of `docker run`.
//!
//! The cluster stores all standalone containers as services of `RUN_STACK`. These pages show each service
//! under its *owner* instead: the stack that the container's label names, or else the stack that it is stored
//! in.
//!
//! A *source* is a Git repository from which a stack is deployed.

use std::collections::BTreeMap;

use maud::{Markup, html};
use tonic::Status;
use wharf_client::stops::Switch;
use wharf_cluster::{
    access::{Action, Rights},
    model::RUN_STACK,
};
use wharf_problems::judge_stack;
use wharf_proto::v1::plan_removal_request::Target;
use wharf_proto::v1::{Event, GetRequest, Kind, Node, Problem, Route, Service, Source, Stack, Task, Volume};

use super::{View, releases, select_kinds, source, volume};
use crate::{
    api::{Result, Visitor, list_request},
    html::{
        Tone,
        addresses::{Addresses, load_publishers},
        buttons, count,
        objects::{link_node, render_events, render_services, render_tasks},
        problems::render_problems_on,
        render_age, render_commands, render_list_heading, render_state,
        table::{
            Column::{Actions, Extra, Main},
            Selection, Table, cells,
        },
    },
    live::usage::select_measured,
    route::link,
    stopping::{STOP, is_affected},
};

/// Label with the project of a container that `docker compose` has created.
const PROJECT_LABEL: &str = "com.docker.compose.project";
/// Part of the questions before all tasks of a stack end.
const KEPT_DATA: &str = " The volumes that its file declares stay. Other files in its containers are lost.";

pub(super) async fn load_list(visitor: &Visitor, filter: &str) -> Result<View> {
    let (services, problems, sources) = tokio::try_join!(
        visitor.get::<Service>(list_request(Kind::Service)),
        visitor.list_problems(""),
        source::list_sources(visitor, "")
    )?;
    let (routes, nodes) = load_addresses(visitor, &services).await;
    let addresses = Addresses { routes: &routes, nodes: &nodes, tasks: &[] };
    let sources: Vec<_> = sources.iter().map(|source| (source, source.name.as_str())).collect();
    let content = html! {
        (render_list_heading("Stacks", "A stack is everything that one Compose file declares.", filter))
        section #stacks aria-label="Stacks" {
            (render_list(visitor, &services, &problems, &addresses, Selection::Matching(filter)))
        }
        @if !sources.is_empty() {
            section #sources { h2 { "From Git" } (source::render_list(&sources, filter)) }
        }
    };
    let watches = vec![list_request(Kind::Service), list_request(Kind::Source)];
    Ok(View { watches, ..View::new("Stacks", "stacks", content) })
}

/// Returns the routes and the nodes from which the addresses of all stacks follow. The nodes are needed only
/// for published ports, so `load_publishers` returns all nodes if a service publishes a port, and otherwise
/// none. The list of stacks is useful without addresses, so a failure yields empty lists.
pub(super) async fn load_addresses(visitor: &Visitor, services: &[Service]) -> (Vec<Route>, Vec<Node>) {
    let (routes, nodes) = tokio::join!(visitor.list_routes(""), load_publishers(visitor, services));
    (routes.unwrap_or_default(), nodes.unwrap_or_default())
}

/// Renders the stacks of these services, those with problems first.
pub(super) fn render_list(
    visitor: &Visitor,
    services: &[Service],
    problems: &[Problem],
    addresses: &Addresses,
    selection: Selection,
) -> Markup {
    let mut services_by_stack: BTreeMap<&str, Vec<&Service>> = BTreeMap::new();
    for service in services {
        services_by_stack.entry(&service.owner).or_default().push(service);
    }
    let mut stacks: Vec<_> = services_by_stack
        .into_iter()
        .map(|(name, services)| (judge_stack(name, services.iter().copied(), problems), name, services))
        .collect();
    // `Bad` and `Warning` are less than `Busy`. `min` makes all other tones equal, so those stacks stay
    // sorted by name.
    stacks.sort_by_key(|((tone, _), ..)| *tone.min(&Tone::Busy));
    let columns =
        &[Main("Stack"), Main("State"), Main("Address"), Extra("Services"), Main("Tasks"), Extra("Changed")];
    let table = Table {
        name: "stacks",
        columns,
        empty: if visitor.rights.is_admin() {
            "There are no stacks."
        } else {
            "There are no stacks that you may see."
        },
        command: "wharf get stacks",
    };
    table.render_selected(selection, &stacks, |((tone, state), name, services)| {
        let sum =
            |read: fn(&Service) -> u32| services.iter().map(|service| u64::from(read(service))).sum::<u64>();
        // Slots whose task has completed and is not restarted are not expected to run. `finished` counts
        // them. For a job, `completed` counts the same slots, so the two numbers must not be added.
        let desired = sum(|service| service.desired.saturating_sub(service.finished.max(service.completed)));
        let changed = services.iter().map(|service| service.updated).max().unwrap_or_default();
        let stack_link = html! { a href=(link("stack", "name", name)) { (name) } };
        let tasks = format!("{}/{desired}", sum(|service| service.running));
        (
            (*name).to_owned(),
            cells![
                stack_link,
                render_state(*tone, state),
                addresses.render_all(services),
                services.len(),
                tasks,
                render_age(changed)
            ],
        )
    })
}

pub(super) async fn load(visitor: &Visitor, name: &str) -> Result<View> {
    // `by_owner` selects the objects by their owner, so it includes containers that name this stack in a
    // label.
    let scope = GetRequest { stack: name.to_owned(), by_owner: true, ..GetRequest::default() };
    let select = |kind: Kind| GetRequest { kind: kind.into(), ..scope.clone() };
    let (stacks, services, tasks, events, mut volumes) = tokio::try_join!(
        visitor.get::<Stack>(GetRequest { all: true, ..select(Kind::Stack) }),
        visitor.get::<Service>(select(Kind::Service)),
        visitor.get::<Task>(select(Kind::Task)),
        visitor.get::<Event>(select(Kind::Event)),
        visitor.get::<Volume>(list_request(Kind::Volume)),
    )?;
    // The services may also use volumes that another stack has declared, or none.
    volumes.retain(|volume| {
        volume.stack == name || services.iter().any(|service| volume.used_by.contains(&service.name))
    });
    // `RUN_STACK` has services but no `Stack` object, so either of them shows that the stack exists.
    if name.is_empty() || (stacks.is_empty() && services.is_empty()) {
        return Err(Status::not_found(format!("there is no stack {name}")));
    }
    let client = visitor.client();
    let (wharf_proto::v1::Problems { problems, notices, .. }, routes, nodes, source) = tokio::try_join!(
        async { wharf_client::problems::list_problems(&client, name).await.map_err(Status::from) },
        visitor.list_routes(name),
        load_publishers(visitor, &services),
        source::find_source(visitor, name),
    )?;
    let addresses = Addresses { routes: &routes, nodes: &nodes, tasks: &tasks };
    let (tone, state) = judge_stack(name, services.iter(), &problems);
    let declared = stacks.first().filter(|stack| !stack.undeclared);
    let releases = declared.map_or(&[][..], |stack| &stack.releases);
    let builds = releases::load_builds(visitor, releases).await;
    let mut losses = String::new();
    if declared.is_some() && visitor.rights.allows(Action::Deploy, name) {
        losses = visitor.describe_losses(name, Target::Stack(name.to_owned())).await;
    }
    let is_from_docker_compose = |service: &Service| {
        let container = service.spec.as_ref().and_then(|spec| spec.template.as_ref()?.container.as_ref());
        name != RUN_STACK && container.is_some_and(|container| container.labels.contains_key(PROJECT_LABEL))
    };
    let content = html! {
        header #heading {
            div {
                h1 { (name) }
                p .muted {
                    span role="status" { (render_state(tone, state)) }
                    " · " (count(services.len(), "service"))
                    @if let Some(stack) = declared { " · changed " (render_age(stack.updated)) }
                    @if let Some(source) = &source {
                        " · newest commit: " (source::render_progress(source, name))
                    }
                }
            }
            div .actions {
                a .button href=(link("logs", "stack", name)) { "Logs" }
                @if source.is_some() { a .button href=(link("source", "name", name)) { "Commits" } }
                @if name != RUN_STACK {
                    @if let Some(stack) = stacks.first() {
                        (render_actions(stack, &services, source.as_ref(), &visitor.rights, &losses))
                    }
                }
            }
        }
        (render_problems_on(&link("stack", "name", name), &problems, &visitor.rights))
        (crate::html::problems::render_notices(&notices))
        (releases::render(name, releases, &builds, source.as_ref(), &visitor.rights))
        @for service in &services { (super::service::render_rollout(service, &visitor.rights)) }
        section #services { h2 { "Services" } (render_services(&services, &problems, &addresses)) }
        section #tasks { h2 { "Tasks" } (render_tasks(&tasks, &visitor.rights)) }
        @if !volumes.is_empty() { section #volumes { h2 { "Volumes" } (render_volumes(&volumes, &visitor.rights)) } }
        (render_events("Events", events.iter()))
        @if declared.is_some() {
            (render_commands(&[
                ("Get its files", &format!("wharf download {name}")),
                ("Change it with other files", "wharf apply -f FILE"),
            ]))
        }
        @else if services.iter().any(is_from_docker_compose) {
            (render_commands(&[
                ("Change it", &format!("docker compose -p {name} up -d")),
                ("Remove it", &format!("docker compose -p {name} down")),
            ]))
        }
    };
    // The page is loaded again when an object in `watches` changes. `measured` has the ids of the running
    // tasks whose use of CPU and memory it shows live.
    let mut watches = select_kinds(&scope, &[Kind::Service, Kind::Task, Kind::Event]);
    watches.push(GetRequest { all: true, brief: true, ..select(Kind::Stack) });
    Ok(View { watches, measured: select_measured(&tasks), ..View::new(name, "stacks", content) })
}

fn render_volumes(volumes: &[Volume], rights: &Rights) -> Markup {
    let columns = &[Main("Volume"), Main("Node"), Main("Last backup"), Extra("Next backup"), Actions];
    let table = Table { name: "volumes", columns, empty: "", command: "wharf volume ls" };
    table.render(volumes, |shown| {
        let cells = cells![
            volume::link_volume(&shown.name),
            html! { @for home in &shown.homes { (link_node(&home.node)) " " } },
            volume::render_last_backup(shown),
            volume::render_next_backup(shown),
            html! { @if volume::may_change(shown, rights) { (volume::render_backup_button(shown)) } },
        ];
        (shown.name.clone(), cells)
    })
}

fn render_actions(
    stack: &Stack,
    services: &[Service],
    source: Option<&Source>,
    rights: &Rights,
    losses: &str,
) -> Markup {
    let name = stack.name.as_str();
    let is_declared = !stack.undeclared;
    let may_deploy = is_declared && rights.allows(Action::Deploy, name);
    let is_offered = |switch: Switch| {
        rights.allows(Action::Restart, name)
            && services.iter().any(|service| is_affected(service, switch, is_declared))
    };
    let redeploy_note = if source.is_some() { " A later commit may deploy it again." } else { "" };
    let remove_question = format!(
        "Remove {name} with its services, secrets and stored files? Routes of other stacks that use its middlewares \
         will fail.{KEPT_DATA}{losses}{redeploy_note}"
    );
    html! {
        @if may_deploy && source.is_none() { a .button href=(link("deploy", "stack", name)) { "Edit" } }
        @if is_offered(Switch::Start) { (buttons::render_start(name)) }
        @if is_offered(STOP) { (buttons::render_stop(name)) }
        // `render_final` is for actions that cannot be undone: the user has to type the stack's name.
        @if may_deploy { (buttons::render_final("remove-stack", name, "Remove", &remove_question)) }
    }
}
