//! The list of nodes and controllers, and the page of a node.

use std::collections::BTreeMap;

use maud::{Markup, html};
use wharf_model::{Availability, NodeState};
use wharf_problems::find_node_problem;
use wharf_proto::{
    display::{format_bytes, format_cpus, node_state},
    v1::{Controller, Event, GetRequest, Kind, Node, NodeUse, Task},
};
use wharf_replicated::access::Rights;
use wharf_units::text::clean_output;

use super::View;
use crate::{
    api::{Result, Visitor, list_request},
    drains::load_remainders,
    graphs::{self, Limits, Subject},
    html::{
        Tone, buttons,
        events::{FEW, render_events},
        judge_use,
        objects::{link_node, render_tasks},
        problems::{find_tone, render_problems},
        render_age, render_bar, render_commands, render_facts, render_list_heading, render_state,
        table::{
            Column::{Actions, Extra, Main},
            Selection, Table, cells,
        },
    },
    live::usage::Readings,
    route::Fields,
};

pub(super) async fn load_list(visitor: &Visitor, filter: &str) -> Result<View> {
    let (nodes, controllers, used) = tokio::try_join!(
        visitor.get::<Node>(list_request(Kind::Node)),
        visitor.get::<Controller>(list_request(Kind::Controller)),
        async { Ok(graphs::load_node_use(visitor).await) },
    )?;
    let drains = load_remainders(visitor, &nodes).await;
    let content = html! {
        (render_list_heading("Nodes", "Nodes run the containers. Controllers decide where.", filter))
        section #nodes aria-label="Nodes" {
            (render_list(&nodes, &used, &drains, Some(&visitor.rights), Selection::Matching(filter)))
        }
        section #controllers { h2 { "Controllers" } (render_controllers(&controllers, filter)) }
        (render_commands(&[
            ("Add a node", "wharf token show --role agent"),
            ("Label a node", "wharf node label NODE KEY=VALUE"),
            ("Remove a node", "wharf node rm NODE"),
        ]))
    };
    Ok(View { watches: vec![list_request(Kind::Node)], ..View::new("Nodes", "nodes", content) })
}

/// `drains` has what the drains that have not ended still wait for.
fn judge_node(node: &Node, drains: &BTreeMap<String, String>) -> (Tone, String) {
    let state = node_state(node);
    let remainder = drains.get(&node.id);
    let tone = match (find_node_problem(node), node.availability()) {
        (Some(problem), _) => find_tone(&problem),
        (None, Some(Availability::Active)) if node.state() == Some(NodeState::Ready) => Tone::Good,
        _ if remainder.is_some() => Tone::Busy,
        _ => Tone::Quiet,
    };
    let text = if let Some(remainder) = remainder {
        format!("{state}, draining: {remainder}")
    } else if node.availability() == Some(Availability::Active) {
        state.to_owned()
    } else {
        format!("{state}, {}", node.availability)
    };
    (tone, text)
}

/// Renders nodes, those with problems first. The column with buttons is shown only if `rights` are an admin's
/// rights.
pub(super) fn render_list(
    nodes: &[Node],
    used: &BTreeMap<String, NodeUse>,
    drains: &BTreeMap<String, String>,
    rights: Option<&Rights>,
    selection: Selection,
) -> Markup {
    let columns =
        [Main("Node"), Main("State"), Main("Tasks"), Main("CPUs"), Main("Memory"), Main("Disk"), Actions];
    let has_actions = rights.is_some_and(Rights::is_admin);
    let columns = if has_actions { &columns[..] } else { &columns[..columns.len() - 1] };
    let mut nodes: Vec<_> = nodes.iter().map(|node| (judge_node(node, drains), node)).collect();
    // `Bad` and `Warning` are less than `Busy`. `min` makes all other tones equal, so those nodes keep their
    // order.
    nodes.sort_by_key(|((tone, _), _)| *tone.min(&Tone::Busy));
    let table = Table {
        name: "nodes",
        columns,
        empty: "No machine has joined as a node.",
        command: "wharf get nodes",
    };
    table.render_selected(selection, &nodes, |((tone, state), node)| {
        let [cpus, memory, disk] = render_use(node, used.get(&node.id));
        let name = html! {
            (link_node(&node.name))
            @if let Some(machine) = &node.description { small { (machine.address) } }
        };
        let actions = buttons::render_availability(&node.name, &node.availability);
        (node.id.clone(), cells![name, render_state(*tone, state), node.tasks, cpus, memory, disk, actions])
    })
}

