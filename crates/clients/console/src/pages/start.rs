//! The start page: is everything all right, and if not, why?

use std::collections::BTreeMap;

use maud::{Markup, html};
use tonic::Code;
use wharf_model::{Availability, NodeState};
use wharf_problems::split_consequences;
use wharf_proto::{
    display::{format_bytes, format_cpus},
    v1::{Event, GetRequest, Kind, Node, NodeUse, Problem, Problems, Service},
};
use wharf_replicated::access::Action;

use super::{RetryHint, View, nodes, select_kinds, source, stack};
use crate::{
    api::{Result, Visitor, list_request},
    drains::load_remainders,
    graphs::load_node_use,
    html::{
        Tone,
        addresses::Addresses,
        count,
        events::render_recent_changes,
        judge_use,
        notices::render_notices,
        objects::judge_service,
        problems::{find_tone, render_problems},
        render_bar, render_command,
        table::Selection,
    },
};

/// Stacks and nodes on this page. Rows with problems come first.
const ROWS: Selection = Selection::First(12);

pub(super) async fn load(visitor: &Visitor) -> Result<View> {
    // Without a leader, fall back to a stale read of this controller's own state, which admins may do.
    let (nodes, stale) = match visitor.get::<Node>(list_request(Kind::Node)).await {
        Err(status) if status.code() == Code::Unavailable => {
            (visitor.get(GetRequest { stale: true, ..list_request(Kind::Node) }).await?, true)
        }
        nodes => (nodes?, false),
    };
    let select = |kind| GetRequest { stale, ..list_request(kind) };
    let client = visitor.client();
    let (services, events, Problems { mut problems, incomplete, notices, .. }, used) = tokio::try_join!(
        visitor.get::<Service>(select(Kind::Service)),
        visitor.get::<Event>(select(Kind::Event)),
        async { wharf_client::problems::list_problems(&client, "").await.map_err(tonic::Status::from) },
        async { Ok(load_node_use(visitor).await) },
    )?;
    if !stale && problems.iter().any(source::is_failed_commit) {
        let sources = source::list_sources(visitor, "").await?;
        source::add_errors(&mut problems, &sources);
    }
    let (routes, publishers) =
        if stale { Default::default() } else { stack::load_addresses(visitor, &services).await };
    let addresses = Addresses { routes: &routes, nodes: &publishers, tasks: &[] };
    // A problem that another problem has caused is not counted.
    let roots = split_consequences(&problems).len();
    let title = if roots == 0 { "Overview".to_owned() } else { count(roots, "problem") };
    let drains = if stale { BTreeMap::new() } else { load_remainders(visitor, &nodes).await };
    let content = html! {
        (render_verdict(&services, &nodes, &problems, roots, &incomplete))
        @if !incomplete.is_empty() { p #incomplete .muted { "Problems may be missing: " (incomplete) "." } }
        (render_problems(&problems, &visitor.rights))
        (render_notices(&notices, &visitor.rights))
        (render_figures(&services, &nodes, &used))
        section #stacks {
            h2 { a href="stacks" { "Stacks" } }
            @if services.is_empty() {
                (render_first_steps(visitor, &nodes))
            } @else {
                (stack::render_list(visitor, &services, &problems, &addresses, ROWS))
            }
        }
        section #nodes {
            h2 { a href="nodes" { "Nodes" } }
            (nodes::render_list(&nodes, &used, &drains, /* rights */ None, ROWS))
        }
        (render_recent_changes(&events))
    };
    let watches = select_kinds(&GetRequest::default(), &[Kind::Event, Kind::Service, Kind::Node]);
    let retry_hint = if stale { RetryHint::OtherController } else { RetryHint::Changes };
    Ok(View { watches, retry_hint, ..View::new(&title, "./", content) })
}

