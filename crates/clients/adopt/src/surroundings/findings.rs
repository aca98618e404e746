//! Adds the findings about a machine to the plan.

use super::{Effect, find_shared_data};
use crate::api::Container;
use crate::groups::contains;
use crate::model::{Group, Host, Stack, Survey};
use crate::projects::{is_of_compose, to_name};

/// Refuses what would start a second writer for a group, and warns of what would get its old data.
pub(crate) fn check_group(survey: &Survey, group: &mut Group, refusals: &mut Vec<String>) {
    for host in &survey.hosts {
        let is_member = |container: &&Container| group.stacks.iter().any(|stack| contains(stack, container));
        let others = Vec::from_iter(host.containers.iter().filter(|container| !is_member(container)));
        for stack in &mut group.stacks {
            let mut found = Vec::new();
            let members = Vec::from_iter(host.containers.iter().filter(|other| contains(stack, other)));
            for container in members {
                check_jobs(host, stack, container, &mut found);
                check_other_users(stack, container, &others, &mut found);
            }
            for reason in found {
                add(refusals, format!("{}: {reason}", stack.name));
            }
        }
    }
}

fn add(sentences: &mut Vec<String>, sentence: String) {
    if !sentences.contains(&sentence) {
        sentences.push(sentence);
    }
}

fn check_jobs(host: &Host, stack: &mut Stack, container: &Container, refusals: &mut Vec<String>) {
    let service = format!("{}/{}", stack.name, name_service(&stack.name, container));
    for job in host.surroundings.jobs.iter().filter(|job| job.container.as_ref() == Some(&container.id)) {
        if let Some(reason) = job.describe_refusal(&host.node) {
            refusals.push(reason);
            continue;
        }
        let copy = match &job.effect {
            Effect::Reads { volume } => match stack.volumes.iter().find(|copy| copy.source == *volume) {
                Some(copy) => copy.name.as_str(),
                // The data stays where it is.
                None => continue,
            },
            _ => "",
        };
        let harm = job.describe_harm(&host.node, &service, copy);
        add(&mut stack.warnings, harm);
    }
}

fn name_service(stack: &str, container: &Container) -> String {
    match container.label("com.docker.swarm.service.name") {
        "" if is_of_compose(container) => container.label("com.docker.compose.service").to_owned(),
        "" => to_name(container.name()),
        name => name.strip_prefix(&format!("{stack}_")).unwrap_or(name).to_owned(),
    }
}

/// Names the containers that do not move with `container`, but have its data.
fn check_other_users(
    stack: &mut Stack,
    container: &Container,
    others: &[&Container],
    refusals: &mut Vec<String>,
) {
    let copied = Vec::from_iter(stack.volumes.iter().map(|copy| copy.source.as_str()));
    for other in others {
        let Some(data) = find_shared_data(container, &copied, &other.mounts) else { continue };
        let name = other.name();
        if other.is_running() {
            let note =
                format!("{name} uses {data} too, which is listed as a problem while it runs in Docker");
            add(&mut stack.notes, note);
        } else if other.host_config.restart_policy.name == "always" {
            refusals.push(format!(
                "Docker would start {name} at the next boot, with {data}: remove it, or run `docker update \
                 --restart no {name}`"
            ));
        } else {
            let warning = format!("the stopped container {name} has {data} too: do not start it in Docker");
            add(&mut stack.warnings, warning);
        }
    }
}

/// Warns once for each machine of what its survey could not tell.
pub(crate) fn report_gaps(survey: &Survey, groups: &mut [Group]) {
    for host in &survey.hosts {
        let mut stacks = groups.iter_mut().flat_map(|group| &mut group.stacks);
        let is_here = |stack: &&mut Stack| host.containers.iter().any(|container| contains(stack, container));
        let Some(stack) = stacks.find(is_here) else { continue };
        let node = &host.node;
        if let Some(error) = &host.surroundings.unit_error {
            stack.warnings.push(format!("look for units on {node} that start containers yourself: {error}"));
        }
        for job in host.surroundings.jobs.iter().filter(|job| job.container.is_none()) {
            add(&mut stack.warnings, job.describe_harm(node, /* service */ "", /* volume */ ""));
        }
    }
}
