//! Prints a plan for the user.

use std::fmt;
use std::path::Path;
use wharf_units::text::escape_value;

use crate::model::{Files, Group, Plan, Stack};

const ADDRESSES: &str = "The subnets, addresses and host names that Docker has generated change. Those that you have chosen stay.";

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stacks = self.groups.iter().flat_map(|group| &group.stacks);
        let warnings = stacks
            .flat_map(|stack| stack.warnings.iter().map(move |warning| format!("{}: {warning}", stack.name)));
        let mut blocks =
            vec![list("Refused:", "  ", self.refusals.iter().cloned()), list("Take care:", "  ", warnings)];
        for group in &self.groups {
            blocks.extend(group.stacks.iter().map(describe_stack));
            blocks.push(describe_group(group));
        }
        if !self.groups.is_empty() {
            blocks.push(vec![ADDRESSES.to_owned()]);
        }
        let staying = self.staying.iter().map(|left| format!("{}: {}", left.name, left.reason));
        blocks.push(list("Stays in Docker:", "  ", staying));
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

fn describe_stack(stack: &Stack) -> Vec<String> {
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
            lines.push(format!("  keeps its files on {node}: {}", files.join(", ")));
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
        } else if crate::docker::is_id(&copy.source, 64) {
            format!("  copies the anonymous volume {:.12} ({size}) on {node} to {}", copy.source, copy.name)
        } else {
            format!("  copies the volume {} ({size}) on {node} to {}", copy.source, copy.name)
        });
    }
    for place in &stack.in_place {
        let is_uploaded = matches!(stack.files, Files::Own { .. })
            && stack.uploads.iter().any(|path| path.as_path() == Path::new(place));
        lines.push(if is_uploaded {
            format!("  uploads {place}, so later changes need an apply")
        } else {
            format!("  uses {place} in place")
        });
    }
    lines.extend(list("  differences:", "    ", stack.notes.iter().cloned()));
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
