//! The list of stacks, and the page of one.

use std::collections::BTreeMap;

use maud::{Markup, html};
use tonic::Status;
use wharf_cluster::model::RUN_STACK;
use wharf_proto::v1::{Event, GetRequest, Kind, Problem, Service, Stack, Task};

use super::{View, select_kinds};
use crate::{
    api::{Result, Visitor, select},
    html::{
        Tone, count,
        objects::{judge_service, render_events, render_services, render_tasks},
        problems::{find_tone, render_problems},
        render_age, render_commands, render_heading, render_state,
        table::{
            Column::{Extra, Main},
            Table, cells,
        },
    },
    live::usage::select_measured,
    route::link,
};

/// Label with the project of a container that `docker compose` has created.
const PROJECT_LABEL: &str = "com.docker.compose.project";

pub(super) async fn load_list(visitor: &Visitor) -> Result<View> {
    let (services, problems) =
        tokio::try_join!(visitor.get::<Service>(select(Kind::Service)), visitor.list_problems(""))?;
    let content = html! {
        (render_heading("Stacks", "A stack is everything that one Compose file declares."))
        section #stacks aria-label="Stacks" { (render_list(visitor, &services, &problems, 1000)) }
    };
    Ok(View { watches: vec![select(Kind::Service)], ..View::new("Stacks", "stacks", content) })
}

/// Returns the state of the service that needs most attention. Backups, certificates and sources count, too.
fn judge_stack<'a>(
    name: &str,
    services: impl Iterator<Item = &'a Service>,
    problems: &[Problem],
) -> (Tone, &'static str) {
    let others = problems.iter().filter(|problem| problem.stack == name && problem.service.is_empty());
    let others = others.map(|problem| (find_tone(problem), "needs attention"));
    services
        .map(|service| judge_service(service, problems))
        .chain(others)
        .min()
        .unwrap_or((Tone::Quiet, "empty"))
}

/// Renders the stacks of these services, those with problems first.
pub(super) fn render_list(
    visitor: &Visitor,
    services: &[Service],
    problems: &[Problem],
    limit: usize,
) -> Markup {
    let mut stacks: BTreeMap<&str, Vec<&Service>> = BTreeMap::new();
    for service in services {
        stacks.entry(&service.owner).or_default().push(service);
    }
    let mut stacks: Vec<_> = stacks
        .into_iter()
        .map(|(name, services)| (judge_stack(name, services.iter().copied(), problems), name, services))
        .collect();
    stacks.sort_by_key(|((tone, _), ..)| *tone.min(&Tone::Busy));
    let columns = &[Main("Stack"), Main("State"), Extra("Services"), Main("Tasks"), Extra("Changed")];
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
    table.render_first(limit, &stacks, |((tone, state), name, services)| {
        let sum =
            |read: fn(&Service) -> u32| services.iter().map(|service| u64::from(read(service))).sum::<u64>();
        let desired = sum(|service| service.desired.saturating_sub(service.finished.max(service.completed)));
        let changed = services.iter().map(|service| service.updated).max().unwrap_or_default();
        let (address, tasks) = (
            html! { a href=(link("stack", "name", name)) { (name) } },
            format!("{}/{desired}", sum(|service| service.running)),
        );
        (
            (*name).to_owned(),
            cells![address, render_state(*tone, state), services.len(), tasks, render_age(changed)],
        )
    })
}

pub(super) async fn load(visitor: &Visitor, name: &str) -> Result<View> {
    let scope = GetRequest { stack: name.to_owned(), by_owner: true, ..GetRequest::default() };
    let select = |kind: Kind| GetRequest { kind: kind.into(), ..scope.clone() };
    let (stacks, services, tasks, events) = tokio::try_join!(
        visitor.get::<Stack>(select(Kind::Stack)),
        visitor.get::<Service>(select(Kind::Service)),
        visitor.get::<Task>(select(Kind::Task)),
        visitor.get::<Event>(select(Kind::Event)),
    )?;
    // The containers of `docker run` are in a stack without a record.
    if name.is_empty() || stacks.is_empty() && services.is_empty() {
        return Err(Status::not_found(format!("there is no stack {name}")));
    }
    let problems = visitor.list_problems(name).await?;
    let (tone, state) = judge_stack(name, services.iter(), &problems);
    let declared = stacks.first().filter(|stack| !stack.undeclared);
    let is_project = |service: &Service| {
        let container = service.spec.as_ref().and_then(|spec| spec.template.as_ref()?.container.as_ref());
        name != RUN_STACK && container.is_some_and(|container| container.labels.contains_key(PROJECT_LABEL))
    };
    let content = html! {
        header #heading {
            div {
                h1 { (name) }
                p .muted {
                    span role="status" { (render_state(tone, state)) } " · " (count(services.len(), "service"))
                    @if let Some(stack) = declared { " · version " (stack.version) ", changed " (render_age(stack.updated)) }
                }
            }
            div .actions { a .button href=(link("logs", "stack", name)) { "Logs" } }
        }
        (render_problems(&problems, &visitor.rights))
        @for service in &services { (super::service::render_rollout(service)) }
        section #services { h2 { "Services" } (render_services(&services, &problems)) }
        section #tasks { h2 { "Tasks" } (render_tasks(&tasks, &visitor.rights)) }
        (render_events("Events", events.iter()))
        @if declared.is_some() { (render_commands(&[("Change it", "wharf apply -f FILE"), ("Remove it", &format!("wharf down {name}"))])) }
        @else if services.iter().any(is_project) {
            (render_commands(&[("Change it", &format!("docker compose -p {name} up -d")), ("Remove it", &format!("docker compose -p {name} down"))]))
        }
    };
    let watches = select_kinds(&scope, &[Kind::Service, Kind::Task, Kind::Event]);
    Ok(View { watches, measured: select_measured(&tasks), ..View::new(name, "stacks", content) })
}
