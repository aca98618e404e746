//! Drains a node: shows the plan first, and then how far the drain has come.

use std::collections::BTreeMap;

use futures::future::join_all;
use maud::html;
use wharf_model::Availability;
use wharf_proto::{
    drain_text::DrainText,
    v1::{GetDrainRequest, Node, PlanDrainRequest, drained_task::Fate},
};

use crate::{
    actions::Reply,
    api::{Result, Visitor},
    html::buttons::render_button,
};

/// Shows what a drain would do to each task, with the button that starts it.
pub(crate) async fn show_plan(visitor: &Visitor, node: &str) -> Result<Reply> {
    let request = PlanDrainRequest { node: node.to_owned(), volumes: false, is_paced: true };
    let plan = visitor.api().plan_drain(request).await?.into_inner();
    let text = DrainText { node, live: false, moves_first: false };
    let (stranded, others): (Vec<_>, Vec<_>) =
        plan.tasks.iter().partition(|task| matches!(task.fate, Some(Fate::Stranded(_))));
    let question = if stranded.is_empty() {
        format!("Drain {node}?")
    } else {
        format!("Drain {node}, and leave the tasks down that no other node can run?")
    };
    let fields = [("name", node), ("availability", "drained")];
    Ok(Reply::Show(html! {
        div #notice role="status" {
            div .card {
                h2 { "Plan for the drain of " (node) }
                @if plan.tasks.is_empty() { p { "The node has no tasks." } }
                ul .differences {
                    @for task in stranded { li { strong { (text.describe_task(task)) } } }
                    @for outage in &plan.outages { li { strong { (text.describe_outage(outage)) } } }
                    @for task in others { li { (text.describe_task(task)) } }
                }
                (render_button("set-availability", &fields, "Drain", &question))
                button type="button" data-dismiss { "Close" }
            }
        }
    }))
}

/// Returns what the drains that have not ended still wait for, by the id of their node. Only admins may ask.
pub(crate) async fn load_remainders(visitor: &Visitor, nodes: &[Node]) -> BTreeMap<String, String> {
    let mut requests = Vec::new();
    for node in nodes {
        if visitor.rights.is_admin() && node.availability() == Some(Availability::Drained) {
            requests.push(load_remainder(visitor, node));
        }
    }
    join_all(requests).await.into_iter().flatten().collect()
}

async fn load_remainder(visitor: &Visitor, node: &Node) -> Option<(String, String)> {
    let remainder = match visitor.api().get_drain(GetDrainRequest { node: node.id.clone() }).await {
        Ok(progress) => progress.get_ref().describe_remainder()?,
        // An admin would take "drained" as the signal to reboot the machine.
        Err(_) => "its progress is unknown".to_owned(),
    };
    Some((node.id.clone(), remainder))
}
