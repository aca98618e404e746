//! Tries the connections that the containers had in Docker, and says what is known about the new services.

use super::records::Part;
use crate::{
    client::Client,
    failure::{Failure, Result, UNREACHABLE},
    steps::{adoptions, follow::list_stack_services},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep};
use wharf_proto::v1::{
    AdoptedProjects, AdoptionCheck, OwnFiles, Service, TriedConnection, adoption_reply::Reply,
    adoption_request::Step, tried_connection::Outcome,
};
use wharf_units::text::escape_value;

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Runs a step that only reads on the nodes of `parts`. A node that cannot take it causes only a warning
/// about the `subject`.
async fn ask(
    client: &Client,
    parts: &[Part],
    step: fn(AdoptedProjects) -> Step,
    subject: &str,
) -> Result<Vec<Reply>> {
    let mut replies = Vec::new();
    for node in BTreeSet::from_iter(parts.iter().map(|part| &part.node)) {
        let names = parts.iter().filter(|part| part.node == *node).map(|part| part.record.name.clone());
        match adoptions::run(client, node, step(AdoptedProjects { names: names.collect() })).await {
            Ok(found) => replies.extend(found),
            Err(failure) if failure.exit_code == UNREACHABLE => return Err(failure),
            Err(failure) => eprintln!("warning: cannot check {subject}: {}", failure.message),
        }
    }
    Ok(replies)
}

/// Waits until the connections work again. Returns the lines that say what was checked, and what was not.
pub(super) async fn check_services(
    client: &Client,
    parts: &[Part],
    wait_timeout: Duration,
) -> Result<Vec<String>> {
    let deadline = Instant::now() + wait_timeout;
    let mut is_first = true;
    let check = loop {
        let mut check = AdoptionCheck::default();
        for reply in ask(client, parts, Step::Check, "the connections").await? {
            if let Reply::Check(found) = reply {
                check.connections.extend(found.connections);
                check.services_with_health_check.extend(found.services_with_health_check);
            }
        }
        let Some(fault) = check.connections.iter().find_map(describe_fault) else { break check };
        if Instant::now() > deadline {
            return Err(Failure::failed(format!(
                "{fault}; it was open in Docker, so look for an address of Docker in the client's settings, and \
                 for a firewall on the machine"
            )));
        }
        // A server without a health check may not listen yet.
        if std::mem::take(&mut is_first) {
            eprintln!("{fault}; trying again");
        }
        sleep(RETRY_DELAY).await;
    };
    let mut services = Vec::new();
    for stack in BTreeSet::from_iter(parts.iter().map(|part| &part.record.stack)) {
        if !stack.is_empty() {
            services.extend(list_stack_services(client, stack).await?);
        }
    }
    Ok(describe(&check, &services))
}

fn name_connection(connection: &TriedConnection) -> String {
    let target = if connection.target.is_empty() { "the machine" } else { &connection.target };
    escape_value(&format!("from {} to port {} of {target}", connection.source, connection.port))
}

fn describe_fault(connection: &TriedConnection) -> Option<String> {
    let Some(Outcome::Failed(error)) = &connection.outcome else { return None };
    Some(format!("the connection {} fails: {}", name_connection(connection), escape_value(error)))
}

fn declares_health_check(service: &Service) -> bool {
    let container = service.spec.as_ref().and_then(|spec| spec.template.as_ref()?.container.as_ref());
    let test = container.and_then(|container| container.healthcheck.as_ref()?.test.first());
    test.is_some_and(|kind| kind != "NONE")
}

fn describe(check: &AdoptionCheck, services: &[Service]) -> Vec<String> {
    let (healthy, mut unchecked): (Vec<&Service>, Vec<&Service>) =
        services.iter().filter(|service| service.running > 0).partition(|service| {
            declares_health_check(service) || check.services_with_health_check.contains(&service.name)
        });
    let join = |services: &[&Service]| Vec::from_iter(services.iter().map(|it| it.name.as_str())).join(", ");
    let mut checked = BTreeSet::new();
    let mut gaps = BTreeSet::new();
    for connection in &check.connections {
        let name = name_connection(connection);
        if let Some(Outcome::NotTried(obstacle)) = &connection.outcome {
            gaps.insert(format!("  not checked: the connection {name}: {}", escape_value(obstacle)));
        } else {
            checked.insert(format!("  checked: the connection {name}"));
            unchecked.retain(|service| service.name != connection.target);
        }
    }
    let mut lines = Vec::new();
    if !healthy.is_empty() {
        lines.push(format!("  checked: the health of {}", join(&healthy)));
    }
    lines.extend(checked.into_iter().chain(gaps));
    if !unchecked.is_empty() {
        lines.push(format!(
            "  only seen running, for lack of a health check, so try yourself: {}",
            join(&unchecked)
        ));
    }
    lines
}

/// Returns the lines of a return's plan about the files that containers have outside of their volumes.
pub(super) async fn describe_own_files(client: &Client, parts: &[Part]) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for reply in ask(client, parts, Step::ListOwnFiles, "the containers' own files").await? {
        if let Reply::OwnFiles(files) = reply {
            lines.extend(describe_return(&files).map(|line| format!("  {}", escape_value(&line))));
        }
    }
    Ok(lines)
}

fn describe_return(files: &OwnFiles) -> Option<String> {
    let OwnFiles { container, service, directories, former_directories: former } = files;
    let gain = match directories.as_deref() {
        None => {
            return Some(format!(
                "{container} gets no files from outside of the volumes, because its node has no task of {service}"
            ));
        }
        Some("") if former.is_empty() => return None,
        Some("") => format!(
            "{container} loses its files outside of the volumes, because {service} no longer has them"
        ),
        Some(present) => {
            format!("{container} gets the files that {service} has outside of its volumes: {present}")
        }
    };
    if former.is_empty() {
        return Some(gain);
    }
    Some(format!(
        "{gain}; the former ones in {former} stay in a directory before-wharf-* beside the container's log"
    ))
}
