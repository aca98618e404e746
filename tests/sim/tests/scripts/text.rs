//! The layout of the output other than plans. All statements come from Wharf.

use crate::{cluster::Cluster, controller::release_view::convert_releases, script::List};
use std::collections::BTreeMap;
use wharf_client::rollout::describe_reason;
use wharf_problems::split_consequences;
use wharf_proto::{
    display::{describe_kept, describe_origin, describe_outcome},
    v1::{DrainedTask, Problem, Release, drained_task::Fate},
};
use wharf_replicated::state::State;

pub fn format_fate(task: &DrainedTask) -> String {
    let fate = match &task.fate {
        Some(Fate::RestartsOn(node)) => format!("restarts on {node}"),
        Some(Fate::Stays(_)) => "stays".to_owned(),
        Some(Fate::Stranded(reason)) => format!("stops and stays down: {reason}"),
        None => "stops".to_owned(),
    };
    format!("{} {fate}\n", task.name)
}

/// Returns the outcome of a release with its reason.
pub fn describe_verdict(release: &Release) -> String {
    match describe_reason(release) {
        "" => describe_outcome(release),
        reason => format!("{}: {reason}", describe_outcome(release)),
    }
}

pub fn format_list(cluster: &Cluster, list: List) -> String {
    let state = cluster.control.state();
    let (kind, lines) = match list {
        List::Tasks => ("tasks", list_tasks(cluster, &state)),
        List::Volumes => ("volumes", list_volumes(&state)),
        List::Releases => ("releases", list_releases(&state)),
        List::Problems => ("problems", list_problems(&cluster.problems.problems)),
    };
    if lines.is_empty() { format!("no {kind}\n") } else { lines.join("\n") + "\n" }
}

/// Lists the tasks that have not ended, and the last one of each slot that has no such task.
fn list_tasks(cluster: &Cluster, state: &State) -> Vec<String> {
    let mut lines = BTreeMap::new();
    for task in state.tasks() {
        let mut in_slot = state.slot_tasks(task.service, task.slot);
        if task.is_final() && in_slot.any(|other| other.id > task.id || !other.is_final()) {
            continue;
        }
        let template = state.template_of(task).expect("a task has a template");
        let (_, image) = cluster.registry.find(&template.container.image).expect("the image was pushed");
        let place =
            task.node.map_or("without a node".to_owned(), |node| format!("on {}", state.node_name(node)));
        let name = state.task_name(task);
        let condition = if task.lost { "lost" } else { task.status.visible_state().name() };
        let line = format!("{name} {place}: {condition}, {}#{}", image.tag, image.build);
        lines.insert((name, task.id), line);
    }
    lines.into_values().collect()
}

fn list_volumes(state: &State) -> Vec<String> {
    let lines = state.volumes().map(|volume| {
        let nodes = Vec::from_iter(volume.data.list_homes().map(|node| state.node_name(node))).join(", ");
        let users = Vec::from_iter(state.services_using_volume(&volume.name).iter().map(ToString::to_string));
        let nodes = if nodes.is_empty() { "no node" } else { &nodes };
        let users =
            if users.is_empty() { "unused".to_owned() } else { format!("used by {}", users.join(", ")) };
        format!("volume {} on {nodes}: {users}", volume.name)
    });
    lines.collect()
}

fn list_releases(state: &State) -> Vec<String> {
    let mut lines = Vec::new();
    for stack in state.stacks() {
        let releases = convert_releases(state, stack, /* with_differences */ true);
        for release in &releases {
            let origin = describe_origin(&releases, release);
            lines.push(format!(
                "release {} of {} ({origin}) is {}",
                release.number,
                stack.name,
                describe_verdict(release)
            ));
            for change in &release.services {
                lines.push(format!("  {} {}", change.action, change.name));
                lines.extend(change.differences.iter().map(|difference| format!("      {difference}")));
            }
            lines.extend(release.objects.iter().map(|object| format!("  {object}")));
            lines.extend(release.kept.iter().map(|kept| format!("  {}", describe_kept(kept))));
        }
    }
    lines
}

/// Lists each problem with its remedies, and its consequences below it.
fn list_problems(problems: &[Problem]) -> Vec<String> {
    let mut lines = Vec::new();
    for (cause, consequences) in split_consequences(problems) {
        for (problem, indent) in
            [(cause, "")].into_iter().chain(consequences.into_iter().map(|found| (found, "  ")))
        {
            let Problem { id, severity, title, reason, planned, .. } = problem;
            let planned = if planned.is_empty() { String::new() } else { format!(", planned: {planned}") };
            lines.push(format!("{indent}{severity}: {title} ({id}{planned})"));
            if !reason.is_empty() {
                lines.push(format!("{indent}    {reason}"));
            }
            lines.extend(
                problem
                    .remedies
                    .iter()
                    .map(|remedy| format!("{indent}    {} {}", remedy.text, remedy.command)),
            );
        }
    }
    lines
}