/// Renders the use of CPUs, memory and the fullest disk, in this order, with the reservations. `used` is
/// `None` if the node is down or its agent is too old to report its use.
fn render_use(node: &Node, used: Option<&NodeUse>) -> [Markup; 3] {
    let (cpus, memory) =
        node.description.as_ref().map_or((0, 0), |machine| (machine.nano_cpus, machine.memory));
    let render = |part: Option<u64>, reserved: u64, total: u64, format: fn(u64) -> String| {
        html! {
            span .whole data-value=[part] {
                strong { @if let Some(part) = part { (format(part)) } @else { "?" } }
                " of " (format(total))
            }
            @if let Some(part) = part { (render_bar(part, total, judge_use(part, total))) }
            @if reserved > 0 { small { (format(reserved)) " reserved" } }
        }
    };
    let disks = used.iter().flat_map(|used| &used.disks);
    // The disk with the smallest free share, in thousandths of its size.
    let fullest = disks.min_by_key(|disk| disk.available.checked_div(disk.size / 1000).unwrap_or(u64::MAX));
    let reserved = node.reserved.unwrap_or_default();
    [
        render(used.map(|used| used.nano_cpus), reserved.nano_cpus, cpus, format_cpus),
        render(used.map(|used| used.memory), reserved.memory, memory, format_bytes),
        fullest
            .map(|disk| render(Some(disk.size.saturating_sub(disk.available)), 0, disk.size, format_bytes))
            .unwrap_or_default(),
    ]
}

fn render_controllers(controllers: &[Controller], filter: &str) -> Markup {
    let columns = &[Main("Controller"), Main("State"), Main("Role"), Extra("Address"), Extra("Version")];
    let table = Table {
        name: "controllers",
        columns,
        empty: "No controller is known.",
        command: "wharf get controllers",
    };
    table.render_matching(filter, controllers, |controller| {
        let (tone, text) =
            if controller.reachable { (Tone::Good, "reachable") } else { (Tone::Bad, "unreachable") };
        let state = html! {
            (render_state(tone, text))
            @if !controller.message.is_empty() { small { (clean_output(&controller.message)) } }
        };
        (
            controller.id.clone(),
            cells![controller.name, state, controller.role, controller.address, controller.version],
        )
    })
}

pub(super) async fn load(visitor: &Visitor, query: &Fields) -> Result<View> {
    let node: Node = visitor.find(Kind::Node, query.get("name")).await?;
    let own_tasks = GetRequest { node: node.id.clone(), ..list_request(Kind::Task) };
    let used = graphs::load_node_use(visitor).await;
    let machine = node.description.clone().unwrap_or_default();
    // The graph of the disk space refers to the disk with the volumes, which the node reports last.
    let disk = used.get(&node.id).and_then(|used| used.disks.last()).map_or(0, |disk| disk.size);
    let limits = Limits { nano_cpus: machine.nano_cpus, memory: machine.memory, disk };
    let (tasks, events, graphs) = tokio::try_join!(
        visitor.get::<Task>(own_tasks.clone()),
        visitor.get::<Event>(list_request(Kind::Event)),
        async { Ok(graphs::load(visitor, query, Subject::Node(&node.name), limits).await) },
    )?;
    // The figure for the disk is empty if the node reports none.
    let figures = ["CPUs in use", "Memory in use", "Disk in use"]
        .into_iter()
        .zip(render_use(&node, used.get(&node.id)));
    let mut problems = visitor.list_problems("").await?;
    // Show the node's own problems, and the problems that they have caused.
    let own_problem_ids: Vec<String> = problems
        .iter()
        .filter(|problem| problem.node == node.name)
        .map(|problem| problem.id.clone())
        .collect();
    problems
        .retain(|problem| own_problem_ids.contains(&problem.id) || own_problem_ids.contains(&problem.cause));
    let readings = Readings::load(visitor, /* name */ None, &tasks).await;
    let (tone, state) = judge_node(&node, &load_remainders(visitor, std::slice::from_ref(&node)).await);
    let facts = [
        ("Address", machine.address),
        ("Kernel", machine.kernel),
        ("Agent", machine.version),
        (
            "Labels",
            node.labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join("\n"),
        ),
    ];
    let figures = figures.filter(|(_, figure)| !figure.0.is_empty());
    let node_events =
        events.iter().filter(|event| event.kind() == Some(Kind::Node) && event.name == node.name);
    let content = html! {
        header #heading {
            div {
                h1 { (node.name) }
                p .muted {
                    span role="status" { (render_state(tone, &state)) }
                    " · joined " (render_age(node.joined))
                }
            }
            @if visitor.rights.is_admin() {
                div .actions { (buttons::render_availability(&node.name, &node.availability)) }
            }
        }
        (render_problems(&problems, &visitor.rights))
        dl #figures { @for (name, figure) in figures { div .card { dt { (name) } dd { (figure) } } } }
        section #tasks { h2 { "Tasks" } (render_tasks(&tasks, &readings, &visitor.rights)) }
        (graphs)
        section #machine {
            h2 { "Machine" }
            dl .card .facts { (render_facts(&facts)) }
        }
        (render_events(FEW, node_events))
    };
    let watches = vec![GetRequest { node: node.id.clone(), ..list_request(Kind::Node) }, own_tasks];
    Ok(View { watches, measured: readings.live, ..View::new(&node.name, "nodes", content) })
}