/// Renders the headline. `problems` has the worst first, and `roots` is their number without those that
/// others have caused. `incomplete` says why problems may be missing, or is empty.
fn render_verdict(
    services: &[Service],
    nodes: &[Node],
    problems: &[Problem],
    roots: usize,
    incomplete: &str,
) -> Markup {
    let changing = services.iter().filter(|service| judge_service(service, &[]).0 == Tone::Busy).count();
    let (tone, verdict) = match (problems.first(), changing) {
        (Some(worst), _) => (
            find_tone(worst),
            format!("{} {} attention", count(roots, "problem"), if roots == 1 { "needs" } else { "need" }),
        ),
        (None, 0) if nodes.is_empty() => (Tone::Quiet, "The cluster has no nodes yet".to_owned()),
        (None, 0) if !incomplete.is_empty() => (Tone::Quiet, "No problem is known".to_owned()),
        (None, 0) => (Tone::Good, "No service or node has a problem".to_owned()),
        (None, _) => (
            Tone::Busy,
            format!("{} {} changing", count(changing, "service"), if changing == 1 { "is" } else { "are" }),
        ),
    };
    html! { header #heading { div role="status" { h1 class={ "state " (tone.name()) } { (verdict) } } } }
}

/// Renders the totals of tasks, nodes, CPUs and memory. Jobs and standalone containers (`RUN_STACK`) are not
/// counted as tasks that should run.
fn render_figures(services: &[Service], nodes: &[Node], used: &BTreeMap<String, NodeUse>) -> Markup {
    let long_running =
        || services.iter().filter(|service| !service.is_job() && service.stack != wharf_model::RUN_STACK);
    let running: u64 = long_running().map(|service| u64::from(service.running)).sum();
    let desired: u64 =
        long_running().map(|service| u64::from(service.desired.saturating_sub(service.finished))).sum();
    let ready = || nodes.iter().filter(|node| node.state() == Some(NodeState::Ready));
    let usable = || ready().filter(|node| node.availability() != Some(Availability::Drained));
    // Measurements and reservations are not mixed. If any node reports its use, only such nodes are added up.
    // Otherwise, the reservations are shown.
    let is_measured = usable().any(|node| used.contains_key(&node.id));
    let mut cpus = Share::default();
    let mut memory = Share::default();
    for node in usable().filter(|node| !is_measured || used.contains_key(&node.id)) {
        let Some(machine) = &node.description else { continue };
        let reserved = node.reserved.unwrap_or_default();
        let (used_cpus, used_memory) = match used.get(&node.id) {
            Some(used) => (used.nano_cpus, used.memory),
            None => (reserved.nano_cpus, reserved.memory),
        };
        cpus.add(used_cpus, machine.nano_cpus);
        memory.add(used_memory, machine.memory);
    }
    let tasks = Share { part: running, total: desired };
    let ready_nodes = Share { part: ready().count() as u64, total: nodes.len() as u64 };
    let (cpus_label, memory_label) =
        if is_measured { ("CPUs in use", "Memory in use") } else { ("CPUs reserved", "Memory reserved") };
    html! {
        dl #figures {
            (tasks.render_count("Tasks running"))
            (ready_nodes.render_count("Nodes ready"))
            (cpus.render_resource(cpus_label, format_cpus))
            (memory.render_resource(memory_label, format_bytes))
        }
    }
}

/// Figure such as "3 of 4".
#[derive(Default)]
struct Share {
    part: u64,
    total: u64,
}

impl Share {
    fn add(&mut self, part: u64, total: u64) {
        self.part = self.part.saturating_add(part);
        self.total = self.total.saturating_add(total);
    }

    /// Renders a number of objects, with a warning if some are missing.
    fn render_count(&self, label: &str) -> Markup {
        self.render(label, |number| number.to_string(), (self.part < self.total).then_some(Tone::Warning))
    }

    /// Renders the use of a resource, with a warning if little is left.
    fn render_resource(&self, label: &str, format: fn(u64) -> String) -> Markup {
        self.render(label, format, judge_use(self.part, self.total))
    }

    fn render(&self, label: &str, format: fn(u64) -> String, tone: Option<Tone>) -> Markup {
        let Share { part, total } = *self;
        html! {
            div .card {
                dt { (label) }
                dd { strong { (format(part)) } " of " (format(total)) (render_bar(part, total, tone)) }
            }
        }
    }
}

fn render_first_steps(visitor: &Visitor, nodes: &[Node]) -> Markup {
    html! {
        div .card .empty {
            @if visitor.rights.check_anywhere(Action::Deploy).is_err() {
                p { "There are no stacks that you may see." }
            } @else if nodes.is_empty() {
                p {
                    "Stacks need a node. This command shows how a machine joins: "
                    (render_command("wharf token show --role agent"))
                }
            } @else {
                p { "Nothing runs here yet. A stack starts with a Compose file." }
                div .actions {
                    a .button .primary href="deploy" { "Deploy a stack" }
                    a .button href="new-source" { "Deploy from Git" }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_list_does_not_say_that_all_is_right() {
        let render = |incomplete| render_verdict(&[], &[Node::default()], &[], 0, incomplete).into_string();
        assert!(render("").contains("No service or node has a problem"));
        assert!(render("the leader is new").contains("No problem is known"));
    }
}
