//! The list of stacks, and the tabs of a single stack. There are three kinds of stacks:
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
use wharf_model::RUN_STACK;
use wharf_problems::judge_stack;
use wharf_proto::v1::plan_removal_request::Target;
use wharf_proto::v1::{Event, Kind, Node, Problem, Route, Service, Volume};
use wharf_replicated::access::{Action, Rights};

use super::{
    View, releases, source,
    stack_frame::{Frame, Tab, select_owned},
    updates, volume,
};
use crate::{
    api::{Result, Visitor, list_request},
    html::{
        Tone,
        addresses::{Addresses, load_publishers},
        buttons,
        events::{MANY, render_events},
        notices::render_notices,
        objects::{link_node, render_services, render_tasks},
        problems::render_problems_on,
        render_age, render_commands, render_list_heading, render_state,
        table::{
            Column::{Actions, Extra, Main},
            Selection, Table, cells,
        },
    },
    live::usage::Readings,
    route::link,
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
            @if visitor.rights.check_anywhere(Action::Deploy).is_ok() {
                div .actions {
                    a .button href="deploy" { "Deploy a file" }
                    a .button href="new-source" { "Deploy from Git" }
                }
            }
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

pub(super) async fn load(visitor: &Visitor, name: &str, tab: &str) -> Result<View> {
    let frame = Frame::load(visitor, name).await?;
    let rights = &visitor.rights;
    // A source whose first commit has not been applied has only its commits.
    let tab = if frame.exists() { Tab::parse(tab) } else { Tab::Commits };
    let shown: &[_] = if tab == Tab::Services { &frame.tasks } else { &[] };
    let readings = Readings::load(visitor, Some(name), shown).await;
    let content = match tab {
        Tab::Services => render_overview(&frame, &readings, rights),
        Tab::Releases => load_releases(visitor, &frame).await,
        Tab::Commits => source::load_commits(visitor, &frame).await?,
        Tab::Data => load_data(visitor, &frame).await?,
        Tab::Events => {
            render_events(MANY, visitor.get::<Event>(select_owned(name, Kind::Event)).await?.iter())
        }
        Tab::Settings => load_settings(visitor, &frame).await,
    };
    Ok(View { measured: readings.live, ..frame.create_view(tab, rights, &content) })
}

fn render_overview(frame: &Frame, readings: &Readings, rights: &Rights) -> Markup {
    let Frame { name, services, problems, .. } = frame;
    html! {
        @if let Some(stack) = &frame.stack { (releases::render_failed_build(stack)) }
        (render_problems_on(&Tab::Services.link(name), problems, rights))
        @for service in services { (super::service::render_rollout(service, rights)) }
        section #services { h2 { "Services" } (render_services(services, problems, &frame.list_addresses())) }
        section #tasks { h2 { "Tasks" } (render_tasks(&frame.tasks, readings, rights)) }
        (render_notices(&frame.notices, rights))
    }
}

async fn load_releases(visitor: &Visitor, frame: &Frame) -> Markup {
    let Some(stack) = frame.find_declared() else {
        return html! { p .card .empty { "Only a stack from a Compose file has releases." } };
    };
    let builds = releases::load_builds(visitor, &stack.releases).await;
    let rights = &visitor.rights;
    html! {
        (releases::render_failed_build(stack))
        @for service in &frame.services { (super::service::render_rollout(service, rights)) }
        (updates::render_placeholder(stack))
        (releases::render(&stack.name, &stack.releases, &builds, frame.source.as_ref(), rights))
    }
}

async fn load_data(visitor: &Visitor, frame: &Frame) -> Result<Markup> {
    let (mut volumes, mut jobs) =
        tokio::try_join!(visitor.get::<Volume>(list_request(Kind::Volume)), volume::read_jobs(visitor))?;
    // The services may also use volumes that another stack has declared, or none.
    volumes.retain(|volume| {
        volume.stack == frame.name
            || frame.services.iter().any(|service| volume.used_by.contains(&service.name))
    });
    jobs.jobs.retain(|job| volumes.iter().any(|volume| job.volumes.contains(&volume.name)));
    let rights = &visitor.rights;
    Ok(html! {
        (render_notices(&frame.notices, rights))
        (volume::render_jobs(&jobs, &volumes, rights))
        section #volumes { h2 { "Volumes" } (render_volumes(&volumes, rights)) }
    })
}

async fn load_settings(visitor: &Visitor, frame: &Frame) -> Markup {
    let name = frame.name.as_str();
    let is_declared = frame.find_declared().is_some();
    let may_deploy = is_declared && visitor.rights.allows(Action::Deploy, name);
    let mut losses = String::new();
    if may_deploy {
        losses = visitor.describe_losses(name, Target::Stack(name.to_owned())).await;
    }
    let is_from_docker_compose = |service: &Service| {
        let container = service.spec.as_ref().and_then(|spec| spec.template.as_ref()?.container.as_ref());
        name != RUN_STACK && container.is_some_and(|container| container.labels.contains_key(PROJECT_LABEL))
    };
    html! {
        @if may_deploy { (render_choices(frame, &losses)) }
        @if is_declared {
            (render_commands(&[
                ("Get its files", &format!("wharf download {name}")),
                ("Change it with other files", "wharf apply -f FILE"),
            ]))
        } @else if frame.services.iter().any(is_from_docker_compose) {
            (render_commands(&[
                ("Change it", &format!("docker compose -p {name} up -d")),
                ("Remove it", &format!("docker compose -p {name} down")),
            ]))
        } @else {
            p .card .empty { "This stack consists of single containers, so it has no settings." }
        }
    }
}

/// Renders the rare changes of a stack, each with its explanation.
fn render_choices(frame: &Frame, losses: &str) -> Markup {
    let name = frame.name.as_str();
    let redeploy_note = if frame.source.is_some() { " A later commit may deploy it again." } else { "" };
    let question = format!(
        "Remove {name} with its services, secrets and stored files? Routes of other stacks that use its middlewares \
         will fail.{KEPT_DATA}{losses}{redeploy_note}"
    );
    html! {
        ul #choices .card .changes {
            li .spread {
                @if frame.source.is_some() {
                    p { strong { "Git" } small { "Each push to its repository deploys this stack." } }
                    a .button href={ (Tab::Commits.link(name)) "#settings" } { "Show the repository" }
                } @else {
                    p { strong { "Git" } small { "Let each push to a repository deploy this stack." } }
                    a .button href=(link("new-source", "name", name)) { "Deploy from Git" }
                }
            }
            li .spread {
                p { strong { "Remove the stack" } small { "Its services end, and its volumes stay." } }
                (buttons::render_final("remove-stack", name, "Remove", &question))
            }
        }
    }
}

fn render_volumes(volumes: &[Volume], rights: &Rights) -> Markup {
    let columns = &[Main("Volume"), Main("Node"), Main("Last backup"), Extra("Next backup"), Actions];
    let table =
        Table { name: "volumes", columns, empty: "This stack has no volumes.", command: "wharf volume ls" };
    table.render(volumes, |shown| {
        let cells = cells![
            volume::link_volume(&shown.name),
            html! { @for home in &shown.homes { (link_node(&home.node)) " " } },
            volume::render_last_backup(shown),
            volume::render_next_backup(shown),
            volume::render_backup_actions(shown, rights),
        ];
        (shown.name.clone(), cells)
    })
}
