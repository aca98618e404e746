//! The list of nodes and controllers, and the page of a node.

use maud::{Markup, html};
use wharf_cluster::{
    access::Rights,
    model::{Availability, NodeState},
};
use wharf_problems::find_node_problem;
use wharf_proto::{
    display::{format_bytes, format_cpus, node_state},
    v1::{Controller, Event, GetRequest, Kind, Node, Task},
};

use super::View;
use crate::{
    api::{Result, Visitor, select},
    html::{
        Tone, buttons,
        objects::{link_node, render_events, render_tasks},
        problems::{find_tone, render_problems},
        render_age, render_bar, render_commands, render_facts, render_heading, render_state,
        table::{
            Column::{Actions, Extra, Main},
            Table, cells,
        },
    },
    live::usage::select_measured,
};

pub(super) async fn load_list(visitor: &Visitor) -> Result<View> {
    let (nodes, controllers) = tokio::try_join!(
        visitor.get::<Node>(select(Kind::Node)),
        visitor.get::<Controller>(select(Kind::Controller))
    )?;
    let content = html! {
        (render_heading("Nodes", "Nodes run the containers. Controllers decide where."))
        section #nodes aria-label="Nodes" { (render_list(&nodes, Some(&visitor.rights), 1000)) }
        section #controllers { h2 { "Controllers" } (render_controllers(&controllers)) }
        (render_commands(&[
            ("Add a node", "wharf token show --role agent"),
            ("Label a node", "wharf node label NODE KEY=VALUE"),
            ("Remove a node", "wharf node rm NODE"),
        ]))
    };
    Ok(View { watches: vec![select(Kind::Node)], ..View::new("Nodes", "nodes", content) })
}

fn judge_node(node: &Node) -> (Tone, String) {
    let state = node_state(node);
    let tone = match (find_node_problem(node), node.availability()) {
        (Some(problem), _) => find_tone(&problem),
        (None, Some(Availability::Active)) if node.state() == Some(NodeState::Ready) => Tone::Good,
        _ => Tone::Quiet,
    };
    (
        tone,
        if node.availability() == Some(Availability::Active) {
            state.to_owned()
        } else {
            format!("{state}, {}", node.availability)
        },
    )
}

/// Renders nodes, those with problems first. With `rights`, an admin gets buttons.
pub(super) fn render_list(nodes: &[Node], rights: Option<&Rights>, limit: usize) -> Markup {
    let columns = [
        Main("Node"),
        Main("State"),
        Main("Tasks"),
        Extra("CPUs reserved"),
        Extra("Memory reserved"),
        Extra("Address"),
        Actions,
    ];
    let columns = &columns[..columns.len() - usize::from(!rights.is_some_and(Rights::is_admin))];
    let mut nodes: Vec<_> = nodes.iter().map(|node| (judge_node(node), node)).collect();
    nodes.sort_by_key(|((tone, _), _)| *tone.min(&Tone::Busy));
    let table = Table {
        name: "nodes",
        columns,
        empty: "No machine has joined as a node.",
        command: "wharf get nodes",
    };
    table.render_first(limit, &nodes, |((tone, state), node)| {
        let (machine, reserved) = (node.description.clone().unwrap_or_default(), node.reserved.unwrap_or_default());
        let share = |part, total, format: fn(u64) -> String| html! { (format(part)) " of " (format(total)) (render_bar(part, total)) };
        let (cpus, memory) = (share(reserved.nano_cpus, machine.nano_cpus, format_cpus), share(reserved.memory, machine.memory, format_bytes));
        let actions = buttons::render_availability(&node.name, &node.availability);
        (node.id.clone(), cells![link_node(&node.name), render_state(*tone, state), node.tasks, cpus, memory, machine.address, actions])
    })
}

fn render_controllers(controllers: &[Controller]) -> Markup {
    let columns = &[Main("Controller"), Main("State"), Main("Role"), Extra("Address"), Extra("Version")];
    let table = Table {
        name: "controllers",
        columns,
        empty: "No controller is known.",
        command: "wharf get controllers",
    };
    table.render(controllers, |controller| {
        let state = html! {
            (if controller.reachable { render_state(Tone::Good, "reachable") } else { render_state(Tone::Bad, "unreachable") })
            @if !controller.message.is_empty() { small { (controller.message) } }
        };
        (controller.id.clone(), cells![controller.name, state, controller.role, controller.address, controller.version])
    })
}

pub(super) async fn load(visitor: &Visitor, name: &str) -> Result<View> {
    let node: Node = visitor.find(Kind::Node, name).await?;
    let own_tasks = GetRequest { node: node.id.clone(), ..select(Kind::Task) };
    let (tasks, events) =
        tokio::try_join!(visitor.get::<Task>(own_tasks.clone()), visitor.get::<Event>(select(Kind::Event)))?;
    let mut problems = visitor.list_problems("").await?;
    let own: Vec<String> = problems
        .iter()
        .filter(|problem| problem.node == node.name)
        .map(|problem| problem.id.clone())
        .collect();
    problems.retain(|problem| own.contains(&problem.id) || own.contains(&problem.cause));
    let ((tone, state), machine) = (judge_node(&node), node.description.clone().unwrap_or_default());
    let facts = [
        ("Address", machine.address),
        ("Size", format!("{} CPUs, {}", format_cpus(machine.nano_cpus), format_bytes(machine.memory))),
        ("Kernel", machine.kernel),
        ("Agent", machine.version),
        (
            "Labels",
            node.labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join("\n"),
        ),
    ];
    let content = html! {
        header #heading {
            div { h1 { (node.name) } p .muted { span role="status" { (render_state(tone, &state)) } " · joined " (render_age(node.joined)) } }
            @if visitor.rights.is_admin() { div .actions { (buttons::render_availability(&node.name, &node.availability)) } }
        }
        (render_problems(&problems, &visitor.rights))
        section #tasks { h2 { "Tasks" } (render_tasks(&tasks, &visitor.rights)) }
        section #machine {
            h2 { "Machine" }
            dl .card .facts { (render_facts(&facts)) }
        }
        (render_events("Events", events.iter().filter(|event| event.kind() == Some(Kind::Node) && event.name == node.name)))
    };
    let watches = vec![GetRequest { node: node.id.clone(), ..select(Kind::Node) }, own_tasks];
    Ok(View { watches, measured: select_measured(&tasks), ..View::new(&node.name, "nodes", content) })
}
