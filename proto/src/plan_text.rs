//! Lays out a plan as text: what can harm, the changes, the nodes of new tasks, and the other remarks.

use crate::{
    plans::has_changes,
    remarks::{Remark, RemarkKind, list_remarks},
    v1::{Difference, PlanStackResponse, PlannedPlacement},
};
use std::collections::BTreeMap;
use wharf_units::text::escape_value;

/// Largest number of tasks that are listed for each service and node.
const MAX_TASKS: usize = 12;
/// Beginning of a line with a difference.
const DIFFERENCE_INDENT: &str = "        ";

/// Meaning of a part of a plan, which decides its look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    /// Ordinary text.
    Plain,
    /// What matters little.
    Quiet,
    /// What is added.
    Good,
    /// What changes, or needs care.
    Careful,
    /// What is removed or lost.
    Bad,
    /// What is good to know.
    Informative,
}

/// Colours and line breaks of an output.
pub trait PlanStyle {
    /// Returns a text in the look of a tone.
    fn paint_tone(&self, tone: Tone, text: &str) -> String;

    /// Returns `start` and the parts, separated by spaces. Further lines begin with `indent` spaces.
    fn wrap_parts(&self, start: &str, indent: usize, parts: &[(Tone, &str)]) -> String;
}

/// Style without colours and line breaks.
#[derive(Clone, Copy, Debug)]
pub struct PlainStyle;

impl PlanStyle for PlainStyle {
    fn paint_tone(&self, _: Tone, text: &str) -> String {
        text.to_owned()
    }

    fn wrap_parts(&self, start: &str, _: usize, parts: &[(Tone, &str)]) -> String {
        format!("{start}{}", Vec::from_iter(parts.iter().map(|(_, part)| *part)).join(" "))
    }
}

/// Returns the text of a plan, with a line break at its end. [`PlanStackResponse::disclose`] has been called.
#[must_use]
pub fn format_plan(style: &impl PlanStyle, stack: &str, plan: &PlanStackResponse) -> String {
    let stack = escape_value(stack);
    let mut lines = vec![match plan.version {
        0 => format!("Stack {stack} is new."),
        _ => format!("Stack {stack}:"),
    }];
    let (harmful, others): (Vec<Remark>, Vec<Remark>) =
        list_remarks(plan).into_iter().partition(|remark| remark.kind.is_harmful());
    lines.extend(harmful.iter().map(|remark| format_remark(style, remark)));
    lines.extend(format_changes(style, plan));
    lines.extend(format_placements(style, &plan.placements));
    lines.extend(others.iter().map(|remark| format_remark(style, remark)));
    if plan.has_unshown_loss {
        let text = "The loss that the first warnings name needs --accept-loss.";
        lines.push(style.wrap_parts("", 2, &[(Tone::Bad, text)]));
    }
    if !has_changes(plan) {
        lines.push(describe_no_change(plan));
    }
    lines.join("\n") + "\n"
}

/// Returns the last line of a plan without changes.
fn describe_no_change(plan: &PlanStackResponse) -> String {
    let held = plan.amendments.iter().flat_map(|amendments| amendments.images.keys());
    let held = Vec::from_iter(held.map(String::as_str)).join(", ");
    if held.is_empty() {
        return "Nothing changes.".to_owned();
    }
    format!("Nothing is deployed, because the newest image is held back for {held}. See the warning above.")
}

/// Returns a line for each service and for each other object that changes, each followed by its differences.
fn format_changes(style: &impl PlanStyle, plan: &PlanStackResponse) -> Vec<String> {
    let mut lines = Vec::new();
    let mut shown: Vec<&Difference> = Vec::new();
    let width = plan.changes.iter().map(|change| change.service.len()).max().unwrap_or(0);
    for change in &plan.changes {
        let verb = match change.action.as_str() {
            "create" | "start" => Some("starts"),
            "update" => Some("replaces"),
            "scale" => Some(match change.adds_tasks {
                Some(true) => "starts",
                Some(false) => "stops",
                None => "starts or stops",
            }),
            "remove" => Some("stops"),
            _ => None,
        };
        let effect = match (verb, change.tasks) {
            (None, _) | (_, 0) => String::new(),
            (Some(verb), 1) => format!("  {verb} 1 task"),
            (Some(verb), tasks) => format!("  {verb} {tasks} tasks"),
        };
        let (action, service) = (format_action(style, &change.action), escape_value(&change.service));
        lines.push(format!("  {action}  {service:width$}{effect}").trim_end().to_owned());
        if matches!(change.action.as_str(), "update" | "scale") {
            lines.extend(change.settings.iter().map(|difference| format_difference(style, difference)));
            shown.extend(&change.settings);
        }
    }
    for object in &plan.objects {
        let name = escape_value(&format!("{} {}", object.kind, object.name));
        lines.push(format!("  {}  {name}", format_action(style, &object.action)));
        lines.extend(object.settings.iter().map(|difference| format_difference(style, difference)));
        shown.extend(&object.settings);
    }
    if shown.into_iter().any(Difference::has_hidden_values) {
        let hint = "Values that may be passwords are hidden; to see them, add --show-values.";
        lines.push(style.wrap_parts("", 2, &[(Tone::Quiet, hint)]));
    }
    lines
}

