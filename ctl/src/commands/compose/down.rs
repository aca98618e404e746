//! `wharf compose down`. Unlike `wharf down`, it succeeds if the stack is gone already, and `--volumes`
//! spares the data of relative paths: for Docker Compose, those are no volumes.

use super::{Invocation, Profiles, Selection, get_short_name, lines::format_stop};
use crate::{
    cli::compose::Down,
    client::{into_services, into_stacks, into_volumes, list_request},
    failure::{Failure, Result},
    names::select_stack,
    output::advise_wharf,
    project::{Warnings, load_outline},
    steps::follow::list_stack_services,
};
use std::collections::BTreeMap;
use wharf_model::{RUN_STACK, ServiceName};
use wharf_proto::v1::{GetRequest, Kind, Service, Volume};
use wharf_units::CommandLine;

pub(super) async fn down(invocation: Invocation<'_>, args: &Down) -> Result<()> {
    let client = invocation.client;
    if args.volumes && !args.services.names.is_empty() {
        let command = advise_wharf(["volume", "rm", "VOLUME"]);
        return Err(Failure::usage(format!(
            "--volumes is only for the whole project; leave it out, and then use: {command}"
        )));
    }
    let mut selection = invocation.select(&args.services.names, Profiles::All).await?;
    if !args.services.names.is_empty() {
        add_dependents(&mut selection.services, list_stack_services(client, &selection.stack).await?);
    }
    let (stack, services) = (&selection.stack, selection.list_names(|_| true));
    let request = GetRequest { stack: stack.clone(), ..list_request(Kind::Stack) };
    let present = into_stacks(client.get(&request).await?).pop();
    // A removed stack no longer tells which volumes it has declared, and which of them are external.
    let declared: BTreeMap<String, bool> = match &present {
        _ if !args.volumes => BTreeMap::new(),
        Some(present) => present.volumes.iter().map(|(name, spec)| (name.clone(), spec.external)).collect(),
        None => {
            let project = load_outline(&invocation.args.files, Warnings::Hidden)?.project;
            project.volumes.into_values().map(|volume| (volume.name, volume.external)).collect()
        }
    };
    let earlier = if args.volumes { list_volumes(invocation).await? } else { Vec::new() };
    if args.grace.time.is_some() {
        invocation.run_line(format_stop(args.grace.time), services.clone()).await?;
    }
    let remove = |kind| CommandLine::wharf(["rm", "--yes", kind]);
    if args.remove_orphans.unwrap_or(selection.orphans.removes) {
        invocation.run_line(remove("service"), list_runs(invocation, &selection).await?).await?;
    }
    if !args.services.names.is_empty() {
        return invocation.run_line(remove("service"), services).await;
    }
    if present.is_some() {
        invocation.run_line(remove("stack"), vec![stack.clone()]).await?;
    }
    if !args.volumes {
        return Ok(());
    }
    let mut deleted = Vec::new();
    for volume in list_volumes(invocation).await? {
        if !belongs_to(stack, &volume, &declared, &earlier) {
            if volume.stack == *stack && !volume.removing {
                eprintln!(
                    "note: volume {} stays, because it is external or no longer in the files",
                    volume.name
                );
            }
            continue;
        }
        let name = &volume.name;
        if volume.spec.as_ref().is_some_and(|spec| spec.directory.is_some()) {
            eprintln!("note: volume {name} stays, because it has the data of a path of the project");
        } else if let Some(user) = volume.used_by.iter().find(|user| !is_of(stack, user)) {
            eprintln!("warning: volume {name} stays, because {user} uses it");
        } else {
            deleted.push(volume.name);
        }
    }
    invocation.run_line(CommandLine::wharf(["volume", "rm", "--yes"]), deleted).await
}

/// Adds those of `all` that depend on a selected service, also through others, as Docker Compose does.
fn add_dependents(selected: &mut Vec<Service>, mut all: Vec<Service>) {
    all.retain(|service| !service.removing && selected.iter().all(|other| other.name != service.name));
    let depends_on = |service: &Service, other: &Service| {
        service.spec.as_ref().is_some_and(|spec| spec.depends_on.contains_key(get_short_name(other)))
    };
    while let Some(position) =
        all.iter().position(|service| selected.iter().any(|other| depends_on(service, other)))
    {
        selected.push(all.remove(position));
    }
}

async fn list_volumes(invocation: Invocation<'_>) -> Result<Vec<Volume>> {
    Ok(into_volumes(invocation.client.get(&list_request(Kind::Volume)).await?))
}

fn is_of(stack: &str, service: &str) -> bool {
    service.split_once('/').is_some_and(|(owner, _)| owner == stack)
}

/// Returns whether a volume is part of the present project. `declared` says of its volumes whether they are
/// external, and `earlier` has the volumes from before the removal.
fn belongs_to(stack: &str, volume: &Volume, declared: &BTreeMap<String, bool>, earlier: &[Volume]) -> bool {
    if volume.removing {
        return false;
    }
    if let Some(is_external) = declared.get(&volume.name) {
        return !is_external && volume.stack == stack;
    }
    // What the paths of images have written gets a volume at any time, also during the stop.
    let was_used =
        earlier.iter().find(|other| other.name == volume.name).map_or(volume.stack == stack, |other| {
            other.stack == stack && other.used_by.iter().any(|user| is_of(stack, user))
        });
    was_used || is_of(stack, &volume.left_by)
}

/// Returns the full names of the runs of the selected services.
async fn list_runs(invocation: Invocation<'_>, selection: &Selection) -> Result<Vec<String>> {
    let request = select_stack(Kind::Service, selection.stack.clone());
    let is_run_of = |run: &Service, service: &Service| {
        let labels = ServiceName::new(&selection.stack, get_short_name(service)).to_one_off_labels();
        run.spec
            .as_ref()
            .is_some_and(|spec| labels.iter().all(|(key, value)| spec.labels.get(key) == Some(value)))
    };
    let mut runs = into_services(invocation.client.get(&request).await?);
    runs.retain(|run| {
        run.stack == RUN_STACK
            && !run.removing
            && selection.services.iter().any(|service| is_run_of(run, service))
    });
    Ok(runs.into_iter().map(|run| run.name).collect())
}
