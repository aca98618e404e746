//! Links, states and lists of the objects that several pages show.

use maud::{Markup, html};
use wharf_model::{ContainerHealth, TaskState};
pub(crate) use wharf_problems::judge_service;
use wharf_proto::{
    display::{format_running, service_image, strip_digest, task_state},
    v1::{Problem, Service, Task},
};
use wharf_replicated::access::{Action, Rights};
use wharf_units::text::clean_output;

use super::{
    Tone,
    addresses::Addresses,
    render_age, render_state,
    table::{
        Column::{Actions, Extra, Main, Usage},
        Table, cells,
    },
};
use crate::{live::usage::Readings, route::link};

/// Largest number of tasks in a table.
const MAX_TASKS: usize = 200;

pub(crate) fn link_service(name: &str) -> Markup {
    html! { a href=(link("service", "name", name)) { (name) } }
}

pub(crate) fn link_services<'a>(names: impl IntoIterator<Item = &'a String>) -> Markup {
    html! {
        @for (index, name) in names.into_iter().enumerate() { @if index > 0 { ", " } (link_service(name)) }
    }
}

pub(crate) fn link_node(name: &str) -> Markup {
    html! { @if !name.is_empty() { a href=(link("node", "name", name)) { (name) } } }
}

pub(crate) fn render_services(services: &[Service], problems: &[Problem], addresses: &Addresses) -> Markup {
    let columns =
        &[Main("Service"), Main("State"), Main("Tasks"), Main("Address"), Extra("Image"), Extra("Changed")];
    let table = Table {
        name: "services",
        columns,
        empty: "This stack has no services.",
        command: "wharf get services",
    };
    table.render(services, |service| {
        let (tone, state) = judge_service(service, problems);
        let image = html! { code { (strip_digest(&service_image(service))) } };
        (
            service.id.clone(),
            cells![
                link_service(&service.name),
                render_state(tone, state),
                format_running(service),
                addresses.render(service),
                image,
                render_age(service.updated)
            ],
        )
    })
}

fn render_task_state(task: &Task) -> Markup {
    let state = task_state(task);
    let is_unhealthy = task
        .container
        .as_ref()
        .is_some_and(|container| container.health() == Some(ContainerHealth::Unhealthy));
    match task.state() {
        Some(TaskState::Failed | TaskState::Rejected) if !task.ended_with_machine => {
            render_state(Tone::Bad, &state)
        }
        Some(ended) if ended.is_final() => render_state(Tone::Quiet, &state),
        _ if task.is_out_of_reach() => render_state(Tone::Warning, &state),
        Some(TaskState::Running) if is_unhealthy => render_state(Tone::Bad, "unhealthy"),
        // The listed text differs from the plain state if a running task is paused or stopping. Only a task
        // without such a remark is good.
        Some(TaskState::Running) if state == task.state => render_state(Tone::Good, &state),
        Some(TaskState::Running) if !task.must_stop() => render_state(Tone::Warning, &state),
        _ => render_state(Tone::Busy, &state),
    }
}

pub(crate) fn render_tasks(tasks: &[Task], readings: &Readings, rights: &Rights) -> Markup {
    let columns = &[
        Main("Task"),
        Main("State"),
        Extra("Node"),
        Extra("Version"),
        Usage,
        Extra("Restarts"),
        Extra("Since"),
        Actions,
    ];
    let table = Table { name: "tasks", columns, empty: "There are no tasks.", command: "wharf get tasks" };
    let shown = readings.select_shown(tasks, MAX_TASKS);
    let rows = shown.into_iter().map(|task| {
        let state =
            html! { (render_task_state(task)) @if !task.message.is_empty() { small { (clean_output(&task.message)) } } };
        // Only the task of a standalone container has `container`. Its permissions depend on its labels,
        // which a task does not have. So the link is offered to everyone who may run commands in some stack,
        // and the shell's page reports a refusal.
        let may_open_shell = rights.allows(Action::Exec, &task.stack)
            || (task.container.is_some() && rights.check_anywhere(Action::Exec).is_ok());
        let actions = html! {
            a href=(link("logs", "of", &task.id)) aria-label={ "Logs of " (task.name) } { "Logs" }
            @if task.is_up() && may_open_shell {
                a href=(link("shell", "task", &task.id)) aria-label={ "Shell in " (task.name) } { "Shell" }
            }
        };
        let name = html! { a href=(link("service", "name", &task.service)) { (task.name) } };
        (
            task.id.clone(),
            cells![
                name,
                state,
                link_node(&task.node),
                task.template,
                readings.render(task),
                task.restarts,
                render_age(task.since),
                actions
            ],
        )
    });
    html! { (table.render_rows(&Vec::from_iter(rows), tasks.len())) (readings.render_gaps()) }
}

pub(crate) fn render_ended_tasks(tasks: &[Task]) -> Markup {
    let columns = &[
        Main("Task"),
        Main("State"),
        Main("Reason"),
        Extra("Node"),
        Extra("Version"),
        Extra("Ended"),
        Actions,
    ];
    let table = Table {
        name: "earlier tasks",
        columns,
        empty: "No task has ended.",
        command: "wharf get tasks --all",
    };
    table.render_first(50, tasks, |task| {
        let logs = html! {
            a href=(link("logs", "of", &task.id)) aria-label={ "Logs of the ended task " (task.name) } {
                "Logs"
            }
        };
        (
            task.id.clone(),
            cells![
                task.name,
                render_task_state(task),
                clean_output(&task.message),
                link_node(&task.node),
                task.template,
                render_age(task.since),
                logs
            ],
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_on_a_node_that_is_down_has_no_shell() {
        let has_shell = |node_state: &str| {
            let task =
                Task { state: "running".to_owned(), node_state: node_state.to_owned(), ..Task::default() };
            render_tasks(&[task], &Readings::default(), &Rights::ADMIN).into_string().contains("Shell")
        };
        assert!(has_shell("ready") && !has_shell("down"));
    }
}
