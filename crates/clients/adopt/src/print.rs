//! Prints a plan for the user.

mod merging;
mod summary;

use std::fmt;
use std::path::Path;
use wharf_units::text::escape_value;

use crate::model::{Files, Group, Plan, Stack, Staying};
use merging::Merged;

const ADDRESSES: &str = "The subnets, addresses and host names that Docker has generated change. Those that you have chosen stay.";

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stacks = Vec::from_iter(self.groups.iter().flat_map(|group| &group.stacks));
        let warnings = Vec::from_iter(stacks.iter().map(|stack| (*stack, summary::list_warnings(stack))));
        let warnings = merging::merge(
            warnings.iter().flat_map(|(stack, own)| own.iter().map(move |text| (*stack, text.as_str()))),
        );
        let notes = merging::merge(
            stacks.iter().flat_map(|stack| stack.notes.iter().map(move |text| (*stack, text.as_str()))),
        );
        let describe_staying = |left: &Staying| format!("{}: {}", left.name, left.reason);
        let mut blocks = vec![
            list("Refused:", "  ", self.refusals.iter().cloned()),
            list("Cannot move yet:", "  ", self.blocked.iter().map(describe_staying)),
            list("Summary:", "  ", summary::summarise(self).into_iter()),
            list("Take care:", "  ", warnings.iter().map(Merged::format_with_stacks)),
        ];
        for group in &self.groups {
            blocks.extend(group.stacks.iter().map(|stack| describe_stack(stack, &notes)));
            blocks.push(describe_group(group));
        }
        let common = notes.iter().filter(|note| note.find_only_stack().is_none());
        blocks.push(list("Differences of several stacks:", "  ", common.map(Merged::format_with_stacks)));
        if !self.groups.is_empty() {
            blocks.push(vec![ADDRESSES.to_owned()]);
        }
        blocks.push(list("Stays in Docker:", "  ", self.staying.iter().map(describe_staying)));
        blocks.retain(|block| !block.is_empty());
        for (index, block) in blocks.iter().enumerate() {
            if index > 0 {
                writeln!(f)?;
            }
            for line in block {
                // Containers choose the names of their files, which must not control the terminal.
                writeln!(f, "{}", escape_value(line))?;
            }
        }
        Ok(())
    }
}

/// Returns the indented items below their heading, or nothing if there are none.
fn list(heading: &str, indent: &str, items: impl Iterator<Item = String>) -> Vec<String> {
    let mut lines = Vec::from_iter(items.map(|item| format!("{indent}{item}")));
    if !lines.is_empty() {
        lines.insert(0, heading.to_owned());
    }
    lines
}

fn describe_stack(stack: &Stack, notes: &[Merged<'_>]) -> Vec<String> {
    let mut lines = vec![match &stack.files {
        Files::None => format!(
            "Project {} needs no stack: it has only Traefik, which Wharf's proxy replaces",
            stack.name
        ),
        Files::Own { .. } | Files::Written(_) => {
            format!("Stack {}: {}", stack.name, stack.services.join(", "))
        }
    }];
    match &stack.files {
        Files::None => {}
        Files::Own { node, input } => {
            let files = Vec::from_iter(input.files.iter().map(|file| file.display().to_string()));
            let profiles = String::from_iter(input.profiles.iter().map(|name| format!(" --profile {name}")));
            lines.push(format!("  keeps its files on {node}: {}{profiles}", files.join(", ")));
        }
        Files::Written(_) => {
            lines.push("  gets a new Compose file; from now on, apply that one".to_owned());
            lines.extend(stack.file_differences.iter().map(|difference| format!("    {difference}")));
        }
    }
    for copy in &stack.volumes {
        let (size, node) = (format_size(copy.bytes), &copy.node);
        lines.push(if copy.source == copy.name {
            format!("  copies the volume {} ({size}) on {node}", copy.name)
        } else if copy.is_anonymous() {
            format!("  copies the anonymous volume {:.12} ({size}) on {node} to {}", copy.source, copy.name)
        } else {
            format!("  copies the volume {} ({size}) on {node} to {}", copy.source, copy.name)
        });
    }
    for place in &stack.in_place {
        lines.push(if stack.uploads_path(Path::new(place)) {
            format!("  uploads {place}, so later changes need an apply")
        } else {
            format!("  uses {place} in place")
        });
    }
    lines.extend(stack.actions.iter().map(|action| format!("  {action}")));
    let privileges = summary::group_privileges(stack, |_| true).into_iter();
    let privileges = Vec::from_iter(privileges.map(|(holder, held)| format!("{holder} has {held}")));
    if !privileges.is_empty() {
        lines.push(format!("  privileges: {}", privileges.join("; ")));
    }
    let mut keys = stack.unconfirmed_keys.clone();
    keys.retain(|key| matches!(stack.files, Files::Own { .. }) || !stack.lost_keys.contains(key));
    if !keys.is_empty() {
        lines.push(format!("  takes from its files what Docker does not confirm: {}", keys.join(", ")));
    }
    let own = notes.iter().filter(|note| note.find_only_stack() == Some(stack.name.as_str()));
    lines.extend(list("  differences:", "    ", own.map(Merged::format_in_stack)));
    lines
}

fn describe_group(group: &Group) -> Vec<String> {
    let mut lines = Vec::new();
    if group.stacks.len() > 1 {
        let names = Vec::from_iter(group.stacks.iter().map(|stack| stack.name.as_str()));
        lines.push(format!("{} move together: they share {}.", names.join(", "), group.shared.join(", ")));
    }
    lines.extend(group.networks.iter().map(|network| format!("The network {} is created.", network.name)));
    lines.extend(group.proxies.iter().flat_map(|proxy| &proxy.notes).cloned());
    lines
}

/// Formats a size, so that little data does not look like none.
pub(crate) fn format_size(bytes: u64) -> String {
    if bytes < 1 << 20 { format!("{}KiB", bytes.div_ceil(1024)) } else { wharf_units::format_bytes(bytes) }
}
