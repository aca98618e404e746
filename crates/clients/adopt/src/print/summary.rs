//! Writes the lines with which a plan begins, and on which most users decide.

use wharf_replicated::access::Privilege;
use wharf_units::format_duration;

use super::format_size;
use crate::model::{Files, Plan, Stack};

/// Returns what moves, the outage, and what becomes of the files.
pub(super) fn summarise(plan: &Plan) -> Vec<String> {
    let Some(slowest) = plan.groups.iter().max_by_key(|group| group.outage.usual) else { return Vec::new() };
    let stacks = Vec::from_iter(plan.groups.iter().flat_map(|group| &group.stacks));
    let services: usize = stacks.iter().map(|stack| stack.services.len()).sum();
    let copies = Vec::from_iter(stacks.iter().flat_map(|stack| &stack.volumes));
    let bytes = copies.iter().fold(0_u64, |sum, copy| sum.saturating_add(copy.bytes));
    let data = if copies.is_empty() {
        String::new()
    } else {
        format!(", and {} in {}", format_size(bytes), count(copies.len(), "volume"))
    };
    let names = join_names(stacks.iter().copied());
    let mut lines = vec![format!("moves: {names}, with {}{data}", count(services, "service"))];

    let longest = if plan.groups.len() > 1 {
        format!(" for {}, and no longer for the others", join_names(slowest.stacks.iter()))
    } else {
        String::new()
    };
    let grace = plan.groups.iter().map(|group| group.outage.grace).max().unwrap_or_default();
    lines.push(format!(
        "outage: about {}{longest}, plus the start of the programs; up to {} more if they are slow to stop",
        format_duration(slowest.outage.usual),
        format_duration(grace)
    ));

    let written = join_names(stacks.iter().copied().filter(|stack| matches!(stack.files, Files::Written(_))));
    if !written.is_empty() {
        lines.push(format!("new Compose files for: {written}"));
    }
    if !plan.staying.is_empty() {
        let names = Vec::from_iter(plan.staying.iter().map(|left| left.name.as_str()));
        lines.push(format!("stays in Docker: {}", names.join(", ")));
    }
    lines
}

/// Returns the sentences of a stack that need care.
pub(super) fn list_warnings(stack: &Stack) -> Vec<String> {
    let mut warnings = stack.warnings.clone();
    if matches!(stack.files, Files::Written(_)) && !stack.lost_keys.is_empty() {
        let keys = stack.lost_keys.join(", ");
        warnings.push(format!("the new file lacks {keys}: copy what you need from your files"));
    }
    for (holder, privileges) in group_privileges(stack, is_far_reaching) {
        warnings.push(format!("{holder} has privileges that can give root on its node: {privileges}"));
    }
    warnings
}

/// Returns whether a privilege is more than the use of one project's own directory or share.
fn is_far_reaching(privilege: &Privilege) -> bool {
    match privilege.find_bound_path() {
        // Such as `/` or `/etc`.
        Some(path) => path.components().count() <= 2,
        None => privilege.can_give_root() && privilege.kind() != "volume-type",
    }
}

/// Returns each service or volume with the list of its selected privileges.
pub(super) fn group_privileges(stack: &Stack, is_selected: fn(&Privilege) -> bool) -> Vec<(&str, String)> {
    let mut groups: Vec<(&str, String)> = Vec::new();
    for (holder, privilege) in stack.privileges.iter().filter(|(_, privilege)| is_selected(privilege)) {
        if privilege.find_bound_path().is_some_and(|path| stack.uploads_path(path)) {
            continue;
        }
        match groups.iter_mut().find(|(known, _)| *known == holder.as_str()) {
            Some((_, list)) => *list = format!("{list}, {privilege}"),
            None => groups.push((holder.as_str(), privilege.to_string())),
        }
    }
    groups
}

fn join_names<'a>(stacks: impl Iterator<Item = &'a Stack>) -> String {
    Vec::from_iter(stacks.map(|stack| stack.name.as_str())).join(", ")
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