fn format_difference(style: &impl PlanStyle, difference: &Difference) -> String {
    let text = difference.to_string();
    // A line break would hide how many spaces a quoted value has.
    if text.contains('"') {
        return format!("{DIFFERENCE_INDENT}{text}");
    }
    style.wrap_parts(DIFFERENCE_INDENT, DIFFERENCE_INDENT.len() + 2, &[(Tone::Plain, &text)])
}

fn format_remark(style: &impl PlanStyle, remark: &Remark) -> String {
    let (heading_tone, text_tone, separator) = match remark.kind {
        RemarkKind::Danger => (Tone::Bad, Tone::Bad, ':'),
        RemarkKind::NoNode => (Tone::Bad, Tone::Plain, ':'),
        RemarkKind::Warning => (Tone::Careful, Tone::Plain, ':'),
        RemarkKind::Note => (Tone::Informative, Tone::Plain, ':'),
        RemarkKind::Wait => (Tone::Plain, Tone::Plain, ','),
    };
    let heading = format!("{}{separator}", escape_value(&remark.heading));
    let mut text = escape_value(&remark.text);
    if !remark.omitted.is_empty() {
        text.push_str(" (to list all: wharf plan -o yaml)");
    }
    style.wrap_parts("", 2, &[(heading_tone, heading.as_str()), (text_tone, text.as_str())])
}

/// Returns an action with the sign and the colour that it has in a diff.
fn format_action(style: &impl PlanStyle, action: &str) -> String {
    let (sign, tone) = match action {
        "create" | "start" => ('+', Tone::Good),
        "update" | "scale" | "restart" => ('~', Tone::Careful),
        "remove" => ('-', Tone::Bad),
        _ => (' ', Tone::Quiet),
    };
    style.paint_tone(tone, &format!("{sign} {:9}", escape_value(action)))
}

/// Returns a line with the new tasks for each service and node.
fn format_placements(style: &impl PlanStyle, placements: &[PlannedPlacement]) -> Vec<String> {
    let mut by_location: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for placement in placements {
        by_location.entry((&placement.service, &placement.node)).or_default().push(&placement.task);
    }
    if by_location.is_empty() {
        return Vec::new();
    }
    let service_width =
        by_location.keys().map(|(service, _)| service.len()).fold("SERVICE".len(), usize::max);
    let node_width = by_location.keys().map(|(_, node)| node.len()).fold("NODE".len(), usize::max);
    let align = |service: &str, node: &str, tasks: &str| {
        escape_value(&format!("  {service:service_width$}  {node:node_width$}  {tasks:5}  "))
    };
    let heading = align("SERVICE", "NODE", "TASKS") + "SLOTS";
    let mut lines = vec!["Placement of new tasks:".to_owned(), style.paint_tone(Tone::Quiet, &heading)];
    for ((service, node), tasks) in by_location {
        // `shop/web.3` becomes `3`.
        let slot =
            |task: &&str| escape_value(task.strip_prefix(service).unwrap_or(task).trim_start_matches('.'));
        let mut slots: Vec<String> = tasks.iter().take(MAX_TASKS).map(slot).collect();
        if tasks.len() > MAX_TASKS {
            slots.push(format!("and {} more", tasks.len() - MAX_TASKS));
        }
        let start = align(service, node, &tasks.len().to_string());
        lines.push(style.wrap_parts(&start, start.len(), &[(Tone::Plain, &slots.join(" "))]));
    }
    lines
}
